//! Announces the end of an HTTP/1.1 connection whose response begins before its request has been read (RFC 9110, 10.1.1).
//!
//! hyper closes such a connection, but decides so only after it has written the response's head. A client whose upload fitted
//! into the buffers on the way would reuse the connection, and lose its next request.

use super::fast_path::Handler;
use bytes::Bytes;
use futures_util::FutureExt;
use http::{HeaderValue, Request, Response, Version, header::CONNECTION};
use http_body::{Body as _, Frame, SizeHint};
use hyper::body::Incoming;
use outrigger_calls::{Body, body};
use std::{
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    task::{Context, Poll, ready},
};

/// A body up to this size normally arrives with its head. hyper then skips it and keeps the connection, which spares a client
/// that is being rate-limited a new connection for each refusal.
const SKIPPED_BYTES_MAX: u64 = 4 * 1024;

/// Answers `request` with `handler`, and adds `Connection: close` to an early response.
pub(super) fn announcing_close(
    request: Request<Incoming>,
    handler: &Handler,
) -> impl Future<Output = Response<Body>> + use<> {
    let length = request.size_hint().exact();
    let is_small = length.is_some_and(|bytes| bytes <= SKIPPED_BYTES_MAX);
    let is_watched = request.version() == Version::HTTP_11 && !is_small;
    let is_read = is_watched.then(Arc::<AtomicBool>::default);
    let request = request.map(|body| {
        // An empty body needs no allocation.
        if length == Some(0) && body.is_end_stream() {
            body::empty()
        } else {
            body::streamed(Watched { body, is_read: is_read.clone() })
        }
    });
    handler(request).map(|mut response| {
        if is_read.is_some_and(|is_read| !is_read.load(Ordering::Acquire)) {
            announce_close(&mut response);
        }
        response
    })
}

/// Makes `response` the last of its connection, unless it is an upgrade, which has a value of its own.
pub(super) fn announce_close(response: &mut Response<Body>) {
    response.headers_mut().entry(CONNECTION).or_insert(HeaderValue::from_static("close"));
}

/// A request body that tells when it has been read to its end.
struct Watched {
    body: Incoming,
    is_read: Option<Arc<AtomicBool>>,
}

impl http_body::Body for Watched {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<hyper::Result<Frame<Bytes>>>> {
        let frame = ready!(Pin::new(&mut self.body).poll_frame(cx));
        if let Some(is_read) = &self.is_read
            && (frame.is_none() || self.body.is_end_stream())
        {
            is_read.store(true, Ordering::Release);
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
