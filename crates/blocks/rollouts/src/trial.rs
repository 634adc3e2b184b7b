//! [`Trial`]: what a rollout knows about one kind of work, and what follows from it.

use crate::{
    comparison::{Comparison, HANGING_MIN, compare},
    counts::{Kind, bucket, sum_from},
    seen::Seen,
    tables::{Counts, Outcomes, Rollout},
};
use outrigger_kernel::Wall;
use std::time::Duration;

/// Enough outcomes to show that a version fails all its work, or that the other version gets none.
const FEW: u64 = 10;
/// A kind with less than one in this many outcomes needs only a [`FEW`].
const RARE: u64 = 300;
/// Work has stopped coming after this many times its usual interval, and this time at least.
const QUIET_INTERVALS: u32 = 20;
const QUIET_MIN: Duration = Duration::from_secs(10);
/// The time that work needs to move between the versions.
const MOVED_WITHIN: Duration = Duration::from_secs(30);
/// Fewer bad outcomes do not keep a version from winning.
pub(crate) const BAD_MIN: u64 = 3;

/// The outcomes of one kind: in this round, and in the whole rollout.
#[derive(Debug)]
pub(crate) struct Trial {
    pub(crate) kind: Kind,
    pub(crate) name: &'static str,
    pub(crate) new_now: Outcomes,
    pub(crate) old_now: Outcomes,
    pub(crate) new_ever: Outcomes,
    pub(crate) old_ever: Outcomes,
    /// How many outcomes the new version needs.
    pub(crate) needed: u64,
    was_checked: bool,
}

/// How the check of one kind stands.
pub(crate) enum Check {
    Open,
    Passed,
    Failed(Comparison),
}

impl Rollout {
    /// One for each kind of work that there has been.
    pub(crate) fn trials(&self, seen: &Seen) -> Vec<Trial> {
        let mut new_ever = self.earlier.clone();
        new_ever.add(&seen.new.counts);
        let mut old_ever = self.baseline.clone();
        old_ever.add(&seen.old.counts);

        let total = new_ever.total().count + old_ever.total().count;
        let is_old_topic = |topic: &u32| old_ever.topics.contains_key(topic);
        let has_shared_topic = new_ever.topics.keys().any(is_old_topic);
        let trial = |(kind, name): (Kind, &'static str)| {
            let of_new = |counts: &Counts| match kind {
                Kind::Work(kind) => counts.of_work(kind),
                Kind::Events => counts.of_topics(is_old_topic),
                Kind::NewTopics => counts.of_topics(|topic| !is_old_topic(topic)),
            };
            let of_old = |counts: &Counts| match kind {
                Kind::Work(kind) => counts.of_work(kind),
                // The failures on a topic that the new version drops must not excuse those on another.
                Kind::Events => counts
                    .of_topics(|topic| !has_shared_topic || new_ever.topics.contains_key(topic)),
                // A new topic should fail no more often than the app does.
                Kind::NewTopics => counts.total(),
            };

            let new_ever = of_new(&new_ever);
            let old_ever = of_old(&old_ever);
            let count = new_ever.count + if kind == Kind::NewTopics { 0 } else { old_ever.count };
            let trial = Trial {
                kind,
                name,
                new_now: of_new(&seen.new.counts),
                old_now: of_old(&seen.old.counts),
                new_ever,
                old_ever,
                needed: if count * RARE < total { FEW } else { self.outcomes_min },
                was_checked: self.checked.contains(&kind.number()),
            };
            (count > 0 || trial.has_never_ended()).then_some(trial)
        };
        Kind::ALL.into_iter().filter_map(trial).collect()
    }
}

impl Trial {
    /// How the new version does worse than the old one at the same time.
    pub(crate) fn worse_now(&self) -> Option<Comparison> {
        compare(&self.new_now, &self.old_now).into_iter().find(Comparison::is_worse)
    }

    /// How it seems to have done worse so far, in `bad_min` outcomes at least. That may be an outage which would have hit both.
    pub(crate) fn suspicion(&self, bad_min: u64) -> Option<Comparison> {
        compare(&self.new_ever, &self.old_ever)
            .into_iter()
            .find(|comparison| comparison.new.bad >= bad_min && comparison.is_suspect())
    }

