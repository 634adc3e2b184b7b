//! [`PolicyError`]: why a `RoutePolicy` cannot be compiled.

use crate::{client::BadNetwork, headers::HeaderError};
use outrigger_calls::BoxError;
use outrigger_server::middleware::SetupError;

#[derive(Debug, thiserror::Error)]
pub(crate) enum PolicyError {
    #[error(transparent)]
    Header(#[from] HeaderError),
    #[error(transparent)]
    Address(#[from] BadNetwork),
    /// The URL of `externalAuth` is invalid.
    #[error("{0}")]
    Url(BoxError),
    /// The middleware behind `jwt` or `allow` refuses its settings.
    #[error("{0}")]
    Middleware(SetupError),
    /// The document of `openapi` cannot be loaded.
    #[error("{0}")]
    Contract(outrigger_contracts::DocumentError),
    /// The file of `grpcJson` cannot be loaded.
    #[error("{0}")]
    Proto(outrigger_transcoding::LoadError),
}
