//! The headers of the peer protocol, and how names and errors are written in them.

use crate::{
    AppProtocol, Body, CallError, RETRY, body, grpc_error,
    grpc_wire::Code,
    header_value::header_value,
    hpack::never_indexed,
    marks::{RATE_LIMIT, RATE_LIMIT_POLICY},
};
use http::{HeaderMap, HeaderName, HeaderValue, Response, StatusCode, header};
use outrigger_kernel::{
    Kind, Wall, World,
    logical::{self, HybridStamp},
};
use percent_encoding::{AsciiSet, CONTROLS, percent_decode_str, utf8_percent_encode};

pub(crate) const CALLEE: HeaderName = HeaderName::from_static("outrigger-peer-callee");
pub(crate) const CALLER: HeaderName = HeaderName::from_static("outrigger-peer-caller");
pub(crate) const OPERATION: HeaderName = HeaderName::from_static("outrigger-peer-operation");
pub(crate) const DUE: HeaderName = HeaderName::from_static("outrigger-peer-due");
const REFUSED: HeaderName = HeaderName::from_static("outrigger-peer-refused");
const REASON: HeaderName = HeaderName::from_static("outrigger-peer-reason");
pub(crate) const PROTOCOL: HeaderName = HeaderName::from_static("outrigger-peer-protocol");
const STAMP: HeaderName = HeaderName::from_static("outrigger-peer-stamp");
pub(crate) const CLOCK: HeaderName = HeaderName::from_static("outrigger-peer-clock");
pub(crate) static PEER_HEADERS: [HeaderName; 9] =
    [CALLEE, CALLER, OPERATION, DUE, REFUSED, REASON, PROTOCOL, STAMP, CLOCK];

/// The retry and rate limit headers that are relayed with an error.
static ADVICE: [HeaderName; 4] = [header::RETRY_AFTER, RETRY, RATE_LIMIT, RATE_LIMIT_POLICY];

/// The bytes that are percent-encoded in peer headers: those not allowed in a header, and the separator.
const VALUE_ESCAPES: &AsciiSet = &CONTROLS.add(b'%').add(b'/').add(b' ');
/// The maximum length of a relayed error message.
const REASON_BYTES_MAX: usize = 1024;

/// A peer runtime's response to a describe request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AppDescription {
    /// The app's protocol.
    pub protocol: AppProtocol,
    /// The peer's wall clock when it responded; `None` if its response does not have it.
    pub clock: Option<Wall>,
}

/// Reads a peer's response: the app's response without the peer headers, or the error that the peer reports.
pub(crate) fn read(
    mut answer: Response<Body>,
    world: &dyn World,
) -> Result<Response<Body>, CallError> {
    let headers = answer.headers();
    observe_stamp(headers, world);
    if let Some(refused) = refused(headers) {
        return Err(refused);
    }

    let header_text = |name| headers.get(name).and_then(|value| value.to_str().ok());
    let protocol: Option<AppProtocol> = header_text(PROTOCOL).and_then(|name| name.parse().ok());
    let clock = header_text(CLOCK).and_then(|millis| millis.parse().ok()).map(Wall);
    strip(answer.headers_mut());
    // Only the response to a describe request has this header; an app's never does.
    if let Some(protocol) = protocol {
        answer.extensions_mut().insert(AppDescription { protocol, clock });
    }
    Ok(answer)
}

/// Stamps a message with the hybrid logical clock, so that the peer's later events are ordered after it.
pub(crate) fn stamp(headers: &mut HeaderMap, world: &dyn World) {
    let now = logical::stamp(world, world.wall());
    headers.insert(STAMP, never_indexed(now.to_bits()));
}

/// Advances the hybrid logical clock past the peer's stamp.
pub(crate) fn observe_stamp(headers: &HeaderMap, world: &dyn World) {
    let stamp = headers.get(STAMP).and_then(|value| value.to_str().ok()?.parse().ok());
    if let Some(stamp) = stamp {
        logical::observe(world, HybridStamp::from_bits(stamp));
    }
}

pub(crate) fn unreadable(name: &HeaderName) -> CallError {
    let reason = "a header between two processes of ours cannot be read";
    CallError::BadTarget { target: name.to_string(), reason }
}

pub(crate) fn joined(parts: &[&str]) -> HeaderValue {
    let mut text = String::with_capacity(parts.iter().map(|part| part.len() + 1).sum());
    for part in parts {
        text.extend(utf8_percent_encode(part, VALUE_ESCAPES));
        text.push('/');
    }
    text.pop();
    header_value(text).unwrap_or_else(|_| HeaderValue::from_static(""))
}

/// Splits a header value made by [`joined`]; `None` if the header is absent.
pub(crate) fn parts<const N: usize>(
    headers: &HeaderMap,
    name: &HeaderName,
) -> Result<Option<[String; N]>, CallError> {
    let Some(value) = headers.get(name) else { return Ok(None) };
    let text = value.to_str().map_err(|_| unreadable(name))?;
    let decode = |part| Some(percent_decode_str(part).decode_utf8().ok()?.into_owned());
    let parts: Option<Vec<String>> = text.split('/').map(decode).collect();
    let parts = parts.and_then(|parts| parts.try_into().ok());
    parts.map(Some).ok_or_else(|| unreadable(name))
}

