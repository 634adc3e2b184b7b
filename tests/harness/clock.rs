//! A wall clock of its own for a runtime, by libfaketime. The monotonic clock stays right.

use crate::{Folder, Start, skip};
use anyhow::Result;
use std::{env::consts::ARCH, fs, path::PathBuf};

/// A clock that a test can set.
#[derive(Debug)]
pub struct Clock {
    library: PathBuf,
    folder: Folder,
}

impl Clock {
    /// A clock that is so many `seconds` ahead.
    ///
    /// # Errors
    /// Without libfaketime.
    pub fn ahead(seconds: i64) -> Result<Self> {
        let clock = Self { library: library()?, folder: Folder::new("clock")? };
        clock.set(seconds)?;
        Ok(clock)
    }

    /// It is so many `seconds` ahead from about a second later.
    ///
    /// # Errors
    /// When its file cannot be written.
    pub fn set(&self, seconds: i64) -> Result<()> {
        Ok(fs::rename(
            self.folder.write("next", &format!("{seconds:+}\n"))?,
            self.folder.join("offset"),
        )?)
    }

    /// Has `start` go by this clock.
    #[must_use]
    pub fn times(&self, start: Start) -> Start {
        let start = start
            .environment("LD_PRELOAD", &self.library)
            .environment("FAKETIME_TIMESTAMP_FILE", self.folder.join("offset"));
        let switches = [
            "FAKETIME_CACHE_DURATION",
            "FAKETIME_DONT_FAKE_MONOTONIC",
            "FAKETIME_DISABLE_SHM",
            "NO_FAKE_STAT",
        ];
        switches.into_iter().fold(start, |start, name| start.environment(name, "1"))
    }
}

/// Where libfaketime is.
pub(crate) fn library() -> Result<PathBuf> {
    let library = PathBuf::from(format!("/usr/lib/{ARCH}-linux-gnu/faketime/libfaketimeMT.so.1"));
    if library.exists() { Ok(library) } else { Err(skip::missing("libfaketime")) }
}
