//! Per-endpoint statistics of the load balancer: a few atomics that survive every change of the endpoint set.
//!
//! Counters that matter for correctness (calls in flight) are exact. Counters that only feed averages are written
//! without read-modify-write: two simultaneous outcomes may count as one, which barely affects an average and makes
//! every call cheaper.

use outrigger_kernel::{Mono, whole_nanos};
use std::{
    sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering::Relaxed},
    time::Duration,
};

/// How much one outcome moves the share of failures.
const FAILING_STEP: f32 = 1.0 / 32.0;

/// The state of one endpoint.
#[derive(Debug, Default)]
pub(super) struct EndpointState {
    /// Unique among all endpoints that this balancer has ever had.
    pub(super) id: u64,
    pub(super) in_flight: AtomicU32,
    pub(super) picks: AtomicU64,
    latency: Decaying,
    failing: Decaying,
    pub(super) consecutive_failures: AtomicU32,
    pub(super) window: IntervalStats,
    /// The end of the ejection, in monotonic nanoseconds; 0 if not ejected.
    pub(super) ejected_until: AtomicU64,
    /// The ejection count; each interval without an ejection lowers it by one.
    pub(super) ejections: AtomicU32,
    /// Back from ejection, with no success yet: one call at a time.
    pub(super) probation: AtomicBool,
    /// The beginning of slow start, in monotonic nanoseconds; 0 at full weight.
    slow_start_since: AtomicU64,
}

impl EndpointState {
    pub(super) fn new(id: u64, slow_start_since: Option<Mono>) -> Self {
        let state = Self { id, ..Self::default() };
        if let Some(now) = slow_start_since {
            state.begin_slow_start(now);
        }
        state
    }

    /// Begins slow start.
    pub(super) fn begin_slow_start(&self, now: Mono) {
        self.slow_start_since.store(now.0.max(1), Relaxed);
    }

    /// The share of the endpoint's weight that slow start has reached, from 0.1 to 1.
    pub(super) fn slow_start_share(&self, now: Mono, slow_start: Duration) -> f32 {
        let since = self.slow_start_since.load(Relaxed);
        if since == 0 {
            return 1.0;
        }
        let passed = now.since(Mono(since));
        if passed >= slow_start {
            self.slow_start_since.store(0, Relaxed);
            return 1.0;
        }
        (passed.as_secs_f32() / slow_start.as_secs_f32()).clamp(0.1, 1.0)
    }

    /// Whether ejection or probation keeps the endpoint from being picked at `now`.
    pub(super) fn is_ejected(&self, now: Mono) -> bool {
        let until = self.ejected_until.load(Relaxed);
        if until == 0 {
            return false;
        }
        now.0 < until || (self.probation.load(Relaxed) && self.in_flight.load(Relaxed) > 0)
    }

    /// The expected latency in seconds; `None` before the first sample.
    pub(super) fn latency(&self, now: Mono, decay: Duration) -> Option<f32> {
        self.latency.decayed(now, decay)
    }

    /// The share of recent failures, from 0 to 1.
    pub(super) fn failing(&self, now: Mono, decay: Duration) -> f32 {
        self.failing.decayed(now, decay).unwrap_or(0.0)
    }

    /// Records a latency: the peak EWMA jumps up and decays slowly.
    pub(super) fn record_latency(&self, seconds: f32, now: Mono, decay: Duration) {
        let Some((old, factor)) = self.latency.read(now, decay) else {
            return self.latency.write(seconds, now);
        };
        let new = if seconds >= old { seconds } else { old * factor + seconds * (1.0 - factor) };
        self.latency.write(new, now);
    }

    /// Records a success or failure in the share of recent failures.
    pub(super) fn record_outcome(&self, ok: bool, now: Mono, decay: Duration) {
        let share = self.failing.decayed(now, decay);
        match (share, ok) {
            // The common case: a success at an endpoint that has never failed.
            (None, true) => {}
            (share, false) => {
                let share = share.unwrap_or(0.0);
                self.failing.write(share + (1.0 - share) * FAILING_STEP, now);
            }
            (Some(share), true) => self.failing.write(share * (1.0 - FAILING_STEP), now),
        }
    }
}

/// A number and the instant it was written, packed into one word so that reads are never torn.
#[derive(Debug, Default)]
struct Decaying(AtomicU64);

impl Decaying {
    /// An instant is kept in units of 2^18 ns (0.26 ms), of which 32 bits hold 13 days.
    const UNIT_BITS: u32 = 18;

    /// The number as written and its decay factor at `now`; `None` if nothing was ever written.
    fn read(&self, now: Mono, decay: Duration) -> Option<(f32, f32)> {
        let word = self.0.load(Relaxed);
        if word == 0 {
            return None;
        }
        let value = f32::from_bits((word >> 32) as u32);
        let age = Self::stamp(now).wrapping_sub(word as u32);
        // Another thread's later write may carry a later instant than ours.
        let age = if age > u32::MAX / 2 { 0 } else { age };
        let x = age as f32 * (1 << Self::UNIT_BITS) as f32 / decay.as_nanos().max(1) as f32;
        Some((value, 1.0 / (1.0 + x * (1.0 + x * (0.5 + x / 6.0)))))
    }

    /// The decayed number. The factor is `1 / (1 + x + x^2/2 + x^3/6)`, which approximates `e^-x` closely where it
    /// matters and needs no library call.
    fn decayed(&self, now: Mono, decay: Duration) -> Option<f32> {
        self.read(now, decay).map(|(value, factor)| value * factor)
    }

