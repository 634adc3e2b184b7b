//! The outcomes of a version, and how they compare with those of another: by failures, latency and hangs, for calls and for events.

use crate::tables::{Counts, Outcomes};
use outrigger_resilience::rollout::Sample;
use std::time::Duration;

/// The buckets of `times` from one duration to twice that.
const PER_DOUBLING: usize = 4;
/// The first bucket that can count as slow: above 27 ms. Below that, scheduling decides more than the app.
const SLOW_MIN: usize = 20;
/// The first that can count as hanging: above 4.9 s.
const HANGING_MIN: usize = 50;
/// The share of slow outcomes below which latency is not judged, since a few slow ones come together.
const SLOW_SHARE_MIN: f64 = 0.05;
/// The timed outcomes that each version needs for that. With fewer, the share must be larger by as much.
const TIMED_ENOUGH: u64 = 100;

fn bucket(took: Duration) -> usize {
    ((took.as_secs_f64() * 1_000.0).log2() * PER_DOUBLING as f64).ceil().clamp(0.0, 100.0) as usize
}

fn millis(bucket: usize) -> f64 {
    (bucket as f64 / PER_DOUBLING as f64).exp2()
}

fn add(buckets: &mut Vec<u64>, (bucket, count): (usize, &u64)) {
    buckets.resize(buckets.len().max(bucket + 1), 0);
    buckets[bucket] += count;
}

fn sum_from(buckets: &[u64], first: usize) -> u64 {
    buckets.iter().skip(first).sum()
}

impl Outcomes {
    pub(crate) fn record(&mut self, took: Option<Duration>, has_failed: bool) {
        (self.count, self.failed) = (self.count + 1, self.failed + u64::from(has_failed));
        took.into_iter().for_each(|took| add(&mut self.times, (bucket(took), &1)));
    }

    pub(crate) fn record_open(&mut self, age: Duration) {
        add(&mut self.open, (bucket(age), &1));
    }

    fn add(&mut self, other: &Self) {
        (self.count, self.failed) = (self.count + other.count, self.failed + other.failed);
        other.times.iter().enumerate().for_each(|it| add(&mut self.times, it));
        other.open.iter().enumerate().for_each(|it| add(&mut self.open, it));
    }

    fn p99(&self) -> Option<usize> {
        let mut above = sum_from(&self.times, 0) / 100;
        self.times
            .iter()
            .rposition(|count| above.checked_sub(*count).map(|rest| above = rest).is_none())
    }

    pub(crate) fn p99_ms(&self) -> Option<f64> {
        self.p99().map(|it| millis(it).round())
    }

    fn compare(&self, old: &Self, kind: &'static str) -> impl Iterator<Item = Comparison> + use<> {
        let by = |what, sample: &dyn Fn(&Self) -> Sample| Comparison {
            kind,
            what,
            new: sample(self),
            old: sample(old),
        };
        let twice = old.p99().map(|p99| p99 + PER_DOUBLING + 1);
        let slow = twice.map(|it| it.max(SLOW_MIN)).map(|at| {
            by(Bad::Slow(at), &|it| Sample {
                count: sum_from(&it.times, 0),
                bad: sum_from(&it.times, at),
            })
        });
        let slow = slow.filter(|it| {
            let timed = it.new.count.min(it.old.count).min(TIMED_ENOUGH);
            it.new.rate() * timed as f64 >= SLOW_SHARE_MIN * TIMED_ENOUGH as f64
        });
        let at = twice.unwrap_or(0).max(HANGING_MIN);
        // Those that have ended as late count for the old version, whose rare long handlers may not be running just now.
        let mut hanging = by(Bad::Hanging(at), &|it| Sample {
            count: it.count + sum_from(&it.open, at),
            bad: sum_from(&it.open, at),
        });
        hanging.old.bad += sum_from(&old.times, at);
        [by(Bad::Failed, &|it| Sample { count: it.count, bad: it.failed }), hanging]
            .into_iter()
            .chain(slow)
    }
}

/// What makes an outcome bad; perhaps from a bucket on.
#[derive(Clone, Copy, Debug)]
enum Bad {
    Failed,
    Slow(usize),
    Hanging(usize),
}

/// One respect in which two versions are compared.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Comparison {
    kind: &'static str,
    what: Bad,
    pub(crate) new: Sample,
    pub(crate) old: Sample,
}

impl Comparison {
    /// Whether the new version has outcomes that hang, and the old one has had none as long.
    pub(crate) fn hangs_alone(&self) -> bool {
        matches!(self.what, Bad::Hanging(_))
            && self.new.bad > 0
            && self.old.bad == 0
            && self.old.count > 0
    }

    pub(crate) fn describe(&self) -> String {
        let Self { kind, what, new, old } = self;
        let what = match what {
            Bad::Failed => "failed".to_owned(),
            Bad::Slow(at) => format!("took more than {:.0} ms", millis(at - 1)),
            Bad::Hanging(at) => format!("had not ended after {:.0} s", millis(at - 1) / 1_000.0),
        };
        format!(
            "{} of its {} {kind} {what}, and {} of {} of the old version",
            new.bad, new.count, old.bad, old.count
        )
    }
}

impl Counts {
    /// Changes the outcomes of calls, or those of the events of a `topic`.
    pub(crate) fn change(&mut self, topic: Option<u32>, change: impl Fn(&mut Outcomes)) {
        let Some(topic) = topic else { return change(&mut self.calls) };
        change(&mut self.events);
        change(self.topics.entry(topic).or_default());
    }

    pub(crate) fn add(&mut self, other: &Self) {
        self.calls.add(&other.calls);
        self.events.add(&other.events);
        other.topics.iter().for_each(|(topic, it)| self.topics.entry(*topic).or_default().add(it));
    }

    pub(crate) fn count(&self) -> u64 {
        self.calls.count + self.events.count
    }

    /// Its events of the topics that `other` has had too, and the rest.
    fn events_beside(&self, other: &Self) -> [Outcomes; 2] {
        let mut parts = [Outcomes::default(), Outcomes::default()];
        // A runtime of an earlier release does not tell topics apart.
        if [self, other].iter().any(|it| it.topics.is_empty() && it.events != parts[1]) {
            parts[0].add(&self.events);
        } else {
            for (topic, it) in &self.topics {
                parts[usize::from(!other.topics.contains_key(topic))].add(it);
            }
        }
        parts
    }

    /// The number of its outcomes that can be compared with those of `old`, if that has any.
    pub(crate) fn count_beside(&self, old: &Self) -> u64 {
        if old.count() == 0 {
            self.count()
        } else {
            self.calls.count + self.events_beside(old)[0].count
        }
    }

    /// A topic that one version alone has says nothing about the other, except that a new one should not fail.
    pub(crate) fn compare(&self, old: &Self) -> impl Iterator<Item = Comparison> {
        let ([shared, added], [of_old, _]) = (self.events_beside(old), old.events_beside(self));
        let added = Comparison {
            kind: "events of new topics",
            what: Bad::Failed,
            new: Sample { count: added.count, bad: added.failed },
            old: Sample { count: old.count(), bad: old.calls.failed + old.events.failed },
        };
        self.calls
            .compare(&old.calls, "calls")
            .chain(shared.compare(&of_old, "events"))
            .chain([added])
    }
}
