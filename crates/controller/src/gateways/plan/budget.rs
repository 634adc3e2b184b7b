//! [`Budget`]: room for files, so that the routes of one namespace cannot crowd out those of another.

use super::status::{Reason, Refusal};
use crate::gateways::documents::Files;
use std::collections::BTreeSet;

/// What the routes of one gateway may fill. Closed rules come on top, and the feed has room for all.
pub(super) const GATEWAY_BYTES_MAX: usize = 4 << 20;
/// What a file counts at least, which limits their number.
const FILE_BYTES_MIN: usize = 1 << 10;

pub(super) fn size_of_files(files: &Files) -> usize {
    files.values().map(|file| file.len().max(FILE_BYTES_MIN)).sum()
}

pub(super) struct Budget {
    bytes_max: usize,
    bytes: usize,
    paths: BTreeSet<String>,
}

impl Budget {
    pub(super) fn new(bytes_max: usize) -> Self {
        Self { bytes_max, bytes: 0, paths: BTreeSet::new() }
    }

    /// A file that it has already costs nothing.
    pub(super) fn take(&mut self, mut files: Files) -> Result<(), Refusal> {
        files.retain(|path, _| !self.paths.contains(path));
        let bytes = self.bytes + size_of_files(&files);
        if bytes > self.bytes_max {
            return Err(exceeded());
        }
        self.bytes = bytes;
        self.paths.extend(files.into_keys());
        Ok(())
    }
}

pub(super) fn exceeded() -> Refusal {
    Reason::UnsupportedValue.because(format!(
        "the routes, policies and files of this namespace exceed its share of the Gateway's {} MiB",
        GATEWAY_BYTES_MAX >> 20
    ))
}
