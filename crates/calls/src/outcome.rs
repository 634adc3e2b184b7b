//! The class of a response, and the result of a call that a policy has run.

use crate::{Body, CallError, Phase, grpc_wire, marks::RETRY};
use http::{HeaderValue, Response};
use outrigger_resilience::{Called, Class, GaveUp, Policy, Pushback, reason::RATE_LIMITED};

/// The protocol of a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CallKind {
    Http,
    Grpc,
}

/// Classifies a response; there is one such function for each protocol.
pub(crate) type Classify = fn(&Response<Body>) -> Class;

/// Classifies a response by its HTTP status.
pub(crate) fn http_class(response: &Response<Body>) -> Class {
    match response.status().as_u16() {
        200..=399 => Class::Success,
        409 if is_in_progress(response) => Class::Http(503),
        status => Class::Http(status),
    }
}

/// Whether an earlier attempt with the same idempotency key is still being handled, so that a later one gets its response.
fn is_in_progress(response: &Response<Body>) -> bool {
    response.headers().get(crate::IDEMPOTENCY).is_some_and(|value| value == "in-progress")
}

/// Classifies a response by its gRPC status. A trailers-only response has it in the headers, in time for a retry.
pub(crate) fn grpc_class(response: &Response<Body>) -> Class {
    let status =
        response.headers().get(grpc_wire::GRPC_STATUS).and_then(|value| value.to_str().ok());
    match status.map(str::parse::<u16>) {
        None | Some(Ok(0)) if response.status().is_success() => Class::Success,
        Some(Ok(_)) if is_in_progress(response) => Class::Grpc(grpc_wire::Code::Unavailable as u16),
        Some(Ok(code)) => Class::Grpc(code),
        _ => Class::Http(response.status().as_u16()),
    }
}

/// Converts the outcome of the policy stack into the result of a call to `target`.
pub(crate) fn final_result(
    policy: &Policy,
    called: Called<Result<Response<Body>, CallError>>,
    target: &str,
) -> Result<Response<Body>, CallError> {
    let Called { result, attempts, pushback, .. } = called;
    let result = result.unwrap_or_else(|why| Err(gave_up(policy, target, why)));
    // If retries are exhausted, mark the result, so that upstream hops do not retry.
    if pushback != Pushback::No || attempts == 0 {
        return result;
    }

    match result {
        Ok(mut response) => {
            response.headers_mut().insert(RETRY, HeaderValue::from_static("no"));
            Ok(response)
        }
        Err(error) => Err(CallError::Tried { attempts, source: Box::new(error) }),
    }
}

fn gave_up(policy: &Policy, target: &str, why: GaveUp) -> CallError {
    let target = target.to_owned();
    let waiting_for = match why {
        GaveUp::Open(open) => return CallError::BreakerOpen { target, open },
        GaveUp::NotAdmitted { reason, retry_after } => {
            let quota = if reason == RATE_LIMITED { policy.rate } else { None };
            return CallError::NotAdmitted { target, reason, retry_after, quota };
        }
        GaveUp::DeadlinePassed { attempts: 0 } => Phase::Start,
        GaveUp::TimedOut { .. } | GaveUp::DeadlinePassed { .. } => Phase::Answer,
    };
    CallError::Timeout { target, waiting_for }
}
