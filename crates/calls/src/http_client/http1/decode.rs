//! Reads responses from the bytes that have arrived (RFC 9112). It does no I/O, and `httparse` does the parsing.
//!
//! Where one response ends decides where the next begins, which belongs to another caller. So whatever is ambiguous is an error,
//! or at least ends the connection.

use super::error::Http1Error;
use crate::http1_wire::{LINE_END, decimal, header_name, list_items};
use bytes::{Buf, Bytes, BytesMut};
use http::{HeaderMap, HeaderName, HeaderValue, Response, StatusCode, header};
use http_body::Frame;
use httparse::{Header, ParserConfig, Status};
use hyper::ext::ReasonPhrase;
use std::mem::MaybeUninit;

/// The limits of a response head: header fields, and bytes.
const HEADERS_MAX: usize = 128;
const HEAD_BYTES_MAX: usize = 64 * 1024;
/// The limit of all trailers, and of the line that begins a chunk.
const TRAILER_BYTES_MAX: usize = 16 * 1024;

/// What comes next in the body of a response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum BodyState {
    /// So many bytes, and at least one.
    Length(u64),
    /// Everything until the server closes the connection.
    UntilClose,
    ChunkSize,
    /// The rest of a chunk.
    Chunk(u64),
    /// The line end after a chunk.
    ChunkEnd,
    Trailers,
    Ended,
}

/// The final response to a request.
#[derive(Debug)]
pub(super) struct Head {
    pub(super) response: Response<()>,
    pub(super) body: BodyState,
    /// Whether the connection can take another request after the body.
    pub(super) is_persistent: bool,
}

/// What the headers say about the end of the message and of the connection.
#[derive(Default)]
struct Framing {
    /// Whether the last transfer coding is `chunked`; `None` without any.
    is_chunked: Option<bool>,
    length: Option<u64>,
    has_invalid_length: bool,
    says_close: bool,
    says_keep_alive: bool,
}

impl Framing {
    fn note(&mut self, name: &HeaderName, value: &[u8]) {
        let items = || list_items(value);
        if name == header::CONTENT_LENGTH {
            // It may be repeated, if always with the same number.
            for length in items().map(decimal) {
                self.has_invalid_length |=
                    length.is_none() || self.length.is_some_and(|first| Some(first) != length);
                self.length = length;
            }
        } else if name == header::CONNECTION {
            for option in items() {
                self.says_close |= option.eq_ignore_ascii_case(b"close");
                self.says_keep_alive |= option.eq_ignore_ascii_case(b"keep-alive");
            }
        } else if name == header::TRANSFER_ENCODING {
            let last = items().next_back().unwrap_or_default();
            self.is_chunked = Some(value.is_ascii() && last.eq_ignore_ascii_case(b"chunked"));
        }
    }

    /// Section 6.3, for a response that may have a body.
    fn body(&self, is_http_10: bool) -> Result<BodyState, Http1Error> {
        match (self.is_chunked, self.length) {
            (Some(_), _) if is_http_10 => {
                Err(Http1Error::Invalid("HTTP/1.0 has no Transfer-Encoding"))
            }
            (Some(true), _) => Ok(BodyState::ChunkSize),
            (None, _) if self.has_invalid_length => {
                Err(Http1Error::Invalid("invalid Content-Length"))
            }
            (None, Some(0)) => Ok(BodyState::Ended),
            (None, Some(length)) => Ok(BodyState::Length(length)),
            (Some(false), _) | (None, None) => Ok(BodyState::UntilClose),
        }
    }

    fn is_persistent(&self, is_http_10: bool) -> bool {
        // With both, something on the way may have seen another end.
        let is_ambiguous =
            self.is_chunked.is_some() && (self.length.is_some() || self.has_invalid_length);
        !self.says_close && !is_ambiguous && (self.says_keep_alive || !is_http_10)
    }
}

