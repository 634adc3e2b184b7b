//! `cargo xtask deny` and `cargo xtask advisories`: checks the dependencies against `deny.toml`, with cargo-deny.

use crate::{shell, tools};
use anyhow::{Context, Result};

/// Checks licences, sources and duplicate versions.
pub(crate) fn run() -> Result<()> {
    check(&["licenses", "sources", "bans"]).context("a dependency breaks a rule of deny.toml")
}

/// Checks for known vulnerabilities, and for crates that are yanked or unmaintained.
pub(crate) fn advisories() -> Result<()> {
    check(&["advisories"])
        .context("a dependency has an advisory, or RustSec's database could not be fetched")
}

fn check(checks: &[&str]) -> Result<()> {
    let arguments = [&["--workspace", "--locked", "check", "--hide-inclusion-graph"], checks];
    shell::run(&mut shell::command(&tools::cargo_deny()?, &arguments.concat()))
}
