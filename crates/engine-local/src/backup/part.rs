//! A part of a backup: an immutable file of records in checksummed chunks.
//!
//! ```text
//!   chunk   length (4)  checksum (8)  records, each: length (4) bytes          numbers are little-endian
//!   part    chunk chunk .. chunk
//! ```
//!
//! A chunk's checksum is XXH3-64 of its length and records, seeded with the checksum of the previous chunk (0 for the
//! first), so that lost, duplicated or swapped chunks are detected. The manifest has each part's length and last
//! checksum, so a truncated part is detected too.

use super::BackupError;
use outrigger_kernel::disk::{Disk, DiskFile};
use outrigger_keyspace::limits::TRANSACTION_BYTES_MAX;
use std::{io, sync::Arc};
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// The approximate size of a chunk, which is one write.
const CHUNK_BYTES: usize = 256 * 1024;
/// A chunk ends with the record that takes it over [`CHUNK_BYTES`], and no record is larger than the largest
/// transaction plus its encoding overhead.
const CHUNK_BYTES_MAX: usize = TRANSACTION_BYTES_MAX + 28 * 1024 * 1024;
const HEADER_BYTES: usize = 12;
const LENGTH_BYTES: usize = 4;

/// The length and last checksum of a part, as recorded in the manifest.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Digest {
    pub(super) bytes: u64,
    pub(super) checksum: u64,
}

pub(super) struct PartWriter {
    file: Arc<dyn DiskFile>,
    chunk: Vec<u8>,
    digest: Digest,
}

impl PartWriter {
    /// Creates the part `name`, replacing any file that an interrupted backup left there.
    pub(super) fn create(disk: &dyn Disk, name: &str) -> io::Result<Self> {
        match disk.remove(name) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
        Ok(Self {
            file: disk.create(name)?,
            chunk: vec![0; HEADER_BYTES],
            digest: Digest::default(),
        })
    }

    /// Appends the record that `encode` writes.
    pub(super) fn push(&mut self, encode: impl FnOnce(&mut Vec<u8>)) -> io::Result<()> {
        let start = self.chunk.len();
        self.chunk.extend_from_slice(&[0; LENGTH_BYTES]);
        encode(&mut self.chunk);
        let length = length_of(self.chunk.len() - start - LENGTH_BYTES)?;
        self.chunk[start..start + LENGTH_BYTES].copy_from_slice(&length.to_le_bytes());
        if self.chunk.len() >= CHUNK_BYTES { self.write() } else { Ok(()) }
    }

    /// Writes the last chunk. The part's contents are durable when this returns; its name is not yet.
    pub(super) fn finish(mut self) -> io::Result<Digest> {
        if self.chunk.len() > HEADER_BYTES {
            self.write()?;
        }
        self.file.sync()?;
        Ok(self.digest)
    }

    fn write(&mut self) -> io::Result<()> {
        let length = length_of(self.chunk.len() - HEADER_BYTES)?.to_le_bytes();
        self.chunk[..LENGTH_BYTES].copy_from_slice(&length);
        let checksum = checksum(self.digest.checksum, length, &self.chunk[HEADER_BYTES..]);
        self.chunk[LENGTH_BYTES..HEADER_BYTES].copy_from_slice(&checksum.to_le_bytes());
        self.file.write_at(&self.chunk, self.digest.bytes)?;
        self.digest.bytes += self.chunk.len() as u64;
        self.digest.checksum = checksum;
        self.chunk.truncate(HEADER_BYTES);
        Ok(())
    }
}

/// Reads a part and verifies all its checksums.
pub(super) struct PartReader {
    name: String,
    file: Arc<dyn DiskFile>,
    expected: Digest,
    digest: Digest,
    chunk: Vec<u8>,
    /// The offset of the next record in the chunk.
    at: usize,
}

