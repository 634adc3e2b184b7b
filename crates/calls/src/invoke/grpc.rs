//! gRPC proxying: any service and any message, never decoded.
//!
//! A gRPC call is an HTTP/2 exchange whose status comes last, in trailers. Passing it on means passing frames, metadata
//! (binary `-bin` entries included) and trailers as they are. Two things are ours: the time budget, which travels as a
//! remaining duration in `grpc-timeout`, and the answer when the app gives none, which has to be a status a gRPC client
//! understands.

use super::{CallKind, Invocation, Invoker, Outgoing, observed};
use crate::{Body, CallError, Target, body};
use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue, Response, header::CONTENT_TYPE};
use http_body::Frame;
use outrigger_kernel::{Deadline, World};
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};
use std::time::Duration;

/// `grpc-status`: its number.
pub const GRPC_STATUS: HeaderName = HeaderName::from_static("grpc-status");
/// `grpc-message`: its words, percent-encoded.
pub const GRPC_MESSAGE: HeaderName = HeaderName::from_static("grpc-message");
/// `grpc-timeout`: what is left of the caller's time budget.
pub const GRPC_TIMEOUT: HeaderName = HeaderName::from_static("grpc-timeout");

/// A gRPC status code.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[repr(u8)]
#[expect(missing_docs, reason = "the names are those of the gRPC specification")]
pub enum Code {
    Ok = 0,
    Cancelled = 1,
    Unknown = 2,
    InvalidArgument = 3,
    DeadlineExceeded = 4,
    NotFound = 5,
    AlreadyExists = 6,
    PermissionDenied = 7,
    ResourceExhausted = 8,
    FailedPrecondition = 9,
    Aborted = 10,
    OutOfRange = 11,
    Unimplemented = 12,
    Internal = 13,
    Unavailable = 14,
    DataLoss = 15,
    Unauthenticated = 16,
}

impl Code {
    /// Its number.
    #[must_use]
    pub fn number(self) -> u8 {
        self as u8
    }

    /// The code with this number, if there is one.
    #[must_use]
    pub fn from_number(number: u8) -> Option<Self> {
        let all = [
            Self::Ok,
            Self::Cancelled,
            Self::Unknown,
            Self::InvalidArgument,
            Self::DeadlineExceeded,
            Self::NotFound,
            Self::AlreadyExists,
            Self::PermissionDenied,
            Self::ResourceExhausted,
            Self::FailedPrecondition,
            Self::Aborted,
            Self::OutOfRange,
            Self::Unimplemented,
            Self::Internal,
            Self::Unavailable,
            Self::DataLoss,
            Self::Unauthenticated,
        ];
        all.get(usize::from(number)).copied()
    }
}

/// The gRPC status of a call that got no answer.
#[must_use]
pub fn code(error: &CallError) -> Code {
    match error {
        CallError::NotFound { .. } => Code::NotFound,
        CallError::NoEndpoint { .. } | CallError::NoRouteToPeer { .. } => Code::FailedPrecondition,
        CallError::BadTarget { .. } | CallError::BadPath(_) => Code::InvalidArgument,
        CallError::Forbidden(_) => Code::PermissionDenied,
        CallError::Timeout { .. } => Code::DeadlineExceeded,
        CallError::Overloaded { .. } | CallError::NotAdmitted { .. } => Code::ResourceExhausted,
        CallError::RequestBody(_) => Code::Cancelled,
        CallError::Away { .. }
        | CallError::Connect { .. }
        | CallError::Unresolved { .. }
        | CallError::Tls { .. }
        | CallError::Unhealthy { .. }
        | CallError::Unready { .. }
        | CallError::BreakerOpen { .. }
        | CallError::SwitchedOff { .. }
        | CallError::Broken { .. } => Code::Unavailable,
        CallError::Relayed { code, .. } => *code,
        CallError::Tried { source, .. } => code(source),
        CallError::Shared(error) => code(error),
    }
}

/// An answer that is only a status: what a gRPC client gets when there is nothing else to give.
#[must_use]
pub fn refusal(code: Code, message: &str) -> Response<Body> {
    let mut answer = Response::new(body::empty());
    let headers = answer.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
    put_status(headers, code, message);
    answer
}

fn put_status(headers: &mut HeaderMap, code: Code, message: &str) {
    headers.insert(GRPC_STATUS, HeaderValue::from(u16::from(code.number())));
    let encoded = utf8_percent_encode(message, OUTSIDE_MESSAGE).to_string();
    if let Ok(value) = HeaderValue::try_from(encoded) {
        headers.insert(GRPC_MESSAGE, value);
    }
}

/// What `grpc-message` encodes: everything but printable ASCII, and the percent sign itself.
const OUTSIDE_MESSAGE: &AsciiSet = &CONTROLS.add(b'%');

