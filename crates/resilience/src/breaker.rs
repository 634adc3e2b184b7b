//! Circuit breaker: stops calls to a failing target, and probes cheaply for its recovery.
//!
//! ```text
//!              trip says so, after a failure or a slow call
//!    CLOSED ------------------------------------------> OPEN <-------- an operator: forced open
//!      ^  (first `ramp`: 10, 25, 50 % are admitted)      | `timeout` has passed
//!      |                                                 v
//!      +--- `max_requests` successes in a row ------ HALF-OPEN --- any failure ---> OPEN
//!                                                    at most `max_requests` admitted
//! ```
//!
//! Every phase, and every interval of the closed phase, is a *generation*. A [`Permit`] remembers its generation; an
//! outcome that arrives in a later one is dropped. Otherwise a slow call from before the outage could close the
//! breaker, or reopen it while the only real probe is still running.
//!
//! A permit that is dropped without an outcome is released, so a cancelled probe does not leave the breaker waiting
//! forever. A caller that cancels a call for taking too long reports that with [`Permit::cancel`]: a hanging target
//! produces no other outcome.
//!
//! | setting | default | [`BreakerSettings::recommended`] | bound |
//! |---|---|---|---|
//! | probes (`max_requests`) | 1 | 3 | at least 1 |
//! | trip | more than 5 failures in a row | 5 in a row, or 50 % failed or 80 % slower than 2 s of 20 calls in 10 s | a window of at most 100 000 calls |
//! | open for (`timeout`) | 60 s | 5 s, doubling to 300 s, half of it random | a `Retry-After` counts up to 300 s |
//! | ramp | none | 10 s | |
//!
//! Where to put one: per endpoint, for the load balancer, and per dependency and method, for the fallback. How
//! breakers are named is the caller's business. One breaker for all replicas of a service is wrong at any threshold: with
//! one bad replica of ten it either never opens or cuts off nine good ones.
//!
//! A call through a closed breaker with a time window costs an atomic load at admission and an atomic addition at the
//! end; everything else takes a short lock. Sources: the default machine is that of the Go library sony/gobreaker, plus
//! the release of dropped permits; bucketed windows as in Linkerd's and Resilience4j's breakers; growing open times
//! with jitter as in Finagle's failure accrual. Memory: some 500 bytes with a time window.

mod machine;
mod settings;
pub(crate) mod window;

use machine::{Admitted, Core};
use outrigger_kernel::Mono;
pub use settings::{BreakerSettings, Rates, Trip, Window};
use std::{fmt, ops::Deref, sync::Arc, time::Duration};

/// The call counts of the current generation.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// Calls admitted. Calls in flight are included while half-open, and for [`Trip::Custom`]; otherwise the closed
    /// phase counts only calls that have ended.
    pub requests: u64,
    /// Calls that succeeded.
    pub total_successes: u64,
    /// Calls that failed.
    pub total_failures: u64,
    /// Successes since the last failure; not counted by [`Trip::Rates`] while closed.
    pub consecutive_successes: u64,
    /// Failures since the last success.
    pub consecutive_failures: u64,
}

/// The state of a breaker: closed, open or half-open.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Phase {
    /// All calls are admitted.
    #[default]
    Closed,
    /// All calls are rejected.
    Open,
    /// A few probe calls are admitted.
    HalfOpen,
}

/// An operator's override of a breaker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Forced {
    /// All calls are rejected until the override ends.
    Open,
    /// All calls are admitted and counted; the breaker never opens.
    Closed,
    /// All calls are admitted, none is counted.
    Disabled,
}

/// A snapshot of a breaker, for metrics and consoles.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BreakerStatus {
    /// Its state.
    pub phase: Phase,
    /// The counts since it entered that state (or since the interval began, or within the window).
    pub counts: Counts,
    /// How often it has opened since its creation.
    pub opened: u64,
    /// The operator's override, if there is one.
    pub forced: Option<Forced>,
    /// The calls admitted per thousand, while it is ramping up.
    pub ramping: Option<u32>,
    /// The remaining open time; zero unless open.
    pub wait: Duration,
}

/// A call was not admitted. Retrying at once is pointless.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Open {
    /// The breaker is open because the target failed too often.
    #[error("the circuit breaker is open for another {wait:?}")]
    Tripped {
        /// The remaining open time.
        wait: Duration,
    },
    /// The breaker is half-open and all its probes are in flight.
    #[error("the circuit breaker is half-open and its probes are under way")]
    Probing,
    /// The target has just recovered and receives only a share of the calls.
    #[error("the circuit breaker has just closed and admits a part of the calls")]
    Ramping,
    /// An operator has forced the breaker open.
    #[error("the circuit breaker is held open by an operator")]
    Forced,
}

/// How a call ended, as far as a breaker is concerned.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The target responded; a client error (most 4xx) counts as a success.
    Success,
    /// The target did not respond, or responded with a failure of its own.
    Failure {
        /// The delay that the target asked for (`Retry-After`).
        retry_after: Option<Duration>,
    },
    /// The target rejected the call for overload or a limit (429, `RESOURCE_EXHAUSTED`). Counts towards the share of
    /// failures and fails a probe, but is not a consecutive failure, because the target is reachable.
    Refused {
        /// The delay that the target asked for (`Retry-After`).
        retry_after: Option<Duration>,
    },
}

impl Outcome {
    /// A failure without `Retry-After`.
    pub const FAILURE: Self = Self::Failure { retry_after: None };
}

