//! The names and values of headers, as resources write them.

use http::{HeaderName, HeaderValue};

/// Why a resource cannot name or set a header.
#[derive(Debug, thiserror::Error)]
pub(crate) enum HeaderError {
    #[error("{0:?} is no name of a header")]
    Name(String),
    #[error("{0:?} cannot be the value of a header")]
    Value(String),
    #[error("Host is changed with the filter URLRewrite")]
    Host,
    /// It says where a message or its connection ends.
    #[error("{0} cannot be changed")]
    Framing(String),
    #[error("only the runtime can set {0}")]
    OfRuntime(HeaderName),
}

pub(crate) fn header_name(name: &str) -> Result<HeaderName, HeaderError> {
    HeaderName::try_from(name).map_err(|_| HeaderError::Name(name.to_owned()))
}

pub(crate) fn header_value(text: &str) -> Result<HeaderValue, HeaderError> {
    outrigger_calls::header_value(text).map_err(|_| HeaderError::Value(text.to_owned()))
}