/// Reads `grpc-timeout`: at most eight digits and a unit. `None` when it is malformed, which counts as absent.
#[must_use]
pub fn parse_timeout(value: &HeaderValue) -> Option<Duration> {
    let text = value.to_str().ok()?;
    let (digits, unit) = text.split_at_checked(text.len().checked_sub(1)?)?;
    let well_formed = (1..=8).contains(&digits.len()) && digits.bytes().all(|b| b.is_ascii_digit());
    let count: u64 = well_formed.then(|| digits.parse().ok()).flatten()?;
    match unit {
        "H" => Some(Duration::from_secs(count * 3600)),
        "M" => Some(Duration::from_secs(count * 60)),
        "S" => Some(Duration::from_secs(count)),
        "m" => Some(Duration::from_millis(count)),
        "u" => Some(Duration::from_micros(count)),
        "n" => Some(Duration::from_nanos(count)),
        _ => None,
    }
}

/// Writes `grpc-timeout` in the finest unit that eight digits hold, rounded down.
#[must_use]
pub fn format_timeout(timeout: Duration) -> HeaderValue {
    const MOST: u128 = 99_999_999;
    let units = [
        (timeout.as_nanos(), 'n'),
        (timeout.as_micros(), 'u'),
        (timeout.as_millis(), 'm'),
        (u128::from(timeout.as_secs()), 'S'),
        (u128::from(timeout.as_secs() / 60), 'M'),
        (u128::from(timeout.as_secs() / 3600).min(MOST), 'H'),
    ];
    let fits = units.into_iter().find(|(count, _)| *count <= MOST).unwrap_or((MOST, 'H'));
    let text = format!("{}{}", fits.0, fits.1);
    HeaderValue::try_from(text).unwrap_or_else(|_| HeaderValue::from_static("1H"))
}

/// What stands before and behind the message of a call that went well.
pub(crate) fn ok_response() -> (HeaderMap, HeaderMap) {
    let mut trailers = HeaderMap::new();
    trailers.insert(GRPC_STATUS, HeaderValue::from(0));
    let mut headers = HeaderMap::new();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
    (headers, trailers)
}

/// Bytes before each message: whether it is compressed, and its length.
const PREFIX: usize = 5;

/// A message as it travels, not compressed. One longer than four GiB cannot travel.
pub(crate) fn framed(message: &[u8]) -> Bytes {
    let length = u32::try_from(message.len()).unwrap_or(u32::MAX).to_be_bytes();
    [&[0], &length[..], message].concat().into()
}

/// Whether `content` is one whole message and nothing else.
pub(crate) fn is_one_message(content: &[u8]) -> bool {
    let length = content.get(1..PREFIX).and_then(|length| length.try_into().ok());
    let length = length.and_then(|length| usize::try_from(u32::from_be_bytes(length)).ok());
    length.is_some_and(|length| content.len() - PREFIX == length)
}

/// The answer to a call that got none, with what its caller should know.
#[must_use]
pub fn refused(error: &CallError) -> Response<Body> {
    let mut answer = refusal(code(error), &error.to_string());
    for (name, value) in error.advice() {
        answer.headers_mut().insert(name, value);
    }
    answer
}

impl Invoker {
    /// Passes a gRPC call on.
    ///
    /// With a `grpc-timeout` the whole call has that long, streams included, and the app is told what is left. Without
    /// one, a stream may be silent for as long as it likes.
    ///
    /// # Errors
    /// [`CallError`] when there is no answer; [`refused`] makes one of it.
    pub async fn proxy(&self, mut call: Invocation<'_>) -> Result<Response<Body>, CallError> {
        if let Some(budget) = call.headers.get(GRPC_TIMEOUT).and_then(parse_timeout) {
            call.timeouts = call.timeouts.end_by(Deadline::after(self.world(), budget));
        }
        self.call(CallKind::Grpc, call).await
    }
}

/// Refuses a target that does not speak HTTP/2.
pub(super) fn check_protocol(target: &Target) -> Result<(), CallError> {
    if let Target::App(instances) = target
        && instances.protocol().is_some_and(|protocol| !protocol.is_http2())
    {
        let reason = "gRPC needs HTTP/2, and it does not speak that";
        return Err(CallError::BadTarget { target: target.id().to_owned(), reason });
    }
    Ok(())
}

/// An answer that has a status in any case: when the connection to the app breaks before there is one, it says so.
pub(super) fn with_status(answer: Response<Body>) -> Response<Body> {
    let has_status = answer.headers().contains_key(GRPC_STATUS);
    answer.map(|rest| {
        observed(rest, move |frame, _| {
            if let Some(Err(error)) = frame
                && !has_status
            {
                let mut trailers = HeaderMap::new();
                put_status(&mut trailers, crate::http_client::grpc_code(error), &error.to_string());
                *frame = Some(Ok(Frame::trailers(trailers)));
            }
        })
    })
}

impl Outgoing {
    /// Tells the callee how much time is left, measured when it is sent.
    pub(crate) fn tell_budget(&mut self, world: &dyn World) {
        if let Some(deadline) = self.budget {
            let left = deadline.remaining(world.mono());
            self.head.headers.insert(GRPC_TIMEOUT, format_timeout(left));
        }
    }
}
