//! The accuracy of the detectors: on the same trace of many days, with 1 % of the heartbeats lost and a pause of half a
//! second to four seconds every hour, how often is a live node suspected, and how soon is a dead one?
//!
//! False suspicions of a node that was running are counted separately: a paused node answers no call either, so sending
//! its traffic elsewhere is right.

use crate::nodes::{Accrual, Detection, Detector};
use outrigger_kernel::Mono;
use std::time::Duration;

const DAYS: u64 = 20;
const DAY: u64 = 86_400_000;
const HOUR: u64 = DAY / 24;

/// A small generator with a seed (G. Marsaglia, "Xorshift RNGs", 2003).
struct Xorshift(u64);

impl Xorshift {
    fn below(&mut self, bound: u64) -> u64 {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        (self.0 >> 11) % bound
    }
}

/// The arrival times of heartbeats, in milliseconds, and the pauses of the node.
fn trace(seed: u64) -> (Vec<u64>, Vec<(u64, u64)>) {
    let mut random = Xorshift(seed);
    let mut arrivals = Vec::new();
    let mut pauses = Vec::new();
    let mut now = 0;
    let mut pause_at = random.below(HOUR);
    while now < DAYS * DAY {
        now += 1_000;
        if now >= pause_at {
            let end = pause_at + 500 + random.below(3_500);
            pauses.push((pause_at, end));
            now = now.max(end);
            pause_at += HOUR;
        }
        if random.below(100) > 0 {
            arrivals.push(now + random.below(20));
        }
    }
    (arrivals, pauses)
}

/// False suspicions per node-day, those of a node that was running, and the mean time after which a node that dies is
/// suspected, in seconds.
#[expect(clippy::cast_precision_loss, reason = "small numbers")]
fn measure(detection: Detection) -> (f64, f64, f64) {
    let at = |millis: u64| Mono(millis * 1_000_000);
    let (arrivals, pauses) = trace(7);
    let mut detector = Detector::new(detection, at(0));
    let mut suspicions = 0;
    let mut running = 0;
    let mut detected = 0;
    let mut deaths = 0;
    let mut pauses = pauses.iter().peekable();
    for (index, now) in arrivals.iter().enumerate() {
        // Suspicion is highest just before a heartbeat arrives.
        if detector.is_suspect(at(now - 1)) {
            suspicions += 1;
            while pauses.next_if(|(_, end)| end + 1_000 < *now).is_some() {}
            let paused = pauses.peek().is_some_and(|(start, _)| start < now);
            running += u64::from(!paused);
        }
        detector.record_heartbeat(at(*now));

        // The detection time if the node died now. On average it would die half an interval after its last heartbeat.
        if index % 1_000 == 999 {
            let late = (0..).map(|step| step * 10).find(|late| detector.is_suspect(at(now + late)));
            detected += late.unwrap() - 500;
            deaths += 1;
        }
    }
    let days = DAYS as f64;
    (f64::from(suspicions) / days, running as f64 / days, detected as f64 / f64::from(deaths) / 1e3)
}

#[test]
fn detectors_on_the_same_trace() {
    let interval = Duration::from_secs(1);
    let accrual = |pause| {
        let pause = Duration::from_millis(pause);
        Detection::Accrual(Accrual { pause, ..Accrual::every(interval) })
    };
    let time_out = |seconds| Detection::TimeOut(Duration::from_secs(seconds));

    // With a tolerance of one lost heartbeat, two lost in a row cause a suspicion, nine times a day; a Unix socket
    // loses none.
    // Columns: false suspicions a day, most of them for a running node, and the time until a death is detected.
    let expected = [
        ("accrual, no pause", accrual(0), 500.0..1_000.0, 1_000.0, 1.0..1.6),
        ("accrual, the default", accrual(1_000), 15.0..30.0, 12.0, 1.8..2.6),
        ("accrual, tolerant", accrual(3_500), 0.0..0.2, 0.1, 4.2..5.0),
        ("time-out of 2 s", time_out(2), 300.0..1_000.0, 1_000.0, 1.5..1.6),
        ("time-out of 3 s", time_out(3), 10.0..30.0, 12.0, 2.5..2.6),
        ("time-out of 5 s", time_out(5), 0.0..0.2, 0.1, 4.5..4.6),
    ];
    for (name, detection, per_day, running_max, soon) in expected {
        let (all, running, detected) = measure(detection);
        assert!(per_day.contains(&all), "{name}: {all} false suspicions a day");
        assert!(running <= running_max, "{name}: {running} a day of a node that was running");
        assert!(soon.contains(&detected), "{name}: {detected} s until a death shows");
    }
}

#[test]
fn changed_interval_is_learned() {
    let mut detector =
        Detector::new(Detection::Accrual(Accrual::every(Duration::from_secs(1))), Mono(0));
    let second = 1_000_000_000;
    let mut suspected = 0;
    for heartbeat in 1..=100 {
        let now = Mono(heartbeat * 2 * second);
        suspected += u64::from(detector.is_suspect(now));
        detector.record_heartbeat(now);
    }
    assert!(suspected < 3, "{suspected}");
    let silent = |seconds: u64| detector.is_suspect(Mono((200 + seconds) * second));
    assert!(!silent(3) && silent(5));
}
