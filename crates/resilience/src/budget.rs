//! Retry budget: limits retries and hedges to a share of the calls, which prevents retry storms.
//!
//! Retries raise the load on a target the more it fails. A budget bounds that in two ways:
//!
//! - **rate**: each call pays in a share of a token (10 %), each extra attempt takes a whole one. Tokens lose their value
//!   within `ttl` (10 s), so that a quiet hour does not pay for a storm. Where there are few calls a floor (3 a second)
//!   is paid in instead, whichever is more: not both, so that the share holds exactly as soon as it is above the floor.
//! - **concurrency**: of the calls in flight at most a share (20 %), but always a few (3), may be extra attempts. Against
//!   *slow* failures this is the better of the two, since an extra attempt that hangs stays counted.
//!
//! Retries and hedges draw on the same budget, one per target. Each limit is one atomic word:
//!
//! ```text
//!   rate         [ tick: 20 bits | calls in this tick: 20 bits | tokens, in 256ths: 24 bits ]    a tick is 134 ms
//!   concurrency  [ extra attempts in flight: 32 bits | calls in flight: 32 bits ]
//! ```
//!
//! A deposit is one addition; the deposits become tokens when the tick is over.
//!
//! Sources: the rate is Finagle's `RetryBudget`, the concurrency that of Envoy's and failsafe-go's budgets.

use outrigger_kernel::Mono;
use std::{
    fmt,
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    time::Duration,
};

/// Retry budget settings.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct BudgetSettings {
    /// Extra attempts as a share of calls; clamped to 0..=1.
    pub share: f64,
    /// Extra attempts a second that are always allowed.
    pub floor_per_second: u32,
    /// The time after which unused tokens expire; clamped to between 1 s and 60 s.
    pub ttl: Duration,
    /// Extra attempts in flight, as a share of the calls in flight; clamped to 0..=1.
    pub concurrent_share: f64,
    /// Extra attempts in flight that are always allowed.
    pub concurrent_floor: u32,
}

impl Default for BudgetSettings {
    fn default() -> Self {
        Self {
            share: 0.1,
            floor_per_second: 3,
            ttl: Duration::from_secs(10),
            concurrent_share: 0.2,
            concurrent_floor: 3,
        }
    }
}

/// A budget for extra attempts at one target.
///
/// ```
/// use outrigger_kernel::Mono;
/// use outrigger_resilience::{Budget, BudgetSettings};
/// use std::time::Duration;
///
/// let none = BudgetSettings { floor_per_second: 0, ..BudgetSettings::default() };
/// let budget = Budget::new(none);
/// for _ in 0..10 {
///     budget.deposit(Mono(0));
/// }
/// let later = Mono(0).plus(Duration::from_millis(200));
/// let extra = budget.withdraw(later).expect("ten calls pay for one extra attempt");
/// assert!(budget.withdraw(later).is_err(), "and for no second one");
/// # drop(extra);
/// ```
pub struct Budget {
    settings: BudgetSettings,
    /// The deposit per call, in 65 536ths of a token.
    share: u64,
    /// The minimum deposit per tick, in 256ths of a token.
    floor: u64,
    ttl_ticks: u64,
    /// The concurrent share in 65 536ths.
    concurrent: u64,
    rate: AtomicU64,
    in_flight: AtomicU64,
}

/// Which limit of a budget is used up.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BudgetExhausted {
    /// There were too many extra attempts lately.
    #[error("the budget for retries and hedges is used up")]
    Rate,
    /// Too many extra attempts are in flight.
    #[error("too many retries and hedges are in flight")]
    Concurrency,
}

const TICK_BITS: u32 = 27;
const TOKEN: u64 = 256;
const TOKENS_BITS: u32 = 24;
const TOKENS_MASK: u64 = (1 << TOKENS_BITS) - 1;
const CALLS_BITS: u32 = 20;
const CALLS_MASK: u64 = (1 << CALLS_BITS) - 1;
/// The cap on the calls counted per tick, with enough headroom for concurrent increments.
const CALLS_MAX: u64 = CALLS_MASK - (1 << 16);
const EXTRA: u64 = 1 << 32;