/// Takes the head of the final response from `input`, and skips interim ones. `None` until all of it has arrived.
pub(super) fn head(input: &mut BytesMut, is_for_head: bool) -> Result<Option<Head>, Http1Error> {
    while !input.is_empty() {
        let mut room = [const { MaybeUninit::uninit() }; HEADERS_MAX];
        let mut parsed = httparse::Response::new(&mut []);
        let allowed = &input[..input.len().min(HEAD_BYTES_MAX)];
        let length = match ParserConfig::default().parse_response_with_uninit_headers(
            &mut parsed,
            allowed,
            &mut room,
        )? {
            Status::Complete(length) => length,
            Status::Partial if allowed.len() == HEAD_BYTES_MAX => {
                return Err(Http1Error::TooLarge("a head"));
            }
            Status::Partial => break,
        };
        let status = parsed.code.and_then(|code| StatusCode::from_u16(code).ok());
        let status = status.ok_or(Http1Error::Invalid("invalid status"))?;
        let is_upgrade = status == StatusCode::SWITCHING_PROTOCOLS;
        if status.is_informational() && !is_upgrade {
            input.advance(length);
            continue;
        }

        let mut response = Response::new(());
        let mut framing = Framing::default();
        *response.status_mut() = status;
        *response.headers_mut() = header_map(&input[..length], parsed.headers, &mut framing)?;
        if framing.is_chunked.is_some() {
            // The coding decides where the body ends, so a length must not be passed on (RFC 9112, section 6.3).
            response.headers_mut().remove(header::CONTENT_LENGTH);
        }
        if let Some(reason) = parsed.reason
            && Some(reason) != status.canonical_reason()
            && let Ok(reason) = ReasonPhrase::try_from(reason.as_bytes())
        {
            response.extensions_mut().insert(reason);
        }

        let is_http_10 = parsed.version == Some(0);
        let has_no_body = is_for_head
            || is_upgrade
            || matches!(status, StatusCode::NO_CONTENT | StatusCode::NOT_MODIFIED);
        let body = if has_no_body { BodyState::Ended } else { framing.body(is_http_10)? };
        let is_persistent =
            framing.is_persistent(is_http_10) && !is_upgrade && body != BodyState::UntilClose;
        input.advance(length);
        return Ok(Some(Head { response, body, is_persistent }));
    }
    Ok(None)
}

/// Room for the fields that are added to a response, and to the next request, for which a listener reuses the map. Growing costs ten times as much.
const SPARE_FIELDS: usize = 8;

