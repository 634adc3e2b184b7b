//! When a rollout goes on, and when it goes back.

use crate::{
    counts::Comparison,
    tables::{Counts, Phase, Report, Rollout},
};
use outrigger_kernel::Wall;
use outrigger_resilience::rollout::{FAILURES_MIN, OUTCOMES_MIN, Sample, Split};
use std::time::Duration;

/// How long the new version may be without a ready instance.
const UNREADY_MAX: Duration = Duration::from_secs(60);
/// An instance counts as ready for this long after it has said so, which it does every three seconds.
const READY_FOR: Duration = Duration::from_secs(5);
/// For how much longer the old version has been ready when the new one counts as absent, and how many absences end the rollout.
const ABSENCE: (Duration, u32) = (Duration::from_secs(8), 3);
/// The share of bad outcomes below which a version wins when there is no other to compare it with.
const ALONE_BAD_MAX: f64 = 0.01;
/// From this many standard deviations on, a step is not ended yet, until it has this many times its outcomes.
const DOUBT: (f64, u64) = (1.5, 10);
/// From this many on, a version that is baking is checked. Its baseline counts as at least so many outcomes until then.
const SUSPICION: (f64, u64) = (3.0, 1_000);
/// How many losers are remembered.
const LOSERS_MAX: usize = 16;

/// The reports of one round, by side.
#[derive(Debug, Default)]
pub(crate) struct Seen {
    pub(crate) new: Side,
    pub(crate) old: Side,
    old_versions: Vec<String>,
    /// When the new version last came back after a time in which none of its runtimes ran.
    back_ms: u64,
}

#[derive(Debug, Default)]
pub(crate) struct Side {
    pub(crate) counts: Counts,
    /// When one of its instances was last ready.
    ready: Wall,
}

impl Side {
    pub(crate) fn is_ready(&self, now: Wall) -> bool {
        self.ready.0 > 0 && now.since(self.ready) < READY_FOR
    }
}

/// What a rollout does now.
#[derive(Debug, PartialEq)]
pub(crate) enum Next {
    /// It waits for this.
    Wait(String),
    Become(Box<Rollout>),
}

impl Rollout {
    pub(crate) fn is_running(&self) -> bool {
        !matches!(self.phase(), Phase::Done | Phase::RolledBack)
    }

    /// The share of the new version.
    pub(crate) fn percent(&self) -> f64 {
        match self.phase() {
            Phase::Waiting | Phase::RolledBack => 0.0,
            Phase::Stepping => self.steps.get(self.step as usize).map_or(0.0, |it| it.percent),
            Phase::Checking => 50.0,
            Phase::Baking | Phase::Done => 100.0,
        }
    }

    pub(crate) fn split(&self) -> Split {
        let new = self.is_running().then(|| self.version.clone());
        Split {
            new,
            share: self.percent() / 100.0,
            seed: self.started_ms,
            losers: self.losers.clone(),
        }
    }

    /// An instance does jobs, bindings and workflows only while none of a lower rank is ready.
    pub(crate) fn rank(&self, version: &str) -> u8 {
        // While it is checked, both take part, so that a broker can divide its events between them.
        let is_for_new = self.phase() == Phase::Baking
            || self.phase() == Phase::Checking && version == self.version;
        self.split().rank(version, is_for_new)
    }

