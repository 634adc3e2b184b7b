//! Errors of a call that got no response.
//!
//! Two questions decide what the caller does next, so every variant answers them: who has to act ([`CallError::kind`]),
//! and whether the callee may have received the request ([`CallError::nothing_sent`]).

use crate::{
    BadPath, BoxError, Refusal,
    grpc_wire::Code,
    header_value::header_value,
    marks::{RATE_LIMIT, RATE_LIMIT_POLICY, RETRY},
    without_secrets,
};
use http::{HeaderName, HeaderValue};
use outrigger_kernel::{
    Kind,
    markers::{Marker, UNKNOWN_APP},
};
use outrigger_resilience::{Open, Quota};
use std::{fmt, io, sync::Arc, time::Duration};

/// Why a call got no response.
#[derive(Debug, thiserror::Error)]
pub enum CallError {
    /// No app of that name is known.
    #[error("{UNKNOWN_APP} {app:?} is known in the namespace {namespace:?} {}", Marker::UnknownApp)]
    NotFound {
        /// The app id asked for.
        app: String,
        /// Its namespace.
        namespace: String,
    },
    /// The app recently lost its last instance, and may be restarting.
    #[error("the app {app:?} is away: it was there a moment ago and may be starting again")]
    Away {
        /// The app.
        app: String,
    },
    /// The app is known but has no port to call.
    #[error("the app {app:?} has no port that can be called")]
    NoEndpoint {
        /// The app id asked for.
        app: String,
    },
    /// The app is on another host, and it cannot be called there.
    #[error("the app {app:?} is at {endpoint}, and there is no way to call it there: {reason}")]
    NoRouteToPeer {
        /// The app id asked for.
        app: String,
        /// The app's endpoint.
        endpoint: String,
        /// What is missing, and what to do about it.
        reason: String,
    },
    /// Name resolution for the app failed.
    #[error("it is not known where the app {app:?} of the namespace {namespace:?} is: {reason}")]
    Unresolved {
        /// The app id asked for.
        app: String,
        /// Its namespace.
        namespace: String,
        /// Why resolution failed.
        reason: String,
    },
    /// The target is not an app id, an endpoint's name or a URL.
    #[error("{:?} cannot be called: {reason}", without_secrets(target))]
    BadTarget {
        /// The target as given.
        target: String,
        /// What is wrong with it.
        reason: &'static str,
    },
    /// The app has cells, and the call names no single tenant.
    #[error("the app {app:?} has cells: name one tenant in the header {header}")]
    NoTenant {
        /// The app.
        app: String,
        /// The header that names the tenant.
        header: String,
    },
    /// The path is invalid, or the access list and the app could read it differently.
    #[error(transparent)]
    BadPath(#[from] BadPath),
    /// The callee's access list refuses the caller.
    #[error(transparent)]
    Forbidden(#[from] Refusal),
    /// No connection could be made.
    #[error("cannot connect to {target}: {source}")]
    Connect {
        /// The address.
        target: String,
        /// The underlying error.
        source: io::Error,
    },
    /// The socket connected, but the TLS handshake failed.
    #[error("no TLS connection to {target}: {reason}")]
    Tls {
        /// The address.
        target: String,
        /// Why the handshake failed.
        reason: String,
    },
    /// The call timed out.
    #[error("{target} timed out: {waiting_for}")]
    Timeout {
        /// The callee.
        target: String,
        /// The phase in which the call timed out.
        waiting_for: Phase,
    },
    /// The concurrency limit is reached and its queue is full.
    #[error("{target} has {limit} calls under way and {waiting} waiting, no more are accepted")]
    Overloaded {
        /// The callee.
        target: String,
        /// The maximum number of calls in flight.
        limit: usize,
        /// The number of waiting calls.
        waiting: usize,
    },
    /// The target's policy rejected the call.
    #[error("{target}: not admitted ({reason})")]
    NotAdmitted {
        /// The callee.
        target: String,
        /// One of the constants of [`outrigger_resilience::reason`].
        reason: &'static str,
        /// When to retry, if known.
        retry_after: Option<Duration>,
        /// The quota that was exceeded, if a rate limit rejected the call.
        quota: Option<Quota>,
    },
    /// A feature flag has switched off calls to the target.
    #[error("{target} is not called while the feature flag {flag} is on")]
    SwitchedOff {
        /// The callee.
        target: String,
        /// The flag.
        flag: String,
    },
    /// Retries are exhausted: the caller should not retry.
    #[error("{source} (attempts: {attempts})")]
    Tried {
        /// How many attempts were made.
        attempts: u32,
        /// The error of the last attempt.
        source: Box<CallError>,
    },
    /// The error of an attempt that sent nothing, in a call of which another attempt may have been received.
    #[error(transparent)]
    AlreadySent(Box<CallError>),
    /// The error of a call that several callers shared (single flight).
    #[error("{0}")]
    Shared(Arc<CallError>),
    /// The app's health check fails.
    #[error("app is not in a healthy state: {app}")]
    Unhealthy {
        /// The app.
        app: String,
    },
    /// All healthy instances report a capability that the call requires as not ready.
    #[error("no instance of the app {app:?} is ready for {need:?} at the moment")]
    Unready {
        /// The app.
        app: String,
        /// The required capability.
        need: String,
    },
    /// The circuit breaker is open.
    #[error("{target}: {open}")]
    BreakerOpen {
        /// The callee.
        target: String,
        /// The breaker's rejection.
        open: Open,
    },
    /// The request body returned an error before there was a response.
    #[error("the request body ended early: {0}")]
    RequestBody(BoxError),
    /// The connection broke, or returned something other than HTTP, before there was a response.
    #[error("the connection to {target} broke before an answer came: {source}")]
    Broken {
        /// The callee.
        target: String,
        /// Whether the callee has certainly received nothing of the request.
        nothing_sent: bool,
        /// The underlying error.
        source: BoxError,
    },
    /// An error reported by the peer runtime that hosts the app.
    #[error("{reason}")]
    Relayed {
        /// The error's kind, which says who has to act.
        kind: Kind,
        /// The equivalent gRPC status code.
        code: Code,
        /// Whether the app has certainly received nothing of the request.
        nothing_sent: bool,
        /// The peer's error message.
        reason: String,
        /// The peer's retry headers; see [`CallError::advice`].
        advice: Vec<(HeaderName, HeaderValue)>,
    },
}

/// What a call was waiting for when it timed out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    /// Admission under the concurrency limit.
    Turn,
    /// A connection.
    Connection,
    /// The response headers.
    Answer,
    /// Nothing: too little time was left to start an attempt.
    Start,
}

impl fmt::Display for Phase {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Turn => "too many other calls came first",
            Self::Connection => "no connection came up",
            Self::Answer => "no answer came",
            Self::Start => "too little time was left for an attempt",
        })
    }
}

