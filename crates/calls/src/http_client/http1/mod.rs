//! One HTTP/1.1 connection: one exchange at a time, driven by the call that makes it.
//!
//! `encode` writes the request, and `decode` reads the response. Neither waits for the other, since a server may respond before it has
//! read the request. `docs/decisions/2026-12-23-connections-driven-by-the-call.md` says why this is not hyper's client.

mod decode;
mod encode;
mod error;
#[cfg(test)]
mod tests;

pub(super) use encode::Destination;
pub(super) use error::Http1Error;

use super::{
    Field, Upload,
    admission::Permit,
    http2::Lifetime,
    idle_timeout::IdleTimeout,
    read_budget::{READ_BYTES_MIN, read_bytes_max},
    stream::{CountedStream, Traffic},
};
use crate::Timeouts;
use bytes::{BufMut, Bytes, BytesMut};
use decode::BodyState;
use encode::Sender;
use http::{HeaderMap, Method, Response, request::Parts};
use http_body::Frame;
use outrigger_kernel::{Mono, World};
use std::{
    future::poll_fn,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
    time::Duration,
};
use tokio_util::io::poll_read_buf;

/// An HTTP/1.1 connection.
#[derive(Debug)]
pub(super) struct Http1Connection {
    socket: CountedStream,
    sender: Sender,
    /// What has been read and not yet decoded.
    input: BytesMut,
    /// The size of the next read. It follows what the server sends, so that a quiet stream has a small buffer.
    read_bytes: usize,
    /// The traffic before this exchange.
    read_before: u64,
    written_before: u64,
    is_for_head: bool,
    body: BodyState,
    /// Whether the last response allows another request.
    is_persistent: bool,
    /// When the connection was last returned to the pool.
    pub(super) used: Mono,
    /// For how long it may be idle, by what the server has announced.
    pub(super) idle_max: Duration,
    lifetime: Lifetime,
    /// The pool's permit, held while the connection is in use.
    pub(super) permit: Option<Permit>,
}

impl Http1Connection {
    pub(super) fn new(socket: CountedStream, lifetime: Lifetime, now: Mono) -> Box<Self> {
        Box::new(Self {
            socket,
            sender: Sender::new(),
            input: BytesMut::new(),
            read_bytes: READ_BYTES_MIN,
            read_before: 0,
            written_before: 0,
            is_for_head: false,
            body: BodyState::Ended,
            is_persistent: false,
            used: now,
            idle_max: Duration::MAX,
            lifetime,
            permit: None,
        })
    }

    pub(super) fn traffic(&self) -> &Arc<Traffic> {
        self.socket.traffic()
    }

    /// Follows `Keep-Alive: timeout=N`, with a margin, so that no request meets the server's close.
    pub(super) fn note_keep_alive(&mut self, headers: &HeaderMap) {
        let announced = headers.get("keep-alive").and_then(|value| value.to_str().ok());
        let parts = announced.unwrap_or_default().split(',');
        let mut seconds =
            parts.filter_map(|part| part.trim().strip_prefix("timeout=")?.parse::<u32>().ok());
        if let Some(seconds) = seconds.find(|seconds| *seconds > 0) {
            self.idle_max = Duration::from_millis(800) * seconds;
        }
    }

    /// Counts an exchange.
    pub(super) fn count(&mut self) {
        self.lifetime.exchanges = self.lifetime.exchanges.saturating_sub(1);
    }

    /// Makes this exchange the last.
    pub(super) fn retire(&mut self) {
        self.lifetime.exchanges = 0;
    }

    /// Whether the connection has reached its maximum age or number of exchanges.
    pub(super) fn is_spent(&self, now: Mono) -> bool {
        self.lifetime.spent_at <= now || self.lifetime.exchanges == 0
    }

    /// Begins an exchange. Nothing is written until [`Self::response`] is awaited.
    pub(super) fn begin(
        &mut self,
        head: &Parts,
        added: &[Field],
        upload: Upload,
        destination: Destination<'_>,
    ) {
        self.sender.begin(head, added, upload, destination);
        self.read_before = self.traffic().read();
        self.written_before = self.traffic().written();
        self.is_for_head = head.method == Method::HEAD;
        self.is_persistent = false;
    }

    /// Writes the request until the head of the response has arrived.
    pub(super) fn response(
        &mut self,
        world: &dyn World,
        timeouts: Timeouts,
    ) -> impl Future<Output = Result<Response<()>, Http1Error>> {
        let mut timeout = IdleTimeout::before_response(timeouts);
        poll_fn(move |cx| match self.poll_response(cx) {
            Poll::Ready(response) => Poll::Ready(response),
            Poll::Pending => timeout
                .poll(world, self.traffic().written(), cx)
                .map(|reason| Err(Http1Error::TimedOut(reason))),
        })
    }

