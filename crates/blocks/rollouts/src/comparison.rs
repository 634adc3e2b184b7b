//! The sequential test: whether one version has more bad outcomes than another. An outcome is bad if it fails, is slow or hangs.
//!
//! The evidence is the log-likelihood ratio of "the new version has a higher rate" to "both have the same" (the G-test), which also
//! holds for a handful of outcomes. It is looked at again and again, so its thresholds are far above those of a single test.

use crate::{
    counts::{PER_DOUBLING, millis, sum_from},
    tables::Outcomes,
};
use outrigger_resilience::rollout::{FAILURES_MIN, RATIO_MIN, Sample};

/// The evidence from which a version is worse, and from which it is suspected of that. They equal 4.5 and 3 standard deviations.
const WORSE_FROM: f64 = 10.0;
const SUSPECT_FROM: f64 = 4.5;
/// The share of additional failures that must not get through.
const REGRESSION: f64 = 0.05;
/// The evidence against such a regression at which Wald's test rules it out. One in a thousand would pass.
const RULED_OUT_FROM: f64 = 7.0;
/// That test takes the old version to fail at least this often, or a single failure could never be outweighed.
const OLD_RATE_MIN: f64 = 0.002;
/// A version that has never failed, and cannot be watched now, counts as having had at least this many outcomes.
const FLAWLESS_OUTCOMES: u64 = 500;

/// The first bucket that can count as slow: above 27 ms. Below that, scheduling decides more than the app.
const SLOW_MIN: usize = 20;
/// The first that can count as hanging: above 4.9 s.
pub(crate) const HANGING_MIN: usize = 50;
/// The share of slow outcomes below which latency is not judged, since a few slow ones come together.
const SLOW_SHARE_MIN: f64 = 0.05;
/// The timed outcomes that each version needs for that. With fewer, the share must be larger by as much.
const TIMED_ENOUGH: u64 = 100;

/// What makes an outcome bad; perhaps from a bucket on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Bad {
    Failed,
    Slow(usize),
    Hanging(usize),
}

/// One respect in which two versions are compared.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Comparison {
    what: Bad,
    pub(crate) new: Sample,
    old: Sample,
}

/// Compares failures, and if the old version has been timed, latency and hangs.
pub(crate) fn compare(new: &Outcomes, old: &Outcomes) -> Vec<Comparison> {
    let by = |what, sample: &dyn Fn(&Outcomes) -> Sample| Comparison {
        what,
        new: sample(new),
        old: sample(old),
    };
    let mut comparisons =
        vec![by(Bad::Failed, &|outcomes| Sample { count: outcomes.count, bad: outcomes.failed })];
    let Some(twice) = old.p99().map(|p99| p99 + PER_DOUBLING + 1) else { return comparisons };

    let at = twice.max(HANGING_MIN);
    let mut hanging = by(Bad::Hanging(at), &|outcomes| Sample {
        count: outcomes.count + sum_from(&outcomes.open, at),
        bad: sum_from(&outcomes.open, at),
    });
    // Those that have ended as late count for the old version, whose rare long handlers may not be running just now.
    hanging.old.bad += sum_from(&old.times, at);
    comparisons.push(hanging);

    let at = twice.max(SLOW_MIN);
    let slow = by(Bad::Slow(at), &|outcomes| Sample {
        count: sum_from(&outcomes.times, 0),
        bad: sum_from(&outcomes.times, at),
    });
    let timed = slow.new.count.min(slow.old.count).min(TIMED_ENOUGH);
    if slow.new.rate() * timed as f64 >= SLOW_SHARE_MIN * TIMED_ENOUGH as f64 {
        comparisons.push(slow);
    }
    comparisons
}

fn log_likelihood(sample: Sample, rate: f64) -> f64 {
    let term = |count: u64, chance: f64| if count == 0 { 0.0 } else { count as f64 * chance.ln() };
    term(sample.bad, rate) + term(sample.count.saturating_sub(sample.bad), 1.0 - rate)
}

fn evidence(new: Sample, old: Sample) -> f64 {
    // With enough outcomes the slightest difference would be significant.
    if new.bad == 0 || new.rate() < RATIO_MIN * old.rate() {
        return 0.0;
    }
    let both = Sample { count: new.count + old.count, bad: new.bad + old.bad };
    log_likelihood(new, new.rate()) + log_likelihood(old, old.rate())
        - log_likelihood(both, both.rate())
}

impl Comparison {
    pub(crate) fn is_worse(&self) -> bool {
        self.new.bad >= FAILURES_MIN && evidence(self.new, self.old) >= WORSE_FROM
    }

    /// The same where the old version gets no more outcomes.
    pub(crate) fn is_worse_than_before(&self) -> bool {
        Self { old: self.old_at_its_best(), ..*self }.is_worse()
    }

    pub(crate) fn is_suspect(&self) -> bool {
        evidence(self.new, self.old_at_its_best()) >= SUSPECT_FROM
    }

    /// Whether it is suspect, or has failures that do not rule out a [`REGRESSION`] yet.
    pub(crate) fn is_inconclusive(&self) -> bool {
        // One standard deviation less, so that a few failures of the old version excuse nothing.
        let old_bad = self.old.bad as f64 - (self.old.bad as f64).sqrt();
        let usual = (old_bad / self.old.count.max(1) as f64).max(OLD_RATE_MIN);
        let regressed = (RATIO_MIN * usual + REGRESSION).min(1.0);
        let against = log_likelihood(self.new, usual) - log_likelihood(self.new, regressed);
        self.is_suspect()
            || self.what == Bad::Failed
                && self.new.rate() > RATIO_MIN * usual
                && against < RULED_OUT_FROM
    }

    fn old_at_its_best(&self) -> Sample {
        let is_flawless = self.what == Bad::Failed && self.old.bad == 0;
        Sample {
            count: self.old.count.max(if is_flawless { FLAWLESS_OUTCOMES } else { 0 }),
            ..self.old
        }
    }

    /// Whether the new version has outcomes that hang, and the old one has had none as long.
    pub(crate) fn hangs_alone(&self) -> bool {
        matches!(self.what, Bad::Hanging(_)) && self.new.bad > 0 && self.old.bad == 0
    }

    pub(crate) fn describe(&self, kind: &str) -> String {
        let Self { what, new, old } = self;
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
