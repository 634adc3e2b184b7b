//! Polling for a condition until it holds or a time limit passes.
//!
//! The pause between two polls is not synchronisation: it only keeps the polling from loading the machine.

use std::time::{Duration, Instant};

const PAUSE: Duration = Duration::from_millis(10);
/// A long wait polls less often, since many probes start a process.
const PAUSE_MAX: Duration = Duration::from_millis(100);
/// Up to that limit, a pause is the time waited so far, divided by this.
const WAITED_PER_PAUSE: u32 = 8;

/// How long a thing that should happen soon may take on a busy machine.
pub const SOON: Duration = Duration::from_secs(30);

/// A point in time after which waiting is pointless.
#[derive(Clone, Copy, Debug)]
pub struct WaitLimit(Instant);

impl WaitLimit {
    /// A limit that expires `time` from now.
    #[must_use]
    #[expect(
        clippy::disallowed_methods,
        reason = "tests outside the process have the real clock only"
    )]
    pub fn of(time: Duration) -> Self {
        Self(Instant::now() + time)
    }

    /// Whether it has run out.
    #[must_use]
    #[expect(
        clippy::disallowed_methods,
        reason = "tests outside the process have the real clock only"
    )]
    pub fn is_over(self) -> bool {
        Instant::now() >= self.0
    }

    /// Sleeps for one poll interval.
    pub fn pause(self) {
        std::thread::sleep(PAUSE);
    }
}

/// Measures elapsed time.
#[derive(Clone, Copy, Debug)]
pub struct Stopwatch(Instant);

impl Stopwatch {
    /// Starts.
    #[must_use]
    #[expect(
        clippy::disallowed_methods,
        reason = "tests outside the process have the real clock only"
    )]
    pub fn start() -> Self {
        Self(Instant::now())
    }

    /// Time since the start.
    #[must_use]
    pub fn elapsed(self) -> Duration {
        self.0.elapsed()
    }
}

/// Polls until the result is `Some`, for at most [`SOON`].
///
/// # Panics
/// When the time limit passes; the message names what was waited for.
pub fn eventually<T>(what: &str, probe: impl FnMut() -> Option<T>) -> T {
    within(SOON, what, probe)
}

/// Polls until the result is `Some`, for at most `time`.
///
/// # Panics
/// When the time limit passes; the message names what was waited for.
pub fn within<T>(time: Duration, what: &str, probe: impl FnMut() -> Option<T>) -> T {
    poll(time, probe).unwrap_or_else(|| panic!("waited {time:?} in vain for {what}"))
}

/// Polls until the result is `Some`, for at most `time`; `None` on timeout.
pub fn poll<T>(time: Duration, probe: impl FnMut() -> Option<T>) -> Option<T> {
    poll_with_backoff(time, PAUSE_MAX, probe)
}

/// As [`eventually`], but it keeps polling quickly, for a state that does not last.
///
/// # Panics
/// When the time limit passes; the message names what was waited for.
pub fn promptly<T>(what: &str, probe: impl FnMut() -> Option<T>) -> T {
    let answer = poll_with_backoff(SOON, PAUSE, probe);
    answer.unwrap_or_else(|| panic!("waited {SOON:?} in vain for {what}"))
}

fn poll_with_backoff<T>(
    time: Duration,
    pause_max: Duration,
    mut probe: impl FnMut() -> Option<T>,
) -> Option<T> {
    let stopwatch = Stopwatch::start();
    loop {
        let answer = probe();
        let waited = stopwatch.elapsed();
        if answer.is_some() || waited >= time {
            return answer;
        }
        let pause = (waited / WAITED_PER_PAUSE).clamp(PAUSE, pause_max);
        std::thread::sleep(pause.min(time - waited));
    }
}
