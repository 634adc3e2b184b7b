//! An operator's request and its response, as they pass between processes.

use crate::{
    errors::{Fault, catalogue},
    reply::Reply,
};
use bytes::Bytes;
use http::StatusCode;
use outrigger_calls::body;
use std::io;

/// The maximum size of a request or a response that is passed on.
pub const FORWARDED_BYTES_MAX: usize = 64 * 1024 * 1024;

/// A request, as it is sent to another process.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct ForwardedRequest {
    /// The [storage name](crate::storage_name) of the app; empty for any app of the process.
    #[prost(string, tag = "1")]
    pub app: String,
    /// The HTTP method.
    #[prost(string, tag = "2")]
    pub method: String,
    /// The path and query.
    #[prost(string, tag = "3")]
    pub uri: String,
    /// The JSON body.
    #[prost(bytes = "bytes", tag = "4")]
    pub body: Bytes,
}

/// The response to a [`ForwardedRequest`].
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct ForwardedResponse {
    /// The HTTP status.
    #[prost(uint32, tag = "1")]
    pub status: u32,
    /// The JSON body.
    #[prost(bytes = "bytes", tag = "2")]
    pub body: Bytes,
}

impl ForwardedResponse {
    /// The status; 502 if the number is none.
    #[must_use]
    pub fn status_code(&self) -> StatusCode {
        let status =
            u16::try_from(self.status).ok().and_then(|code| StatusCode::from_u16(code).ok());
        status.unwrap_or(StatusCode::BAD_GATEWAY)
    }

    pub(crate) async fn of(mut reply: Reply) -> Self {
        let status = reply.status().as_u16().into();
        let content = std::mem::replace(reply.body_mut(), body::empty());
        match body::collect(content, FORWARDED_BYTES_MAX).await {
            Ok(body) => Self { status, body },
            Err(error) => {
                Self::refusal(&Fault::new(&catalogue::MALFORMED_RESPONSE, error.to_string()))
            }
        }
    }

    pub(crate) fn refusal(fault: &Fault) -> Self {
        Self { status: fault.http().as_u16().into(), body: fault.to_json().to_string().into() }
    }
}

/// Why another process gave no response.
#[derive(Debug, thiserror::Error)]
pub enum ForwardError {
    /// It has not received the request.
    #[error(transparent)]
    NotSent(io::Error),
    /// It may have acted on the request.
    #[error("{0}; the outcome is unknown")]
    Unanswered(io::Error),
}