impl PartReader {
    pub(super) fn open(disk: &dyn Disk, name: &str, expected: Digest) -> Result<Self, BackupError> {
        let file = disk.open(name).map_err(|error| match error.kind() {
            io::ErrorKind::NotFound => BackupError::damaged(name, "the file is missing"),
            _ => BackupError::io(name, error),
        })?;
        let length = file.length().map_err(|error| BackupError::io(name, error))?;
        if length != expected.bytes {
            let reason = format!("it has {length} bytes and was written with {}", expected.bytes);
            return Err(BackupError::damaged(name, reason));
        }
        let name = name.to_owned();
        let digest = Digest::default();
        Ok(Self { name, file, expected, digest, chunk: Vec::new(), at: 0 })
    }

    /// The next record; `None` at the end.
    pub(super) fn next(&mut self) -> Result<Option<&[u8]>, BackupError> {
        if self.at == self.chunk.len() && !self.read()? {
            return Ok(None);
        }
        let record = take_record(&self.chunk[self.at..]);
        let Some(length) = record.map(<[u8]>::len) else {
            return Err(self.damaged("a record extends past the end of its chunk"));
        };
        let start = self.at + LENGTH_BYTES;
        self.at = start + length;
        Ok(Some(&self.chunk[start..start + length]))
    }

    /// Reads the next chunk; returns whether there was one.
    fn read(&mut self) -> Result<bool, BackupError> {
        if self.digest.bytes == self.expected.bytes {
            return match self.digest.checksum == self.expected.checksum {
                true => Ok(false),
                false => Err(self.damaged("its last checksum does not match the manifest")),
            };
        }

        let mut header = [0; HEADER_BYTES];
        self.fill(&mut header, self.digest.bytes)?;
        let (length, stored) = header.split_at(LENGTH_BYTES);
        let (Ok(length), Ok(stored)) = (length.try_into(), stored.try_into()) else {
            return Err(self.damaged("a chunk has no header"));
        };
        let bytes = usize::try_from(u32::from_le_bytes(length)).unwrap_or(usize::MAX);
        if bytes == 0 || bytes > CHUNK_BYTES_MAX {
            return Err(self.damaged("a chunk cannot be that long"));
        }

        let mut chunk = std::mem::take(&mut self.chunk);
        chunk.resize(bytes, 0);
        self.fill(&mut chunk, self.digest.bytes + HEADER_BYTES as u64)?;
        let checksum = checksum(self.digest.checksum, length, &chunk);
        if checksum != u64::from_le_bytes(stored) {
            return Err(self.damaged("the checksum of a chunk does not match"));
        }
        self.digest = Digest { bytes: self.digest.bytes + (HEADER_BYTES + bytes) as u64, checksum };
        self.chunk = chunk;
        self.at = 0;
        Ok(true)
    }

    fn fill(&self, buffer: &mut [u8], at: u64) -> Result<(), BackupError> {
        self.file.read_at(buffer, at).map_err(|error| match error.kind() {
            io::ErrorKind::UnexpectedEof => {
                self.damaged("a chunk extends past the end of the file")
            }
            _ => BackupError::io(&self.name, error),
        })
    }

    /// A damage error with the part's name and the current offset.
    pub(super) fn damaged(&self, reason: &str) -> BackupError {
        BackupError::damaged(&self.name, format!("at byte {}: {reason}", self.digest.bytes))
    }
}

fn take_record(rest: &[u8]) -> Option<&[u8]> {
    let (length, rest) = rest.split_first_chunk::<LENGTH_BYTES>()?;
    rest.get(..usize::try_from(u32::from_le_bytes(*length)).ok()?)
}

fn checksum(before: u64, length: [u8; LENGTH_BYTES], records: &[u8]) -> u64 {
    let seed = before ^ u64::from(u32::from_le_bytes(length)).rotate_left(32);
    xxh3_64_with_seed(records, seed)
}

fn length_of(bytes: usize) -> io::Result<u32> {
    u32::try_from(bytes).map_err(|_| io::Error::from(io::ErrorKind::FileTooLarge))
}
