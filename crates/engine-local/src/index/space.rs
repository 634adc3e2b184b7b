//! How much of the index's files is live and how much is dead, which decides when to compact.

use super::{State, file::HEAD_BYTES, refs, run::Run, values::ValuesInfo};

/// A value file is gathered when its unused bytes reach its size divided by this. While all files are below that,
/// unused data is at most a quarter of the live data.
const UNUSED_DIVISOR: u64 = 5;

/// The space usage of an index's files, in bytes.
pub(super) struct Space {
    /// The approximate size of the visible data.
    pub(super) live: u64,
    /// The approximate size of the data that newer runs hide.
    pub(super) hidden: u64,
    /// The size of separated values that no row refers to.
    pub(super) unused: u64,
}

/// The space usage of one value file.
pub(super) struct ValueFileSpace {
    pub(super) id: u64,
    bytes: u64,
    /// The bytes that no row refers to.
    pub(super) unused: u64,
}

impl State {
    /// The space usage of the files. The base hides nothing, whatever its files hid before they became part of it.
    pub(super) fn space(&self) -> Space {
        let above = self.runs.split_last().map_or(&[][..], |(_, above)| above);
        let values = self.values.iter().map(|values| values.info.bytes);
        let total: u64 = self.runs.iter().map(Run::bytes).chain(values).sum();
        let tables_above = above.iter().flat_map(|run| &run.tables);
        let hidden = tables_above.map(|table| table.info.hidden_bytes).sum();
        let unused = self.value_files().map(|file| file.unused).sum();
        Space { live: total.saturating_sub(hidden + unused), hidden, unused }
    }

    pub(super) fn value_files(&self) -> impl Iterator<Item = ValueFileSpace> {
        let refs = refs(&self.runs);
        self.values.iter().map(move |values| {
            let ValuesInfo { id, bytes } = values.info;
            let used = HEAD_BYTES as u64 + refs.get(&id).copied().unwrap_or(0);
            ValueFileSpace { id, bytes, unused: bytes.saturating_sub(used) }
        })
    }

    /// The value file with the most unused bytes, among those whose unused share is worth gathering.
    pub(super) fn most_unused(&self) -> Option<u64> {
        let candidates =
            self.value_files().filter(|file| file.unused * UNUSED_DIVISOR >= file.bytes);
        candidates.max_by_key(|file| (file.unused, file.id)).map(|file| file.id)
    }
}
