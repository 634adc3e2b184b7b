//! Writes the response to a plain request (RFC 9112).
//!
//! The types of `http` allow no line break in a reason, a name or a value. The fields that frame the message are written here,
//! and the body is held to them.

use crate::listener::date::Date;
use bytes::Bytes;
use http::{HeaderMap, StatusCode, header, response::Parts};
use http_body::Body as _;
use hyper::ext::ReasonPhrase;
use outrigger_calls::{
    Body,
    http1_wire::{LINE_END, WriteQueue, decimal, list_items},
};
use outrigger_kernel::World;

/// A response that cannot be sent. Its connection is closed.
#[derive(Debug, thiserror::Error)]
#[error("a response cannot be sent: {0}")]
pub(in crate::listener) struct InvalidResponse(&'static str);

/// How the client finds the end of the rest of a body.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Framing {
    /// So many bytes, and at least one.
    Length(u64),
    Chunked,
    Ended,
}

impl Framing {
    fn of_length(bytes: u64) -> Self {
        if bytes == 0 { Self::Ended } else { Self::Length(bytes) }
    }

    /// Queues the next data of the body, or with `None` its end. Returns the framing of the rest.
    pub(super) fn queue(
        self,
        output: &mut WriteQueue,
        data: Option<Bytes>,
    ) -> Result<Self, InvalidResponse> {
        match (self, data) {
            (Self::Length(left), Some(data)) => {
                let left = left.checked_sub(data.len() as u64);
                let left = left.ok_or(InvalidResponse("its body is longer than it has said"))?;
                output.data(&data);
                Ok(Self::of_length(left))
            }
            (Self::Length(_), None) => Err(InvalidResponse("its body is shorter than it has said")),
            (Self::Chunked, Some(data)) => {
                // An empty chunk would end the body.
                if !data.is_empty() {
                    output.chunk(&data, false);
                }
                Ok(Self::Chunked)
            }
            (Self::Chunked, None) => {
                output.text(b"0\r\n\r\n");
                Ok(Self::Ended)
            }
            (Self::Ended, _) => Ok(Self::Ended),
        }
    }
}

/// What the head of a response has announced.
pub(super) struct Announced {
    pub(super) framing: Framing,
    /// Whether the connection closes after this response.
    pub(super) is_last: bool,
}

/// Queues the head of the response with `body`.
pub(super) fn head(
    output: &mut WriteQueue,
    head: &Parts,
    body: &Body,
    must_close: bool,
    date: &mut Date,
    world: &dyn World,
) -> Result<Announced, InvalidResponse> {
    if head.status.is_informational() {
        return Err(InvalidResponse("its status is an interim one"));
    }
    status_line(output, head);

    let mut says_close = false;
    let mut has_date = false;
    for (name, value) in &head.headers {
        match *name {
            header::CONTENT_LENGTH | header::TRANSFER_ENCODING => continue,
            header::CONNECTION => {
                says_close |=
                    list_items(value.as_bytes()).any(|item| item.eq_ignore_ascii_case(b"close"));
            }
            header::DATE => has_date = true,
            _ => {}
        }
        output.field(name.as_ref(), value.as_bytes());
    }
    if must_close && !says_close {
        output.text(b"connection: close\r\n");
    }

    let framing = framing_field(output, head, body)?;
    if !has_date {
        output.text(date.line(world).as_bytes());
    }
    output.text(LINE_END);
    Ok(Announced { framing, is_last: must_close || says_close })
}

fn status_line(output: &mut WriteQueue, head: &Parts) {
    if head.extensions.is_empty() {
        match head.status {
            StatusCode::OK => return output.text(b"HTTP/1.1 200 OK\r\n"),
            StatusCode::NO_CONTENT => return output.text(b"HTTP/1.1 204 No Content\r\n"),
            _ => {}
        }
    }

    let canonical = head.status.canonical_reason().unwrap_or_default().as_bytes();
    output.text(b"HTTP/1.1 ");
    output.text(head.status.as_str().as_bytes());
    output.text(b" ");
    output.text(head.extensions.get().map_or(canonical, ReasonPhrase::as_bytes));
    output.text(LINE_END);
}

/// Queues the field that frames `body`.
fn framing_field(
    output: &mut WriteQueue,
    head: &Parts,
    body: &Body,
) -> Result<Framing, InvalidResponse> {
    if matches!(head.status, StatusCode::NO_CONTENT | StatusCode::NOT_MODIFIED) {
        return Ok(Framing::Ended);
    }

    let length = match body.size_hint().exact() {
        Some(length) => Some(length),
        None if body.is_end_stream() => Some(0),
        None => stated_length(&head.headers)?,
    };
    let Some(length) = length else {
        output.text(b"transfer-encoding: chunked\r\n");
        return Ok(Framing::Chunked);
    };
    output.content_length(length);
    Ok(Framing::of_length(length))
}

/// The length that the handler has stated for a body that does not know its own.
fn stated_length(headers: &HeaderMap) -> Result<Option<u64>, InvalidResponse> {
    let mut lengths = headers.get_all(header::CONTENT_LENGTH).iter();
    let Some(first) = lengths.next() else { return Ok(None) };
    match decimal(first.as_bytes()) {
        Some(length) if lengths.all(|other| other == first) => Ok(Some(length)),
        _ => Err(InvalidResponse("its Content-Length is invalid")),
    }
}