/// Removes the peer headers.
pub(crate) fn strip(headers: &mut HeaderMap) {
    crate::remove_headers(headers, |name| {
        name.as_str().starts_with("outrigger-peer-") && PEER_HEADERS.contains(name)
    });
}

/// The wire names of error kinds; a name is never reused for another kind.
const KINDS: [(Kind, &str); 10] = [
    (Kind::Invalid, "invalid"),
    (Kind::NotFound, "not-found"),
    (Kind::Conflict, "conflict"),
    (Kind::Forbidden, "forbidden"),
    (Kind::NotConfigured, "not-configured"),
    (Kind::Unsupported, "unsupported"),
    (Kind::Exhausted, "exhausted"),
    (Kind::Timeout, "timeout"),
    (Kind::Unavailable, "unavailable"),
    (Kind::Internal, "internal"),
];

/// Encodes an error as a response: kind, gRPC code, and whether the app may have received the request.
pub(crate) fn refusal(error: &CallError) -> Response<Body> {
    let kind = error.kind();
    let name = KINDS.iter().find(|(known, _)| *known == kind).map_or("internal", |(_, name)| name);
    let seen = if error.nothing_sent() { "unseen" } else { "seen" };
    let verdict = format!("{name};{};{seen}", grpc_error::code(error).number());
    let reason = error.to_string();
    let reason = &reason[..reason.floor_char_boundary(REASON_BYTES_MAX)];
    let mut answer = Response::new(body::empty());
    *answer.status_mut() = StatusCode::BAD_GATEWAY;
    if let Ok(verdict) = header_value(verdict) {
        answer.headers_mut().insert(REFUSED, verdict);
    }

    answer.headers_mut().insert(REASON, joined(&[reason]));
    for (name, value) in error.advice() {
        answer.headers_mut().insert(name, value);
    }
    answer
}

/// Decodes the error that [`refusal`] encoded, if the response has one.
fn refused(headers: &HeaderMap) -> Option<CallError> {
    let verdict = headers.get(REFUSED)?.to_str().unwrap_or_default();
    let mut fields = verdict.split(';');
    let kind = fields.next().and_then(|name| KINDS.iter().find(|(_, known)| *known == name));
    let code = fields.next().and_then(|number| number.parse().ok()).and_then(Code::from_number);
    let nothing_sent = fields.next() == Some("unseen");
    let reason = parts(headers, &REASON).ok().flatten().map(|[reason]| reason);
    let advice = ADVICE.iter().filter_map(|name| Some((name.clone(), headers.get(name)?.clone())));
    Some(CallError::Relayed {
        kind: kind.map_or(Kind::Internal, |(kind, _)| *kind),
        code: code.unwrap_or(Code::Unknown),
        nothing_sent,
        reason: reason.unwrap_or_else(|| "the other process gave no reason".to_owned()),
        advice: advice.collect(),
    })
}

#[cfg(test)]
mod tests {
    use super::{CALLEE, joined, parts, refusal, refused};
    use crate::{CallError, Phase, grpc_wire::Code};
    use outrigger_kernel::Kind;
    use outrigger_resilience::Quota;
    use std::time::Duration;

    #[test]
    fn names_round_trip_through_a_header() {
        for names in [["", "shop"], ["a/b", "c%2Fd"], ["prod", "caf\u{e9} 1"]] {
            let headers = http::HeaderMap::from_iter([(CALLEE, joined(&names))]);
            assert_eq!(parts(&headers, &CALLEE).unwrap().unwrap(), names);
        }
        assert_eq!(CALLEE.as_str(), "outrigger-peer-callee");
    }

    #[test]
    fn errors_round_trip_through_a_refusal() {
        let errors = [
            CallError::Unhealthy { app: "shop".to_owned() },
            CallError::NotAdmitted {
                target: "shop".to_owned(),
                reason: "rate.limited",
                retry_after: Some(Duration::from_secs(3)),
                quota: Some(Quota::new(5, Duration::from_secs(9))),
            },
            CallError::NoEndpoint { app: "shop".to_owned() },
            CallError::Overloaded { target: "shop".to_owned(), limit: 1, waiting: 2 },
            CallError::Timeout { target: "shop".to_owned(), waiting_for: Phase::Answer },
            CallError::Broken { target: "x".to_owned(), nothing_sent: false, source: "y".into() },
        ];
        for error in errors {
            let relayed = refused(refusal(&error).headers()).unwrap();
            assert_eq!(relayed.kind(), error.kind());
            assert_eq!(relayed.nothing_sent(), error.nothing_sent());
            assert_eq!(crate::grpc::code(&relayed), crate::grpc::code(&error));
            assert_eq!(relayed.to_string(), error.to_string());
            assert_eq!(relayed.advice().len(), error.advice().len());
            assert_eq!(relayed.is_over_limit(), error.is_over_limit());
            assert!(!relayed.is_over_limit() || !relayed.is_failure());
        }

        let odd = http::HeaderMap::from_iter([(
            super::REFUSED,
            http::HeaderValue::from_static("who;knows"),
        )]);
        let relayed = refused(&odd).unwrap();
        assert_eq!((relayed.kind(), relayed.nothing_sent()), (Kind::Internal, false));
        assert_eq!(crate::grpc::code(&relayed), Code::Unknown);
    }
}
