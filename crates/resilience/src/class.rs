//! Classification of an attempt's outcome, supplied by the caller, who alone knows the protocol.

use std::time::Duration;

/// How the outcome of an attempt counts for retries and the breaker.
///
/// | class | retried | counts for the breaker as |
/// |---|---|---|
/// | success | no | success |
/// | failure | yes | failure |
/// | HTTP or gRPC status | if [`crate::Matching`] has it | failure if it has it, else success; without a retry, if it indicates a fault of the callee ([`Class::is_server_fault`]), and always for a breaker that goes by counts alone |
/// | permanent | no | failure |
/// | ignored | no | nothing: the permit is released |
///
/// An attempt that timed out or was dropped is a failure without being classified.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Class {
    /// Succeeded.
    Success,
    /// Failed without a status: no connection, a reset stream.
    Failure,
    /// Failed with this HTTP status.
    Http(u16),
    /// Failed with this gRPC status code.
    Grpc(u16),
    /// Failed, and a retry is impossible or useless, for example because the request's body is consumed.
    Permanent,
    /// Says nothing about the callee: the caller's own fault.
    Ignored,
}

/// Whether the request of a failed attempt was sent.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Reach {
    /// The callee has not seen the request (no connection, a refused stream), so any request may be retried.
    ///
    /// The breaker records such a failure ([`Class::Failure`]) once per call, when no further attempt follows: a target
    /// that is back before the retries end is no reason to open.
    NotSent,
    /// The request may have been executed.
    #[default]
    Sent,
}

/// A failed callee's instruction about retrying.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Pushback {
    /// No instruction.
    #[default]
    None,
    /// Retry after this delay at the earliest (`Retry-After`).
    After(Duration),
    /// Retry only at another endpoint.
    Elsewhere,
    /// Do not retry: the callee has retried already, or all its instances are overloaded.
    No,
}

/// The detailed outcome of an attempt. A [`Class`] converts into one where nothing more is known.
///
/// ```
/// use outrigger_resilience::{Class, Pushback, Reach, Report};
/// use std::time::Duration;
/// let refused = Report { reach: Reach::NotSent, ..Report::from(Class::Failure) };
/// let busy = Report {
///     pushback: Pushback::After(Duration::from_secs(2)),
///     ..Report::from(Class::Http(503))
/// };
/// assert!(busy.overloaded() && !refused.overloaded());
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Report {
    /// The class of the outcome.
    pub class: Class,
    /// Whether the request was sent.
    pub reach: Reach,
    /// The callee's instruction about retrying.
    pub pushback: Pushback,
}

impl From<Class> for Report {
    #[inline]
    fn from(class: Class) -> Self {
        Self { class, reach: Reach::default(), pushback: Pushback::default() }
    }
}

impl Report {
    /// Whether the callee is overloaded rather than faulty: 429, `RESOURCE_EXHAUSTED`, or 503 or `UNAVAILABLE` with a
    /// pushback.
    #[must_use]
    #[inline]
    pub fn overloaded(&self) -> bool {
        match self.class {
            Class::Http(429) | Class::Grpc(8) => true,
            Class::Http(503) | Class::Grpc(14) => self.pushback != Pushback::None,
            _ => false,
        }
    }

    /// Whether the target could not be reached.
    #[inline]
    pub(crate) fn was_unreachable(&self) -> bool {
        self.reach == Reach::NotSent && self.class == Class::Failure
    }

    /// The delay that the callee asks for before a retry, if any.
    #[must_use]
    pub fn retry_after(&self) -> Option<Duration> {
        match self.pushback {
            Pushback::After(wait) => Some(wait),
            _ => None,
        }
    }
}