impl CallError {
    /// The error's kind, which says who has to act.
    #[must_use]
    pub fn kind(&self) -> Kind {
        match self {
            Self::NotFound { .. } => Kind::NotFound,
            Self::NoEndpoint { .. } | Self::NoRouteToPeer { .. } => Kind::NotConfigured,
            Self::BadTarget { .. }
            | Self::NoTenant { .. }
            | Self::BadPath(_)
            | Self::RequestBody(_) => Kind::Invalid,
            Self::Forbidden(_) => Kind::Forbidden,
            Self::Timeout { .. } => Kind::Timeout,
            Self::Overloaded { .. } | Self::NotAdmitted { .. } => Kind::Exhausted,
            Self::Away { .. }
            | Self::Connect { .. }
            | Self::Unresolved { .. }
            | Self::Tls { .. }
            | Self::Unhealthy { .. }
            | Self::Unready { .. }
            | Self::BreakerOpen { .. }
            | Self::SwitchedOff { .. } => Kind::Unavailable,
            // Kind::Unavailable promises that nothing took effect, so it is only for what was not sent.
            Self::Broken { nothing_sent: true, .. } => Kind::Unavailable,
            Self::Broken { nothing_sent: false, .. } => Kind::Internal,
            Self::Relayed { kind, .. } => *kind,
            Self::Tried { source, .. } | Self::AlreadySent(source) => source.kind(),
            Self::Shared(error) => error.kind(),
        }
    }

