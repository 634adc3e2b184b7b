//! Priority load shedding: under overload, refuses the lowest-ranked calls on arrival, and the same ones at every hop.
//!
//! A queue alone serves any call that comes at the right moment. At ten times the capacity each call then has one
//! chance in ten, the payment like the crawler, and a page that needs four calls one in ten thousand. So calls have a
//! [`Rank`]: class, then cohort of users. The shedder counts the ranks of arriving calls, and while permits are short
//! it admits the highest: as many as can be served and a few more, which keeps the queue from running dry:
//!
//! ```text
//!   every 100 ms:  lost = refused after admission / let in
//!                  more than chance explains, twice in a row?   keep = keep * (1 - lost)
//!                  some?                                        keep = keep * (1 + (6 % - lost) / 20)
//!                  none?                                        keep grows by 0.3 %, then by twice as much each time, up to 10 %
//!                  and not even all permits taken?                keep grows by 30 %
//!   level = the rank above which that share of recent calls lies
//! ```
//!
//! So a lasting change is followed within a second, and random variation is not: a tenth of a second sees a hundred
//! calls, give or take ten. A page that needs four servers must pass the highest of their four levels, so each level's
//! swings cost all of them capacity.
//!
//! The shedder never sheds the highest rank that arrives, and sheds nothing until a call was refused. `Retry-After` is
//! one second per multiple of the capacity that is offered, at most a minute, which spreads the retries out.
//!
//! One comparison and one addition per call; every 100 ms one caller looks through 512 counters. Sources: DAGOR (Zhou et
//! al. 2018) for levels and cohorts, Uber's Cinnamon for the threshold taken from the distribution of recent ranks.

mod criticality;

pub use criticality::{Criticality, Rank};
use outrigger_kernel::Mono;
use parking_lot::Mutex;
use std::{
    sync::atomic::{AtomicU16, AtomicU32, AtomicU64, Ordering::Relaxed},
    time::Duration,
};

const WINDOW: Duration = Duration::from_millis(100);
const RETRY_AFTER_MAX: u32 = 60;
/// The target share of admitted calls that get no permit. At zero, permits would stay unused.
const REFUSED_SHARE_TARGET: f64 = 0.06;
/// A count varies randomly by its square root; more than this many times that is significant.
const DEVIATIONS: f64 = 3.0;
/// The share of the error that is corrected per window.
const GAIN: f64 = 0.05;
/// The first and the largest increase of the admitted share when all calls get a permit.
const STEPS: (f64, f64) = (0.003, 0.1);
/// The increase when a permit was always free.
const STEP_IDLE: f64 = 0.3;

/// Decides which calls may enter a bulkhead.
#[derive(Debug)]
pub(crate) struct Shedder {
    level: AtomicU16,
    ends: AtomicU64,
    served: AtomicU32,
    refused: AtomicU32,
    /// Whether all permits were taken at some arrival of this window.
    busy: AtomicU32,
    retry_after_s: AtomicU32,
    /// The decaying counts of recent arrivals, by rank.
    arrivals: Box<[AtomicU32; Rank::COUNT]>,
    control: Mutex<Control>,
}

#[derive(Debug)]
struct Control {
    keep: f64,
    /// The next increase of `keep` if all calls get a permit.
    step: f64,
    /// Whether significantly too many calls got no permit in the last window.
    flooded: bool,
    offered_before: u64,
}

impl Shedder {
    pub(crate) fn new() -> Self {
        Self {
            level: AtomicU16::new(0),
            ends: AtomicU64::new(0),
            served: AtomicU32::new(0),
            refused: AtomicU32::new(0),
            busy: AtomicU32::new(0),
            retry_after_s: AtomicU32::new(1),
            arrivals: Box::new([const { AtomicU32::new(0) }; Rank::COUNT]),
            control: Mutex::new(Control::new()),
        }
    }

    /// Whether a call of this rank is admitted; `busy` says that no permit is free.
    pub(crate) fn keeps(&self, rank: Rank, busy: bool, now: Mono) -> bool {
        if now.0 >= self.ends.load(Relaxed) {
            self.end_window(now);
        }
        if let Some(arrivals) = self.arrivals.get(rank.index()) {
            arrivals.fetch_add(1, Relaxed);
        }
        if busy && self.busy.load(Relaxed) == 0 {
            self.busy.store(1, Relaxed);
        }
        rank.index() >= usize::from(self.level.load(Relaxed))
    }

