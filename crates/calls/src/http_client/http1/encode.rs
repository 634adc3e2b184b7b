//! Writes a request: its head, and then its body as it comes (RFC 9112).
//!
//! The types of `http` allow no line break in a method, a target, a name or a value. The fields that frame the message are
//! never the caller's: they are written here, from the body that is sent.

use super::error::Http1Error;
use crate::{
    RareHeaders,
    http_client::{Field, ProxyRoute, Upload, read_budget::Share},
    marks,
};
use bytes::{Buf, Bytes};
use http::{HeaderMap, HeaderName, HeaderValue, Method, header, request::Parts, uri::PathAndQuery};
use http_body::Frame;
use std::{
    io::{self, IoSlice, Write},
    pin::Pin,
    task::{Context, Poll, ready},
};
use tokio::io::AsyncWrite;

/// Up to this size, data is copied behind what precedes it, since the kernel takes one piece more cheaply than several.
const COPIED_BYTES_MAX: usize = 2 << 10;
/// A larger buffer is not kept for the next request.
const KEPT_BYTES_MAX: usize = 8 << 10;
const LINE_END: &[u8] = b"\r\n";

/// These mean something only in a head (RFC 9110, section 6.5.1).
static NO_TRAILERS: [HeaderName; 12] = [
    header::AUTHORIZATION,
    header::CACHE_CONTROL,
    header::CONTENT_ENCODING,
    header::CONTENT_LENGTH,
    header::CONTENT_RANGE,
    header::CONTENT_TYPE,
    header::HOST,
    header::MAX_FORWARDS,
    header::SET_COOKIE,
    header::TE,
    header::TRAILER,
    header::TRANSFER_ENCODING,
];
static GATEWAY: HeaderName = marks::GATEWAY;

/// Where a request goes.
#[derive(Clone, Copy)]
pub(in crate::http_client) struct Destination<'a> {
    pub(in crate::http_client) authority: &'a HeaderValue,
    /// The proxy that forwards it there.
    pub(in crate::http_client) proxy: Option<&'a ProxyRoute>,
}

/// The part of a body that has not been taken from it yet.
#[derive(Debug)]
enum Rest {
    /// So many bytes, and at least one.
    Length(u64),
    /// Chunks, and then the trailers that the head has announced.
    Chunks {
        announced: Vec<HeaderName>,
    },
    Nothing,
}

/// The request that is being written on a connection.
#[derive(Debug)]
pub(super) struct Sender {
    /// What is to be written next: `text` from `written` on, then `data`, then `suffix`.
    text: Vec<u8>,
    written: usize,
    data: Bytes,
    suffix: &'static [u8],
    /// Whether the socket has taken all of that.
    is_flushed: bool,
    rest: Rest,
    upload: Upload,
    /// Whether a frame has been asked of a streamed `upload`.
    is_upload_begun: bool,
    share: Option<Share>,
}

impl Sender {
    pub(super) fn new() -> Self {
        Self {
            text: Vec::new(),
            written: 0,
            data: Bytes::new(),
            suffix: b"",
            is_flushed: true,
            rest: Rest::Nothing,
            upload: Upload::Gone,
            is_upload_begun: false,
            share: None,
        }
    }

    /// Queues a request, with the `added` fields after those of its head. The last one must be [done](Self::is_done).
    pub(super) fn begin(
        &mut self,
        head: &Parts,
        added: &[Field],
        upload: Upload,
        destination: Destination<'_>,
    ) {
        let states_length = write_fields(&mut self.text, head, destination);
        for (name, value) in added {
            write_field(&mut self.text, name.as_ref(), value.as_bytes());
        }
        self.rest = match upload.length() {
            Some(0) => {
                if states_length {
                    self.text.extend_from_slice(b"content-length: 0\r\n");
                }
                Rest::Nothing
            }
            Some(length) => {
                write_field(
                    &mut self.text,
                    b"content-length",
                    itoa::Buffer::new().format(length).as_bytes(),
                );
                Rest::Length(length)
            }
            // Few servers would read it.
            None if head.method == Method::HEAD => Rest::Nothing,
            None => {
                self.text.extend_from_slice(b"transfer-encoding: chunked\r\n");
                Rest::Chunks { announced: announced_trailers(&head.headers) }
            }
        };
        self.text.extend_from_slice(LINE_END);

        match &upload {
            Upload::Whole(content) => {
                self.queue_data(content, b"");
                self.rest = Rest::Nothing;
            }
            Upload::Stream { .. } => self.share = Some(Share::take()),
            Upload::Empty | Upload::Gone => {}
        }
        self.upload = upload;
        self.is_upload_begun = false;
        self.is_flushed = false;
    }