    /// Whether a regression is not ruled out. After a check, only a new suspicion counts.
    pub(crate) fn is_inconclusive(&self, bad_min: u64) -> bool {
        let needs_more = |comparison: &Comparison| {
            if self.was_checked { comparison.is_suspect() } else { comparison.is_inconclusive() }
        };
        compare(&self.new_ever, &self.old_ever)
            .iter()
            .any(|comparison| self.weighs(comparison, bad_min) && needs_more(comparison))
    }

    /// Fewer than `bad_min` are enough if nothing else has come, since the circuit breakers of callers may let no more through.
    fn weighs(&self, comparison: &Comparison, bad_min: u64) -> bool {
        let new = comparison.new;
        new.bad >= bad_min || new.bad == new.count && self.old_ever.count >= FEW
    }

    pub(crate) fn hangs(&self) -> bool {
        compare(&self.new_now, &self.old_ever).iter().any(Comparison::hangs_alone)
    }

    /// Whether the new version is busy with work of a kind that it has never finished, and for which the old one gives no time.
    /// That may be a hang or a long job, so the version neither wins nor loses.
    pub(crate) fn has_never_ended(&self) -> bool {
        let is_busy = |outcomes: &Outcomes| sum_from(&outcomes.open, HANGING_MIN) > 0;
        let has_baseline = self.old_ever.p99().is_some() || is_busy(&self.old_now);
        !has_baseline && self.new_ever.count == 0 && is_busy(&self.new_now)
    }

    /// Whether work has hung for so long. One recurring job that hangs gives no second outcome, so no test would ever decide.
    pub(crate) fn has_hung_for(&self, time: Duration) -> bool {
        self.hangs() && sum_from(&self.new_now.open, bucket(time) + 1) > 0
    }

    /// Whether more outcomes are needed, and a [`FEW`] can be expected `within` that time. The round has begun at `since`.
    pub(crate) fn is_awaited(&self, within: Duration, since: Wall, now: Wall) -> bool {
        if self.new_ever.count >= self.needed && !self.is_inconclusive(1) {
            return false;
        }
        let both = match self.kind {
            Kind::NewTopics => self.new_ever.clone(),
            _ => Outcomes::sum([&self.new_ever, &self.old_ever]),
        };
        let interval =
            Wall(both.last_ms).since(Wall(both.first_ms)).div_f64(both.count.max(2) as f64 - 1.0);
        let silence = now.since(since.max(Wall(both.last_ms)));
        interval * FEW as u32 <= within && silence < (interval * QUIET_INTERVALS).max(QUIET_MIN)
    }

    /// How a check of this `age` stands. If it `is_over`, a suspicion is enough to fail it.
    pub(crate) fn check(&self, age: Duration, is_over: bool) -> Check {
        // A single job, actor or partition cannot be divided. The version without work is then judged by what it has done before.
        let has_none = |version: &Outcomes, other: &Outcomes| {
            version.count == 0 && other.count >= FEW && age >= MOVED_WITHIN
                || version.count < FEW && is_over
        };
        let is_old_idle = has_none(&self.old_now, &self.new_now);
        let new =
            if has_none(&self.new_now, &self.old_now) { &self.new_ever } else { &self.new_now };
        let comparisons = compare(new, if is_old_idle { &self.old_ever } else { &self.old_now });
        let fails = |comparison: &&Comparison| {
            comparison.is_worse()
                || is_old_idle && comparison.is_worse_than_before()
                || is_over && self.weighs(comparison, BAD_MIN) && comparison.is_suspect()
        };
        if let Some(worse) = comparisons.iter().find(fails) {
            return Check::Failed(*worse);
        }

        let is_compared =
            self.new_now.count >= self.needed && (is_old_idle || self.old_now.count >= FEW);
        if is_over || is_compared && !comparisons.iter().any(Comparison::is_inconclusive) {
            Check::Passed
        } else {
            Check::Open
        }
    }
}
