//! Compiles the tests and doc tests so that every crate is built only once.
//!
//! Dependencies are compiled as for the release, so tests and release share them. Workspace crates are compiled
//! unoptimised, with assertions and overflow checks, by clippy's driver, which also lints them. This program stands in
//! for `rustdoc`: it runs the doc tests and then checks the doc links.

use crate::shell;
use anyhow::{Context, Result, ensure};
use serde_json::Value;
use std::{
    env,
    ffi::OsString,
    fs,
    process::{Command, ExitCode},
};

/// Set for the `rustdoc` that cargo starts: the folder that the documentation is written to.
const AS_RUSTDOC: &str = "XTASK_AS_RUSTDOC";
/// The tested packages. The excluded ones have dependencies that nothing else needs.
const TESTED: [&str; 5] =
    ["--workspace", "--exclude", "policy-benches", "--exclude", "rust-sdk-app"];
/// Crates that are optimised in tests too, because they simulate hundreds of seeds and thousands of crashes.
const OPTIMISED: [&str; 4] =
    ["outrigger-kernel", "outrigger-keyspace", "outrigger-engine-local", "outrigger-sim"];
/// The `rustdoc` test options that take a value.
const TEST_VALUES: [&str; 4] =
    ["--test-run-directory", "--test-args", "--test-runtool", "--test-runtool-arg"];

/// `cargo test` of the tested packages, all warnings being errors.
pub(crate) fn test(arguments: &[&str]) -> Result<Command> {
    cargo(&[&["test", "--no-fail-fast"], &TESTED[..], arguments].concat())
}

/// Cargo with `arguments`, all warnings being errors.
pub(crate) fn cargo(arguments: &[&str]) -> Result<Command> {
    let mut profile = String::new();
    for package in packages()? {
        let level = if OPTIMISED.contains(&package.as_str()) { 1 } else { 0 };
        profile.push_str(&format!(
            "[profile.release.package.{package}]\nopt-level = {level}\ndebug-assertions = true\noverflow-checks = true\n"
        ));
    }
    let file = shell::target()?.join("checked.toml");
    fs::write(&file, profile)?;
    let mut command = linted(arguments)?;
    command.arg("--config").arg(file);
    Ok(command)
}

/// `cargo test` of the tested packages as they are released, all warnings being errors.
pub(crate) fn test_released(arguments: &[&str]) -> Result<Command> {
    linted(&[&["test", "--no-fail-fast"], &TESTED[..], arguments].concat())
}

fn linted(arguments: &[&str]) -> Result<Command> {
    let mut command = shell::cargo(arguments);
    command.args(["--release", "--locked", "--quiet"]);
    // As `cargo clippy -- -D warnings` passes them on.
    let deny = "-D__CLIPPY_HACKERY__warnings__CLIPPY_HACKERY__";
    command.env("RUSTC_WORKSPACE_WRAPPER", "clippy-driver").env("CLIPPY_ARGS", deny);
    command.env("RUSTDOC", env::current_exe()?).env(AS_RUSTDOC, shell::target()?.join("doc"));
    Ok(command)
}

fn packages() -> Result<Vec<String>> {
    let asked = ["metadata", "--no-deps", "--format-version", "1", "--locked"];
    let reply: Value = serde_json::from_str(&shell::output(&mut shell::cargo(&asked))?)?;
    let packages = reply["packages"].as_array().context("cargo tells no packages")?;
    Ok(packages.iter().filter_map(|package| Some(package["name"].as_str()?.to_owned())).collect())
}

/// Acts as `rustdoc` if cargo started this program in its place; otherwise returns `None`.
pub(crate) fn as_rustdoc() -> Option<ExitCode> {
    let folder = env::var_os(AS_RUSTDOC)?;
    let arguments: Vec<OsString> = env::args_os().skip(1).collect();
    let ended = rustdoc(&arguments).and_then(|()| rustdoc(&links(&arguments, folder)));
    Some(ended.map_or_else(
        |error| {
            shell::say(&format!("error: {error:#}"));
            ExitCode::FAILURE
        },
        |()| ExitCode::SUCCESS,
    ))
}

fn rustdoc(arguments: &[OsString]) -> Result<()> {
    let status = Command::new("rustdoc").args(arguments).env_remove("RUSTDOC").status()?;
    ensure!(status.success(), "rustdoc failed with {status}");
    Ok(())
}

/// Turns the `rustdoc` arguments of a doc test run into arguments that write the documentation to `folder`.
fn links(tested: &[OsString], folder: OsString) -> Vec<OsString> {
    let mut arguments = Vec::new();
    let mut rest = tested.iter();
    while let Some(argument) = rest.next() {
        match argument.to_str() {
            Some("--test") => {}
            Some(name) if TEST_VALUES.contains(&name) => drop(rest.next()),
            _ => arguments.push(argument.clone()),
        }
    }
    // Private items are documented too, so links to them lead somewhere.
    let strict = ["--document-private-items", "-Dwarnings", "-Arustdoc::private_intra_doc_links"];
    arguments.extend(strict.map(OsString::from));
    arguments.extend(["--out-dir".into(), folder]);
    arguments
}
