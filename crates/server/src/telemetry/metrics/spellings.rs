//! Label values as dashboards and alerts that were written for Dapr query them.

use http::Method;
use tonic::Code;

/// The label for a method. The set is closed, because a client may send any word as a method.
pub(super) fn verb(method: &Method) -> &'static str {
    match method.as_str() {
        "GET" => "GET",
        "POST" => "POST",
        "PUT" => "PUT",
        "DELETE" => "DELETE",
        "PATCH" => "PATCH",
        "HEAD" => "HEAD",
        "OPTIONS" => "OPTIONS",
        _ => "other",
    }
}

/// The label for a gRPC status, as Go prints it.
pub(super) fn status_label(code: Code) -> &'static str {
    match code {
        Code::Ok => "OK",
        Code::Cancelled => "Canceled",
        Code::Unknown => "Unknown",
        Code::InvalidArgument => "InvalidArgument",
        Code::DeadlineExceeded => "DeadlineExceeded",
        Code::NotFound => "NotFound",
        Code::AlreadyExists => "AlreadyExists",
        Code::PermissionDenied => "PermissionDenied",
        Code::ResourceExhausted => "ResourceExhausted",
        Code::FailedPrecondition => "FailedPrecondition",
        Code::Aborted => "Aborted",
        Code::OutOfRange => "OutOfRange",
        Code::Unimplemented => "Unimplemented",
        Code::Internal => "Internal",
        Code::Unavailable => "Unavailable",
        Code::DataLoss => "DataLoss",
        Code::Unauthenticated => "Unauthenticated",
    }
}

/// The category of the error `code` of the API `api`.
pub(super) fn category(api: &'static str, code: &str) -> &'static str {
    let is_common = code.starts_with("ERR_MALFORMED_")
        || matches!(
            code,
            "ERR_INTERNAL" | "ERR_BAD_REQUEST" | "ERR_BODY_READ" | "ERR_API_UNIMPLEMENTED"
        );
    match api {
        _ if is_common => "common",
        "invoke" => "service-invocation",
        "publish" | "subscribe" => "pubsub",
        "bindings" => "binding",
        "secrets" => "secret",
        "workflows" => "workflow",
        "jobs" => "job",
        "actors" => "actor",
        "unlock" => "lock",
        "subtlecrypto" => "crypto",
        "healthz" => "health",
        "metadata" | "shutdown" | "grpc" => "common",
        other => other,
    }
}
