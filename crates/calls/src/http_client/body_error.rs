//! Errors of a response body after its headers have arrived.

use super::idle_timeout::TimedOut;
use crate::{BoxError, grpc_wire::Code};
use std::time::Duration;

/// Why a response body ended early. The body's boxed error downcasts to this.
#[derive(Debug, thiserror::Error)]
pub enum BodyError {
    /// The idle timeout expired.
    #[error("nothing came from {target} for {idle:?}")]
    Stalled {
        /// The callee.
        target: String,
        /// The idle timeout.
        idle: Duration,
    },
    /// The call's deadline passed.
    #[error("the call to {target} exceeded its time limit")]
    OutOfTime {
        /// The callee.
        target: String,
    },
    /// The callee reset the HTTP/2 stream.
    #[error("{target} reset the stream: {reason}")]
    Reset {
        /// The callee.
        target: String,
        /// The error code of the reset.
        reason: h2::Reason,
    },
    /// The connection broke, or the data was not valid HTTP.
    #[error("the connection to {target} broke: {source}")]
    Broken {
        /// The callee.
        target: String,
        /// The underlying error.
        source: BoxError,
    },
}

impl BodyError {
    pub(super) fn timed_out(target: &str, reason: TimedOut) -> Self {
        let target = target.to_owned();
        match reason {
            TimedOut::Idle(idle) => Self::Stalled { target, idle },
            TimedOut::Deadline => Self::OutOfTime { target },
        }
    }

    pub(super) fn from_h2(target: &str, error: h2::Error) -> Self {
        let target = target.to_owned();
        match error.reason() {
            Some(reason) if error.is_reset() => Self::Reset { target, reason },
            _ => Self::Broken { target, source: error.into() },
        }
    }
}

/// The gRPC status code for a body's error.
pub(crate) fn grpc_code(error: &BoxError) -> Code {
    match error.downcast_ref::<BodyError>() {
        Some(BodyError::Stalled { .. } | BodyError::OutOfTime { .. }) => Code::DeadlineExceeded,
        Some(BodyError::Broken { .. }) => Code::Unavailable,
        // As the gRPC specification maps HTTP/2 errors.
        Some(BodyError::Reset { reason, .. }) => match *reason {
            h2::Reason::CANCEL => Code::Cancelled,
            h2::Reason::REFUSED_STREAM => Code::Unavailable,
            h2::Reason::ENHANCE_YOUR_CALM => Code::ResourceExhausted,
            h2::Reason::INADEQUATE_SECURITY => Code::PermissionDenied,
            _ => Code::Internal,
        },
        None => Code::Unknown,
    }
}
