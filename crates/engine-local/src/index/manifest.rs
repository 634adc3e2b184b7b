//! The index's manifest: its tables, and the log position up to which it is complete. It is the small file `index`,
//! rewritten for every change and replaced atomically by a rename.
//!
//! ```text
//!   file: copy | copy                     the second is used if the first is damaged
//!   copy: magic (8) | format (4) | zero (4) | content length (8) | content | checksum (8)      integers little-endian
//! ```

use super::{
    Checkpoint,
    table::{Section, TableInfo},
    values::ValuesInfo,
};
use crate::log::Position;
use bytes::Bytes;
use outrigger_kernel::Wall;
use outrigger_keyspace::{CommitId, Committed};

/// The format of the manifest. A newer one is refused, and no release has written an older one.
pub(super) const FORMAT: u32 = 2;

const MAGIC: [u8; 8] = *b"outr.idx";
const HEAD_BYTES: usize = 24;
const CHECKSUM_BYTES: usize = 8;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Manifest {
    pub(super) checkpoint: Checkpoint,
    /// The id of the next table.
    pub(super) next_id: u64,
    /// Newest first; the last is the base, which hides nothing and so has no extents.
    pub(super) runs: Vec<RunInfo>,
    /// The number of runs right above the base that are being drained into it. Keys before their `from` are done.
    pub(super) draining: u32,
    /// The files of separated values, by their ids.
    pub(super) values: Vec<ValuesInfo>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct RunInfo {
    pub(super) from: Bytes,
    pub(super) tables: Vec<TableInfo>,
}

/// Why a manifest cannot be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Unreadable {
    Newer(u32),
    Damaged,
}

impl Manifest {
    pub(super) fn encode(&self) -> Vec<u8> {
        let mut content = Vec::new();
        self.encode_content(&mut content);
        let mut copy = Vec::with_capacity(HEAD_BYTES + content.len() + CHECKSUM_BYTES);
        copy.extend_from_slice(&MAGIC);
        copy.extend_from_slice(&FORMAT.to_le_bytes());
        copy.extend_from_slice(&[0; 4]);
        put_u64(&mut copy, content.len() as u64);
        copy.extend_from_slice(&content);
        let checksum = xxhash_rust::xxh3::xxh3_64(&copy);
        put_u64(&mut copy, checksum);
        copy.extend_from_within(..);
        copy
    }

    pub(super) fn decode(file: &[u8]) -> Result<Self, Unreadable> {
        let (first, second) = file.split_at(file.len() / 2);
        match decode_copy(first) {
            Err(Unreadable::Damaged) => decode_copy(second),
            decoded => decoded,
        }
    }

    /// Decodes the manifest only if both copies are valid and equal.
    pub(super) fn decode_both(file: &[u8]) -> Result<Self, Unreadable> {
        let (first, second) = file.split_at(file.len() / 2);
        let first = decode_copy(first)?;
        let second = decode_copy(second)?;
        if first == second { Ok(first) } else { Err(Unreadable::Damaged) }
    }

    fn encode_content(&self, into: &mut Vec<u8>) {
        put_u64(into, self.next_id);
        let Checkpoint { committed, log, ids } = &self.checkpoint;
        for number in [committed.revision, committed.time.0, log.segment, log.offset, log.chain] {
            put_u64(into, number);
        }
        put_u64(into, ids.len() as u64);
        for (id, committed) in ids {
            into.extend_from_slice(&id.0);
            put_u64(into, committed.revision);
            put_u64(into, committed.time.0);
        }

        put_u64(into, u64::from(self.draining));
        put_u64(into, self.runs.len() as u64);
        for run in &self.runs {
            put_slice(into, &run.from);
            put_u64(into, run.tables.len() as u64);
            for table in &run.tables {
                encode_table(table, into);
            }
        }

        put_u64(into, self.values.len() as u64);
        for ValuesInfo { id, bytes } in &self.values {
            put_u64(into, *id);
            put_u64(into, *bytes);
        }
    }
}

fn encode_table(table: &TableInfo, into: &mut Vec<u8>) {
    let TableInfo {
        id,
        bytes,
        first,
        last,
        hull,
        puts,
        put_bytes,
        extents,
        hidden_bytes,
        refs,
        map,
        filter,
    } = table;
    for number in [id, bytes, puts, put_bytes, extents, hidden_bytes] {
        put_u64(into, *number);
    }

    for section in [map, filter] {
        for number in [section.at, section.bytes, section.checksum] {
            put_u64(into, number);
        }
    }
    put_slice(into, first);
    put_slice(into, last);

    // No extents are encoded as an empty hull; a real hull is never empty.
    let (start, end) = hull.clone().unwrap_or_default();
    put_slice(into, &start);
    put_slice(into, &end);
    put_u64(into, refs.len() as u64);
    for (file, bytes) in refs {
        put_u64(into, *file);
        put_u64(into, *bytes);
    }
}

