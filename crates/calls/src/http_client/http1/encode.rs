//! Writes a request: its head, and then its body as it comes (RFC 9112).
//!
//! The types of `http` allow no line break in a method, a target, a name or a value. The fields that frame the message are
//! never the caller's: they are written here, from the body that is sent.

use super::error::Http1Error;
use crate::{
    RareHeaders,
    http_client::{Field, ProxyRoute, Upload, read_budget::Share},
    http1_wire::{LINE_END, WriteQueue, list_items},
    marks,
};
use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue, Method, header, request::Parts, uri::PathAndQuery};
use http_body::Frame;
use std::task::{Context, Poll, ready};
use tokio::io::AsyncWrite;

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
    output: WriteQueue,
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
            output: WriteQueue::default(),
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
        let states_length = write_fields(&mut self.output, head, destination);
        for (name, value) in added {
            self.output.field(name.as_ref(), value.as_bytes());
        }
        self.rest = match upload.length() {
            Some(0) => {
                if states_length {
                    self.output.text(b"content-length: 0\r\n");
                }
                Rest::Nothing
            }
            Some(length) => {
                self.output.content_length(length);
                Rest::Length(length)
            }
            // Few servers would read it.
            None if head.method == Method::HEAD => Rest::Nothing,
            None => {
                self.output.text(b"transfer-encoding: chunked\r\n");
                Rest::Chunks { announced: announced_trailers(&head.headers) }
            }
        };
        self.output.text(LINE_END);

        match &upload {
            Upload::Whole(content) => {
                self.output.data(content);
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

        ready!(self.output.poll_flush(socket, cx))?;
        self.is_flushed = true;
        if self.is_upload_begun && self.is_done() {
            self.release();
        }
        Poll::Ready(Ok(()))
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
                self.output.data(data);
            }
            (Rest::Length(_), None) => return wrong_length("it is shorter than it has said"),
            // An empty chunk would end the body.
            (Rest::Chunks { .. }, Some(data)) if data.is_empty() => {}
            (Rest::Chunks { .. }, Some(data)) => {
                // The end goes into the same write, so that a server that responds at once has the whole request.
                let is_last = self.upload.is_end();
                self.output.chunk(data, is_last);
                if is_last {
                    self.rest = Rest::Nothing;
                }
            }
            (Rest::Chunks { announced }, None) => {
                self.output.text(b"0\r\n");
                for (name, value) in frame.iter().filter_map(Frame::trailers_ref).flatten() {
                    if announced.contains(name) {
                        self.output.field(name.as_ref(), value.as_bytes());
                    }
                }
                self.output.text(LINE_END);
                self.rest = Rest::Nothing;
            }
        }
        Ok(())
    }
}

/// Writes the request line, and all fields but those that frame the body. Returns whether the caller has stated a length.
fn write_fields(output: &mut WriteQueue, head: &Parts, destination: Destination<'_>) -> bool {
    output.text(head.method.as_str().as_bytes());
    output.text(b" ");
    if destination.proxy.is_some() {
        output.text(b"http://");
        output.text(destination.authority.as_bytes());
    }
    let target = head.uri.path_and_query().map_or("/", PathAndQuery::as_str);
    if target.starts_with('?') {
        output.text(b"/");
    }
    output.text(target.as_bytes());
    output.text(b" HTTP/1.1\r\n");

    let host = head.headers.get_rare(&GATEWAY).unwrap_or(destination.authority);
    output.field(b"host", host.as_bytes());
    let login = destination.proxy.and_then(ProxyRoute::login);
    if let Some(login) = login {
        output.field(b"proxy-authorization", login.as_bytes());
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
                output.extend_field(b"; ", value.as_bytes());
            }
            _ => output.field(name.as_ref(), value.as_bytes()),
        }
    }
    states_length
}

fn announced_trailers(headers: &HeaderMap) -> Vec<HeaderName> {
    let lists = headers.get_all(header::TRAILER).into_iter();
    let names = lists.flat_map(|list| list_items(list.as_bytes()));
    let names = names.filter_map(|name| HeaderName::from_bytes(name).ok());
    names.filter(|name| !NO_TRAILERS.contains(name)).collect()
}
