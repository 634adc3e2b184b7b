//! Runs external programs and prints progress.
//!
//! Every program runs from the root of the tree, is shown before it runs, and fails the task when it fails: no exit
//! code is ever thrown away.

use anyhow::{Context, Result, bail, ensure};
use std::{
    ffi::OsStr,
    io::{BufRead, BufReader, Write as _},
    path::PathBuf,
    process::{Command, Stdio},
    time::Instant,
};

/// Prints a progress line.
#[expect(clippy::print_stdout, reason = "this is the one place where tasks speak")]
pub(crate) fn say(line: &str) {
    println!("{line}");
    // A task piped into `head` has no reader left.
    drop(std::io::stdout().flush());
}

/// Makes the root of the tree the working directory, wherever the task was started.
pub(crate) fn enter_root() -> Result<()> {
    let root = root()?;
    std::env::set_current_dir(&root).with_context(|| format!("cannot enter {}", root.display()))
}

/// The root of the tree.
pub(crate) fn root() -> Result<PathBuf> {
    let manifest = std::env::var_os("CARGO_MANIFEST_DIR")
        .map_or_else(|| PathBuf::from(env!("CARGO_MANIFEST_DIR")), PathBuf::from);
    Ok(manifest.parent().context("xtask has no parent folder")?.to_path_buf())
}

/// The folder cargo builds into.
pub(crate) fn target() -> Result<PathBuf> {
    match std::env::var_os("CARGO_TARGET_DIR") {
        Some(folder) => Ok(PathBuf::from(folder)),
        None => Ok(root()?.join("target")),
    }
}

/// Where `cargo build --release` puts the binary.
pub(crate) fn release_binary() -> Result<PathBuf> {
    Ok(target()?.join("release/outrigger"))
}

/// A command that shows its output.
pub(crate) fn command<S: AsRef<OsStr>>(program: &str, arguments: &[S]) -> Command {
    let mut command = Command::new(program);
    command.args(arguments).stdin(Stdio::null());
    command
}

/// A command for the same cargo that runs this program.
pub(crate) fn cargo<S: AsRef<OsStr>>(arguments: &[S]) -> Command {
    let program = std::env::var("CARGO").unwrap_or_else(|_| "cargo".to_owned());
    let mut command = command(&program, arguments);
    // `cargo run` sets these variables and build scripts watch them, so passing them on would cause rebuilds.
    for (name, _) in std::env::vars_os() {
        let text = name.to_string_lossy();
        if text.starts_with("CARGO_PKG_") || text.starts_with("CARGO_MANIFEST_") {
            command.env_remove(&name);
        }
    }
    command
}

/// Runs `command` and fails when it does.
pub(crate) fn run(command: &mut Command) -> Result<()> {
    say(&format!("    $ {}", shown(command)));
    let status = command.status().with_context(|| format!("cannot run {}", shown(command)))?;
    ensure!(status.success(), "`{}` failed with {status}", shown(command));
    Ok(())
}

/// Runs `command` quietly and returns its standard output.
pub(crate) fn output(command: &mut Command) -> Result<String> {
    let output = command.output().with_context(|| format!("cannot run {}", shown(command)))?;
    if !output.status.success() {
        let complaint = String::from_utf8_lossy(&output.stderr).into_owned();
        bail!("`{}` failed with {}\n{complaint}", shown(command), output.status);
    }
    String::from_utf8(output.stdout).context("the output is not UTF-8")
}

/// Runs `command`, streams its standard output, and returns the lines.
pub(crate) fn lines(command: &mut Command) -> Result<Vec<String>> {
    say(&format!("    $ {}", shown(command)));
    let mut child = command.stdout(Stdio::piped()).spawn()?;
    let out = child.stdout.take().context("no standard output")?;
    let mut lines = Vec::new();
    for line in BufReader::new(out).lines() {
        let line = line?;
        say(&line);
        lines.push(line);
    }
    let status = child.wait()?;
    ensure!(status.success(), "`{}` failed with {status}", shown(command));
    Ok(lines)
}

/// Whether `program` can be run at all.
pub(crate) fn exists(program: &str) -> bool {
    std::env::var_os("PATH").is_some_and(|path| {
        std::env::split_paths(&path).any(|folder| folder.join(program).is_file())
    })
}

/// Whether this is root, who can install system packages, mount file systems and create network namespaces.
pub(crate) fn is_root() -> bool {
    rustix::process::geteuid().is_root()
}

/// Runs a step of a task under a title, with the time it took.
#[expect(clippy::disallowed_methods, reason = "a task has no world to ask for the time")]
pub(crate) fn step<T>(title: &str, work: impl FnOnce() -> Result<T>) -> Result<T> {
    say(&format!("\n==> {title}"));
    let started = Instant::now();
    let result = work().with_context(|| format!("step '{title}'"));
    let verdict = if result.is_ok() { "done" } else { "FAILED" };
    say(&format!("    {verdict}: {title} ({:.1} s)", started.elapsed().as_secs_f64()));
    result
}

/// The command line of `command`.
pub(crate) fn shown(command: &Command) -> String {
    let mut text = command.get_program().to_string_lossy().into_owned();
    for argument in command.get_args() {
        text.push(' ');
        text.push_str(&argument.to_string_lossy());
    }
    text
}
