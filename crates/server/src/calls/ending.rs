//! How a call has ended, in the words and statuses of metrics and traces.

use http::{HeaderMap, StatusCode};
use percent_encoding::percent_decode;
use tonic::Code;

/// The cause of the failure of a call that was cancelled.
pub(super) const CALLER_LEFT: &str = "the caller stopped waiting for the response";

/// The gRPC status in `headers`, with its message.
pub(super) fn grpc_cause(headers: &HeaderMap) -> Option<String> {
    let code = Code::from_bytes(headers.get("grpc-status")?.as_bytes());
    let message = headers.get("grpc-message").map(|value| percent_decode(value.as_bytes()));
    let message =
        message.map(|decoded| format!(": {}", decoded.decode_utf8_lossy())).unwrap_or_default();
    Some(format!("gRPC status {code:?}{message}"))
}

/// What is known about the end of a call, besides its status.
#[derive(Debug)]
pub(super) enum Ending {
    /// There was no response.
    Failed { cause: String, nothing_sent: bool },
    /// The response is a substitute, as this value of its header says; the cause follows, if it is known.
    Degraded { how: String, is_switched_off: bool },
}

/// The status in metrics of a call whose caller has left, as nginx logs it.
pub(super) fn abandoned() -> StatusCode {
    StatusCode::from_u16(499).unwrap_or(StatusCode::REQUEST_TIMEOUT)
}

/// Whether a call with this status counts as failed.
pub(super) fn is_failure(status: StatusCode) -> bool {
    status.is_server_error() || status == StatusCode::TOO_MANY_REQUESTS
}
