//! Call context: the deadline, criticality and idempotency that are propagated with a call.
//!
//! Parsed once where a call comes in, passed on as 40 bytes, and printed once where it goes out. No code reads headers
//! in between.
//!
//! | header | gives | rule |
//! |---|---|---|
//! | `grpc-timeout`, `outrigger-timeout-ms`, `x-envoy-expected-rq-timeout-ms`, `x-request-timeout` | [`CallContext::deadline`] | the *remaining* time, as a duration, since clocks differ; the earliest of those present and the local limit |
//! | `outrigger-criticality` | [`CallContext::criticality`] | from outside it can only lower the class |
//! | `outrigger-cohort` | [`CallContext::cohort`] | 0 to 127 |
//! | `traceparent` | [`CallContext::caller`] | calls of one trace are kept or shed together, where no cohort is named |
//! | `outrigger-attempt`, `x-envoy-attempt-count`, `grpc-previous-rpc-attempts` | [`CallContext::attempt`] | the attempt number at the previous hop |
//! | `outrigger-hedge: 1` | [`CallContext::hedge`] | refused first, never hedged again |
//! | the method, `idempotency-key`, `outrigger-idempotent: 1` | [`CallContext::idempotency`] | whether an attempt of unknown outcome may be repeated |
//!
//! **Reserve.** A hop that passes a deadline on keeps some time back, so that a timeout response still arrives in time:
//! half the round-trip time, at least a millisecond ([`reserve`]).
//!
//! Sources: gRPC over HTTP/2 (`grpc-timeout`), Finagle's `Deadline` (earliest wins), the site reliability handbook of
//! Google (criticality).

mod wire;

pub use wire::{GrpcTimeout, Headers, parse_grpc_timeout, parse_request_timeout, parse_timeout_ms};

use crate::{Criticality, Rank};
use outrigger_kernel::{Deadline, Mono};
use std::time::Duration;

/// The names of the headers that carry a context.
pub mod header {
    /// The remaining time, in gRPC's notation.
    pub const GRPC_TIMEOUT: &str = "grpc-timeout";
    /// The remaining time, in milliseconds.
    pub const TIMEOUT_MS: &str = "outrigger-timeout-ms";
    /// The remaining time, in milliseconds, as Envoy sends it.
    pub const ENVOY_TIMEOUT_MS: &str = "x-envoy-expected-rq-timeout-ms";
    /// The remaining time, in seconds or with a unit.
    pub const REQUEST_TIMEOUT: &str = "x-request-timeout";
    /// The attribute of an event that carries the remaining time when the event was passed on, in milliseconds.
    pub const EVENT_TIMEOUT_MS: &str = "outriggertimeoutms";
    /// The call's criticality.
    pub const CRITICALITY: &str = "outrigger-criticality";
    /// The call's cohort of users.
    pub const COHORT: &str = "outrigger-cohort";
    /// The call's trace (W3C Trace Context).
    pub const TRACE: &str = "traceparent";
    /// The attempt number, from 1.
    pub const ATTEMPT: &str = "outrigger-attempt";
    /// The attempt number, as Envoy sends it.
    pub const ENVOY_ATTEMPT: &str = "x-envoy-attempt-count";
    /// The number of earlier attempts, as gRPC sends it.
    pub const GRPC_ATTEMPTS: &str = "grpc-previous-rpc-attempts";
    /// `1` on a hedged request.
    pub const HEDGE: &str = "outrigger-hedge";
    /// The caller's key for an operation that must be executed only once.
    pub const IDEMPOTENCY_KEY: &str = "idempotency-key";
    /// `1` if the call is safe to repeat.
    pub const IDEMPOTENT: &str = "outrigger-idempotent";
    /// The callee's instruction about retrying: `no`, `elsewhere` or `after=<ms>`.
    pub const RETRY: &str = "outrigger-retry";
    /// Who the client is, as a gateway has found.
    pub const SUBJECT: &str = "outrigger-subject";
    /// The lowest [`crate::Rank::index`] that the callee admits while it sheds load.
    pub const LEVEL: &str = "outrigger-level";
    /// The delay before a retry in HTTP: seconds or a date.
    pub const RETRY_AFTER: &str = "retry-after";
    /// The delay before a retry in gRPC: milliseconds, negative for no retry.
    pub const GRPC_PUSHBACK: &str = "grpc-retry-pushback-ms";
}

/// Whether a call may be repeated although it may have been executed already.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Idempotency {
    /// Not declared. The call is repeated only if it was never sent.
    #[default]
    Unknown,
    /// Implied by the method: GET, HEAD, OPTIONS, TRACE, PUT, DELETE.
    Method,
    /// The call carries an idempotency key, by which the callee detects duplicates.
    Key,
    /// Declared by the caller or the configuration.
    Declared,
}

