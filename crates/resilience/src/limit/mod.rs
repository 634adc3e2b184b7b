//! Adaptive concurrency limit (after TCP Vegas): finds from measured latencies how many calls may be in flight at once.
//!
//! Little's law: a target's capacity for concurrent calls is its throughput times the latency without queueing. With a
//! lower limit it idles; with a higher one the excess queues inside it, where calls cannot be prioritised. So:
//!
//! ```text
//!   per window of ten calls' time (200 ms to 1 s; three calls' time if those are long), while the limit is being used:
//!     waiting = limit * (1 - base / rtt)             the queue at the target, by Little's law
//!     waiting < 1 + lg(limit)      -> limit + max(1, lg limit), or half as much again while starting
//!     waiting > 2 + 2 lg(limit)    -> limit * base / rtt + 1 + lg(limit), at most a third less
//!     a tenth of the calls dropped -> limit * 0.9
//! ```
//!
//! All methods of this kind depend on `base`, the latency without queueing. The minimum ever seen is right only until
//! the target changes; an average creeps up together with the limit. Here it is *probed*: every 30 windows the limit
//! drops for one window by a quarter, or by the queue length that this method tolerates if that is more. That empties
//! the queue, and the latency of that window is the new base. At the start, if the limit is saturated before a base is
//! known, it drops by a quarter at once, and then halves for as long as that lowers the latency. A base that has become
//! too low is detected when the limit has come down by a quarter without lowering the latency: that latency becomes the
//! base, and the limit is restored. A limit that is not saturated is never changed.
//!
//! Latencies are means over a window, of calls that began after the last change of the limit; one call counts as at
//! most ten times the last mean, so that a few hanging calls do not look like a queue. Drops are calls that ended for
//! overload: refused by the target, or timed out. Calls that were cancelled or never sent must not be reported.
//!
//! | setting | default | bound |
//! |---|---|---|
//! | `initial` | 20 | between `min` and `max` |
//! | `min` | 2 | at least 1 |
//! | `max` (the ceiling) | 1000 | at most 1 000 000 |
//!
//! Sources: TCP Vegas (Brakmo and Peterson 1995) as in Netflix' concurrency-limits; the probing of the base as in BBR's and
//! Envoy's minimum RTT, but by a quarter instead of all of it; the guard against a wrong base stands where failsafe-go
//! and Uber's Cinnamon correlate throughput with concurrency.

use outrigger_kernel::{Mono, whole_micros, whole_nanos};
use parking_lot::Mutex;
use std::{
    sync::atomic::{
        AtomicU32, AtomicU64,
        Ordering::{AcqRel, Relaxed},
    },
    time::Duration,
};

const CEILING_MAX: u32 = 1_000_000;
/// Shortest and longest window.
const WINDOW_MIN: Duration = Duration::from_millis(200);
const WINDOW_MAX: Duration = Duration::from_secs(1);
/// For slow calls a window lasts three times their latency, up to this.
const WINDOW_SLOW_MAX: Duration = Duration::from_secs(10);
/// A window with fewer calls than this is extended, up to five times its length.
const CALLS_MIN: u64 = 20;
/// The number of windows between two probes of the base latency.
const PROBE_EVERY_WINDOWS: u32 = 30;
/// How long a measured latency stays valid.
const SERVICE_AGE_MAX: Duration = Duration::from_secs(1);

/// The bounds of an adaptive limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LimitSettings {
    /// The initial limit.
    pub initial: u32,
    /// The lowest limit.
    pub min: u32,
    /// The highest limit, whatever the measurements say.
    pub max: u32,
}

impl Default for LimitSettings {
    fn default() -> Self {
        Self { initial: 20, min: 2, max: 1_000 }
    }
}

impl LimitSettings {
    /// A fixed limit that does not adapt.
    #[must_use]
    pub const fn fixed(limit: u32) -> Self {
        Self { initial: limit, min: limit, max: limit }
    }
}

