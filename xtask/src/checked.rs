//! Compiles the tests and doc tests so that every crate is built only once.
//!
//! Most dependencies are compiled as for the release, so tests and release share them. Workspace crates are compiled
//! unoptimised, with assertions and overflow checks, by clippy's driver, which also lints them. Cargo's messages
//! tell whether there was a warning. This program stands in
//! for `rustdoc`: it runs the doc tests and then checks the doc links.

use crate::shell;
use anyhow::{Context, Result, ensure};
use serde_json::Value;
use std::{
    collections::BTreeSet,
    env,
    ffi::OsString,
    fs,
    path::{Path, PathBuf},
    process::{Command, ExitCode, Stdio},
};

/// Set for the `rustdoc` that cargo starts: the folder that the documentation is written to.
const AS_RUSTDOC: &str = "XTASK_AS_RUSTDOC";
/// The tested packages. The excluded ones have dependencies that nothing else needs.
const TESTED: [&str; 5] =
    ["--workspace", "--exclude", "policy-benches", "--exclude", "rust-sdk-app"];
/// Crates that are optimised in tests too, because they simulate hundreds of seeds and thousands of crashes.
const OPTIMISED: [&str; 4] =
    ["outrigger-kernel", "outrigger-keyspace", "outrigger-engine-local", "outrigger-sim"];
/// Dependencies that are not optimised in tests, because that takes longer than the tests spend in them.
const UNOPTIMISED: &str = "apache-avro async-nats aws-lc-sys cel fancy-regex hickory-proto hickory-resolver jiff \
    jsonschema nix openraft openssl-sys prost-reflect rdkafka rdkafka-sys redis referencing scylla scylla-cql-core time x509-cert \
    x509-parser zstd-sys";
/// The `rustdoc` test options that take a value.
const TEST_VALUES: [&str; 4] =
    ["--test-run-directory", "--test-args", "--test-runtool", "--test-runtool-arg"];

/// A compiled test program.
pub(crate) struct TestProgram {
    /// The name of its target.
    pub(crate) name: String,
    path: PathBuf,
    /// The folder of its package.
    package: PathBuf,
}

impl TestProgram {
    /// Runs it as `cargo test` would.
    pub(crate) fn command(&self) -> Command {
        let mut command = shell::command(&self.path.to_string_lossy(), &["--quiet"]);
        command.current_dir(&self.package).env("CARGO_MANIFEST_DIR", &self.package);
        command
    }

    /// Whether it belongs to the package `tests`, and so needs the binary and real servers.
    pub(crate) fn is_end_to_end(&self) -> bool {
        shell::root().is_ok_and(|root| self.package == root.join("tests"))
    }
}

/// Compiles and lints the tests of all tested packages.
pub(crate) fn test_programs() -> Result<Vec<TestProgram>> {
    compile(cargo(&[&["test"], &TESTED[..]].concat())?)
}

/// Compiles the tests that crash the store at every step, with the planted bugs that they must find. Optimised as for a
/// release, because they recover half a million times.
pub(crate) fn recovery_program() -> Result<TestProgram> {
    let planted = ["--test", "recovery", "--features", "outrigger-engine-local/planted"];
    let mut programs = compile(linted(&[&["test"], &TESTED[..], &planted].concat())?)?;
    programs.pop().context("there is no test program `recovery`")
}

/// Runs the doc tests and checks the doc links.
pub(crate) fn doc_tests() -> Result<Command> {
    cargo(&[&["test", "--doc", "--no-fail-fast"], &TESTED[..]].concat())
}

/// The folder of the programs that are built here, so that they do not replace those of the release build.
pub(crate) fn folder() -> Result<PathBuf> {
    Ok(shell::target()?.join("checked"))
}

/// The binary that is built with the tests.
pub(crate) fn binary() -> Result<PathBuf> {
    Ok(folder()?.join("release/outrigger"))
}

