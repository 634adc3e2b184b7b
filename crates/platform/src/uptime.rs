//! A monotonic clock that counts the time in suspend.

use rustix::time::{ClockId, clock_gettime};

#[cfg(target_os = "linux")]
const CLOCK: ClockId = ClockId::Boottime;
/// On macOS, this one goes on while the machine sleeps.
#[cfg(not(target_os = "linux"))]
const CLOCK: ClockId = ClockId::Monotonic;

/// The nanoseconds since the machine has started.
#[must_use]
pub fn uptime_ns() -> u64 {
    let time = clock_gettime(CLOCK);
    time.tv_sec.unsigned_abs() * 1_000_000_000 + time.tv_nsec.unsigned_abs()
}