/// How a call ended, as far as a limit is concerned.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ended {
    /// With a response, good or bad.
    Answered,
    /// For overload: the target refused the call, or the call timed out.
    Dropped,
    /// In a way that says nothing about the target: never sent, failed at once, cancelled early.
    Unknown,
}

/// Finds how many calls may be in flight at once.
///
/// ```
/// use outrigger_kernel::Mono;
/// use outrigger_resilience::{AdaptiveLimit, Ended, LimitSettings};
/// use std::time::Duration;
///
/// let limit = AdaptiveLimit::new(LimitSettings::default());
/// // A target that manages eight at once, 10 ms each: all above that waits.
/// let mut now = Mono(0);
/// for _ in 0..20_000 {
///     let under_way = limit.limit();
///     let took = Duration::from_micros(10_000 * u64::from(under_way.max(8)) / 8);
///     limit.observe(took, Ended::Answered, under_way, now);
///     now = now.plus(took / under_way);
/// }
/// assert!((8..=12).contains(&limit.limit()));
/// ```
#[derive(Debug)]
pub struct AdaptiveLimit {
    settings: LimitSettings,
    limit: AtomicU32,
    /// The calls of this window (upper 20 bits) and the sum of their latencies in microseconds.
    calls: AtomicU64,
    dropped: AtomicU32,
    /// The most calls in flight in this window.
    peak: AtomicU32,
    ends: AtomicU64,
    /// When the limit last changed; calls that began earlier are ignored.
    changed: AtomicU64,
    /// The smoothed latency in microseconds; `service_at` is when it was measured.
    service_us: AtomicU64,
    service_at: AtomicU64,
    search: Mutex<Search>,
}

const CALL: u64 = 1 << 44;

impl AdaptiveLimit {
    /// A limit that starts at `settings.initial`.
    #[must_use]
    pub fn new(settings: LimitSettings) -> Self {
        let max = settings.max.clamp(1, CEILING_MAX);
        let min = settings.min.clamp(1, max);
        let settings = LimitSettings { initial: settings.initial.clamp(min, max), min, max };
        Self {
            settings,
            limit: AtomicU32::new(settings.initial),
            calls: AtomicU64::new(0),
            dropped: AtomicU32::new(0),
            peak: AtomicU32::new(0),
            ends: AtomicU64::new(0),
            changed: AtomicU64::new(0),
            service_us: AtomicU64::new(0),
            service_at: AtomicU64::new(0),
            search: Mutex::new(Search::default()),
        }
    }

    /// The current limit.
    #[must_use]
    pub fn limit(&self) -> u32 {
        self.limit.load(Relaxed)
    }

    /// The usual latency of a call; zero when none has ended within the last second or so.
    #[must_use]
    pub fn service(&self, now: Mono) -> Duration {
        if now.0.saturating_sub(self.service_at.load(Relaxed)) > AGE_NS {
            return Duration::ZERO;
        }
        Duration::from_micros(self.service_us.load(Relaxed))
    }

    /// Records a call with latency `took`, one of `in_flight` concurrent calls. Returns the new limit if it changes.
    pub fn observe(&self, took: Duration, ended: Ended, in_flight: u32, now: Mono) -> Option<u32> {
        let began = now.0.saturating_sub(whole_nanos(took));
        if ended == Ended::Unknown || began < self.changed.load(Relaxed) {
            return None;
        }
        if ended == Ended::Dropped {
            self.dropped.fetch_add(1, Relaxed);
        }

        let usual = self.service_us.load(Relaxed);
        let max_us = if usual == 0 { CALL >> 21 } else { usual.saturating_mul(10).min(CALL >> 21) };
        let took_us = whole_micros(took).min(max_us);
        let before = self.calls.fetch_add(CALL | took_us, AcqRel);
        if in_flight > self.peak.load(Relaxed) {
            self.peak.fetch_max(in_flight, Relaxed);
        }

        // Close the window early at half the counter's range, long before it overflows.
        let counter_full = before / CALL >= (1 << 19);
        if now.0 >= self.ends.load(Relaxed) || counter_full {
            self.close(now, counter_full)
        } else {
            None
        }
    }

