//! The outcomes of a version, and how they compare with those of another: by failures and by latency, for calls and for events.

use crate::tables::{Counts, Outcomes};
use outrigger_resilience::rollout::Sample;
use std::time::Duration;

/// The buckets of `times` from one duration to twice that.
const PER_DOUBLING: usize = 4;
/// The first bucket that can count as slow: above 27 ms. Below that, scheduling decides more than the app.
const SLOW_MIN: usize = 20;
/// The share of slow outcomes below which latency is not judged, since a few slow ones come together.
const SLOW_SHARE_MIN: f64 = 0.05;
/// The timed outcomes that each version needs for that.
const TIMED_MIN: u64 = 100;

fn bucket(took: Duration) -> usize {
    ((took.as_secs_f64() * 1_000.0).log2() * PER_DOUBLING as f64).ceil().clamp(0.0, 100.0) as usize
}

fn millis(bucket: usize) -> f64 {
    (bucket as f64 / PER_DOUBLING as f64).exp2()
}

impl Outcomes {
    pub(crate) fn record(&mut self, took: Option<Duration>, has_failed: bool) {
        (self.count, self.failed) = (self.count + 1, self.failed + u64::from(has_failed));
        took.into_iter().for_each(|took| *self.at(bucket(took)) += 1);
    }

    fn at(&mut self, bucket: usize) -> &mut u64 {
        self.times.resize(self.times.len().max(bucket + 1), 0);
        &mut self.times[bucket]
    }

    fn add(&mut self, other: &Self) {
        (self.count, self.failed) = (self.count + other.count, self.failed + other.failed);
        other.times.iter().enumerate().for_each(|(bucket, count)| *self.at(bucket) += count);
    }

    fn p99(&self) -> Option<usize> {
        let mut above = self.times.iter().sum::<u64>() / 100;
        self.times
            .iter()
            .rposition(|count| above.checked_sub(*count).map(|rest| above = rest).is_none())
    }

    pub(crate) fn p99_ms(&self) -> Option<f64> {
        self.p99().map(|it| millis(it).round())
    }

    fn slower_than(&self, bucket: usize) -> Sample {
        Sample { count: self.times.iter().sum(), bad: self.times.iter().skip(bucket).sum() }
    }
}

/// One respect in which two versions are compared.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Comparison {
    kind: &'static str,
    /// The time above which an outcome is bad; without it, a failure is.
    slow_ms: Option<f64>,
    pub(crate) new: Sample,
    pub(crate) old: Sample,
}

impl Comparison {
    pub(crate) fn describe(&self) -> String {
        let Self { kind, slow_ms, new, old } = self;
        let what = slow_ms.map_or("failed".to_owned(), |it| format!("took more than {it:.0} ms"));
        format!(
            "{} of its {} {kind} {what}, and {} of {} of the old version",
            new.bad, new.count, old.bad, old.count
        )
    }
}

impl Counts {
    pub(crate) fn add(&mut self, other: &Self) {
        self.calls.add(&other.calls);
        self.events.add(&other.events);
    }

    pub(crate) fn count(&self) -> u64 {
        self.calls.count + self.events.count
    }

    pub(crate) fn compare<'a>(&'a self, old: &'a Self) -> impl Iterator<Item = Comparison> + 'a {
        [("calls", &self.calls, &old.calls), ("events", &self.events, &old.events)]
            .into_iter()
            .flat_map(|(kind, new, old)| {
                let failures = |it: &Outcomes| Sample { count: it.count, bad: it.failed };
                let slow = old.p99().map(|p99| (p99 + PER_DOUBLING + 1).max(SLOW_MIN));
                let slow = slow.map(|at| Comparison {
                    kind,
                    slow_ms: Some(millis(at - 1)),
                    new: new.slower_than(at),
                    old: old.slower_than(at),
                });
                let slow = slow.filter(|it| {
                    it.new.rate() >= SLOW_SHARE_MIN && it.new.count.min(it.old.count) >= TIMED_MIN
                });
                [
                    Some(Comparison {
                        kind,
                        slow_ms: None,
                        new: failures(new),
                        old: failures(old),
                    }),
                    slow,
                ]
                .into_iter()
                .flatten()
            })
    }
}
