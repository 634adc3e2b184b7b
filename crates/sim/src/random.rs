//! Named random streams, each derived from the seed and its name alone.
//!
//! An extra draw from one stream does not affect the others. So an extra fault in a run leaves the network, the
//! schedule and the workload unchanged, and runs of a seed stay comparable while the code changes.

use std::time::Duration;

/// A stream of random numbers.
#[derive(Clone, Debug)]
pub struct Stream(u64);

/// SplitMix64's step (Steele, Lea, Flood 2014).
pub(crate) const STEP: u64 = 0x9e37_79b9_7f4a_7c15;

impl Stream {
    /// The stream called `name` of the run with this `seed`.
    #[must_use]
    pub fn named(seed: u64, name: &str) -> Self {
        Self(name.bytes().fold(mix(seed ^ STEP), |state, byte| mix(state ^ u64::from(byte))))
    }

    /// 64 random bits.
    pub fn draw(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(STEP);
        mix(self.0)
    }

    /// A number below `bound`; 0 if `bound` is 0.
    pub fn below(&mut self, bound: u64) -> u64 {
        self.draw().checked_rem(bound).unwrap_or(0)
    }

    /// True in `per_mille` of 1,000 cases.
    pub fn chance(&mut self, per_mille: u32) -> bool {
        self.below(1_000) < u64::from(per_mille)
    }

    /// A time from `least` to `most`, to the microsecond.
    pub fn between(&mut self, least: Duration, most: Duration) -> Duration {
        let span = most.saturating_sub(least).as_micros();
        least + Duration::from_micros(self.below(u64::try_from(span).unwrap_or(u64::MAX - 1) + 1))
    }

    /// One of `choices`, which must not be empty.
    pub fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        let at = self.below(choices.len() as u64);
        choices[usize::try_from(at).unwrap_or(0)]
    }
}

/// SplitMix64's output function.
pub(crate) fn mix(state: u64) -> u64 {
    let z = (state ^ (state >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    z ^ (z >> 31)
}