    /// Counts a call that got a permit.
    pub(crate) fn served(&self) {
        self.served.fetch_add(1, Relaxed);
    }

    /// Counts an admitted call that got no permit.
    pub(crate) fn refused(&self) {
        self.refused.fetch_add(1, Relaxed);
    }

    pub(crate) fn level(&self) -> u16 {
        self.level.load(Relaxed)
    }

    pub(crate) fn retry_after(&self) -> Duration {
        Duration::from_secs(self.retry_after_s.load(Relaxed).into())
    }

    #[cold]
    fn end_window(&self, now: Mono) {
        let mut control = self.control.lock();
        let ends = self.ends.load(Relaxed);
        if now.0 < ends {
            return;
        }
        self.ends.store(now.plus(WINDOW).0, Relaxed);
        let served = f64::from(self.served.swap(0, Relaxed));
        let refused = f64::from(self.refused.swap(0, Relaxed));
        let busy = self.busy.swap(0, Relaxed) != 0;

        // A gap between windows means that no call came, not that none was served.
        let idle = now.0.saturating_sub(ends) > WINDOW_NS;
        let arrivals: Vec<u32> =
            self.arrivals.iter().map(|arrivals| arrivals.load(Relaxed)).collect();
        let total: u64 = arrivals.iter().map(|arrivals| u64::from(*arrivals)).sum();
        let offered = float(total.saturating_sub(control.offered_before));
        control.adjust(served, if idle { 0.0 } else { refused }, busy && !idle);

        let over = (offered / served.max(1.0)).min(RETRY_AFTER_MAX.into()).max(1.0);
        #[expect(
            clippy::cast_possible_truncation,
            clippy::cast_sign_loss,
            reason = "between 1 and 60"
        )]
        let retry_after = if control.keep < 1.0 { over as u32 } else { 1 };
        self.retry_after_s.store(retry_after, Relaxed);
        self.level.store(level(&arrivals, total, control.keep), Relaxed);

        // An eighth decays per window, so the counts cover about the last second.
        let mut left = 0;
        for (counter, arrivals) in self.arrivals.iter().zip(arrivals) {
            let decayed = arrivals.div_ceil(8);
            counter.fetch_sub(decayed, Relaxed);
            left += u64::from(arrivals - decayed);
        }
        control.offered_before = left;
    }
}

impl Control {
    fn new() -> Self {
        Self { keep: 1.0, step: STEPS.0, flooded: false, offered_before: 0 }
    }

    /// Adjusts the admitted share by the outcomes of the calls admitted during a window. The number of arrivals is not
    /// used, so bursty arrivals cannot make the share spiral down.
    fn adjust(&mut self, served: f64, refused: f64, busy: bool) {
        let admitted = served + refused;
        let lost = refused / admitted.max(1.0);
        let flooded = refused > REFUSED_SHARE_TARGET * admitted + DEVIATIONS * admitted.sqrt();
        let before = std::mem::replace(&mut self.flooded, flooded);
        if refused > 0.0 {
            self.keep *= match (before, flooded) {
                (true, true) => 1.0 - lost,
                // Wait for a second window to confirm the overload.
                (false, true) => 1.0,
                (_, false) => 1.0 + GAIN * (REFUSED_SHARE_TARGET - lost),
            };
            self.step = STEPS.0;
        } else {
            // Add 0.1, or a tiny share would hardly grow.
            self.keep += (self.keep + 0.1) * if busy { self.step } else { STEP_IDLE };
            self.step = (2.0 * self.step).min(STEPS.1);
        }
        self.keep = self.keep.clamp(0.001, 1.0);
    }
}

const WINDOW_NS: u64 = WINDOW.as_nanos() as u64;

/// The lowest rank within the top `keep` share of the arrivals; never above the highest rank that arrived.
fn level(arrivals: &[u32], total: u64, keep: f64) -> u16 {
    if keep >= 1.0 || total == 0 {
        return 0;
    }

    let budget = float(total) * keep;
    let mut above = 0_u64;
    let mut lowest = arrivals.len();
    for (rank, arrivals) in arrivals.iter().enumerate().rev() {
        if *arrivals == 0 {
            continue;
        }
        above += u64::from(*arrivals);
        if float(above) > budget && lowest < Rank::COUNT {
            break;
        }
        lowest = rank;
    }
    u16::try_from(lowest).unwrap_or(u16::MAX)
}