/// The rate word, unpacked.
#[derive(Clone, Copy)]
struct Rate {
    tick: u64,
    calls: u64,
    tokens: u64,
}

impl Rate {
    #[inline]
    const fn read(word: u64) -> Self {
        Self {
            tick: word >> (TOKENS_BITS + CALLS_BITS),
            calls: word >> TOKENS_BITS & CALLS_MASK,
            tokens: word & TOKENS_MASK,
        }
    }

    #[inline]
    const fn word(self) -> u64 {
        self.tick << (TOKENS_BITS + CALLS_BITS) | self.calls << TOKENS_BITS | self.tokens
    }
}

#[inline]
fn tick(now: Mono) -> u64 {
    now.0 >> TICK_BITS & 0xF_FFFF
}

#[expect(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "a share lies within 0 and 1, and the unit is small"
)]
fn part(share: f64, unit: f64) -> u64 {
    let share = if share.is_nan() { 0.0 } else { share.clamp(0.0, 1.0) };
    (share * unit).round() as u64
}

impl Budget {
    /// A budget that starts as after an idle period: with the floor over `ttl`.
    #[must_use]
    pub fn new(settings: BudgetSettings) -> Self {
        let ttl = settings.ttl.clamp(Duration::from_secs(1), Duration::from_secs(60));
        let ttl_ticks = u64::try_from(ttl.as_nanos() >> TICK_BITS).unwrap_or(1).max(1);
        // Capped, so that the deposit of one tick fits into the word.
        let per_second = u64::from(settings.floor_per_second.min(60_000)) * TOKEN;
        let floor = (per_second << TICK_BITS) / 1_000_000_000;
        let tokens = (floor * ttl_ticks).min(TOKENS_MASK);
        Self {
            settings,
            // Finer than the tokens: a share of 10 % in their 256ths would be 2 % off.
            share: part(settings.share, 65_536.0),
            floor,
            ttl_ticks,
            concurrent: part(settings.concurrent_share, 65_536.0),
            rate: AtomicU64::new(Rate { tick: 0, calls: 0, tokens }.word()),
            in_flight: AtomicU64::new(0),
        }
    }

    /// The budget's settings.
    #[must_use]
    pub fn settings(&self) -> &BudgetSettings {
        &self.settings
    }

