//! Ends the processes that have escaped from their process group, as daemons do.

use nix::{
    sys::{
        signal::{Signal, kill},
        wait::waitpid,
    },
    unistd::Pid,
};
use outrigger_platform as platform;
use std::collections::BTreeSet;

/// Each round ends one generation. The limit is for processes that fork as fast as they are killed.
const ROUNDS_MAX: usize = 100;

/// When it is dropped, it kills all descendants of this process that were started after it was made.
pub(crate) struct Orphans {
    /// Such as the other commands of a shell that has replaced itself with this program.
    spared: BTreeSet<i32>,
}

impl Orphans {
    pub(crate) fn adopt() -> Self {
        platform::adopt_orphans();
        Self { spared: platform::own_children() }
    }
}

impl Drop for Orphans {
    fn drop(&mut self) {
        for _ in 0..ROUNDS_MAX {
            let children = &platform::own_children() - &self.spared;
            if children.is_empty() {
                return;
            }
            for child in children.into_iter().map(Pid::from_raw) {
                if kill(child, Signal::SIGKILL).is_ok() {
                    // Once it has ended, its children are ours.
                    let _ = waitpid(child, None);
                }
            }
        }
    }
}
