//! Failure detector (phi accrual or timeout): a level of suspicion that grows with the time since a node's last heartbeat.
//!
//! ```text
//!   heartbeats   |    |    |    |         .....silence.....
//!   suspicion    0    0    0    0     0   0.1     0.6    1.0 --> suspected     heard again --> 0
//! ```
//!
//! Two ways to judge, behind one interface. **Accrual** (N. Hayashibara et al., "The phi accrual failure detector", 2004)
//! compares a silence with the intervals so far: `phi` is the number of nines that say that it is no chance. **Time-out**
//! asks whether a silence is longer than a limit: easy to explain, blind to the usual intervals.
//!
//! Either is a guess. It is good enough to send traffic elsewhere, which is undone at once when the guess was wrong, and
//! never a proof that a node is dead.

use outrigger_kernel::Mono;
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
    /// How often a node means to be heard; what is believed until its rhythm is known.
    pub interval: Duration,
    /// How much longer than usual a silence may be before it counts: heartbeats that are lost, pauses that happen.
    pub pause: Duration,
    /// The least deviation that is believed: very regular heartbeats must not make a tiny delay suspicious.
    pub deviation_min: Duration,
    /// From which `phi` on a node is suspected. At 8, chance alone would do so once in 100 million heartbeats.
    pub threshold: f64,
}

impl Accrual {
    /// For heartbeats every `interval`: one may be lost, and as much again may go by.
    #[must_use]
    pub fn every(interval: Duration) -> Self {
        Self { interval, pause: interval, deviation_min: interval / 10, threshold: 8.0 }
    }
}

/// Gaps between heartbeats that are remembered: at one a second, the last three minutes.
const GAPS_MAX: usize = 200;

/// The failure detector for one node.
#[derive(Clone, Debug)]
pub struct Detector {
    detection: Detection,
    /// How many times rarer than usual heartbeats are; gaps and silences count for as much less.
    rarer: u32,
    /// When it was heard last, or when its silence began to count.
    last: Mono,
    gaps: VecDeque<u64>,
    /// The sums of the gaps and of their squares, exact, in microseconds.
    sum: u64,
    squares: u128,
}

impl Detector {
    /// A detector of a node whose silence begins now.
    #[must_use]
    pub fn new(detection: Detection, now: Mono) -> Self {
        let mut detector =
            Self { detection, rarer: 1, last: now, gaps: VecDeque::new(), sum: 0, squares: 0 };
        if let Detection::Accrual(Accrual { interval, .. }) = detection {
            // What is believed beforehand, as two gaps that a few heartbeats outweigh.
            let (interval, spread) = (micros(interval), micros(interval / 4));
            detector.learn(interval.saturating_sub(spread));
            detector.learn(interval + spread);
        }
        detector
    }

    /// It was heard.
    pub fn heard(&mut self, now: Mono) {
        if let Detection::Accrual(Accrual { interval, pause, .. }) = self.detection {
            // A rhythm that has changed is learned; one outage does not stretch the tolerance for the next.
            let bearable = micros(interval + pause);
            self.learn(micros(now.since(self.last) / self.rarer).min(bearable));
        }
        self.last = self.last.max(now);
    }

    /// Heartbeats come `times` rarer than is usual, from now on.
    pub fn expect_rarer(&mut self, times: u32, now: Mono) {
        if times != self.rarer {
            self.rarer = times;
            self.excuse(now);
        }
    }

    /// The silence until now says nothing of the node: this node was away itself.
    pub fn excuse(&mut self, now: Mono) {
        self.last = self.last.max(now);
    }

    /// The time since its last heartbeat.
    #[must_use]
    pub fn silence(&self, now: Mono) -> Duration {
        now.since(self.last)
    }

    /// How suspicious the silence is: from 0 to 1 it is not, from 1 on it is.
    #[must_use]
    pub fn suspicion(&self, now: Mono) -> f64 {
        let silence = (now.since(self.last) / self.rarer).as_secs_f64();
        match self.detection {
            Detection::TimeOut(limit) => silence / limit.as_secs_f64().max(f64::MIN_POSITIVE),
            Detection::Accrual(Accrual { pause, deviation_min, threshold, .. }) => {
                let (mean, deviation) = self.rhythm();
                let deviation = deviation.max(deviation_min.as_secs_f64()).max(1e-6);
                phi((silence - mean - pause.as_secs_f64()) / deviation) / threshold
            }
        }
    }

    /// Whether it is suspected.
    #[must_use]
    pub fn is_suspect(&self, now: Mono) -> bool {
        self.suspicion(now) >= 1.0
    }

    fn learn(&mut self, gap: u64) {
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

    /// Mean and deviation of the gaps, in seconds.
    #[expect(clippy::cast_precision_loss, reason = "microseconds of minutes fit")]
    fn rhythm(&self) -> (f64, f64) {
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
    // Above, the 1 is lost in the noise, and the power would overflow.
    if x > 30.0 { x / std::f64::consts::LN_10 } else { x.exp().ln_1p() / std::f64::consts::LN_10 }
}

fn micros(time: Duration) -> u64 {
    // An hour is as good as for ever, and its square times the window fits.
    u64::try_from(time.as_micros()).unwrap_or(u64::MAX).min(3_600_000_000)
}