    pub(crate) fn seen<'a>(&self, reports: impl IntoIterator<Item = &'a Report>) -> Seen {
        let (mut seen, mut stays) = (Seen::default(), Vec::new());
        for report in reports
            .into_iter()
            .filter(|it| it.round == self.round && !self.losers.contains(&it.version))
        {
            let side = if report.version == self.version { &mut seen.new } else { &mut seen.old };
            side.counts.add(&report.counts);
            side.ready = side.ready.max(Wall(report.ready_ms));
            seen.old_versions
                .extend((report.version != self.version).then(|| report.version.clone()));
            stays.extend(
                (report.version == self.version).then_some((report.started_ms, report.ready_ms)),
            );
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

    /// This plan as the rollout that follows `before`.
    pub(crate) fn after(&self, before: Option<&Self>, now: Wall) -> Self {
        Self {
            started_ms: now.0,
            since_ms: now.0,
            round: before.map_or(0, |it| it.round) + 1,
            ..self.clone()
        }
    }

    fn in_phase(&self, phase: Phase, seen: &Seen, now: Wall) -> Self {
        let mut next =
            Self { phase: phase.into(), round: self.round + 1, since_ms: now.0, ..self.clone() };
        if seen.old.counts.count() >= OUTCOMES_MIN.min(self.baseline.count() + 1) {
            next.baseline = seen.old.counts.clone();
        }
        next.old.extend(seen.old_versions.iter().cloned());
        next.old.sort();
        next.old.dedup();
        next.old.truncate(LOSERS_MAX);
        next
    }

    pub(crate) fn rolled_back(&self, cause: String, now: Wall) -> Self {
        let mut next =
            Self { cause: Some(cause), ..self.in_phase(Phase::RolledBack, &Seen::default(), now) };
        next.losers.retain(|it| !self.old.contains(it));
        // A version that has failed comes after those that were only replaced.
        next.losers.retain(|it| *it != self.version);
        next.losers.push(self.version.clone());
        next.losers.drain(..next.losers.len().saturating_sub(LOSERS_MAX));
        next
    }

    fn with_old_replaced(mut self) -> Self {
        self.losers.retain(|it| !self.old.contains(it));
        self.losers.drain(
            ..(self.losers.len() + self.old.len())
                .saturating_sub(LOSERS_MAX)
                .min(self.losers.len()),
        );
        self.losers.splice(0..0, self.old.clone());
        self
    }

    /// After the current step, or after baking.
    pub(crate) fn promoted(&self, seen: &Seen, now: Wall) -> Self {
        match self.phase() {
            Phase::Waiting => self.in_phase(Phase::Stepping, seen, now),
            Phase::Stepping if self.step as usize + 1 < self.steps.len() => {
                Self { step: self.step + 1, ..self.in_phase(Phase::Stepping, seen, now) }
            }
            Phase::Stepping if self.bake_ms > 0 => {
                Self { baking_since_ms: now.0, ..self.in_phase(Phase::Baking, seen, now) }
            }
            _ => self.in_phase(Phase::Done, seen, now).with_old_replaced(),
        }
    }

    /// `page` is why its SLO pages. Unless the store has been `is_steady` for a while, the lack of reports shows nothing.
    pub(crate) fn next(&self, seen: &Seen, now: Wall, page: Option<&str>, is_steady: bool) -> Next {
        let (phase, (new, old)) = (self.phase(), (&seen.new, &seen.old));
        let back = |cause: String| Next::Become(Box::new(self.rolled_back(cause, now)));
        let patience = if phase == Phase::Waiting {
            Duration::from_millis(self.ready_within_ms)
        } else {
            UNREADY_MAX
        };
        if !self.is_running() {
            return Next::Wait(String::new());
        } else if let Some(next) = self.after_absence(seen, now).filter(|_| is_steady) {
            return Next::Become(Box::new(next));
        } else if is_steady && now.since(new.ready.max(Wall(self.since_ms))) >= patience {
            return back(format!("no instance of it was ready for {} s", patience.as_secs()));
        } else if let Some(worse) = new.counts.compare(&old.counts).find(|it| {
            phase != Phase::Baking && self.percent() > 0.0 && it.new.is_worse_than(it.old)
        }) {
            return back(worse.describe());
        } else if let Some(page) = page.filter(|_| self.percent() > 0.0) {
            return back(format!("the SLO {} pages: {page}", self.slo()));
        } else if phase == Phase::Baking
            && old.is_ready(now)
            && self.suspicion(&new.counts).is_some()
        {
            return Next::Become(Box::new(self.in_phase(Phase::Checking, seen, now)));
        } else if phase == Phase::Checking
            && let Some(next) = self.one_sided(seen, now)
        {
            return Next::Become(Box::new(next));
        }
        let alone = self
            .suspicion(&new.counts)
            .filter(|it| !old.is_ready(now) && it.new.rate() >= ALONE_BAD_MAX);
        match (self.awaits(seen, now), phase) {
            (Some(what), _) => Next::Wait(what),
            (None, _) if let Some(worse) = alone.filter(|_| self.percent() > 0.0) => {
                if is_steady && now.since(old.ready.max(Wall(self.since_ms))) >= 3 * READY_FOR {
                    back(format!("{}, which has no ready instance now", worse.describe()))
                } else {
                    Next::Wait("a ready instance of the old version".to_owned())
                }
            }
            (None, Phase::Checking) => Next::Become(Box::new(Self {
                was_checked: true,
                ..self.in_phase(Phase::Baking, seen, now)
            })),
            (None, _) => Next::Become(Box::new(self.promoted(seen, now))),
        }
    }

    /// Time without a ready instance does not count for a step, and counts against the new version only if the old one is ready.
    fn after_absence(&self, Seen { new, old, .. }: &Seen, now: Wall) -> Option<Self> {
        let last = new.ready.max(Wall(self.since_ms));
        let anew =
            || Self { is_absent: false, since_ms: now.0, baking_since_ms: now.0, ..self.clone() };
        if self.phase() == Phase::Waiting {
            None
        } else if new.is_ready(now) {
            self.is_absent.then(anew)
        } else if old.ready.0 > 0 && !old.is_ready(now) {
            (now.since(last) >= 3 * READY_FOR).then(anew)
        } else if self.is_absent
            || old.ready.since(last) < ABSENCE.0
            || now.since(last) >= UNREADY_MAX
        {
            None
        } else if self.absences + 1 < ABSENCE.1 {
            Some(Self { is_absent: true, absences: self.absences + 1, ..self.clone() })
        } else {
            Some(
                self.rolled_back(
                    format!("it was without a ready instance {} times", ABSENCE.1),
                    now,
                ),
            )
        }
    }

    /// How it does worse than the old version did. That may be an outage which would hit both.
    fn suspicion(&self, new: &Counts) -> Option<Comparison> {
        let padded = |it: Sample, count: u64| Sample { count: it.count.max(count), ..it };
        let old_min = if self.was_checked { 0 } else { SUSPICION.1 };
        // After a few failures, the circuit breakers of its callers may let no more calls through.
        new.compare(&self.baseline).find(|it| {
            it.new.bad >= FAILURES_MIN
                && padded(it.new, OUTCOMES_MIN).excess(padded(it.old, old_min)) > SUSPICION.0
        })
    }

    /// The end of a check in which one version has all the work, as when a broker has one partition.
    fn one_sided(&self, seen: &Seen, now: Wall) -> Option<Self> {
        let (new, old) = (seen.new.counts.count(), seen.old.counts.count());
        let is_over = new.min(old) == 0
            && new.max(old) >= self.outcomes_min
            && now.since(Wall(self.since_ms)) >= UNREADY_MAX;
        let cause = self.suspicion(&seen.new.counts).map(|it| it.describe());
        let cause = cause.or((new == 0).then(|| {
            "it did worse while baking, and has had no work to be compared by".to_owned()
        }));
        is_over.then(|| {
            cause.map_or_else(
                || self.in_phase(Phase::Baking, seen, now),
                |it| self.rolled_back(it, now),
            )
        })
    }

    /// What the round lacks to end.
    fn awaits(&self, Seen { new, old, back_ms, .. }: &Seen, now: Wall) -> Option<String> {
        let end = match self.phase() {
            Phase::Stepping => self
                .steps
                .get(self.step as usize)?
                .duration_ms
                .map(|it| self.since_ms.max(*back_ms) + it),
            Phase::Baking => Some(self.baking_since_ms.max(*back_ms) + self.bake_ms),
            _ => Some(0),
        };
        let mut of_old = self.baseline.clone();
        of_old.add(&old.counts);
        let (count, is_compared) =
            (new.counts.count_beside(&of_old), self.phase() != Phase::Baking && old.is_ready(now));
        let is_doubtful = || {
            new.counts
                .compare(&old.counts)
                .any(|it| it.new.bad >= 3 && it.new.excess(it.old) > DOUBT.0)
        };
        // The old version may not have reported in this round yet.
        let is_young = self.phase() != Phase::Waiting
            && now.since(Wall(self.since_ms)) < Duration::from_secs(2);
        Some(match end {
            _ if !new.is_ready(now) => format!("a ready instance of {}", self.version),
            None => "outrigger rollout promote".to_owned(),
            Some(end) if now.0 < end || is_young => {
                format!("{} s more", end.saturating_sub(now.0).div_ceil(1_000).max(1))
            }
            _ if self.percent() == 0.0 => return None,
            Some(end) if new.ready.0 < end => format!("the next report of {}", self.version),
            _ if new.counts.compare(&of_old).any(|it| it.hangs_alone()) => {
                format!("the end of calls or events that hang at {}", self.version)
            }
            _ if count < self.outcomes_min => format!(
                "calls or events: {} has had {count} of {}",
                self.version, self.outcomes_min
            ),
            _ if is_compared && old.counts.count() < OUTCOMES_MIN => {
                "calls or events of the old version".to_owned()
            }
            _ if is_compared && count < DOUBT.1 * self.outcomes_min && is_doubtful() => {
                format!("more calls or events, since {} may be worse", self.version)
            }
            _ => return None,
        })
    }
}
