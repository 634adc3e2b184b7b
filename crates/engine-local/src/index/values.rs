//! Key-value separation: large values are stored in value files, which compaction refers to and does not copy.
//!
//! ```text
//!   head (32 bytes) | value .. value          each as it was put, one right after the other
//! ```
//!
//! A row with a separated value holds its position and checksum ([`ValuePointer`]); the manifest lists the value files,
//! and for each table how many bytes of which file its rows refer to. So a file's dead bytes are known without reading
//! it: an unreferenced file is removed with the next manifest, and the live values of mostly dead files are rewritten
//! ([`super::maintain`]).

use super::{
    error,
    file::{HEAD_BYTES, SYNC_BYTES, checksum, head_of},
};
use crate::record::ValuePointer;
use bytes::Bytes;
use outrigger_kernel::disk::{Disk, DiskFile};
use outrigger_keyspace::ReadError;
use std::{collections::BTreeMap, io, sync::Arc};

/// The magic bytes of a value file.
const MAGIC: [u8; 8] = *b"outr.val";
/// The prefix of value file names.
pub(super) const FILE_PREFIX: &str = "values-";
/// The size of the write buffer.
const WRITE_BYTES: usize = 256 << 10;

pub(super) fn file_name(id: u64) -> String {
    format!("{FILE_PREFIX}{id:020}")
}

/// A value file's entry in the manifest.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ValuesInfo {
    /// Names the file; tables and value files share one sequence of ids.
    pub(super) id: u64,
    /// The size of the file.
    pub(super) bytes: u64,
}

/// For each value file, the bytes that the rows of a table refer to.
pub(super) type Refs = BTreeMap<u64, u64>;

/// A file of values.
#[derive(Debug)]
pub(super) struct Values {
    pub(super) info: ValuesInfo,
    disk: Arc<dyn Disk>,
}

impl Values {
    pub(super) fn new(info: ValuesInfo, disk: Arc<dyn Disk>) -> Arc<Self> {
        Arc::new(Self { info, disk })
    }

    pub(super) fn file_name(&self) -> String {
        file_name(self.info.id)
    }

    /// The value at `pointer`, which is in this file.
    pub(super) fn get(&self, pointer: &ValuePointer) -> Result<Bytes, ReadError> {
        // A value must lie within the file: a damaged length must not cause a huge allocation.
        let end = pointer.at.checked_add(pointer.bytes).filter(|end| *end <= self.info.bytes);
        let length = end.and_then(|_| usize::try_from(pointer.bytes).ok());
        let mut bytes = vec![0; length.ok_or_else(|| self.damaged(pointer.at))?];
        let file = self.file()?;
        file.read_at(&mut bytes, pointer.at).map_err(|error| self.unreadable(&error))?;
        if checksum(&bytes, pointer.file, pointer.at) != pointer.checksum {
            return Err(self.damaged(pointer.at));
        }
        Ok(bytes.into())
    }

    /// Reads the whole file, including unreferenced values, whose checksums are unknown.
    pub(super) fn read_all_bytes(&self) -> Result<(), ReadError> {
        let file = self.file()?;
        let mut buffer = vec![0; WRITE_BYTES];
        let mut at = 0;
        while at < self.info.bytes {
            let left = usize::try_from(self.info.bytes - at).unwrap_or(usize::MAX);
            let part = &mut buffer[..left.min(WRITE_BYTES)];
            file.read_at(part, at).map_err(|error| self.unreadable(&error))?;
            at += part.len() as u64;
        }
        Ok(())
    }

    /// Opens the file. Done for each value: it is cheap compared with reading the value, and there may be many files.
    fn file(&self) -> Result<Arc<dyn DiskFile>, ReadError> {
        let file = self.disk.open(&self.file_name()).map_err(|error| self.unreadable(&error))?;
        let mut head = [0; HEAD_BYTES];
        file.read_at(&mut head, 0).map_err(|error| self.unreadable(&error))?;
        if head != head_of(MAGIC, self.info.id) {
            return Err(self.damaged(0));
        }
        Ok(file)
    }

    fn damaged(&self, at: u64) -> ReadError {
        error::damaged(&self.file_name(), at)
    }

    fn unreadable(&self, error: &io::Error) -> ReadError {
        error::unreadable(&self.file_name(), error)
    }
}

/// The value at `pointer`, which is in one of `files`, ordered by id.
pub(super) fn get(files: &[Arc<Values>], pointer: &ValuePointer) -> Result<Bytes, ReadError> {
    let found = files.binary_search_by_key(&pointer.file, |values| values.info.id);
    match found.ok().and_then(|at| files.get(at)) {
        Some(values) => values.get(pointer),
        None => Err(ReadError::Damaged(format!(
            "file {} of the index is missing",
            file_name(pointer.file)
        ))),
    }
}

/// Writes a file of values. Like a table it may be torn in any way until it is finished.
#[derive(Debug)]
pub(super) struct ValuesWriter {
    file: Arc<dyn DiskFile>,
    id: u64,
    pending: Vec<u8>,
    pending_at: u64,
    synced_to: u64,
}

impl ValuesWriter {
    pub(super) fn new(disk: &dyn Disk, id: u64) -> io::Result<Self> {
        let pending = head_of(MAGIC, id).to_vec();
        Ok(Self { file: disk.create(&file_name(id))?, id, pending, pending_at: 0, synced_to: 0 })
    }

    /// The size of the file so far.
    pub(super) fn bytes(&self) -> u64 {
        self.pending_at + self.pending.len() as u64
    }

    /// Appends a value and returns its pointer.
    pub(super) fn push(&mut self, value: &[u8]) -> io::Result<ValuePointer> {
        let at = self.bytes();
        let checksum = checksum(value, self.id, at);
        self.pending.extend_from_slice(value);
        self.write(WRITE_BYTES)?;
        Ok(ValuePointer { file: self.id, at, bytes: value.len() as u64, checksum })
    }

    fn write(&mut self, bytes_min: usize) -> io::Result<()> {
        if self.pending.len() < bytes_min {
            return Ok(());
        }
        self.file.write_at(&self.pending, self.pending_at)?;
        self.pending_at += self.pending.len() as u64;
        self.pending.clear();
        if self.pending_at - self.synced_to >= SYNC_BYTES as u64 {
            self.file.sync()?;
            self.synced_to = self.pending_at;
        }
        Ok(())
    }

    /// Finishes the file. Its contents are durable; its name is durable once the folder has been synced.
    pub(super) fn finish(mut self) -> io::Result<ValuesInfo> {
        self.write(0)?;
        self.file.sync()?;
        Ok(ValuesInfo { id: self.id, bytes: self.pending_at })
    }
}