    /// The retry headers for the caller: `Retry-After`, the rate limit headers, or `outrigger-retry: no`.
    #[must_use]
    pub fn advice(&self) -> Vec<(HeaderName, HeaderValue)> {
        let mut advice = Vec::new();
        let mut add = |name: HeaderName, text: String| {
            advice.extend(header_value(text).map(|value| (name, value)));
        };
        match self {
            Self::Tried { .. } => add(RETRY, "no".to_owned()),
            Self::AlreadySent(error) => return error.advice(),
            Self::Shared(error) => return error.advice(),
            Self::Relayed { advice, .. } => return advice.clone(),
            Self::Overloaded { .. } => add(http::header::RETRY_AFTER, "1".to_owned()),
            Self::NotAdmitted { target, retry_after, quota, .. } => {
                let seconds = retry_after.map_or(1, |wait| wait.as_millis().div_ceil(1_000).max(1));
                add(http::header::RETRY_AFTER, seconds.to_string());
                if let Some(quota) = quota {
                    add(RATE_LIMIT_POLICY, quota.field(target).to_string());
                    add(RATE_LIMIT, format!("\"{target}\";r=0;t={seconds}"));
                }
            }
            _ => {}
        }
        advice
    }

    /// The underlying error, without `Tried`, `AlreadySent` and `Shared` wrappers.
    #[must_use]
    pub fn root(&self) -> &Self {
        match self {
            Self::Tried { source, .. } | Self::AlreadySent(source) => source.root(),
            Self::Shared(error) => error.root(),
            own => own,
        }
    }

    /// The same error for a call of which another attempt may have been received.
    pub(crate) fn already_sent(self) -> Self {
        if self.nothing_sent() { Self::AlreadySent(Box::new(self)) } else { self }
    }

    /// Whether the caller exceeded a rate limit.
    #[must_use]
    pub fn is_over_limit(&self) -> bool {
        match self.root() {
            Self::NotAdmitted { quota, .. } => quota.is_some(),
            Self::Relayed { advice, .. } => advice.iter().any(|(name, _)| *name == RATE_LIMIT),
            _ => false,
        }
    }

    /// Whether the target or the network failed, so that a fallback or a stale response may be used. Invalid, forbidden
    /// and rate-limited calls are not failures.
    #[must_use]
    pub fn is_failure(&self) -> bool {
        match self.root() {
            error if error.is_over_limit() => false,
            Self::NotAdmitted { .. } | Self::NoEndpoint { .. } | Self::Overloaded { .. } => true,
            error => matches!(
                error.kind(),
                Kind::Timeout | Kind::Unavailable | Kind::Internal | Kind::Exhausted
            ),
        }
    }

    /// Whether the error concerns one instance only, so that another may succeed. An error that a peer runtime reports
    /// about its app applies to that instance only.
    pub(crate) fn is_of_one_instance(&self) -> bool {
        let kinds = [Kind::Unavailable, Kind::NotFound, Kind::NotConfigured];
        match self {
            Self::Away { .. } | Self::Connect { .. } | Self::Broken { .. } => true,
            // A rejected certificate belongs to one endpoint.
            Self::Tls { .. } => true,
            Self::Relayed { kind, .. } => kinds.contains(kind),
            _ => false,
        }
    }

    /// Whether the callee has certainly received nothing of the request, so that it is safe to send elsewhere, whatever
    /// its method.
    #[must_use]
    pub fn nothing_sent(&self) -> bool {
        match self {
            Self::RequestBody(_)
            | Self::AlreadySent(_)
            | Self::Timeout { waiting_for: Phase::Answer, .. } => false,
            Self::Broken { nothing_sent, .. } | Self::Relayed { nothing_sent, .. } => *nothing_sent,
            // An earlier attempt may have reached the callee.
            Self::Tried { attempts, source } => *attempts < 2 && source.nothing_sent(),
            Self::Shared(error) => error.nothing_sent(),
            _ => true,
        }
    }
}

#[cfg(test)]
#[test]
fn a_refused_url_is_quoted_without_its_secrets() {
    for (target, quoted) in [
        ("http://ann:hunter2@host/a?key=k", "http://***@host/a?***"),
        ("http%3A%2F%2Fann%3Ap%40ss%40host", "http://***@host"),
        ("http://host:port", "http://host:port"),
        ("ann:hunter2@host", "***@host"),
        ("a%20b", "a%20b"),
    ] {
        let error = CallError::BadTarget { target: target.to_owned(), reason: "why" };
        assert_eq!(error.to_string(), format!("{quoted:?} cannot be called: why"));
    }
}