#[expect(clippy::cast_precision_loss, reason = "counts of a second")]
fn float(count: u64) -> f64 {
    count as f64
}

#[cfg(test)]
mod tests {
    use super::{Control, Criticality, Rank, Shedder, level};
    use outrigger_kernel::Mono;
    use std::time::Duration;

    #[test]
    fn the_level_keeps_the_top_share() {
        let mut arrivals = vec![0; Rank::COUNT];
        for rank in arrivals.iter_mut().skip(400) {
            *rank = 10;
        }
        assert_eq!(level(&arrivals, 1_120, 1.0), 0);
        assert_eq!(level(&arrivals, 1_120, 0.5), 456);
        assert_eq!(level(&arrivals, 1_120, 0.0), 511, "never the highest that is asked for");
        assert_eq!(level(&vec![0; Rank::COUNT], 0, 0.1), 0);
    }

    /// Offers `per_ms` calls per millisecond for `ms` ms, with capacity for one. Returns the admitted share of each
    /// class.
    fn offer(shedder: &Shedder, from_ms: u64, ms: u64, per_ms: u64) -> [f64; 4] {
        let mut kept = [(0_u32, 0_u32); 4];
        let mut room = 0;
        for at in from_ms..from_ms + ms {
            let now = Mono(0).plus(Duration::from_millis(at));
            // Unused capacity carries over briefly, as with a queue.
            room = 5.min(room + 1);
            for call in 0..per_ms {
                let class = Criticality::ALL[usize::try_from((at + call) % 4).unwrap()];
                let cohort = crate::rng::mixed(at * 64 + call) % 128;
                let rank = Rank::new(class, u8::try_from(cohort).unwrap());
                let keeps = shedder.keeps(rank, room == 0, now);
                kept[class.index()].0 += u32::from(keeps);
                kept[class.index()].1 += 1;
                match (keeps, room) {
                    (true, 0) => shedder.refused(),
                    (true, _) => {
                        room -= 1;
                        shedder.served();
                    }
                    (false, _) => {}
                }
            }
        }
        kept.map(|(kept, all)| f64::from(kept) / f64::from(all.max(1)))
    }

    #[test]
    fn lasting_changes_are_followed_and_noise_is_not() {
        let mut control = Control::new();
        control.adjust(100.0, 100.0, true);
        assert_eq!(control.keep, 1.0, "once may be chance");
        control.adjust(100.0, 100.0, true);
        assert_eq!(control.keep, 0.5);

        // Thirty more than usual in one window, thirty fewer in the next.
        for (served, refused) in [(100.0, 36.0), (76.0, 0.0), (100.0, 6.0)] {
            control.adjust(served, refused, true);
            assert!((0.49..0.51).contains(&control.keep), "{}", control.keep);
        }
        (0..2).for_each(|_| control.adjust(100.0, 300.0, true));
        assert!((0.12..0.13).contains(&control.keep), "a quarter: {}", control.keep);
        (0..8).for_each(|_| control.adjust(10.0, 0.0, false));
        assert_eq!(control.keep, 1.0, "less than a second with permits to spare");
    }

    #[test]
    fn sheds_the_lowest_ranks_and_recovers() {
        let shedder = Shedder::new();
        assert_eq!(offer(&shedder, 0, 1_000, 1), [1.0; 4]);
        offer(&shedder, 1_000, 1_000, 8);
        let shares = offer(&shedder, 2_000, 4_000, 8);
        assert!(shares[0] < 0.01 && shares[1] < 0.01 && shares[2] < 0.01, "{shares:?}");
        assert!((0.4..0.8).contains(&shares[3]), "half of a quarter is what there is: {shares:?}");
        assert!((6..=10).contains(&shedder.retry_after().as_secs()));
        offer(&shedder, 6_000, 2_000, 1);
        assert_eq!(shedder.level(), 0, "two seconds later all is as before");
        assert_eq!(shedder.retry_after(), Duration::from_secs(1));
    }
}
