//! Why an exchange over HTTP/1.1 has failed.

use crate::{BoxError, http_client::idle_timeout::TimedOut};
use std::io;

#[derive(Debug, thiserror::Error)]
pub(in crate::http_client) enum Http1Error {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("connection closed before message completed")]
    Closed,
    /// The server has sent something before the request, such as a 408 for an idle connection.
    #[error("it sent data that nobody had asked for")]
    Unsolicited,
    #[error("the response is not valid HTTP: {0}")]
    Syntax(#[from] httparse::Error),
    #[error("the response is not valid HTTP: {0}")]
    Invalid(&'static str),
    #[error("the response has too large {0}")]
    TooLarge(&'static str),
    #[error("it timed out")]
    TimedOut(TimedOut),
    /// The body of the request has failed.
    #[error("the request body ended early: {0}")]
    Upload(BoxError),
}

impl Http1Error {
    /// Whether the server has closed the connection without reading all that it was sent.
    pub(in crate::http_client) fn is_reset(&self) -> bool {
        let Self::Io(error) = self else { return false };
        matches!(error.kind(), io::ErrorKind::ConnectionReset | io::ErrorKind::BrokenPipe)
    }
}
