//! Stored times, which are microseconds since 1970: their protobuf timestamps, and moving them.

use outrigger_kernel::Wall;
use outrigger_server::clock::rfc3339;
use prost_types::Timestamp;

/// A timer at or after this time never fires: workers use such times to mean "no timeout".
const NEVER_US: u64 = 253_370_764_800_000_000;
/// The last day of the year 9999, which is the due time of a wait without a timeout.
pub(crate) const NO_TIMEOUT_US: u64 = 253_402_214_400_000_000;
pub(crate) const MICROS_PER_MILLI: u64 = 1_000;
/// A timer from the year 9000 on stands for never.
const IMMOVABLE_FROM_US: u64 = 221_845_392_000_000_000;

/// Converts microseconds since 1970 to a protobuf timestamp.
#[must_use]
pub fn timestamp(us: u64) -> Timestamp {
    let seconds = i64::try_from(us / 1_000_000).unwrap_or(i64::MAX);
    Timestamp { seconds, nanos: (us % 1_000_000) as i32 * 1_000 }
}

/// Converts a protobuf timestamp to microseconds since 1970, rounding up. Negative seconds count as 0.
#[must_use]
pub fn micros(time: &Timestamp) -> u64 {
    let seconds = u64::try_from(time.seconds).unwrap_or_default();
    let rest = u64::try_from(time.nanos).unwrap_or_default().div_ceil(1_000);
    seconds.saturating_mul(1_000_000).saturating_add(rest)
}

/// When a timer is due; `None` for never.
pub(crate) fn due(time: Option<&Timestamp>) -> Option<u64> {
    Some(time.map(micros).unwrap_or_default()).filter(|due| *due < NEVER_US)
}

/// A time of an instance after its timers have been moved, as by a resumption after a restore.
#[must_use]
pub fn moved(time_us: u64, by_us: i64) -> u64 {
    if time_us >= IMMOVABLE_FROM_US { time_us } else { time_us.saturating_add_signed(by_us) }
}

/// A time as responses have it.
pub(crate) fn shown_time(us: u64) -> String {
    rfc3339(Wall(us / 1_000))
}

#[cfg(test)]
mod tests {
    use super::{due, micros, timestamp};
    use prost_types::Timestamp;

    #[test]
    fn times_round_up_and_year_9999_means_never() {
        assert_eq!(micros(&Timestamp { seconds: 1, nanos: 1 }), 1_000_001);
        assert_eq!(micros(&timestamp(1_700_000_000_123_456)), 1_700_000_000_123_456);
        assert_eq!(micros(&Timestamp { seconds: -5, nanos: 0 }), 0);
        let last = Timestamp { seconds: 253_402_300_799, nanos: 999_999_999 };
        assert_eq!(due(Some(&last)), None);
        assert_eq!(due(Some(&timestamp(7))), Some(7));
    }
}
