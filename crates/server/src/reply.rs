//! HTTP responses, and the functions that build them.

use crate::names;
use bytes::Bytes;
use futures_util::{Stream, StreamExt as _};
use http::{HeaderName, HeaderValue, Response, StatusCode, header};
use http_body::Frame;
use http_body_util::StreamBody;
use outrigger_calls::{Body, body, header_value};
use std::convert::Infallible;

/// An HTTP response.
pub type Reply = Response<Body>;

/// The error code of a response, in its extensions: for metrics and logs.
#[derive(Clone, Copy, Debug)]
pub struct ErrorCode(pub &'static str);

/// A 204 response.
pub fn empty() -> Reply {
    let mut reply = Response::new(body::empty());
    *reply.status_mut() = StatusCode::NO_CONTENT;
    reply
}

/// A response with this status and content.
pub fn reply(status: StatusCode, content_type: HeaderValue, content: Bytes) -> Reply {
    let whole = Whole::of(&content);
    let mut reply = Response::new(body::full(content));
    *reply.status_mut() = status;
    reply.headers_mut().insert(header::CONTENT_TYPE, content_type);
    if let Some(whole) = whole {
        reply.extensions_mut().insert(whole);
    }
    reply
}

/// A response whose content is sent as it is produced.
pub fn streamed(
    status: StatusCode,
    content_type: HeaderValue,
    chunks: impl Stream<Item = Bytes> + Send + 'static,
) -> Reply {
    let frames = chunks.map(|chunk| Ok::<_, Infallible>(Frame::data(chunk)));
    let mut reply = Response::new(body::streamed(StreamBody::new(frames)));
    *reply.status_mut() = status;
    reply.headers_mut().insert(header::CONTENT_TYPE, content_type);
    reply
}

/// Sets a header, unless `value` is not a valid header value.
pub fn set_header(reply: &mut Reply, name: HeaderName, value: &str) {
    if let Ok(value) = header_value(value) {
        reply.headers_mut().insert(name, value);
    }
}

/// A 200 response with this content. The content type defaults to JSON, as clients expect.
pub fn data(content: Bytes, content_type: Option<&str>) -> Reply {
    // The default needs no copy.
    let other_type = content_type.filter(|text| *text != names::JSON);
    let other_type = other_type.and_then(|text| header_value(text).ok());
    reply(StatusCode::OK, other_type.unwrap_or(HeaderValue::from_static(names::JSON)), content)
}

/// Smaller bodies are not counted: the number of connections bounds them.
pub(crate) const COUNTED_FROM: usize = 16 * 1024;

/// The content of a response, in its extensions, so that [`held`](crate::body_memory::held) can count it against the limit.
#[derive(Clone, Debug)]
pub(crate) struct Whole(pub(crate) Bytes);

impl Whole {
    /// `None` for content that is too small to be counted.
    pub(crate) fn of(content: &Bytes) -> Option<Self> {
        (content.len() >= COUNTED_FROM).then(|| Self(content.clone()))
    }
}
