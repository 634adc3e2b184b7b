//! Compiles the tests with the profile `checked`.
//!
//! The workspace's crates are compiled by clippy's driver, which also lints them, so that each is built only once. Cargo's
//! messages tell whether there was a warning.

use crate::shell;
use anyhow::{Result, ensure};
use serde_json::Value;
use std::{
    collections::BTreeSet,
    fs,
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

const PROFILE: &str = "checked";
/// What compiles the workspace's crates in that profile.
const WRAPPER: &str = ".cargo/lint-and-compile";
/// What compiles the C libraries, unless the variable `CC` names a compiler.
const C_COMPILER: &str = ".cargo/compile-c";
/// Shows that the machine has OpenSSL for other programs to link with.
const OPENSSL_HEADER: &str = "/usr/include/openssl/ssl.h";
/// The tested packages. The excluded one has dependencies that nothing else needs.
///
/// Every command names them all, also to build a single target. Otherwise Cargo would give the dependencies other features, and
/// compile them again.
pub(crate) const TESTED: [&str; 3] = ["--workspace", "--exclude", "policy-benches"];
/// The app on the official Rust client.
pub(crate) const RUST_CLIENT: &str = "rust-sdk-app";
/// The test programs that need the binary and real servers, but no pods.
pub(crate) const END_TO_END: [&str; 2] = ["it", "connectors"];
/// Options of every test program. Tests that cannot run here say so in their output.
const HARNESS: [&str; 2] = ["--quiet", "--show-output"];

/// A compiled test program.
pub(crate) struct TestProgram {
    /// The name of its target.
    pub(crate) name: String,
    pub(crate) path: PathBuf,
    /// The folder of its package.
    pub(crate) package: PathBuf,
}

impl TestProgram {
    /// Runs it as `cargo test` would.
    pub(crate) fn command(&self) -> Command {
        self.with_options(Command::new(&self.path))
    }

    /// Completes `command`, which starts this program.
    pub(crate) fn with_options(&self, mut command: Command) -> Command {
        command.args(HARNESS).stdin(Stdio::null());
        command.current_dir(&self.package).env("CARGO_MANIFEST_DIR", &self.package);
        command
    }

    /// Whether it is one of [`END_TO_END`].
    pub(crate) fn is_end_to_end(&self) -> bool {
        END_TO_END.contains(&self.name.as_str())
    }

    /// Whether it runs only on the test cluster.
    pub(crate) fn needs_pods(&self) -> bool {
        self.name == "kubernetes"
    }

    /// The full names of its tests.
    pub(crate) fn tests(&self) -> Result<Vec<String>> {
        let listed = shell::output(Command::new(&self.path).args(["--list", "--format=terse"]))?;
        let names = listed.lines().filter_map(|line| line.strip_suffix(": test"));
        Ok(names.map(str::to_owned).collect())
    }
}

/// Compiles and lints the binary, the Rust client and the [`END_TO_END`] programs. Returns the latter.
pub(crate) fn binary_and_tests() -> Result<Vec<TestProgram>> {
    let mut command = cargo(&["build", "--timings"]);
    command.args(TESTED).args(["--bin", "outrigger", "--bin", RUST_CLIENT]);
    command.args(["--bin", "undo-what-was-done"]);
    command.args(END_TO_END.iter().flat_map(|name| ["--test", name]));
    Ok(programs_in(&without_warnings(&mut command)?))
}

/// Compiles and lints the tests of all tested packages.
pub(crate) fn test_programs() -> Result<Vec<TestProgram>> {
    compile(cargo(&[&["test", "--timings"], &TESTED[..]].concat()))
}

/// Runs the doc tests.
pub(crate) fn doc_tests() -> Command {
    let mut command = cargo(&[&["test", "--doc", "--no-fail-fast"], &TESTED[..]].concat());
    if cfg!(target_os = "linux") {
        // They are linked with crates that the wrapper has compiled.
        command.env("RUSTDOCFLAGS", "-C relocation-model=static");
    }
    command
}

/// The program `name` that is built with the tests.
pub(crate) fn program(name: &str) -> Result<PathBuf> {
    Ok(shell::target()?.join(PROFILE).join(name))
}

/// The binary, under a name that Cargo leaves alone. It links the binary again after a commit, perhaps while tests are starting it.
pub(crate) fn pin_binary() -> Result<PathBuf> {
    let folder = program("under-test")?;
    if folder.exists() {
        fs::remove_dir_all(&folder)?;
    }
    fs::create_dir_all(&folder)?;
    fs::hard_link(program("outrigger")?, folder.join("outrigger"))?;
    Ok(folder.join("outrigger"))
}

/// Runs a cargo command that compiles, and returns its messages. It shows the compiler's diagnostics, and fails if
/// there is any: cargo repeats those of crates that need no compiling.
pub(crate) fn without_warnings(command: &mut Command) -> Result<Vec<Value>> {
    shell::say(&format!("    $ {}", shell::shown(command)));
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
    let level = &message["message"]["level"];
    if level != "warning" && level != "error" {
        return None;
    }
    message["message"]["rendered"].as_str()
}

/// The test programs that this `cargo test` would run.
pub(crate) fn compile(mut command: Command) -> Result<Vec<TestProgram>> {
    let programs = programs_in(&without_warnings(command.arg("--no-run"))?);
    ensure!(!programs.is_empty(), "cargo named no test program");
    Ok(programs)
}

/// The test programs that Cargo's `messages` name.
fn programs_in(messages: &[Value]) -> Vec<TestProgram> {
    let program = |message: &Value| {
        if message["profile"]["test"] != true {
            return None;
        }
        let path = message["executable"].as_str()?;
        let package = Path::new(message["manifest_path"].as_str()?).parent()?;
        let name = message["target"]["name"].as_str()?.to_owned();
        Some(TestProgram { name, path: path.into(), package: package.into() })
    };
    let mut programs: Vec<TestProgram> = messages.iter().filter_map(program).collect();
    programs.sort_by(|a, b| (&a.package, &a.path).cmp(&(&b.package, &b.path)));
    programs
}

/// Cargo with `arguments`, for the build that all tests share.
pub(crate) fn cargo(arguments: &[&str]) -> Command {
    let mut command = linted(PROFILE, arguments);
    // Build scripts run in other folders, so the path is absolute.
    if std::env::var_os("CC").is_none()
        && let Ok(root) = shell::root()
    {
        command.env("CC", root.join(C_COMPILER));
    }
    // Unoptimised, this second source of randomness would delay every start of the binary.
    command.env("AWS_LC_SYS_NO_JITTER_ENTROPY", "1");

    // Kafka's client needs OpenSSL, which takes two minutes to compile. The release build always has its own.
    if Path::new(OPENSSL_HEADER).exists() && shell::exists("pkg-config") {
        command.env("OPENSSL_NO_VENDOR", "1");
    }
    // With huge pages for its allocator, the compiler takes a tenth less time.
    command.env("MALLOC_CONF", "thp:always,metadata_thp:always");
    if cfg!(target_os = "linux") {
        command.env("RUSTC_WORKSPACE_WRAPPER", WRAPPER);
    }
    command
}

/// Cargo with `arguments` and `profile`, linting what it compiles.
pub(crate) fn linted(profile: &str, arguments: &[&str]) -> Command {
    let mut command = shell::cargo(arguments);
    command.args(["--profile", profile, "--locked", "--quiet"]);
    command.env("RUSTC_WORKSPACE_WRAPPER", "clippy-driver");
    command
}
