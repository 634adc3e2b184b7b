//! Failure detector (phi accrual or timeout): a level of suspicion that grows with the time since a node's last heartbeat.
//!
//! ```text
//!   heartbeats   |    |    |    |         .....silence.....
//!   suspicion    0    0    0    0     0   0.1     0.6    1.0 --> suspected     next heartbeat --> 0
//! ```
//!
//! Two methods behind one interface. **Accrual** (N. Hayashibara et al., "The phi accrual failure detector", 2004)
//! compares the silence with the intervals so far: `phi` is `-log10` of the probability that a heartbeat is merely
//! late. **Timeout** compares the silence with a fixed limit: easy to explain, but it ignores the usual intervals.
//!
//! Either is an estimate. It is good enough to send traffic elsewhere, which is undone at once if it was wrong, and
//! never a proof that a node is dead.

use outrigger_kernel::{Mono, whole_micros};
use std::{collections::VecDeque, time::Duration};

/// The kind of failure detector.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Detection {
    /// Phi accrual: by the intervals between its heartbeats so far.
    Accrual(Accrual),
    /// Suspected after this long without a heartbeat.
    TimeOut(Duration),
}

/// The settings of the phi accrual detector.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Accrual {
    /// The nominal heartbeat interval; assumed until the real intervals are known.
    pub interval: Duration,
    /// The extra silence that is tolerated, for lost heartbeats and pauses.
    pub pause: Duration,
    /// The lower bound of the standard deviation: very regular heartbeats must not make a tiny delay suspicious.
    pub deviation_min: Duration,
    /// The `phi` from which a node is suspected. At 8, chance alone would reach it once in 100 million heartbeats.
    pub threshold: f64,
}

impl Accrual {
    /// Defaults for heartbeats every `interval`, with a tolerated pause of one interval.
    #[must_use]
    pub fn every(interval: Duration) -> Self {
        Self { interval, pause: interval, deviation_min: interval / 10, threshold: 8.0 }
    }
}

/// How many gaps between heartbeats are kept: at one a second, the last three minutes.
const GAPS_MAX: usize = 200;

/// The failure detector for one node.
#[derive(Clone, Debug)]
pub struct Detector {
    detection: Detection,
    /// The factor by which heartbeats are rarer than nominal; gaps and silences are divided by it.
    slowdown: u32,
    /// The time of the last heartbeat, or of the last reset of the silence.
    last: Mono,
    gaps: VecDeque<u64>,
    /// The sums of the gaps and of their squares, exact, in microseconds.
    sum: u64,
    squares: u128,
}

impl Detector {
    /// A detector for a node, with the silence counted from `now`.
    #[must_use]
    pub fn new(detection: Detection, now: Mono) -> Self {
        let mut detector =
            Self { detection, slowdown: 1, last: now, gaps: VecDeque::new(), sum: 0, squares: 0 };
        if let Detection::Accrual(Accrual { interval, .. }) = detection {
            // The prior: two gaps, which a few real heartbeats outweigh.
            let spread = micros(interval / 4);
            let interval = micros(interval);
            detector.record_gap(interval.saturating_sub(spread));
            detector.record_gap(interval + spread);
        }
        detector
    }

    /// Records a heartbeat.
    pub fn record_heartbeat(&mut self, now: Mono) {
        if let Detection::Accrual(Accrual { interval, pause, .. }) = self.detection {
            // Capped, so that a changed interval is learned, but one outage does not stretch the tolerance for the
            // next.
            let tolerated = micros(interval + pause);
            self.record_gap(micros(now.since(self.last) / self.slowdown).min(tolerated));
        }
        self.last = self.last.max(now);
    }

    /// Expects heartbeats `times` rarer than nominal, from now on.
    pub fn expect_rarer(&mut self, times: u32, now: Mono) {
        if times != self.slowdown {
            self.slowdown = times;
            self.reset_silence(now);
        }
    }

    /// Restarts the silence at `now`, because it says nothing about the node (for example, this node was paused).
    pub fn reset_silence(&mut self, now: Mono) {
        self.last = self.last.max(now);
    }

    /// The time since its last heartbeat.
    #[must_use]
    pub fn silence(&self, now: Mono) -> Duration {
        now.since(self.last)
    }

    /// The suspicion level: the node is suspected from 1 on.
    #[must_use]
    pub fn suspicion(&self, now: Mono) -> f64 {
        let silence = (now.since(self.last) / self.slowdown).as_secs_f64();
        match self.detection {
            Detection::TimeOut(limit) => silence / limit.as_secs_f64().max(f64::MIN_POSITIVE),
            Detection::Accrual(Accrual { pause, deviation_min, threshold, .. }) => {
                let (mean, deviation) = self.mean_and_deviation();
                let deviation = deviation.max(deviation_min.as_secs_f64()).max(1e-6);
                phi((silence - mean - pause.as_secs_f64()) / deviation) / threshold
            }
        }
    }

    /// Whether the node is suspected.
    #[must_use]
    pub fn is_suspect(&self, now: Mono) -> bool {
        self.suspicion(now) >= 1.0
    }

    fn record_gap(&mut self, gap: u64) {
        if self.gaps.len() >= GAPS_MAX
            && let Some(oldest) = self.gaps.pop_front()
        {
            self.sum -= oldest;
            self.squares -= u128::from(oldest) * u128::from(oldest);
        }
        self.gaps.push_back(gap);
        self.sum += gap;
        self.squares += u128::from(gap) * u128::from(gap);
    }

    /// Mean and standard deviation of the gaps, in seconds.
    #[expect(clippy::cast_precision_loss, reason = "microseconds of minutes fit")]
    fn mean_and_deviation(&self) -> (f64, f64) {
        let count = self.gaps.len().max(1) as f64;
        let mean = self.sum as f64 / count;
        let variance = self.squares as f64 / count - mean * mean;
        (mean / 1e6, variance.max(0.0).sqrt() / 1e6)
    }
}

/// `-log10` of the chance that a gap is at least `y` deviations above the mean, by a logistic approximation of the normal
/// distribution (S. Bowling et al., 2009).
fn phi(y: f64) -> f64 {
    let x = y * (1.5976 + 0.070_566 * y * y);
    // Above 30 the added 1 is negligible, and the exponential could overflow.
    if x > 30.0 { x / std::f64::consts::LN_10 } else { x.exp().ln_1p() / std::f64::consts::LN_10 }
}

fn micros(time: Duration) -> u64 {
    // Capped at an hour, so that the sum of squares over the window cannot overflow.
    whole_micros(time).min(3_600_000_000)
}
