//! Connection timeouts (request head, idle, stalled write) and detection of half-closed clients.
//!
//! Three waits are bounded, each where the peer is to blame: for the rest of a request's head, for the next request, and
//! for the peer to read what is sent to it. While a request is under way nothing is bounded here: its handler knows better.
//!
//! The end of what a client sends is ambiguous: it may have gone, or have said everything and be waiting for its answer.
//! Nothing but time tells the two apart. A client that is done says so with its request or right after it; that end is held
//! back while the request is under way, for as long as most answers take. An end that comes later is that of the client: it
//! counts as gone, and what is done for it is dropped, including its wait for a lock.

use super::refused_head::explained;
use outrigger_calls::LazyTimer;
use outrigger_kernel::{Mono, World};
use std::{
    io,
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    task::{Context, Poll},
    time::Duration,
};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// How long the head of a request may take once it has begun.
const HEAD_MAX: Duration = Duration::from_secs(10);
/// How long a connection may take to begin its first request.
const FIRST_MAX: Duration = Duration::from_secs(60);
/// How long it may wait for the next one.
const IDLE_MAX: Duration = Duration::from_secs(300);
/// How long a peer may not read while there is something for it.
const STALL_MAX: Duration = Duration::from_secs(60);

/// How soon after its last byte a client stops sending that only has no more to say.
const DONE_WITHIN: Duration = Duration::from_millis(250);
/// How long such a client is served.
const HALF_CLOSED_MAX: Duration = Duration::from_secs(2);

/// What a connection that speaks HTTP/2 begins with.
const HTTP2_START: &[u8] = b"PRI";

/// How many requests of a connection have begun and ended, shared between its stream of bytes and its service.
#[derive(Debug, Default)]
pub(super) struct RequestCount {
    begun: AtomicU64,
    ended: AtomicU64,
}

impl RequestCount {
    /// A request begins; it ends when what is returned is dropped.
    pub(super) fn begin(self: &Arc<Self>) -> UnderWay {
        self.begun.fetch_add(1, Ordering::Release);
        UnderWay(Arc::clone(self))
    }
}

/// A request under way.
#[derive(Debug)]
pub(super) struct UnderWay(Arc<RequestCount>);

impl Drop for UnderWay {
    fn drop(&mut self) {
        self.0.ended.fetch_add(1, Ordering::Release);
    }
}

/// A socket with timeouts.
pub(super) struct TimeoutStream<S> {
    socket: S,
    requests: Arc<RequestCount>,
    world: Arc<dyn World>,
    /// How many requests had begun and ended when that was last looked at.
    seen: (u64, u64),
    /// `None` until the first bytes are there.
    http2: Option<bool>,
    /// When something last came, or a request began or ended.
    active: Mono,
    idle_timer: LazyTimer,
    /// Since when there are bytes that belong to no request yet.
    head_since: Option<Mono>,
    head_timer: LazyTimer,
    /// Since when the peer reads nothing.
    stalled_since: Mono,
    stall_timer: LazyTimer,
    /// When a peer that has stopped sending counts as gone.
    gone_at: Option<Mono>,
    gone_timer: LazyTimer,
    /// What is left to write of the answer to a head that was refused.
    refusal: Option<Vec<u8>>,
}

impl<S> TimeoutStream<S> {
    pub(super) fn new(socket: S, requests: Arc<RequestCount>, world: Arc<dyn World>) -> Self {
        let now = world.mono();
        Self {
            socket,
            requests,
            world,
            seen: (0, 0),
            http2: None,
            active: now,
            idle_timer: LazyTimer::default(),
            head_since: None,
            head_timer: LazyTimer::default(),
            stalled_since: now,
            stall_timer: LazyTimer::default(),
            gone_at: None,
            gone_timer: LazyTimer::default(),
            refusal: None,
        }
    }

    /// The socket alone, for a protocol with timeouts of its own.
    pub(super) fn into_inner(self) -> S {
        self.socket
    }

    fn received(&mut self, bytes: &[u8]) {
        self.http2.get_or_insert_with(|| bytes.starts_with(HTTP2_START));
        let now = self.world.mono();
        if !self.is_serving(now) {
            self.head_since.get_or_insert(now);
        }
        self.active = now;
    }

    /// Takes note of requests that began or ended since the last look. Whether one is under way.
    fn is_serving(&mut self, now: Mono) -> bool {
        // In this order a request that ends in between is seen as under way, not as never begun.
        let ended = self.requests.ended.load(Ordering::Acquire);
        let begun = self.requests.begun.load(Ordering::Acquire);
        if (begun, ended) != self.seen {
            // The head that was begun has become a request; and the wait for the next one starts when this one ended.
            if begun != self.seen.0 {
                self.head_since = None;
            }
            self.active = now;
            self.seen = (begun, ended);
        }
        begun != ended
    }

