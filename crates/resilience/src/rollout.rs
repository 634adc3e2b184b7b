//! Rollouts: how work is divided between two versions, and whether one of them fails more often.
//!
//! Failure rates are compared by the pooled two-proportion z-test, one-sided. The test runs again and again, so its threshold is far
//! above that of a single test: fewer than one in a hundred versions that are no worse than the other are stopped.

use crate::sticky_key;

/// By how many standard deviations a failure rate must exceed the other.
pub const DEVIATIONS: f64 = 4.5;
/// By what factor it must exceed it as well: with enough outcomes the slightest difference is significant.
pub const RATIO_MIN: f64 = 1.25;
/// The fewest outcomes on each side for a verdict.
pub const OUTCOMES_MIN: u64 = 30;
/// The fewest failures for a verdict.
pub const FAILURES_MIN: u64 = 5;

/// A number of outcomes, and how many of them were bad.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Sample {
    /// All outcomes.
    pub count: u64,
    /// The bad ones.
    pub bad: u64,
}

impl Sample {
    /// The share of bad outcomes, 0 to 1.
    #[must_use]
    pub fn rate(self) -> f64 {
        self.bad as f64 / self.count.max(1) as f64
    }

    /// By how many standard deviations its rate exceeds that of `other`. It is 0 if a side is too small, or the rates are close.
    #[must_use]
    pub fn excess(self, other: Self) -> f64 {
        if self.count.min(other.count) < OUTCOMES_MIN
            || self.bad == 0
            || self.rate() < RATIO_MIN * other.rate()
        {
            return 0.0;
        }
        let n = self.count as f64;
        let m = other.count as f64;
        let pooled = (self.bad as f64 + other.bad as f64) / (n + m);
        (self.rate() - other.rate()) / (pooled * (1.0 - pooled) * (1.0 / n + 1.0 / m)).sqrt()
    }

    /// Whether it has significantly more bad outcomes than `other`.
    #[must_use]
    pub fn is_worse_than(self, other: Self) -> bool {
        self.bad >= FAILURES_MIN && self.excess(other) > DEVIATIONS
    }
}

/// How the work of one app is divided between its versions.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Split {
    /// The version that is being rolled out; `None` once that has ended.
    pub new: Option<String>,
    /// Its share of first attempts, 0 to 1.
    pub share: f64,
    /// Differs between rollouts, so that the same users are not always the first.
    pub seed: u64,
    /// The versions that have lost a rollout, in the order in which they are fallen back on.
    pub losers: Vec<String>,
}

impl Split {
    /// Whether the work with this hash is for the new version. It stays so while the share grows.
    #[must_use]
    pub fn is_for_new(&self, hash: u64) -> bool {
        let drawn = sticky_key(&(hash ^ self.seed).to_le_bytes()) >> 11;
        (drawn as f64) < self.share * (1_u64 << 53) as f64
    }

    /// An instance of `version` gets the work only while none of a lower rank is ready.
    #[must_use]
    pub fn rank(&self, version: &str, is_for_new: bool) -> u8 {
        match &self.new {
            _ if let Some(at) = self.losers.iter().position(|loser| loser == version) => {
                u8::try_from(2 + at).unwrap_or(u8::MAX)
            }
            Some(new) => u8::from((new == version) != is_for_new),
            None => 0,
        }
    }
}

#[test]
fn a_share_of_consecutive_hashes_is_for_the_new_version_and_stays_so() {
    let [small, large] = [0.05, 0.25].map(|share| Split { share, seed: 7, ..Split::default() });
    let chosen: Vec<_> = (0..20_000).filter(|hash| small.is_for_new(*hash)).collect();
    assert!((900..1_100).contains(&chosen.len()), "{}", chosen.len());
    assert!(chosen.iter().all(|hash| large.is_for_new(*hash)));
}