    #[cold]
    fn close(&self, now: Mono, counter_full: bool) -> Option<u32> {
        let mut search = self.search.lock();
        let ends = self.ends.load(Relaxed);
        if now.0 < ends && !counter_full {
            return None;
        }
        if ends == 0 {
            self.begin(&mut search, now);
            return None;
        }

        let calls = self.calls.load(Relaxed);
        let length = now.since(search.began);
        let span = search.window();
        if calls / CALL < CALLS_MIN && length < span * 5 {
            self.ends.store(now.plus(span / 4).0, Relaxed);
            return None;
        }

        let calls = self.calls.swap(0, AcqRel);
        let count = calls / CALL;
        let sum_us = calls % CALL;
        let mean_us = sum_us.checked_div(count)?.max(1);
        let stats = WindowStats {
            rtt_us: ratio(mean_us),
            dropped: f64::from(self.dropped.swap(0, Relaxed)) / ratio(count),
            peak: self.peak.swap(0, Relaxed),
        };
        let before = self.service_us.load(Relaxed);
        let smooth = if before == 0 { mean_us } else { (before * 3 + mean_us) / 4 };
        self.service_us.store(smooth, Relaxed);
        self.service_at.store(now.0, Relaxed);

        // The first window only sets the window length: its calls found no queue.
        let first = search.rtt_us == 0.0;
        search.rtt_us = stats.rtt_us;
        self.begin(&mut search, now);
        if first {
            return None;
        }

        let limit = self.limit.load(Relaxed);
        let next = search.next(limit, &stats).clamp(self.settings.min, self.settings.max);
        if next != limit {
            self.changed.store(now.0, Relaxed);
        }
        self.limit.store(next, Relaxed);
        (next != limit).then_some(next)
    }

    fn begin(&self, search: &mut Search, now: Mono) {
        search.began = now;
        // Never 0, which stands for no window yet.
        self.ends.store(now.plus(search.window()).0.max(1), Relaxed);
    }
}

const AGE_NS: u64 = SERVICE_AGE_MAX.as_nanos() as u64 * 2;

/// The measurements of one window.
#[derive(Debug)]
struct WindowStats {
    rtt_us: f64,
    dropped: f64,
    peak: u32,
}

/// The state of the search for the limit.
#[derive(Debug, Default)]
struct Search {
    began: Mono,
    rtt_us: f64,
    /// The latency without queueing; 0 while unknown.
    base_us: f64,
    phase: SearchPhase,
    windows: u32,
    decrease_start: Option<DecreaseStart>,
    /// Whether the estimated queue was too long in the previous window.
    exceeded: bool,
}

/// The limit and the latency at which the current series of decreases began.
#[derive(Clone, Copy, Debug)]
struct DecreaseStart {
    limit: f64,
    rtt_us: f64,
}

/// The phase of the search in the current window.
#[derive(Clone, Copy, Debug, Default)]
enum SearchPhase {
    /// No phase yet. `Halving` follows, to find a base; it holds the limit and latency before the last halving.
    #[default]
    Initial,
    Halving {
        limit: u32,
        rtt_us: f64,
    },
    /// Growing fast.
    Starting,
    /// Keeping the estimated queue short.
    Steady,
    /// Probing the base with a lower limit for one window, then back to this limit.
    Probing {
        limit: u32,
    },
}

impl Search {
    fn window(&self) -> Duration {
        let rtt = Duration::from_micros(whole(self.rtt_us));
        let longest = WINDOW_MAX.max(rtt.saturating_mul(3)).min(WINDOW_SLOW_MAX);
        rtt.saturating_mul(10).clamp(WINDOW_MIN, longest)
    }

