//! Starts, finds and ends the cluster's processes.

use super::home;
use crate::shell;
use anyhow::{Context, Result, ensure};
use rustix::process::{Pid, Signal, WaitOptions};
use std::{
    fs::{self, File},
    path::Path,
    process::{Child, Command, Stdio},
    time::{Duration, Instant},
};

/// Enough for a machine that compiles at the same time.
const WAIT_MAX: Duration = Duration::from_secs(600);
const PAUSE: Duration = Duration::from_millis(500);

/// Repeats `attempt` until it succeeds.
#[expect(clippy::disallowed_methods, reason = "a task has no world to ask for the time")]
pub(super) fn retry<T>(mut attempt: impl FnMut() -> Result<T>) -> Result<T> {
    let started = Instant::now();
    loop {
        let result = attempt();
        if result.is_ok() || started.elapsed() > WAIT_MAX {
            return result.with_context(|| format!("see the logs in {}", home::state().display()));
        }
        std::thread::sleep(PAUSE);
    }
}

/// The command of a line whose arguments have no spaces.
fn parse(line: &str) -> Result<Command> {
    let words: Vec<&str> = line.split_whitespace().collect();
    let (program, arguments) = words.split_first().context("an empty command line")?;
    Ok(shell::command(program, arguments))
}

/// Runs a command line to its end.
pub(super) fn run(line: &str) -> Result<()> {
    shell::output(&mut parse(line)?).map(drop)
}

/// Starts a server, with its log in the working directory, and returns its process id.
pub(super) fn start_server(line: &str) -> Result<u32> {
    let program = parse(line)?.get_program().to_owned();
    // In a session of its own, it outlives the terminal or the test that has started it.
    let mut command = parse(&format!("setsid {line}"))?;
    Ok(spawn(&mut command, &Path::new(&program).with_extension("log"))?.id())
}

/// Starts `command`, with its output appended to `log`.
pub(super) fn spawn(command: &mut Command, log: &Path) -> Result<Child> {
    let log = File::options().create(true).append(true).open(log)?;
    command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
    command.spawn().with_context(|| format!("cannot start {}", shell::shown(command)))
}

/// The process in `pid_file`, unless it has ended. Its id may have been reused, so its command line has to contain `program`.
pub(super) fn recorded(pid_file: &Path, program: &str) -> Option<Pid> {
    let id: i32 = fs::read_to_string(pid_file).ok()?.parse().ok()?;
    let command_line = fs::read_to_string(format!("/proc/{id}/cmdline")).ok()?;
    if command_line.split('\0').any(|word| word == program) { Pid::from_raw(id) } else { None }
}

/// The first process of the simulated machine whose `unshare` is in `pid_file`.
pub(super) fn init_of(pid_file: &Path) -> Option<Pid> {
    let parent = recorded(pid_file, home::xtask().to_str()?)?.as_raw_nonzero().to_string();
    let child = shell::output(&mut shell::command("pgrep", &["--parent", &parent])).ok()?;
    Pid::from_raw(child.trim().parse().ok()?)
}

/// Kills a process, and waits until it is gone.
pub(super) fn kill(pid: Pid) -> Result<()> {
    rustix::process::kill_process(pid, Signal::KILL)?;
    retry(|| {
        ensure!(rustix::process::test_kill_process(pid).is_err(), "{pid:?} has not ended");
        Ok(())
    })
}

/// Collects ended processes, as the first process of a machine has to, while any are left.
pub(super) fn reap() -> Result<()> {
    loop {
        rustix::io::retry_on_intr(|| rustix::process::wait(WaitOptions::empty()))?;
    }
}