/// Runs a cargo command that compiles, and returns its messages. It shows the compiler's diagnostics, and fails if
/// there is any: cargo repeats those of crates that need no compiling.
pub(crate) fn without_warnings(command: &mut Command) -> Result<Vec<Value>> {
    let output = command.args(["--message-format", "json"]).stderr(Stdio::inherit()).output()?;
    let messages = String::from_utf8_lossy(&output.stdout);
    let messages: Vec<Value> =
        messages.lines().filter_map(|line| serde_json::from_str(line).ok()).collect();
    // A crate and its tests have the same diagnostics.
    let diagnostics: BTreeSet<&str> = messages.iter().filter_map(diagnostic).collect();
    diagnostics.iter().for_each(|text| shell::say(text));
    ensure!(output.status.success(), "cargo failed with {}", output.status);
    ensure!(diagnostics.is_empty(), "there are {} warnings", diagnostics.len());
    Ok(messages)
}

/// The text of a message that is a warning or an error of the compiler.
fn diagnostic(message: &Value) -> Option<&str> {
    let (level, text) = (&message["message"]["level"], &message["message"]["rendered"]);
    text.as_str().filter(|_| level == "warning" || level == "error")
}

/// The test programs that this `cargo test` would run.
fn compile(mut command: Command) -> Result<Vec<TestProgram>> {
    let program = |message: &Value| {
        let path = message["executable"].as_str().filter(|_| message["profile"]["test"] == true)?;
        let package = Path::new(message["manifest_path"].as_str()?).parent()?;
        let name = message["target"]["name"].as_str()?.to_owned();
        Some(TestProgram { name, path: path.into(), package: package.into() })
    };
    let messages = without_warnings(command.arg("--no-run"))?;
    let mut programs: Vec<TestProgram> = messages.iter().filter_map(program).collect();
    ensure!(!programs.is_empty(), "cargo named no test program");
    programs.sort_by(|a, b| (&a.package, &a.path).cmp(&(&b.package, &b.path)));
    Ok(programs)
}

/// Cargo with `arguments`, for the build that all tests share.
pub(crate) fn cargo(arguments: &[&str]) -> Result<Command> {
    let mut profile = String::new();
    // With its assertions, clap checks the definition of our commands, such as that no two options have one name.
    for package in packages()?.into_iter().chain(["clap_builder".to_owned()]) {
        let level = if OPTIMISED.contains(&package.as_str()) { 1 } else { 0 };
        profile.push_str(&format!(
            "[profile.release.package.{package}]\nopt-level = {level}\ndebug-assertions = true\noverflow-checks = true\n"
        ));
    }
    for package in UNOPTIMISED.split_whitespace() {
        profile.push_str(&format!("[profile.release.package.{package}]\nopt-level = 0\n"));
    }
    let file = shell::target()?.join("checked.toml");
    // Steps overlap, so another cargo may be reading it.
    if fs::read_to_string(&file).ok().as_ref() != Some(&profile) {
        fs::write(&file, profile)?;
    }
    let mut command = linted(arguments)?;
    command.arg("--config").arg(file);
    Ok(command)
}

fn linted(arguments: &[&str]) -> Result<Command> {
    let mut command = shell::cargo(arguments);
    command.args(["--release", "--locked", "--quiet"]);
    command.env("CARGO_TARGET_DIR", folder()?).env("CARGO_BUILD_BUILD_DIR", shell::target()?);
    command.env("RUSTC_WORKSPACE_WRAPPER", "clippy-driver");
    command.env("RUSTDOC", env::current_exe()?).env(AS_RUSTDOC, folder()?.join("doc"));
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
    // A folder for each crate: in a shared one, `rustdoc` would rewrite the search index of all of them every time.
    let name = tested.iter().skip_while(|argument| *argument != "--crate-name").nth(1);
    let folder = Path::new(&folder).join(name.cloned().unwrap_or_default());
    arguments.extend(["--out-dir".into(), folder.into()]);
    arguments
}