impl Idempotency {
    /// Whether an attempt of unknown outcome may be repeated.
    #[must_use]
    pub const fn repeatable(self) -> bool {
        !matches!(self, Self::Unknown)
    }

    /// The idempotency that an HTTP method implies (RFC 9110, 9.2.2).
    ///
    /// ```
    /// use outrigger_resilience::Idempotency;
    /// assert!(Idempotency::of_method("PUT").repeatable());
    /// assert!(!Idempotency::of_method("POST").repeatable());
    /// ```
    #[must_use]
    pub fn of_method(method: &str) -> Self {
        match method {
            "GET" | "HEAD" | "OPTIONS" | "TRACE" | "PUT" | "DELETE" => Self::Method,
            _ => Self::Unknown,
        }
    }
}

/// The deadline, criticality, idempotency and attempt number of a call.
///
/// ```
/// use outrigger_kernel::Mono;
/// use outrigger_resilience::{CallContext, Criticality, Incoming};
/// use std::time::Duration;
///
/// let headers = [("grpc-timeout", "250m"), ("outrigger-criticality", "sheddable")];
/// let header = |name: &str| headers.iter().find(|(known, _)| *known == name).map(|(_, value)| *value);
/// let incoming = Incoming { method: "GET", limit: Duration::from_secs(10), trusted: false };
/// let context = CallContext::read(&incoming, header, Mono(0));
/// assert_eq!(context.deadline.remaining(Mono(0)), Duration::from_millis(250));
/// assert_eq!(context.criticality, Criticality::Sheddable);
/// assert!(context.idempotency.repeatable());
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CallContext {
    /// The deadline of the whole call.
    pub deadline: Deadline,
    /// A hash of the caller, or of the call's trace; 0 if unknown.
    pub caller: u64,
    /// A hash of the tenant; 0 if unknown.
    pub tenant: u64,
    /// The attempt number at the previous hop, from 1.
    pub attempt: u32,
    /// The call's criticality.
    pub criticality: Criticality,
    /// The call's cohort of users (0 to 127), if it names one.
    pub cohort: Option<u8>,
    /// Whether the call may be repeated.
    pub idempotency: Idempotency,
    /// Whether the call is a hedged request.
    pub hedge: bool,
}

/// The facts about an incoming call that do not come from its headers.
#[derive(Clone, Copy, Debug)]
pub struct Incoming<'a> {
    /// The HTTP method.
    pub method: &'a str,
    /// The maximum timeout, and the default for a call without one.
    pub limit: Duration,
    /// Whether the caller is internal. Other callers cannot raise their criticality.
    pub trusted: bool,
}

impl CallContext {
    /// A context with this deadline and defaults for everything else.
    #[must_use]
    pub fn until(deadline: Deadline) -> Self {
        Self {
            deadline,
            caller: 0,
            tenant: 0,
            attempt: 1,
            criticality: Criticality::default(),
            cohort: None,
            idempotency: Idempotency::Unknown,
            hedge: false,
        }
    }

    /// Sets the idempotency.
    #[must_use]
    pub fn idempotent(self, idempotency: Idempotency) -> Self {
        Self { idempotency, ..self }
    }

    /// The call's rank for load shedding. A call without a cohort gets that of its caller, which is the same at every
    /// hop and for all calls of one trace; without a caller it ranks in the middle of its criticality. A hedge ranks
    /// lowest in its criticality.
    #[must_use]
    #[inline]
    pub fn rank(&self) -> Rank {
        if self.hedge {
            // The original request is still in flight.
            return Rank::new(self.criticality, 0);
        }
        match (self.cohort, self.caller) {
            (Some(cohort), _) => Rank::new(self.criticality, cohort),
            (None, 0) => Rank::new(self.criticality, Rank::COHORTS / 2),
            (None, caller) => Rank::of(self.criticality, 0, &caller.to_be_bytes()),
        }
    }

    /// The timeout to pass to a callee at `now`, given the round-trip time `rtt`; `None` if no time is left.
    #[must_use]
    pub fn onward(&self, now: Mono, rtt: Option<Duration>) -> Option<Duration> {
        let left = self.deadline.remaining(now).checked_sub(reserve(rtt))?;
        (!left.is_zero()).then_some(left)
    }
}

/// The time that a hop keeps back from a deadline it passes on.
#[must_use]
pub fn reserve(rtt: Option<Duration>) -> Duration {
    rtt.map_or(Duration::ZERO, |rtt| rtt / 2).max(RESERVE_MIN)
}

const RESERVE_MIN: Duration = Duration::from_millis(1);

#[cfg(test)]
mod tests;
