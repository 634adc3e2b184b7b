//! API errors: one type, [`Fault`], rendered by [`http`] and [`grpc`].
//!
//! A fault is one entry of the [`catalogue`] (stable code, reason, status on both transports) plus the details of this
//! occurrence. Handlers make faults; only the two renderers know their wire form, so the same error looks the same over
//! HTTP and gRPC.

pub mod catalogue;
mod grpc;
mod http;
mod statuses;

pub use self::http::ErrorBody;
pub use catalogue::Entry;
pub use statuses::{grpc_of, http_of};

use ::http::{HeaderName, HeaderValue, StatusCode};
use outrigger_keyspace::StoreFault;
use std::{collections::BTreeMap, fmt, time::Duration};
use tonic::Code;

/// An API error. Boxed, to keep results small on the success path.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fault(Box<Details>);

#[derive(Clone, Debug, PartialEq, Eq)]
struct Details {
    entry: &'static Entry,
    http: StatusCode,
    grpc: Code,
    message: String,
    info: BTreeMap<String, String>,
    resource: Option<Resource>,
    violations: Vec<(String, String)>,
    retry_after: Option<Duration>,
    refused: bool,
    is_uncertain_conflict: bool,
    /// Whether the request has had an effect, if that is known not to follow from the statuses.
    effect: Option<Effect>,
    headers: Vec<(HeaderName, HeaderValue)>,
}

/// What a request that has failed may have done.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Effect {
    /// Certainly nothing.
    Nothing,
    /// It may have been carried out, wholly or in part.
    Unknown,
}

/// The resource that a fault concerns.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Resource {
    pub(crate) kind: &'static str,
    pub(crate) name: String,
    pub(crate) description: String,
}

/// The error for a malformed request, with the reason in `message`.
pub fn malformed(message: &str) -> Fault {
    Fault::new(&catalogue::MALFORMED_REQUEST, message)
}

impl Fault {
    /// An error with the code and statuses of `entry`. The entry's remedy is appended to `message`.
    #[must_use]
    pub fn new(entry: &'static Entry, message: impl Into<String>) -> Self {
        let mut message = message.into();
        if !entry.remedy.is_empty() {
            message.push_str(". ");
            message.push_str(entry.remedy);
        }

        let http = StatusCode::from_u16(entry.http).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
        Self(Box::new(Details {
            entry,
            http,
            grpc: entry.grpc,
            message,
            info: BTreeMap::new(),
            resource: None,
            violations: Vec::new(),
            retry_after: None,
            refused: false,
            is_uncertain_conflict: false,
            effect: None,
            headers: Vec::new(),
        }))
    }

    /// Sets exactly this message, without the remedy, for programs that compare it.
    #[must_use]
    pub fn worded(mut self, message: impl Into<String>) -> Self {
        self.0.message = message.into();
        self
    }

    /// Overrides the catalogue's statuses: for the few codes whose status depends on the cause.
    #[must_use]
    pub fn status(mut self, http: StatusCode, grpc: Code) -> Self {
        self.0.http = http;
        self.0.grpc = grpc;
        self
    }

    /// Takes the statuses of `cause`, and its hint when to retry: for an error that reports another under its own code.
    #[must_use]
    pub fn with_status_of(mut self, cause: &Self) -> Self {
        self.0.retry_after = cause.0.retry_after;
        self.status(cause.http(), cause.grpc())
    }

    /// Marks a request that another system has refused, where the statuses do not say so.
    #[must_use]
    pub fn refused(mut self) -> Self {
        self.0.refused = true;
        self
    }

    /// Whether the request itself is the cause, so that others may succeed.
    pub fn is_refusal(&self) -> bool {
        self.0.refused || self.0.http.is_client_error() || self.0.grpc == Code::InvalidArgument
    }

    /// Says what the request may have done.
    #[must_use]
    pub fn with_effect(mut self, effect: Effect) -> Self {
        self.0.effect = Some(effect);
        self
    }

    /// What the request may have done, if that was said. After a timeout it is unknown.
    #[must_use]
    pub fn effect(&self) -> Option<Effect> {
        self.0.effect.or((self.0.grpc == Code::DeadlineExceeded).then_some(Effect::Unknown))
    }

    /// The error for a retry that may conflict with its own earlier attempt. After a 409, a client would make its change again.
    pub(crate) fn into_uncertain_conflict(mut self) -> Self {
        self.0.is_uncertain_conflict = true;
        self.0
            .message
            .insert_str(0, "an earlier attempt may have succeeded, and its retry failed: ");
        self.status(StatusCode::INTERNAL_SERVER_ERROR, Code::Internal).with_effect(Effect::Unknown)
    }

