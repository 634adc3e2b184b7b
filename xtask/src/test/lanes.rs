//! Runs steps beside each other.

use crate::{shell, tally::Tally};
use anyhow::{Result, anyhow};
use std::thread::{self, ScopedJoinHandle};

/// The niceness of work that should only use processor time that is left over.
const NICENESS: i32 = 15;

/// Runs a step. If it fails, that counts as a failed test, so that the other steps are still heard.
pub(super) fn counted(title: &str, work: impl FnOnce() -> Result<Tally>) -> Tally {
    shell::step(title, work).unwrap_or_else(|error| {
        shell::say(&format!("    error: {error:#}"));
        Tally::of_failed(title, &format!("{error:#}"))
    })
}

/// Runs `work` so that the programs it starts yield to those of other steps, which depend on real time.
pub(super) fn at_low_priority<T: Send>(work: impl FnOnce() -> Result<T> + Send) -> Result<T> {
    // On Linux the priority belongs to a thread, which cannot raise it again. Elsewhere it would apply to all steps.
    let lowered = || {
        if cfg!(target_os = "linux") {
            let current = rustix::process::getpriority_process(None)?;
            rustix::process::setpriority_process(None, NICENESS.max(current))?;
        }
        work()
    };
    thread::scope(|scope| join(scope.spawn(lowered)))
}

pub(super) fn join<T>(thread: ScopedJoinHandle<'_, Result<T>>) -> Result<T> {
    thread.join().map_err(|_| anyhow!("a step panicked"))?
}
