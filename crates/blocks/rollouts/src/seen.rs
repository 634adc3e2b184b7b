//! The reports of one round added up, and what follows from the times at which instances were ready.

use crate::tables::{Counts, Report, Rollout};
use outrigger_kernel::Wall;
use std::time::Duration;

/// An instance counts as ready for this long after it has said so, which it does every three seconds.
const READY_FOR: Duration = Duration::from_secs(5);

/// The reports of one round, by side.
#[derive(Debug, Default)]
pub(crate) struct Seen {
    pub(crate) new: Side,
    pub(crate) old: Side,
    /// A version that has reported and is no part of the rollout.
    pub(crate) stranger: Option<String>,
    /// When the new version last came back after a time in which none of its runtimes ran.
    pub(crate) back_ms: u64,
}

#[derive(Debug, Default)]
pub(crate) struct Side {
    pub(crate) counts: Counts,
    /// When one of its instances was last ready.
    pub(crate) ready: Wall,
    /// Whether any instance has a worker of workflows; `None` if none says.
    pub(crate) has_worker: Option<bool>,
    /// Whether any instance can replay the open workflows.
    pub(crate) checks_workflows: bool,
}

impl Side {
    pub(crate) fn is_ready(&self, now: Wall) -> bool {
        self.ready.0 > 0 && now.since(self.ready) < READY_FOR
    }
}

impl Rollout {
    pub(crate) fn seen<'a>(&self, reports: impl IntoIterator<Item = &'a Report>) -> Seen {
        let mut seen = Seen::default();
        let mut stays = Vec::new();
        for report in reports {
            if report.round != self.round || self.losers.contains(&report.version) {
                continue;
            }

            let side = if self.is_stranger(&report.version) {
                seen.stranger = Some(report.version.clone());
                continue;
            } else if report.version == self.version {
                stays.push((report.started_ms, report.ready_ms));
                &mut seen.new
            } else {
                &mut seen.old
            };
            side.counts.add(&report.counts);
            side.ready = side.ready.max(Wall(report.ready_ms));
            side.has_worker = side.has_worker.max(report.has_worker);
            side.checks_workflows |= report.checks_workflows;
        }

        // A runtime of 0.3 counts only calls and events, which must not look like flawless other work.
        if seen.old.ready.0 > 0 && seen.old.has_worker.is_none() {
            seen.new.counts.keep_calls_and_events();
        }
        stays.sort_unstable();

        let mut until = self.since_ms;
        for (started, ready) in stays {
            if Wall(started).since(Wall(until)) > 2 * READY_FOR {
                seen.back_ms = started;
            }
            until = until.max(ready);
        }
        seen
    }

    /// Whether `version` has appeared while the rollout runs, and is not held back yet.
    pub(crate) fn is_stranger(&self, version: &str) -> bool {
        let mut versions = self.old.iter().chain(&self.losers).chain([&self.version]);
        self.is_running() && !self.old.is_empty() && versions.all(|listed| listed != version)
    }
}
