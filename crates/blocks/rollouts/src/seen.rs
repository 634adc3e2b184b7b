//! The reports of one round added up, and what follows from the times at which instances were ready.

use crate::tables::{Counts, Phase, Report, Rollout};
use outrigger_kernel::Wall;
use std::time::Duration;

/// How long the new version may be without a ready instance.
pub(crate) const UNREADY_MAX: Duration = Duration::from_secs(60);
/// An instance counts as ready for this long after it has said so, which it does every three seconds.
const READY_FOR: Duration = Duration::from_secs(5);
/// After this time without a ready instance, a version is not merely late with its report.
pub(crate) const GONE_AFTER: Duration = Duration::from_secs(15);
/// For how much longer the old version has been ready when the new one counts as absent.
const ABSENT_AFTER: Duration = Duration::from_secs(8);
/// This many absences are a crash loop.
const ABSENCES_MAX: u32 = 3;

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
        for report in reports
            .into_iter()
            .filter(|it| it.round == self.round && !self.losers.contains(&it.version))
        {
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

    /// Time without a ready instance does not count for a step, and counts against the new version only if the old one is ready.
    pub(crate) fn after_absence(&self, Seen { new, old, .. }: &Seen, now: Wall) -> Option<Self> {
        let last = new.ready.max(Wall(self.since_ms));
        let anew =
            || Self { is_absent: false, since_ms: now.0, baking_since_ms: now.0, ..self.clone() };
        if self.phase() == Phase::Waiting {
            None
        } else if new.is_ready(now) {
            self.is_absent.then(anew)
        } else if old.ready.0 > 0 && !old.is_ready(now) {
            (now.since(last) >= GONE_AFTER).then(anew)
        } else if self.is_absent
            || old.ready.since(last) < ABSENT_AFTER
            || now.since(last) >= UNREADY_MAX
        {
            None
        } else if self.absences + 1 < ABSENCES_MAX {
            Some(Self { is_absent: true, absences: self.absences + 1, ..self.clone() })
        } else {
            Some(
                self.rolled_back(
                    format!("it was without a ready instance {ABSENCES_MAX} times"),
                    now,
                ),
            )
        }
    }
}
