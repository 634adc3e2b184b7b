//! Tests that this machine or this user cannot run.
//!
//! Such a test prints, or fails with, a line that has [`MARK`] and then the reason. `cargo xtask test` counts the test as skipped
//! and lists it at the end. For root, a failure stays a failure: the command has then installed every tool itself.

use anyhow::{Error, anyhow};

/// What precedes the reason. The tests of other packages print the same words.
pub const MARK: &str = "cannot run here: ";

/// Reports why the calling test checks nothing. The test then returns successfully.
#[expect(clippy::print_stdout, reason = "the test command reads this line")]
pub fn because(reason: &str) {
    println!("{MARK}{reason}");
}

/// The error of a test that needs `tool`, which is not installed.
#[must_use]
pub fn missing(tool: &str) -> Error {
    anyhow!("{MARK}{tool} is not installed; `cargo xtask tools` installs it or says how\n")
}