    fn write(&self, value: f32, now: Mono) {
        // A word of 0 means "never written", so the stored number is never zero.
        let bits = value.max(f32::MIN_POSITIVE).to_bits();
        self.0.store(u64::from(bits) << 32 | u64::from(Self::stamp(now)), Relaxed);
    }

    fn stamp(now: Mono) -> u32 {
        (now.0 >> Self::UNIT_BITS) as u32
    }
}

const BUCKETS: usize = 52;

/// The outcomes of one evaluation interval: failures, and latencies in buckets half a power of two wide.
#[derive(Debug)]
pub(super) struct IntervalStats {
    failures: AtomicU32,
    latencies: [AtomicU32; BUCKETS],
}

impl Default for IntervalStats {
    fn default() -> Self {
        Self { failures: AtomicU32::new(0), latencies: [const { AtomicU32::new(0) }; BUCKETS] }
    }
}

impl IntervalStats {
    pub(super) fn success(&self, latency: Duration) {
        increment(&self.latencies[Self::bucket(latency)]);
    }

    pub(super) fn failure(&self) {
        increment(&self.failures);
    }

    /// Bucket 0 ends at 8 us, the last one begins beyond a minute.
    fn bucket(latency: Duration) -> usize {
        let units = (whole_nanos(latency) >> 11).max(2);
        let power = 63 - units.leading_zeros();
        let upper_half = (units >> (power - 1)) & 1;
        (((power - 1) * 2) as usize + upper_half as usize).min(BUCKETS - 1)
    }

    fn bucket_end(bucket: usize) -> Duration {
        let power = bucket / 2 + 1;
        let upper_half = bucket % 2;
        let units = (1_u64 << power) + ((1 + upper_half as u64) << (power - 1));
        Duration::from_nanos(units << 11)
    }

    /// Resets the statistics and returns failures, successes, and the 90th percentile of the successes' latency.
    pub(super) fn take(&self) -> (u32, u32, Option<Duration>) {
        let counts: [u32; BUCKETS] = std::array::from_fn(|i| self.latencies[i].swap(0, Relaxed));
        let successes = counts.iter().fold(0_u32, |sum, count| sum.saturating_add(*count));
        let wanted = u64::from(successes) * 9;
        let mut passed = 0_u64;
        let p90 = counts.iter().position(|count| {
            passed += u64::from(*count) * 10;
            passed >= wanted && *count > 0
        });
        (self.failures.swap(0, Relaxed), successes, p90.map(Self::bucket_end))
    }
}

/// Adds one; a concurrent increment may be lost.
fn increment(counter: &AtomicU32) {
    counter.store(counter.load(Relaxed).saturating_add(1), Relaxed);
}

#[cfg(test)]
mod tests {
    use super::{Decaying, EndpointState, IntervalStats};
    use outrigger_kernel::Mono;
    use std::time::Duration;

    const DECAY: Duration = Duration::from_secs(5);

    #[test]
    fn decay_approximates_the_exponential() {
        let number = Decaying::default();
        assert_eq!(number.decayed(Mono(5), DECAY), None);
        number.write(1.0, Mono(0));
        for (seconds, least, most) in
            [(0, 0.999, 1.0), (1, 0.81, 0.83), (5, 0.36, 0.39), (50, 0.0, 0.01)]
        {
            let left = number.decayed(Mono(0).plus(Duration::from_secs(seconds)), DECAY).unwrap();
            assert!((least..=most).contains(&left), "{left} after {seconds} s");
        }
    }

    #[test]
    fn latency_jumps_up_and_sinks_slowly() {
        let state = EndpointState::new(1, None);
        let start = Mono(1 << 40);
        state.record_latency(0.005, start, DECAY);
        state.record_latency(0.5, start, DECAY);
        assert_eq!(state.latency(start, DECAY), Some(0.5));
        let later = start.plus(Duration::from_secs(1));
        state.record_latency(0.005, later, DECAY);
        let now = state.latency(later, DECAY).unwrap();
        assert!((0.40..0.42).contains(&now), "{now}");
    }

    #[test]
    fn a_read_with_an_earlier_time_sees_no_decay() {
        let state = EndpointState::new(1, None);
        state.record_latency(0.5, Mono(10 << 30), DECAY);
        assert_eq!(state.latency(Mono(9 << 30), DECAY), Some(0.5));
    }

    #[test]
    fn a_latency_lies_within_its_bucket() {
        for nanos in [0, 1, 4_096, 8_191, 8_192, 1_000_000, 5_000_000, 7_300_000, 900_000_000] {
            let latency = Duration::from_nanos(nanos);
            let bucket = IntervalStats::bucket(latency);
            assert!(latency < IntervalStats::bucket_end(bucket), "{latency:?}");
            assert!(bucket == 0 || latency >= IntervalStats::bucket_end(bucket - 1), "{latency:?}");
        }
        assert_eq!(IntervalStats::bucket(Duration::MAX), super::BUCKETS - 1);
    }

    #[test]
    fn take_resets_the_interval_statistics() {
        let window = IntervalStats::default();
        (0..95).for_each(|_| window.success(Duration::from_millis(5)));
        (0..5).for_each(|_| window.success(Duration::from_secs(5)));
        (0..7).for_each(|_| window.failure());
        let (failures, successes, p90) = window.take();
        assert_eq!((failures, successes), (7, 100));
        assert!(p90.unwrap() > Duration::from_millis(5) && p90.unwrap() < Duration::from_millis(8));
        assert_eq!(window.take(), (0, 0, None));
    }
}