/// A circuit breaker. Clones share their state.
///
/// ```
/// use outrigger_kernel::Mono;
/// use outrigger_resilience::{Breaker, BreakerSettings, Open, Trip};
/// use std::time::Duration;
///
/// let breaker = Breaker::new(BreakerSettings {
///     timeout: Duration::from_secs(30),
///     trip: Trip::ConsecutiveFailures(1),
///     ..BreakerSettings::default()
/// });
/// let start = Mono(0);
/// for _ in 0..2 {
///     breaker.admit(start)?.record(false, start);
/// }
/// assert_eq!(breaker.admit(start).unwrap_err(), Open::Tripped { wait: Duration::from_secs(30) });
///
/// let later = start.plus(Duration::from_secs(30));
/// let probe = breaker.admit(later)?;
/// assert_eq!(breaker.admit(later).unwrap_err(), Open::Probing);
/// probe.record(true, later);
/// assert!(breaker.admit(later).is_ok());
/// # Ok::<(), Open>(())
/// ```
#[derive(Clone)]
pub struct Breaker(Arc<Core>);

impl Breaker {
    /// A closed breaker.
    #[must_use]
    pub fn new(settings: BreakerSettings) -> Self {
        Self::seeded(settings, 0)
    }

    /// A closed breaker with a seed for the jitter of its open times: breakers with different seeds probe at different
    /// times. Without [`BreakerSettings::timeout_max`] there is no jitter.
    #[must_use]
    pub fn seeded(settings: BreakerSettings, seed: u64) -> Self {
        Self(Arc::new(Core::new(settings, seed)))
    }

    /// Asks whether a call may be made at `now`.
    ///
    /// # Errors
    /// [`Open`] if the call is rejected.
    pub fn admit(&self, now: Mono) -> Result<Permit, Open> {
        let admitted = self.0.admit(now)?;
        Ok(Admission { core: Arc::clone(&self.0), admitted, settled: false })
    }

    /// Like [`Self::admit`], but borrows the breaker, which saves a reference count.
    ///
    /// # Errors
    /// [`Open`] if the call is rejected.
    #[inline]
    pub fn enter(&self, now: Mono) -> Result<Pass<'_>, Open> {
        let admitted = self.0.admit(now)?;
        Ok(Admission { core: &self.0, admitted, settled: false })
    }

    /// The same as [`Permit::record`].
    pub fn record(&self, permit: Permit, ok: bool, now: Mono) {
        permit.record(ok, now);
    }

    /// Checks whether a call at `at`, which may lie in the future, would be rejected in the current state. Changes
    /// nothing.
    ///
    /// # Errors
    /// [`Open`] if the call would be rejected.
    pub fn peek(&self, at: Mono) -> Result<(), Open> {
        self.0.peek(at)
    }

    /// The breaker's status at `now`.
    #[must_use]
    pub fn status(&self, now: Mono) -> BreakerStatus {
        self.0.status(now)
    }

    /// Overrides the breaker's state, or ends the override (`None`): then the breaker is closed with empty counts, and
    /// ramps up if it was forced open. The outcomes of calls in flight are ignored.
    ///
    /// ```
    /// use outrigger_kernel::Mono;
    /// use outrigger_resilience::{Breaker, BreakerSettings, Forced, Open};
    /// let breaker = Breaker::new(BreakerSettings::default());
    /// breaker.force(Some(Forced::Open), Mono(0));
    /// assert_eq!(breaker.admit(Mono(0)).unwrap_err(), Open::Forced);
    /// breaker.force(None, Mono(0));
    /// assert!(breaker.admit(Mono(0)).is_ok());
    /// ```
    pub fn force(&self, forced: Option<Forced>, now: Mono) {
        self.0.force(forced, now);
    }

    /// Sets the duration from which a call counts as slow; zero disables slow calls. Used with [`Trip::Rates`].
    pub fn set_slow_after(&self, slow_after: Duration) {
        self.0.set_slow_after(slow_after);
    }
}

impl fmt::Debug for Breaker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (phase, generation) = self.0.phase_and_generation();
        write!(f, "Breaker({phase:?}, generation {generation})")
    }
}

/// Permission to make one call. Its outcome must be recorded; dropping the permit releases it without an outcome.
pub type Permit = Admission<Arc<Core>>;
/// A [`Permit`] that borrows its breaker.
pub type Pass<'a> = Admission<&'a Core>;

/// Permission to make one call; see [`Permit`].
#[must_use = "a permit that is dropped at once admits nothing"]
pub struct Admission<B: Deref<Target = Core>> {
    core: B,
    admitted: Admitted,
    settled: bool,
}

impl<B: Deref<Target = Core>> Admission<B> {
    /// Records how the call ended.
    pub fn record(self, ok: bool, now: Mono) {
        self.report(if ok { Outcome::Success } else { Outcome::FAILURE }, now);
    }

    /// Like [`Self::record`], with a detailed outcome.
    #[inline]
    pub fn report(mut self, outcome: Outcome, now: Mono) {
        self.settled = true;
        self.core.settle(self.admitted, outcome, now);
    }

    /// Ends a cancelled call. If it was already slow, it is recorded as a slow failure; otherwise the permit is
    /// released.
    pub fn cancel(mut self, now: Mono) {
        self.settled = self.core.cancelled(self.admitted, now);
    }
}

impl<B: Deref<Target = Core>> Drop for Admission<B> {
    #[inline]
    fn drop(&mut self) {
        if !self.settled {
            self.core.release(self.admitted);
        }
    }
}

impl<B: Deref<Target = Core>> fmt::Debug for Admission<B> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Permit(generation {})", self.admitted.generation)
    }
}

#[cfg(test)]
mod rates_tests;
#[cfg(test)]
mod tests;