    fn next(&mut self, limit: u32, stats: &WindowStats) -> u32 {
        // If the limit is not saturated, no call queues at the target, so the latency is the base.
        let saturated = f64::from(stats.peak) >= f64::from(limit) * 0.8;
        if let SearchPhase::Halving { limit: before, rtt_us } = self.phase {
            if stats.rtt_us < rtt_us * 0.88 && limit > 2 {
                self.phase = SearchPhase::Halving { limit, rtt_us: stats.rtt_us };
                return limit / 2;
            }
            // The latency did not fall, so hardly any call queued before the last halving either.
            self.base_us = stats.rtt_us;
            self.phase = SearchPhase::Starting;
            return before;
        }

        if let SearchPhase::Probing { limit: before } = self.phase {
            self.base_us = stats.rtt_us;
            self.phase = SearchPhase::Steady;
            self.windows = 0;
            return before;
        }

        if !saturated {
            let weight = if self.base_us == 0.0 || stats.rtt_us < self.base_us { 1.0 } else { 0.2 };
            self.base_us += (stats.rtt_us - self.base_us) * weight;
            self.decrease_start = None;
            return limit;
        }
        if self.base_us == 0.0 {
            // Drop by a quarter first: if no call queues at the target, finding that out costs no more.
            self.phase = SearchPhase::Halving { limit, rtt_us: stats.rtt_us };
            return rounded(f64::from(limit) * 0.75);
        }
        self.balance(limit, stats)
    }

    fn balance(&mut self, limit: u32, stats: &WindowStats) -> u32 {
        let current = f64::from(limit);
        if let Some(start) = self.decrease_start
            && current <= start.limit * 0.75
        {
            self.decrease_start = None;
            if stats.rtt_us > start.rtt_us * 0.9 && stats.dropped < 0.1 {
                self.base_us = stats.rtt_us;
                self.phase = SearchPhase::Steady;
                self.windows = 0;
                return rounded(start.limit);
            }
        }
        self.windows += 1;

        let lg = current.log10().max(0.0);
        if self.windows >= PROBE_EVERY_WINDOWS && limit > 2 {
            self.phase = SearchPhase::Probing { limit };
            return rounded((current * 0.75).min(current - 3.0 - 2.0 * lg)).max(1);
        }

        let waiting = current * (1.0 - self.base_us / stats.rtt_us).max(0.0);
        // Require two windows in a row: the first may have begun before the target changed.
        let exceeds = waiting > 2.0 + 2.0 * lg;
        let confirmed = exceeds && self.exceeded;
        self.exceeded = exceeds;
        if stats.dropped >= 0.1 {
            self.phase = SearchPhase::Steady;
            rounded(current * 0.9).min(limit.saturating_sub(1))
        } else if confirmed {
            self.phase = SearchPhase::Steady;
            self.decrease_start
                .get_or_insert(DecreaseStart { limit: current, rtt_us: stats.rtt_us });
            let fair = current * self.base_us / stats.rtt_us + 1.0 + lg;
            rounded(fair.max(current * 0.67)).min(limit)
        } else if waiting < 1.0 + lg {
            self.decrease_start = None;
            let step = if let SearchPhase::Starting = self.phase { current * 0.5 } else { lg };
            rounded(current + step.max(1.0))
        } else {
            self.phase = SearchPhase::Steady;
            limit
        }
    }
}

#[expect(clippy::cast_precision_loss, reason = "sums of a window; the last digits do not matter")]
fn ratio(count: u64) -> f64 {
    count as f64
}

#[expect(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "saturates at both ends"
)]
fn rounded(limit: f64) -> u32 {
    limit.round() as u32
}

#[expect(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "saturates at both ends"
)]
fn whole(microseconds: f64) -> u64 {
    microseconds as u64
}

#[cfg(test)]
mod tests;
