//! The gRPC status of a call that got no response.

use crate::{
    Body, CallError,
    grpc_wire::{Code, refusal},
};
use http::Response;

/// The gRPC status code for a call that got no response.
#[must_use]
pub fn code(error: &CallError) -> Code {
    match error {
        CallError::NotFound { .. } => Code::NotFound,
        CallError::NoEndpoint { .. } | CallError::NoRouteToPeer { .. } => Code::FailedPrecondition,
        CallError::BadTarget { .. } | CallError::NoTenant { .. } | CallError::BadPath(_) => {
            Code::InvalidArgument
        }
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
        CallError::Tried { source, .. } | CallError::AlreadySent(source) => code(source),
        CallError::Shared(error) => code(error),
    }
}

/// The trailers-only response for `error`, with its retry headers.
#[must_use]
pub fn refused(error: &CallError) -> Response<Body> {
    let mut response = refusal(code(error), &error.to_string());
    for (name, value) in error.advice() {
        response.headers_mut().insert(name, value);
    }
    response
}