    /// Begins a call: makes its deposit, and counts it as in flight while the guard lives.
    #[inline]
    pub fn begin(&self, now: Mono) -> InFlightGuard<'_> {
        self.deposit(now);
        self.in_flight.fetch_add(1, Relaxed);
        InFlightGuard(self)
    }

    /// Like [`Budget::begin`] without a guard: the caller must call [`Budget::leave`]. Reading the clock costs more
    /// than all the rest, so only one call in sixteen reads it; the others deposit into the current tick.
    #[inline]
    pub(crate) fn enter(&self, now: impl FnOnce() -> Mono) {
        let calls = Rate::read(self.rate.load(Relaxed)).calls;
        if calls % 16 == 15 || calls >= CALLS_MAX {
            self.deposit(now());
        } else {
            self.rate.fetch_add(1 << TOKENS_BITS, Relaxed);
        }
        self.in_flight.fetch_add(1, Relaxed);
    }

    #[inline]
    pub(crate) fn leave(&self) {
        self.in_flight.fetch_sub(1, Relaxed);
    }

    /// Makes the deposit of one call.
    #[inline]
    pub fn deposit(&self, now: Mono) {
        let word = self.rate.load(Relaxed);
        let rate = Rate::read(word);
        if rate.tick != tick(now) {
            self.advance_and_deposit(now);
        } else if rate.calls < CALLS_MAX {
            self.rate.fetch_add(1 << TOKENS_BITS, Relaxed);
        }
    }

    #[cold]
    fn advance_and_deposit(&self, now: Mono) {
        let counted = |word| {
            let rate = self.rate_at(Rate::read(word), now);
            Rate { calls: (rate.calls + 1).min(CALLS_MAX), ..rate }.word()
        };
        let _ = self.rate.try_update(Relaxed, Relaxed, |word| Some(counted(word)));
    }

    /// Takes a token and a unit of concurrency for one extra attempt.
    ///
    /// # Errors
    /// [`BudgetExhausted`] if either is exhausted.
    pub fn withdraw(&self, now: Mono) -> Result<BudgetPermit<'_>, BudgetExhausted> {
        self.take(now).map(|()| BudgetPermit(self))
    }

    /// Like [`Budget::withdraw`] without a guard: the caller must call [`Budget::leave_extra`].
    pub(crate) fn take(&self, now: Mono) -> Result<(), BudgetExhausted> {
        let place = self.in_flight.try_update(Relaxed, Relaxed, |word| {
            let extra = word >> 32;
            let calls = word & (EXTRA - 1);
            // Rounded up, or a fifth of fifty would be nine.
            let share = (calls * self.concurrent + 0xFFFF) >> 16;
            let max = share.max(self.settings.concurrent_floor.into());
            (extra < max).then_some(word + EXTRA)
        });
        place.map_err(|_| BudgetExhausted::Concurrency)?;

        let token = self.rate.try_update(Relaxed, Relaxed, |word| {
            let rate = self.rate_at(Rate::read(word), now);
            Some(Rate { tokens: rate.tokens.checked_sub(TOKEN)?, ..rate }.word())
        });
        token.map(|_| ()).map_err(|_| {
            self.leave_extra();
            BudgetExhausted::Rate
        })
    }

    #[inline]
    pub(crate) fn leave_extra(&self) {
        self.in_flight.fetch_sub(EXTRA, Relaxed);
    }

    /// Refunds the token of an extra attempt that was not made after all.
    pub fn put_back(&self, extra: BudgetPermit<'_>) {
        drop(extra);
        let _ = self.rate.try_update(Relaxed, Relaxed, |word| {
            let rate = Rate::read(word);
            Some(Rate { tokens: (rate.tokens + TOKEN).min(TOKENS_MASK), ..rate }.word())
        });
    }

    /// The number of extra attempts that the rate allows at `now`.
    #[must_use]
    pub fn tokens(&self, now: Mono) -> u64 {
        self.rate_at(Rate::read(self.rate.load(Relaxed)), now).tokens / TOKEN
    }

    /// Advances `rate` to `now`: expires old tokens and adds the deposits.
    fn rate_at(&self, rate: Rate, now: Mono) -> Rate {
        let tick = tick(now);
        let passed = tick.wrapping_sub(rate.tick) & 0xF_FFFF;
        // A clock reading older than the word's tick looks like an almost complete wrap-around.
        if passed == 0 || passed > 0xF_0000 {
            return rate;
        }

        let kept = self.ttl_ticks.saturating_sub(passed);
        let old = rate.tokens * kept / self.ttl_ticks;
        let paid = ((rate.calls * self.share) >> 8).max(self.floor);
        let idle = self.floor * (passed - 1).min(self.ttl_ticks - 1);
        // Deposits from before a long idle time have expired, like the tokens.
        let gained = if kept == 0 { self.floor + idle } else { paid + idle };
        Rate { tick, calls: 0, tokens: (old + gained).min(TOKENS_MASK) }
    }
}

impl fmt::Debug for Budget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let word = self.in_flight.load(Relaxed);
        write!(f, "Budget({} of {} under way are extra)", word >> 32, word & (EXTRA - 1))
    }
}

/// A guard that counts a call as in flight.
#[must_use = "a call that is not held is not under way"]
#[derive(Debug)]
pub struct InFlightGuard<'a>(&'a Budget);

impl Drop for InFlightGuard<'_> {
    #[inline]
    fn drop(&mut self) {
        self.0.leave();
    }
}

/// Permission for one extra attempt, from the decision to make it until its end.
#[must_use = "an extra attempt that is not held is over"]
#[derive(Debug)]
pub struct BudgetPermit<'a>(&'a Budget);

impl Drop for BudgetPermit<'_> {
    #[inline]
    fn drop(&mut self) {
        self.0.leave_extra();
    }
}