    /// Whether a retry has met a conflict that its own earlier attempt may have caused.
    #[must_use]
    pub fn is_uncertain_conflict(&self) -> bool {
        self.0.is_uncertain_conflict
    }

    /// Sets the statuses that a store failure has in every block.
    #[must_use]
    pub fn of_store(mut self, failure: &StoreFault) -> Self {
        self.0.effect = failure.is_uncertain().then_some(Effect::Unknown);
        match failure {
            StoreFault::Full(_) => {
                self.status(StatusCode::INSUFFICIENT_STORAGE, Code::ResourceExhausted)
            }
            StoreFault::Elapsed => self.status(StatusCode::GATEWAY_TIMEOUT, Code::DeadlineExceeded),
            _ if failure.is_throttled() => self
                .status(StatusCode::TOO_MANY_REQUESTS, Code::ResourceExhausted)
                .retry_after(Duration::from_secs(1)),
            _ if failure.lacks_majority() => {
                Self::new(&catalogue::STORE_NO_MAJORITY, failure.to_string())
                    .retry_after(Duration::from_secs(1))
            }
            _ => self,
        }
    }

    /// As [`Fault::of_store`], for the APIs that report an outage of the store as 503 rather than as their own error.
    #[must_use]
    pub fn of_store_or_unavailable(self, failure: &StoreFault) -> Self {
        if !matches!(failure, StoreFault::Unavailable(_)) {
            return self.of_store(failure);
        }
        self.status(StatusCode::SERVICE_UNAVAILABLE, Code::Unavailable)
            .retry_after(Duration::from_secs(1))
            .of_store(failure)
    }

    /// Adds an entry to the `metadata` of its `ErrorInfo`.
    #[must_use]
    pub fn with(mut self, key: &str, value: impl Into<String>) -> Self {
        self.0.info.insert(key.to_owned(), value.into());
        self
    }

    /// Adds the resource that the fault concerns. With `described`, the message is also the resource's description.
    #[must_use]
    pub fn about(mut self, kind: &'static str, name: &str, described: bool) -> Self {
        let description = if described { self.0.message.clone() } else { String::new() };
        self.0.resource = Some(Resource { kind, name: name.to_owned(), description });
        self
    }

    /// Adds a field violation.
    #[must_use]
    pub fn violation(mut self, field: &str, description: impl Into<String>) -> Self {
        self.0.violations.push((field.to_owned(), description.into()));
        self
    }

    /// Adds a hint when to retry.
    #[must_use]
    pub fn retry_after(mut self, pause: Duration) -> Self {
        self.0.retry_after = Some(pause);
        self
    }

    /// What [`Fault::retry_after`] has set.
    pub(crate) fn pause(&self) -> Option<Duration> {
        self.0.retry_after
    }

    /// Adds response headers, for both transports.
    #[must_use]
    pub fn headers(mut self, headers: Vec<(HeaderName, HeaderValue)>) -> Self {
        self.0.headers = headers;
        self
    }

    /// The stable code.
    #[must_use]
    pub fn code(&self) -> &'static str {
        self.0.entry.code
    }

    /// The status over HTTP.
    #[must_use]
    pub fn http(&self) -> StatusCode {
        self.0.http
    }

    /// The status over gRPC.
    #[must_use]
    pub fn grpc(&self) -> Code {
        self.0.grpc
    }

    /// The error message, including any remedy.
    #[must_use]
    pub fn message(&self) -> &str {
        &self.0.message
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.code(), self.message())
    }
}

impl std::error::Error for Fault {}

#[cfg(test)]
mod tests {
    use super::{Fault, catalogue};
    use outrigger_kernel::markers::Marker;
    use outrigger_keyspace::StoreFault;

    #[test]
    fn a_full_store_is_507_in_every_block() {
        let failure = StoreFault::Full("no space".to_owned());
        assert_eq!(Fault::new(&catalogue::INTERNAL, "").of_store(&failure).http().as_u16(), 507);
    }

    #[test]
    fn a_throttled_commit_is_429_in_every_block() {
        let of_this_release = format!("too many commits {}", Marker::Throttled);
        let of_an_older_node = "the namespace a is over its quota of 10 commits per second";
        for why in [of_this_release.as_str(), of_an_older_node] {
            let failure = StoreFault::Unavailable(why.to_owned());
            let fault = Fault::new(&catalogue::INTERNAL, "").of_store_or_unavailable(&failure);
            assert_eq!(fault.grpc(), tonic::Code::ResourceExhausted);
            let reply = fault.into_reply();
            assert_eq!(reply.status(), 429);
            assert_eq!(reply.headers()["retry-after"], "1");
        }
    }
}
