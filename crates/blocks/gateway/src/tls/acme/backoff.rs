//! When the next order for a host name may begin. All of it is in the name's row, so restarts and replicas make no further orders.
//!
//! Let's Encrypt allows five failed validations of a name in an hour. It pauses the account for the name after 1,152 in a row, and
//! forgives one a day. It also issues only five certificates for a name in a week.

use crate::tables::Issuance;
use outrigger_kernel::Wall;
use outrigger_work::LoopBackoff;
use std::time::Duration;

const MINUTE: Duration = Duration::from_secs(60);
const DAY: Duration = Duration::from_secs(86_400);

/// How long other processes leave an order alone.
const LEASE: Duration = MINUTE;
/// The backoff after any failure, also one that the authority has not seen.
const RETRY_MAX: Duration = MINUTE.saturating_mul(15);
const RETRIES: LoopBackoff = LoopBackoff::new(Duration::from_secs(30), RETRY_MAX);
/// The backoff after orders that count: five in the first hour, and in the end one a day.
const COUNTED: LoopBackoff = LoopBackoff::new(MINUTE.saturating_mul(2), DAY);
/// The longest `Retry-After` that is followed: the longest period of Let's Encrypt's limits.
const PAUSE_MAX: Duration = DAY.saturating_mul(7);
/// A pause takes at most this part of the time to or since the old certificate's expiry. So it cannot outlast the certificate, and is
/// short when the site has just gone down.
const PARTS_OF_DISTANCE: u32 = 4;

/// Who orders, and for when.
#[derive(Clone, Copy)]
pub(super) struct Attempt<'a> {
    /// The email of the account. Limits are for one account, so another email is how an operator asks for an early order.
    pub(super) account: &'a str,
    /// When the certificate that is to be replaced expires.
    pub(super) expiry: Option<Wall>,
}

impl Issuance {
    /// When the next order of `account` may begin, if that is after `now`.
    pub(super) fn waits_until(&self, account: &str, now: Wall) -> Option<Wall> {
        // A longer wait was set before the store's clock was repaired.
        let ahead = |ms, longest: Duration| {
            Some(Wall(ms)).filter(|until| *until > now && until.since(now) <= longest + LEASE)
        };
        let retry = ahead(self.next_order_ms, RETRY_MAX);
        if self.paused_account != account {
            return retry;
        }
        retry.max(ahead(self.paused_until_ms, PAUSE_MAX))
    }

    /// The row of an order that begins.
    pub(super) fn leased(self, now: Wall) -> Self {
        Self { next_order_ms: now.plus(LEASE).0, ..self }
    }

    /// The row after an order that counts. It is written before the outcome is known, so that a crash does not undo it.
    pub(super) fn counted(self, attempt: Attempt<'_>, now: Wall) -> Self {
        let earlier = if self.paused_account == attempt.account { self.counted_orders } else { 0 };
        let counted_orders = earlier.saturating_add(1);
        let mut pause = COUNTED.after(counted_orders);
        if let Some(expiry) = attempt.expiry {
            let distance = expiry.since(now).max(now.since(expiry));
            pause = pause.min((distance / PARTS_OF_DISTANCE).max(RETRY_MAX));
        }

        Self {
            counted_orders,
            paused_until_ms: now.plus(pause).0,
            paused_account: attempt.account.to_owned(),
            ..self
        }
    }

    /// The row after a failure. The authority may have asked for a pause, with `Retry-After`.
    pub(super) fn failed(
        mut self,
        attempt: Attempt<'_>,
        cause: String,
        retry_after: Option<Duration>,
        now: Wall,
    ) -> Self {
        self.failures = self.failures.saturating_add(1);
        self.last_failure = Some(cause);
        self.next_order_ms = now.plus(RETRIES.after(self.failures)).0;
        if let Some(pause) = retry_after {
            let planned = self.waits_until(attempt.account, now).unwrap_or(now);
            self.paused_until_ms = planned.max(now.plus(pause.min(PAUSE_MAX))).0;
            attempt.account.clone_into(&mut self.paused_account);
        }
        self
    }