fn put_u64(into: &mut Vec<u8>, number: u64) {
    into.extend_from_slice(&number.to_le_bytes());
}

fn put_slice(into: &mut Vec<u8>, bytes: &[u8]) {
    put_u64(into, bytes.len() as u64);
    into.extend_from_slice(bytes);
}

fn decode_copy(copy: &[u8]) -> Result<Manifest, Unreadable> {
    let (rest, checksum) = copy.split_last_chunk().ok_or(Unreadable::Damaged)?;
    if xxhash_rust::xxh3::xxh3_64(rest) != u64::from_le_bytes(*checksum) {
        return Err(Unreadable::Damaged);
    }

    let mut decoder = Decoder { rest };
    let magic = decoder.take(MAGIC.len()).ok_or(Unreadable::Damaged)?;
    let format = decoder.u32().ok_or(Unreadable::Damaged)?;
    if magic != MAGIC || format < FORMAT {
        return Err(Unreadable::Damaged);
    }
    if format > FORMAT {
        return Err(Unreadable::Newer(format));
    }

    // The rest of the head is the zero field and the length of the content.
    decoder.take(12).ok_or(Unreadable::Damaged)?;
    let manifest = decoder.manifest().ok_or(Unreadable::Damaged)?;
    if !decoder.rest.is_empty() {
        return Err(Unreadable::Damaged);
    }
    Ok(manifest)
}

/// The unread rest of a manifest.
struct Decoder<'a> {
    rest: &'a [u8],
}

impl<'a> Decoder<'a> {
    fn take(&mut self, bytes: usize) -> Option<&'a [u8]> {
        let (taken, rest) = self.rest.split_at_checked(bytes)?;
        self.rest = rest;
        Some(taken)
    }

    fn u32(&mut self) -> Option<u32> {
        Some(u32::from_le_bytes(self.take(4)?.try_into().ok()?))
    }

    fn u64(&mut self) -> Option<u64> {
        Some(u64::from_le_bytes(self.take(8)?.try_into().ok()?))
    }

    fn bytes(&mut self) -> Option<Bytes> {
        let length = usize::try_from(self.u64()?).ok()?;
        self.take(length).map(Bytes::copy_from_slice)
    }

    /// Reads a count, then that many items with `item`.
    fn list<T>(&mut self, mut item: impl FnMut(&mut Self) -> Option<T>) -> Option<Vec<T>> {
        let count = self.u64()?;
        let mut list = Vec::new();
        for _ in 0..count {
            list.push(item(self)?);
        }
        Some(list)
    }

    fn committed(&mut self) -> Option<Committed> {
        Some(Committed { revision: self.u64()?, time: Wall(self.u64()?) })
    }

    fn manifest(&mut self) -> Option<Manifest> {
        let next_id = self.u64()?;
        let committed = self.committed()?;
        let log = Position { segment: self.u64()?, offset: self.u64()?, chain: self.u64()? };
        let ids = self.list(|decoder| {
            let id = CommitId(decoder.take(16)?.try_into().ok()?);
            Some((id, decoder.committed()?))
        })?;
        let draining = u32::try_from(self.u64()?).ok()?;
        let runs = self.list(|decoder| {
            Some(RunInfo { from: decoder.bytes()?, tables: decoder.list(Decoder::table)? })
        })?;

        // Without a base there is nothing to merge into.
        let is_valid = (draining as usize) < runs.len();
        let values = self.values(|id, bytes| ValuesInfo { id, bytes })?;
        let checkpoint = Checkpoint { committed, log, ids };
        is_valid.then_some(Manifest { checkpoint, next_id, runs, draining, values })
    }

    /// Reads pairs of a value file's id and a number.
    fn values<T>(&mut self, item: impl Fn(u64, u64) -> T) -> Option<Vec<T>> {
        self.list(|decoder| Some(item(decoder.u64()?, decoder.u64()?)))
    }

    fn table(&mut self) -> Option<TableInfo> {
        let id = self.u64()?;
        let bytes = self.u64()?;
        let puts = self.u64()?;
        let put_bytes = self.u64()?;
        let extents = self.u64()?;
        let hidden_bytes = self.u64()?;
        let map = self.section()?;
        let filter = self.section()?;
        let first = self.bytes()?;
        let last = self.bytes()?;
        let hull_start = self.bytes()?;
        let hull_end = self.bytes()?;
        let hull = (hull_start < hull_end).then_some((hull_start, hull_end));
        let refs = self.values(|file, bytes| (file, bytes))?.into_iter().collect();
        Some(TableInfo {
            id,
            bytes,
            first,
            last,
            hull,
            puts,
            put_bytes,
            extents,
            hidden_bytes,
            refs,
            map,
            filter,
        })
    }

    fn section(&mut self) -> Option<Section> {
        Some(Section { at: self.u64()?, bytes: self.u64()?, checksum: self.u64()? })
    }
}