    /// HTTP/2 asks silent peers by itself, and its frames belong to no single request.
    fn is_http2(&self) -> bool {
        self.http2 == Some(true)
    }

    /// Whether the end of what the peer sends is to be passed on.
    fn is_gone(&mut self, cx: &mut Context<'_>) -> bool {
        let (now, active) = (self.world.mono(), self.active);
        let gone_at = *self.gone_at.get_or_insert_with(|| {
            let done = now.since(active) <= DONE_WITHIN;
            if done { now.plus(HALF_CLOSED_MAX) } else { now }
        });
        self.is_http2()
            || !self.is_serving(now)
            || self.gone_timer.poll(gone_at, &*self.world, cx).is_ready()
    }

    /// What did not come in time, if anything.
    fn missing(&mut self, cx: &mut Context<'_>) -> Option<&'static str> {
        let now = self.world.mono();
        if self.is_http2() || self.is_serving(now) {
            return None;
        }
        let (timer, due, what) = match self.head_since {
            Some(since) => (&mut self.head_timer, since.plus(HEAD_MAX), "the head of a request"),
            None if self.seen.0 == 0 => {
                (&mut self.idle_timer, self.active.plus(FIRST_MAX), "the first request")
            }
            None => (&mut self.idle_timer, self.active.plus(IDLE_MAX), "the next request"),
        };
        timer.poll(due, &*self.world, cx).is_ready().then_some(what)
    }

    /// Takes note of a write, and fails it where the peer has not read for too long.
    fn written<T>(
        &mut self,
        cx: &mut Context<'_>,
        outcome: Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        let waits = self.stall_timer.is_running();
        // Without a timer nothing has stalled, and a clock need not be read.
        if waits == outcome.is_ready() {
            self.stalled_since = self.world.mono();
        }
        let due = self.stalled_since.plus(STALL_MAX);
        if outcome.is_pending() && self.stall_timer.poll(due, &*self.world, cx).is_ready() {
            let message = "the peer does not read what is sent to it";
            return Poll::Ready(Err(io::Error::new(io::ErrorKind::TimedOut, message)));
        }
        outcome
    }
}

impl<S: AsyncWrite + Unpin> TimeoutStream<S> {
    /// Writes what explains a refusal, in place of the bare one; `None` for all other bytes.
    fn poll_refusal(
        &mut self,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Option<Poll<io::Result<usize>>> {
        // Of a head that was refused, no request has begun.
        if bytes.starts_with(b"HTTP/1.1 4")
            && self.refusal.is_none()
            && !self.is_serving(self.world.mono())
            && self.head_since.is_some()
        {
            self.refusal = explained(bytes);
        }
        let refusal = self.refusal.as_mut()?;
        while !refusal.is_empty() {
            match Pin::new(&mut self.socket).poll_write(cx, refusal) {
                Poll::Ready(Ok(0)) => return Some(Poll::Ready(Ok(0))),
                Poll::Ready(Ok(written)) => drop(refusal.drain(..written)),
                unwritten => return Some(unwritten),
            }
        }
        self.refusal = None;
        Some(Poll::Ready(Ok(bytes.len())))
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for TimeoutStream<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        if this.gone_at.is_some() {
            return if this.is_gone(cx) { Poll::Ready(Ok(())) } else { Poll::Pending };
        }
        let (before, room) = (buffer.filled().len(), buffer.remaining());
        match Pin::new(&mut this.socket).poll_read(cx, buffer) {
            Poll::Ready(Ok(())) => match buffer.filled().get(before..) {
                Some(new) if !new.is_empty() => {
                    this.received(new);
                    Poll::Ready(Ok(()))
                }
                _ if room > 0 && !this.is_gone(cx) => Poll::Pending,
                _ => Poll::Ready(Ok(())),
            },
            Poll::Pending => match this.missing(cx) {
                Some(what) => {
                    let message = format!("{what} did not come in time");
                    Poll::Ready(Err(io::Error::new(io::ErrorKind::TimedOut, message)))
                }
                None => Poll::Pending,
            },
            failed => failed,
        }
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for TimeoutStream<S> {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        let outcome = match this.poll_refusal(cx, bytes) {
            Some(outcome) => outcome,
            None => Pin::new(&mut this.socket).poll_write(cx, bytes),
        };
        this.written(cx, outcome)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        pieces: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        let first = pieces.first().map_or(&[][..], |piece| piece);
        let outcome = match this.poll_refusal(cx, first) {
            Some(outcome) => outcome,
            None => Pin::new(&mut this.socket).poll_write_vectored(cx, pieces),
        };
        this.written(cx, outcome)
    }

    fn is_write_vectored(&self) -> bool {
        self.socket.is_write_vectored()
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().socket).poll_flush(cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().socket).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests;
