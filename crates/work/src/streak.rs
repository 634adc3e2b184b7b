//! [`Streak`]: a failure that recurs at every try of a retry loop, for those who report on it.
//!
//! Many such loops have no moment of success: a reader that works again just waits. So a streak also ends by not recurring.

use outrigger_kernel::Wall;
use std::time::Duration;

/// How long a failure recurs before it is reported.
const REPORTED_AFTER: Duration = Duration::from_secs(30);
/// How long after its last failure a streak ends. Retry loops try more often than this.
const ENDS_AFTER: Duration = Duration::from_secs(40);

/// Failures in a row. The default has none.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Streak {
    first: Wall,
    last: Wall,
    cause: Option<String>,
}

impl Streak {
    /// Records a failure at `now`.
    pub fn fail(&mut self, now: Wall, cause: String) {
        if self.cause.is_none() || now.since(self.last) > ENDS_AFTER {
            self.first = now;
        }
        self.last = now;
        self.cause = Some(cause);
    }

    /// Ends the streak, unless there was a failure at or after `time`.
    pub fn has_worked_since(&mut self, time: Wall) {
        if self.last < time {
            self.cause = None;
        }
    }

    /// The time of the first failure and the cause of the last, if they have gone on for long enough to be reported.
    #[must_use]
    pub fn lasting(&self, now: Wall) -> Option<(Wall, &str)> {
        let is_lasting =
            self.last.since(self.first) >= REPORTED_AFTER && now.since(self.last) <= ENDS_AFTER;
        if !is_lasting {
            return None;
        }
        Some((self.first, self.cause.as_deref()?))
    }
}

#[cfg(test)]
#[test]
fn a_failure_is_reported_once_it_has_recurred_for_long_and_until_it_stops() {
    let mut streak = Streak::default();
    streak.fail(Wall(1_000), "a".to_owned());
    assert_eq!(streak.lasting(Wall(35_000)), None);
    streak.fail(Wall(36_000), "b".to_owned());
    assert_eq!(streak.lasting(Wall(76_000)), Some((Wall(1_000), "b")));
    assert_eq!(streak.lasting(Wall(76_001)), None);
    streak.fail(Wall(80_000), "c".to_owned());
    assert_eq!(streak.lasting(Wall(80_000)), None);
}