    /// Whether the whole request has been written.
    pub(super) fn is_done(&self) -> bool {
        self.is_flushed && matches!(self.rest, Rest::Nothing)
    }

    /// Takes the body back, if all of it is still there.
    pub(super) fn take_upload(&mut self) -> Upload {
        let upload = std::mem::replace(&mut self.upload, Upload::Gone);
        if self.is_upload_begun { Upload::Gone } else { upload }
    }

    /// Lets go of a request that is done.
    pub(super) fn release(&mut self) {
        self.upload = Upload::Gone;
        self.share = None;
        if self.text.capacity() > KEPT_BYTES_MAX {
            self.text = Vec::new();
        }
    }

    /// Writes what is queued, or else the next frame of the body. The request must not be [done](Self::is_done).
    pub(super) fn poll_step(
        &mut self,
        socket: &mut (impl AsyncWrite + Unpin),
        cx: &mut Context<'_>,
    ) -> Poll<Result<(), Http1Error>> {
        if self.is_flushed {
            self.is_upload_begun = true;
            let frame =
                ready!(self.upload.poll_frame(cx)).transpose().map_err(Http1Error::Upload)?;
            self.queue_frame(frame)?;
            self.is_flushed = false;
        }

        while self.written < self.text.len() || !self.data.is_empty() || !self.suffix.is_empty() {
            let text = &self.text[self.written..];
            let count = if self.data.is_empty() && self.suffix.is_empty() {
                ready!(Pin::new(&mut *socket).poll_write(cx, text))?
            } else {
                let pieces = [text, &self.data, self.suffix].map(IoSlice::new);
                ready!(Pin::new(&mut *socket).poll_write_vectored(cx, &pieces))?
            };
            if count == 0 {
                return Poll::Ready(Err(io::Error::from(io::ErrorKind::WriteZero).into()));
            }
            self.advance(count);
        }

        ready!(Pin::new(socket).poll_flush(cx))?;
        self.text.clear();
        self.written = 0;
        // Even an empty rest would keep the buffer that the data has come in.
        self.data = Bytes::new();
        self.is_flushed = true;
        if self.is_upload_begun && self.is_done() {
            self.release();
        }
        Poll::Ready(Ok(()))
    }

    fn advance(&mut self, count: usize) {
        let of_text = count.min(self.text.len() - self.written);
        let of_data = (count - of_text).min(self.data.len());
        self.written += of_text;
        self.data.advance(of_data);
        self.suffix = &self.suffix[count - of_text - of_data..];
    }