    fn poll_response(&mut self, cx: &mut Context<'_>) -> Poll<Result<Response<()>, Http1Error>> {
        loop {
            // Reading comes first. Before the request, it shows whether the connection has gone stale. And it leaves the task
            // to be woken by the response, so that no read is needed after the last write.
            while let Poll::Ready(count) = self.poll_read(cx)? {
                if count == 0 {
                    return Poll::Ready(Err(Http1Error::Closed));
                }
                if !self.has_written() {
                    return Poll::Ready(Err(Http1Error::Unsolicited));
                }
                if let Some(head) = decode::head(&mut self.input, self.is_for_head)? {
                    self.body = head.body;
                    self.is_persistent = head.is_persistent;
                    return Poll::Ready(Ok(head.response));
                }
            }

            if !self.sender.is_done() {
                ready!(self.sender.poll_step(&mut self.socket, cx))?;
            }
            if self.sender.is_done() {
                return Poll::Pending;
            }
        }
    }

    /// Whether any byte of this exchange's request has been written.
    pub(super) fn has_written(&self) -> bool {
        self.traffic().written() != self.written_before
    }

    /// Whether any byte has been read in this exchange.
    pub(super) fn has_read(&self) -> bool {
        self.traffic().read() != self.read_before
    }

    /// The body of the request of a failed exchange, unless a part of it is gone.
    pub(super) fn take_upload(&mut self) -> Upload {
        self.sender.take_upload()
    }

    pub(super) fn is_request_sent(&self) -> bool {
        self.sender.is_done()
    }

    /// Writes the rest of the request, after its response has begun.
    pub(super) fn poll_send_rest(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Http1Error>> {
        while !self.sender.is_done() {
            ready!(self.sender.poll_step(&mut self.socket, cx))?;
            // The rest would only be discarded.
            if self.socket.is_closed() {
                break;
            }
        }
        Poll::Ready(Ok(()))
    }

    /// The bytes of the response's body that have yet to come, if that is known.
    pub(super) fn body_left(&self) -> Option<u64> {
        self.body.left()
    }

    /// Discards what has arrived of the response. Returns whether that was all of it, and the server keeps the connection.
    pub(super) fn skip_to_end(&mut self) -> bool {
        while let Ok(Some(_)) = self.body.frame(&mut self.input) {}
        self.body == BodyState::Ended && self.is_persistent
    }

    /// After a complete response: ready when the server closes the connection, or sends what it must not.
    pub(super) fn poll_closed(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        self.poll_read(cx).map(drop)
    }

    /// The next frame of the response's body; `None` at its end.
    pub(super) fn poll_frame(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<Result<Option<Frame<Bytes>>, Http1Error>> {
        loop {
            let frame = self.body.frame(&mut self.input)?;
            if frame.is_some() || self.body == BodyState::Ended {
                return Poll::Ready(Ok(frame));
            }
            if ready!(self.poll_read(cx))? == 0 {
                self.body.close()?;
            }
        }
    }

    fn poll_read(&mut self, cx: &mut Context<'_>) -> Poll<Result<usize, Http1Error>> {
        if self.input.capacity() - self.input.len() < self.read_bytes / 2 {
            self.input.reserve(self.read_bytes);
        }
        let mut room = (&mut self.input).limit(self.read_bytes);
        let offered = room.chunk_mut().len();
        let count = ready!(poll_read_buf(Pin::new(&mut self.socket), cx, &mut room))?;

        if count == offered {
            self.read_bytes = (self.read_bytes * 2).min(read_bytes_max());
        } else if count < self.read_bytes / 4 {
            self.read_bytes = (self.read_bytes / 2).max(READ_BYTES_MIN);
        }
        Poll::Ready(Ok(count))
    }

    /// Prepares the connection for the next exchange. `None` if it cannot be reused.
    pub(super) fn recycle(mut self: Box<Self>) -> Option<Box<Self>> {
        // Bytes after the end of a response would be taken for the next one.
        let is_clean =
            self.body == BodyState::Ended && self.input.is_empty() && self.sender.is_done();
        if !is_clean || !self.is_persistent || self.socket.is_closed() {
            return None;
        }

        self.sender.release();
        // A large response has grown the buffer, which an idle connection should not keep.
        if self.traffic().read() - self.read_before > READ_BYTES_MIN as u64 {
            self.input = BytesMut::new();
        }
        self.read_bytes = READ_BYTES_MIN;
        Some(self)
    }

    /// The socket after an upgrade, and the bytes of the new protocol that have been read already.
    pub(super) fn into_upgraded(mut self) -> (CountedStream, Bytes) {
        self.socket.report_closed_writes();
        (self.socket, self.input.freeze())
    }
}