    /// The row after a success. A certificate that `is_due` at once, as by a wrong clock, must not use up the authority's quota.
    pub(super) fn issued(self, pem: String, is_due: bool, now: Wall) -> Self {
        if is_due {
            return Self { pem, last_failure: None, next_order_ms: now.plus(RETRY_MAX).0, ..self };
        }
        Self { pem, ..Self::default() }
    }
}

#[cfg(test)]
mod tests {
    use super::{Attempt, DAY, Duration, Issuance, MINUTE, RETRY_MAX, Wall};

    const FIRST: Attempt<'static> = Attempt { account: "ops@shop.test", expiry: None };
    const START: Wall = Wall(1_000_000_000_000);

    /// The times of the orders within `span`, if each ends as `outcome` says.
    fn orders(span: Duration, outcome: impl Fn(Issuance, Wall) -> Issuance) -> Vec<Duration> {
        let mut row = Issuance::default();
        let mut now = START;
        let mut times = Vec::new();
        while now.since(START) < span {
            times.push(now.since(START));
            row = outcome(row.leased(now), now);
            now = row.waits_until(FIRST.account, now).unwrap();
        }
        times
    }

    fn not_validated(row: Issuance, attempt: Attempt<'_>, now: Wall) -> Issuance {
        row.counted(attempt, now).failed(attempt, String::new(), None, now)
    }

    #[test]
    fn a_name_that_is_never_validated_stays_within_the_limits_even_with_crashes() {
        let failing = orders(DAY * 365, |row, now| not_validated(row, FIRST, now));
        let crashing = orders(DAY * 365, |row, now| row.counted(FIRST, now));
        for times in [failing, crashing] {
            assert!(times.windows(6).all(|six| six[5] > six[0] + MINUTE * 60));
            assert!((365..380).contains(&times.len()), "{}", times.len());
        }
    }

    #[test]
    fn an_authority_that_is_not_reached_is_asked_again_soon() {
        let times = orders(DAY, |row, now| row.failed(FIRST, String::new(), None, now));
        assert!(times.windows(2).all(|two| two[1] <= two[0] + RETRY_MAX));
    }

    #[test]
    fn orders_come_closer_before_the_old_certificate_expires() {
        let left = MINUTE * 8 * 60;
        let renewal = Attempt { expiry: Some(START.plus(left)), ..FIRST };
        let times = orders(left, |row, now| not_validated(row, renewal, now));
        assert!(*times.last().unwrap() + RETRY_MAX >= left, "{times:?}");
        let later = orders(left + MINUTE * 60, |row, now| not_validated(row, renewal, now));
        assert!(later.len() >= times.len() + 3, "{later:?}");
    }

    #[test]
    fn retry_after_only_lengthens_a_pause_and_binds_only_its_account() {
        let asked = |pause| {
            Issuance::default().counted(FIRST, START).failed(
                FIRST,
                String::new(),
                Some(pause),
                START,
            )
        };

        let wait = |row: &Issuance, account| row.waits_until(account, START).unwrap().since(START);
        assert_eq!(wait(&asked(DAY * 2), FIRST.account), DAY * 2);
        assert_eq!(wait(&asked(Duration::MAX), FIRST.account), DAY * 7);
        assert_eq!(wait(&asked(Duration::ZERO), FIRST.account), MINUTE * 2);
        assert!(wait(&asked(DAY * 2), "other@shop.test") < MINUTE);
    }

    #[test]
    fn only_a_usable_certificate_ends_the_backoff() {
        let row = Issuance::default().counted(FIRST, START).issued(String::new(), false, START);
        assert_eq!(row, Issuance::default());
        let due = orders(DAY, |row, now| row.counted(FIRST, now).issued(String::new(), true, now));
        assert!(due.len() < 12, "{due:?}");
    }
}
