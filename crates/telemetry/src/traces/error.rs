//! Why spans cannot be exported.

use http::StatusCode;
use opentelemetry_otlp::ExporterBuildError;
use opentelemetry_sdk::error::OTelSdkError;
use outrigger_calls::BoxError;
use outrigger_command::failure::{Exit, Failure};

/// Why a batch has not reached its collector. A URL in it has no secrets.
#[derive(Debug, thiserror::Error)]
pub(super) enum ExportError {
    #[error(transparent)]
    Exporter(#[from] ExporterBuildError),
    #[error(transparent)]
    OtlpGrpc(#[from] OTelSdkError),
    #[error("{url}: {error}")]
    OtlpHttp { url: String, error: OTelSdkError },
    #[error("{0}")]
    NoResponse(BoxError),
    #[error("{url} answered {status}")]
    Refused { url: String, status: StatusCode },
}

/// The refusal of a target whose address or headers are invalid.
pub(super) fn unusable(reason: impl ToString) -> Failure {
    Failure::new("OUTR-0026", Exit::Usage, "traces cannot be exported as configured")
        .why(reason.to_string())
}
