//! The builds that several parts of the long tests need.

use crate::{
    checked::{self, TestProgram},
    shell,
    tools::{self, Tool},
};
use anyhow::Result;
use std::path::PathBuf;

/// The arguments of cargo that select the README's first build.
pub(super) const FIRST_BUILD: [&str; 3] = ["--profile", "quick", "--no-default-features"];

/// Builds the release binary, and the end-to-end tests with their tools.
pub(super) fn release_and_tests() -> Result<(PathBuf, Vec<TestProgram>)> {
    tools::install(&Tool::all())?;
    shell::run(&mut shell::cargo(&["build", "--release", "--locked"]))?;
    Ok((shell::release_binary()?, checked::test_programs()?))
}
