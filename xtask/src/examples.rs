//! Runs the examples and compares their output with their READMEs.
//!
//! Every folder `examples/NN-name` has a README with one `console` block: a `$ command` line and its expected output.
//! The expected lines must appear on standard output in order, each within a line; standard error must show no error. A
//! command that exits must succeed. Only `outrigger run` may go on serving; it is interrupted once it has printed every expected line.

use crate::{components, go::Build, shell};
use anyhow::{Context, Result, bail, ensure};
use std::{
    fs,
    path::{Path, PathBuf},
    process::{Child, ExitStatus},
    time::Duration,
};

/// How long one example may take.
const SECONDS_MAX: u32 = 60;

const TICK: Duration = Duration::from_millis(100);

/// How long an app that has printed every expected line may take to exit, before it counts as a server.
const TICKS_TO_EXIT: u32 = 20;

pub(crate) fn run(binary: &Path, only: &[String]) -> Result<()> {
    folders(only)?.iter().try_for_each(|folder| run_one(binary, folder))
}

/// The examples whose names contain one of `only`, or all.
pub(crate) fn folders(only: &[String]) -> Result<Vec<PathBuf>> {
    let mut folders: Vec<PathBuf> = fs::read_dir("examples")
        .context("there is no examples folder")?
        .filter_map(|entry| entry.ok().map(|entry| entry.path()))
        .filter(|path| path.join("README.md").is_file())
        .filter(|path| {
            only.is_empty() || only.iter().any(|name| path.to_string_lossy().contains(name))
        })
        .collect();
    folders.sort();
    ensure!(!folders.is_empty(), "no example matches {only:?}");
    Ok(folders)
}

pub(crate) fn run_one(binary: &Path, folder: &Path) -> Result<()> {
    check(binary, folder).with_context(|| format!("example {}", folder.display()))?;
    shell::say(&format!("    example {}: as promised", folder.display()));
    Ok(())
}

pub(crate) fn needs_go(folder: &Path) -> bool {
    folder.join("go.mod").is_file()
}

fn check(binary: &Path, folder: &Path) -> Result<()> {
    let readme = fs::read_to_string(folder.join("README.md"))?;
    let (line, promise) = session(&readme).context("the README has no `console` block")?;
    if needs_go(folder) {
        // Build before the timeout starts: the first build takes half a minute.
        let mut go =
            components::go(Build::Quick, &["build", "-ldflags=-w", "-o", "component", "."]);
        shell::run(go.current_dir(folder)).context("the example needs Go 1.27 or later")?;
    }

    let programs = binary.parent().context("the binary is in no folder")?;
    let path = std::env::var("PATH").unwrap_or_default();
    let logs = ["example.log", "example-errors.log"].map(|name| programs.with_file_name(name));
    let [log, errors] = &logs;
    let mut command = shell::command("bash", &["-c", &format!("exec {line}")]);

    // Python with the official client, as its example needs it.
    let python = std::env::current_dir()?.join(".tools/python/bin");
    let path = format!("{}:{}:{path}", programs.display(), python.display());
    command
        .current_dir(folder)
        .env("PATH", path)
        .env("PYTHONPATH", shell::root()?.join("clients/python"));
    command.stdout(fs::File::create(log)?).stderr(fs::File::create(errors)?);

    let mut program = Program(command.spawn()?);
    let printed =
        || Ok::<_, anyhow::Error>(fs::read_to_string(log)? + &fs::read_to_string(errors)?);
    let may_serve = line.starts_with("outrigger run ");
    let ended = program.watch(log, &promise, may_serve);
    match ended.with_context(|| printed().unwrap_or_default())? {
        Some(status) => ensure!(status.success(), "ended with {status}\n{}", printed()?),
        None => program.interrupt().with_context(|| printed().unwrap_or_default())?,
    }
    compare(&promise, &fs::read_to_string(log)?)?;
    let errors = fs::read_to_string(errors)?;
    ensure!(!tells_error(&errors), "it tells of an error though all went well:\n{errors}");
    Ok(())
}

/// Whether standard error shows a runtime error or a Python traceback. Warnings are allowed.
fn tells_error(errors: &str) -> bool {
    let begins = |line: &str| line.starts_with("error") || line.starts_with("Traceback");
    errors.lines().any(|line| begins(line.rsplit(" | ").next().unwrap_or(line).trim_start()))
}

/// A program that does not outlive its example.
struct Program(Child);

impl Program {
    /// Waits up to a minute until the program exits or, if it `may_serve`, has printed every expected line.
    /// Any other program is left to stop its servers and delete its files, which is slow on a busy machine.
    fn watch(&mut self, log: &Path, promise: &str, may_serve: bool) -> Result<Option<ExitStatus>> {
        for _ in 0..SECONDS_MAX * 10 {
            if let Some(status) = self.0.try_wait()? {
                return Ok(Some(status));
            }
            if may_serve && compare(promise, &fs::read_to_string(log)?).is_ok() {
                return self.wait(TICKS_TO_EXIT);
            }
            std::thread::sleep(TICK);
        }
        bail!("not done after {SECONDS_MAX} s")
    }

    fn wait(&mut self, ticks: u32) -> Result<Option<ExitStatus>> {
        for _ in 0..ticks {
            if let Some(status) = self.0.try_wait()? {
                return Ok(Some(status));
            }
            std::thread::sleep(TICK);
        }
        Ok(None)
    }

    fn interrupt(&mut self) -> Result<()> {
        let pid = self.0.id().to_string();
        shell::output(&mut shell::command("bash", &["-c", &format!("kill -INT {pid}")]))?;
        let ended = self.wait(SECONDS_MAX * 2)?;
        ensure!(ended.is_some(), "it did not end when interrupted");
        Ok(())
    }
}

impl Drop for Program {
    fn drop(&mut self) {
        if self.0.try_wait().is_ok_and(|ended| ended.is_none()) {
            drop(self.0.kill());
            drop(self.0.wait());
        }
    }
}

/// The command and the expected output of the first `console` block.
fn session(text: &str) -> Option<(String, String)> {
    let opening = "```console\n$ ";
    let start = text.find(opening)? + opening.len();
    let length = text[start..].find("\n```")?;
    let (command, promise) = text[start..start + length].split_once('\n')?;
    Some((command.to_owned(), promise.to_owned()))
}

/// Checks that the expected lines appear in order, each within a line.
fn compare(promise: &str, said: &str) -> Result<()> {
    let mut lines = said.lines();
    for wanted in promise.lines().map(str::trim_end) {
        if !lines.any(|line| line.contains(wanted)) {
            bail!("promised `{wanted}`, which does not follow in:\n{said}");
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::{compare, session, tells_error};

    #[test]
    fn promised_lines_appear_in_order() {
        assert!(compare("a\nc", "a\nb\napp | c\n").is_ok());
        assert!(compare("c\na", "a\nb\nc\n").is_err());
        assert!(compare("a\nz", "a\nb\nc\n").is_err());
    }

    #[test]
    fn errors_are_told_from_notices() {
        assert!(tells_error("  error the store has failed\n"));
        assert!(tells_error("x\nerror[OUTR-0004]: port 3500 is in use\n"));
        assert!(tells_error("  app | Traceback (most recent call last):\n"));
        assert!(!tells_error("  ready in 0.04 s\n  warn  the app did not handle an event\n"));
    }

    #[test]
    fn finds_the_session() {
        let readme = "x\n```console\n$ echo hi\nhi\n```\n";
        assert_eq!(session(readme), Some(("echo hi".to_owned(), "hi".to_owned())));
        assert_eq!(session("nothing"), None);
    }
}