#[cfg(test)]
mod tests {
    use super::{Budget, BudgetExhausted, BudgetSettings};
    use outrigger_kernel::Mono;
    use proptest::prelude::*;
    use std::time::Duration;

    fn settings(share: f64, floor_per_second: u32) -> BudgetSettings {
        BudgetSettings { share, floor_per_second, ..BudgetSettings::default() }
    }

    /// The extra attempts granted to `calls` calls that all fail, at `rate` calls a second.
    fn granted(budget: &Budget, calls: u64, rate: u64) -> u64 {
        let mut granted = 0;
        for call in 0..calls {
            let now = Mono(call * 1_000_000_000 / rate);
            let _in_flight = budget.begin(now);
            granted += u64::from(budget.withdraw(now).is_ok());
        }
        granted
    }

    #[test]
    fn extra_attempts_are_limited_to_the_share() {
        for share in [0.05, 0.1, 0.2, 0.7] {
            let extra = granted(&Budget::new(settings(share, 0)), 100_000, 1_000);
            #[expect(clippy::cast_precision_loss, reason = "small")]
            let got = extra as f64 / 100_000.0;
            assert!(got <= share && got > share * 0.98, "{share}: {got}");
        }
    }

    #[test]
    fn the_floor_applies_only_at_low_call_rates() {
        let quiet = granted(&Budget::new(settings(0.1, 3)), 600, 5);
        // 120 s at 3 a second, plus the initial tokens.
        assert!((330..=391).contains(&quiet), "{quiet}");
        let busy = granted(&Budget::new(settings(0.1, 3)), 100_000, 1_000);
        assert!(busy <= 10_030, "{busy}");
    }

    #[test]
    fn unused_tokens_expire() {
        let budget = Budget::new(settings(0.1, 0));
        for _ in 0..1_000 {
            budget.deposit(Mono(0));
        }
        let second = Duration::from_secs(1);
        assert!(budget.tokens(Mono(0).plus(second)) >= 85);
        assert_eq!(budget.tokens(Mono(0).plus(11 * second)), 0);
        // The tick wraps around after a day and a half; that must not create tokens.
        let round = Mono(1 << 47);
        assert!(budget.tokens(round) <= 100);
    }

    #[test]
    fn concurrent_extra_attempts_are_limited() {
        let budget = Budget::new(settings(1.0, 1_000));
        let now = Mono(0);
        let calls: Vec<_> = (0..50).map(|_| budget.begin(now)).collect();
        let mut extra: Vec<_> = (0..10).map(|_| budget.withdraw(now).unwrap()).collect();
        assert_eq!(budget.withdraw(now).unwrap_err(), BudgetExhausted::Concurrency);
        extra.pop();
        assert!(budget.withdraw(now).is_ok());

        drop(calls);
        extra.truncate(2);
        let third = budget.withdraw(now).unwrap();
        assert_eq!(
            budget.withdraw(now).unwrap_err(),
            BudgetExhausted::Concurrency,
            "three are always free"
        );
        let before = budget.tokens(now);
        budget.put_back(third);
        assert_eq!(budget.tokens(now), before + 1);
    }

    proptest! {
        /// However the calls are spaced, the extra attempts stay within the initial tokens, the deposits and the floor.
        #[test]
        fn withdrawals_never_exceed_deposits(
            gaps_ms in proptest::collection::vec(0_u64..3_000, 1..300),
            share in 0.0_f64..1.0,
            floor in 0_u32..10,
        ) {
            let budget = Budget::new(settings(share, floor));
            let mut now = Mono(0);
            let mut granted = 0_u32;
            for gap in &gaps_ms {
                now = now.plus(Duration::from_millis(*gap));
                let _in_flight = budget.begin(now);
                for _ in 0..3 {
                    granted += u32::from(budget.withdraw(now).is_ok());
                }
            }
            #[expect(clippy::cast_precision_loss, reason = "small")]
            let calls = gaps_ms.len() as f64;
            let max = f64::from(floor) * (now.since(Mono(0)).as_secs_f64() + 10.2) + calls * share + 1.0;
            prop_assert!(f64::from(granted) <= max, "{granted} of {max}");
        }
    }
}
