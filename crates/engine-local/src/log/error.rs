//! Errors of reading the write-ahead log. Each names the position and a remedy.

use crate::record::Malformed;
use std::io;

/// The remedy for corrupt bytes.
const REMEDY_CORRUPTION: &str = "the disk or whatever copied this folder has changed it: restore the store from a backup, and check the disk";
/// The remedy for a disk that lost synced data.
const REMEDY_LOST_WRITES: &str = "the disk has lost what it had confirmed, or the folder was put together from copies of different times: \
     restore the store from a backup, and check whether the disk's write cache honours flushes";

/// Why a log cannot be opened or read. Nothing was changed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum LogError {
    /// An I/O error.
    #[error("{file}: {source}")]
    Io {
        /// The file, or the folder.
        file: String,
        /// The I/O error.
        source: io::Error,
    },
    /// A file is corrupt.
    #[error("{file} is damaged at byte {offset}: {what}; {remedy}")]
    Damaged {
        /// The file.
        file: String,
        /// The offset of the first corrupt bytes.
        offset: u64,
        /// A description of the damage.
        what: String,
        /// The remedy.
        remedy: &'static str,
    },
    /// A newer release wrote the file.
    #[error("{file} has log format {found}, this release knows up to {known}; use a newer release")]
    Newer {
        /// The file.
        file: String,
        /// The file's format.
        found: u32,
        /// The newest format this release knows.
        known: u32,
    },
    /// A required file is missing.
    #[error(
        "{file} is missing, though later parts of the log are there; put it back or restore the store from a backup"
    )]
    Missing {
        /// The file.
        file: String,
    },
    /// The log ends before the position up to which it is known to have been written.
    #[error(
        "the log ends in {file} at byte {offset}, though it was on disk up to {segment}:{expected}; {remedy}"
    )]
    Short {
        /// The file in which the log ends, or that is missing.
        file: String,
        /// The offset at which the log ends.
        offset: u64,
        /// The segment that the log must reach.
        segment: u64,
        /// The offset that the log must reach in that segment.
        expected: u64,
        /// The remedy.
        remedy: &'static str,
    },
}

impl LogError {
    pub(crate) fn io(file: impl Into<String>) -> impl FnOnce(io::Error) -> Self {
        let file = file.into();
        move |source| Self::Io { file, source }
    }

    pub(crate) fn damaged(file: impl Into<String>, offset: u64, what: impl Into<String>) -> Self {
        Self::Damaged { file: file.into(), offset, what: what.into(), remedy: REMEDY_CORRUPTION }
    }

    pub(crate) fn short(file: impl Into<String>, offset: u64, known: super::Position) -> Self {
        let segment = known.segment;
        let expected = known.offset;
        Self::Short { file: file.into(), offset, segment, expected, remedy: REMEDY_LOST_WRITES }
    }

    pub(crate) fn malformed(file: impl Into<String>, offset: u64, malformed: Malformed) -> Self {
        Self::damaged(file, offset, format!("its checksum matches, but {malformed}"))
    }
}