    /// `None` is the end of the body.
    fn queue_frame(&mut self, frame: Option<Frame<Bytes>>) -> Result<(), Http1Error> {
        let wrong_length = |how: &'static str| Err(Http1Error::Upload(how.into()));
        let data = frame.as_ref().and_then(Frame::data_ref);
        match (&self.rest, data) {
            (Rest::Nothing, _) => {}
            (Rest::Length(left), Some(data)) => {
                let Some(left) = left.checked_sub(data.len() as u64) else {
                    return wrong_length("it is longer than it has said");
                };
                self.rest = if left == 0 { Rest::Nothing } else { Rest::Length(left) };
                self.queue_data(data, b"");
            }
            (Rest::Length(_), None) => return wrong_length("it is shorter than it has said"),
            // An empty chunk would end the body.
            (Rest::Chunks { .. }, Some(data)) if data.is_empty() => {}
            (Rest::Chunks { .. }, Some(data)) => {
                write!(self.text, "{:X}\r\n", data.len())?;
                if self.upload.is_end() {
                    // In the same write, so that a server that responds at once has the whole request.
                    self.queue_data(data, b"\r\n0\r\n\r\n");
                    self.rest = Rest::Nothing;
                } else {
                    self.queue_data(data, LINE_END);
                }
            }
            (Rest::Chunks { announced }, None) => {
                self.text.extend_from_slice(b"0\r\n");
                for (name, value) in frame.iter().filter_map(Frame::trailers_ref).flatten() {
                    if announced.contains(name) {
                        write_field(&mut self.text, name.as_ref(), value.as_bytes());
                    }
                }
                self.text.extend_from_slice(LINE_END);
                self.rest = Rest::Nothing;
            }
        }
        Ok(())
    }

    fn queue_data(&mut self, data: &Bytes, suffix: &'static [u8]) {
        if data.len() <= COPIED_BYTES_MAX {
            self.text.extend_from_slice(data);
            self.text.extend_from_slice(suffix);
        } else {
            self.data = data.clone();
            self.suffix = suffix;
        }
    }
}

/// Writes the request line, and all fields but those that frame the body. Returns whether the caller has stated a length.
fn write_fields(text: &mut Vec<u8>, head: &Parts, destination: Destination<'_>) -> bool {
    text.extend_from_slice(head.method.as_str().as_bytes());
    text.push(b' ');
    if destination.proxy.is_some() {
        text.extend_from_slice(b"http://");
        text.extend_from_slice(destination.authority.as_bytes());
    }
    let target = head.uri.path_and_query().map_or("/", PathAndQuery::as_str);
    if target.starts_with('?') {
        text.push(b'/');
    }
    text.extend_from_slice(target.as_bytes());
    text.extend_from_slice(b" HTTP/1.1\r\n");

    let host = head.headers.get_rare(&GATEWAY).unwrap_or(destination.authority);
    write_field(text, b"host", host.as_bytes());
    let login = destination.proxy.and_then(ProxyRoute::login);
    if let Some(login) = login {
        write_field(text, b"proxy-authorization", login.as_bytes());
    }

    let mut states_length = false;
    let mut has_cookie = false;
    for (name, value) in &head.headers {
        match *name {
            header::HOST | header::TRANSFER_ENCODING => {}
            header::PROXY_AUTHORIZATION if login.is_some() => {}
            header::CONTENT_LENGTH => states_length = true,
            // Over HTTP/2 a browser sends each cookie as a field of its own, and HTTP/1.1 has one field for all (RFC 9113, 8.2.3).
            // The map has the values of one name in a row.
            header::COOKIE if std::mem::replace(&mut has_cookie, true) => {
                text.truncate(text.len() - LINE_END.len());
                text.extend_from_slice(b"; ");
                text.extend_from_slice(value.as_bytes());
                text.extend_from_slice(LINE_END);
            }
            _ => write_field(text, name.as_ref(), value.as_bytes()),
        }
    }
    states_length
}

#[inline]
fn write_field(text: &mut Vec<u8>, name: &[u8], value: &[u8]) {
    text.extend_from_slice(name);
    text.extend_from_slice(b": ");
    text.extend_from_slice(value);
    text.extend_from_slice(LINE_END);
}

fn announced_trailers(headers: &HeaderMap) -> Vec<HeaderName> {
    let lists = headers.get_all(header::TRAILER).into_iter();
    let names = lists.flat_map(|list| list.as_bytes().split(|byte| *byte == b','));
    let names = names.filter_map(|name| HeaderName::from_bytes(name.trim_ascii()).ok());
    names.filter(|name| !NO_TRAILERS.contains(name)).collect()
}