/// The `fields` that were parsed from `text`.
fn header_map(
    text: &[u8],
    fields: &[Header<'_>],
    framing: &mut Framing,
) -> Result<HeaderMap, Http1Error> {
    // The values share one copy, so that a response that is kept does not keep the connection's buffer.
    let shared = Bytes::copy_from_slice(text);
    let mut headers = HeaderMap::with_capacity(fields.len() + SPARE_FIELDS);
    for field in fields {
        let name = header_name(field.name).ok_or(httparse::Error::HeaderName)?;
        let value = match field.value.len() {
            0 => Bytes::new(),
            length => {
                let start = field.value.as_ptr().addr() - text.as_ptr().addr();
                shared.slice(start..start + length)
            }
        };
        let value =
            HeaderValue::from_maybe_shared(value).map_err(|_| httparse::Error::HeaderValue)?;
        framing.note(&name, field.value);
        headers.append(name, value);
    }
    Ok(headers)
}

impl BodyState {
    /// Takes the next frame from `input`. `None` if the body has ended, or more must be read first.
    pub(super) fn frame(
        &mut self,
        input: &mut BytesMut,
    ) -> Result<Option<Frame<Bytes>>, Http1Error> {
        while !input.is_empty() {
            match *self {
                Self::Ended => break,
                Self::UntilClose => return Ok(Some(Frame::data(input.split().freeze()))),
                Self::Length(left) => {
                    return Ok(Some(self.data(input, left, Self::Length, Self::Ended)));
                }
                Self::Chunk(left) => {
                    return Ok(Some(self.data(input, left, Self::Chunk, Self::ChunkEnd)));
                }
                Self::ChunkEnd if input.starts_with(LINE_END) => {
                    input.advance(LINE_END.len());
                    *self = Self::ChunkSize;
                }
                Self::ChunkEnd if LINE_END.starts_with(input) => break,
                Self::ChunkEnd => {
                    return Err(Http1Error::Invalid("a chunk is longer than its size"));
                }
                Self::ChunkSize => match chunk_size(input)? {
                    Some(0) => *self = Self::Trailers,
                    Some(size) => *self = Self::Chunk(size),
                    None => break,
                },
                Self::Trailers => {
                    let Some(trailers) = trailers(input)? else { break };
                    *self = Self::Ended;
                    if !trailers.is_empty() {
                        return Ok(Some(Frame::trailers(trailers)));
                    }
                }
            }
        }
        Ok(None)
    }

    /// Takes up to `left` bytes. The state becomes `after` if that was all of them.
    fn data(
        &mut self,
        input: &mut BytesMut,
        left: u64,
        rest: fn(u64) -> Self,
        after: Self,
    ) -> Frame<Bytes> {
        let taken = usize::try_from(left).map_or(input.len(), |left| left.min(input.len()));
        let left = left - taken as u64;
        *self = if left == 0 { after } else { rest(left) };
        Frame::data(input.split_to(taken).freeze())
    }

    /// The server has closed the connection.
    pub(super) fn close(&mut self) -> Result<(), Http1Error> {
        if !matches!(self, Self::UntilClose | Self::Ended) {
            return Err(Http1Error::Closed);
        }
        *self = Self::Ended;
        Ok(())
    }

    /// The bytes that have yet to come, if that is known.
    pub(super) fn left(self) -> Option<u64> {
        match self {
            Self::Length(left) => Some(left),
            Self::Ended => Some(0),
            _ => None,
        }
    }
}

fn chunk_size(input: &mut BytesMut) -> Result<Option<u64>, Http1Error> {
    const INVALID: Http1Error = Http1Error::Invalid("invalid size of a chunk");
    let allowed = &input[..input.len().min(TRAILER_BYTES_MAX)];
    // httparse would take a line without digits for zero, and a bare line feed for a part of an extension.
    if !allowed.first().is_some_and(u8::is_ascii_hexdigit) {
        return Err(INVALID);
    }
    let Some(line_feed) = allowed.iter().position(|byte| *byte == b'\n') else {
        if allowed.len() == TRAILER_BYTES_MAX {
            return Err(Http1Error::TooLarge("an extension of a chunk"));
        }
        return Ok(None);
    };

    let Ok(Status::Complete((length, size))) = httparse::parse_chunk_size(&allowed[..=line_feed])
    else {
        return Err(INVALID);
    };
    input.advance(length);
    Ok(Some(size))
}

fn trailers(input: &mut BytesMut) -> Result<Option<HeaderMap>, Http1Error> {
    if input.starts_with(LINE_END) {
        input.advance(LINE_END.len());
        return Ok(Some(HeaderMap::new()));
    }

    let allowed = &input[..input.len().min(TRAILER_BYTES_MAX)];
    let mut room = [httparse::EMPTY_HEADER; HEADERS_MAX];
    let (length, fields) = match httparse::parse_headers(allowed, &mut room)? {
        Status::Complete(parsed) => parsed,
        Status::Partial if allowed.len() == TRAILER_BYTES_MAX => {
            return Err(Http1Error::TooLarge("trailers"));
        }
        Status::Partial => return Ok(None),
    };

    // Unlike a head, a chunked body has no bare line feeds.
    let text = &allowed[..length];
    if text.split_inclusive(|byte| *byte == b'\n').any(|line| !line.ends_with(LINE_END)) {
        return Err(httparse::Error::NewLine.into());
    }
    let trailers = header_map(text, fields, &mut Framing::default())?;
    input.advance(length);
    Ok(Some(trailers))
}
