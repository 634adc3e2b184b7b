//! Connection timeouts (request head, idle, stalled write) and detection of half-closed clients.
//!
//! Three waits are bounded, each where the peer is to blame: for the rest of a request's head, for the next request,
//! and for the peer to read what is sent to it. While a request is in flight, its handler's deadline applies instead.
//!
//! End of input (EOF) from a client is ambiguous: the client may have gone, or have half-closed the connection and be
//! waiting for its response. Only timing tells the two apart. A client that half-closes does so with its request or
//! right after it; that EOF is held back while the request is in flight, for as long as most responses take. A later
//! EOF means that the client is gone: its request is cancelled, including any wait for a lock.
//!
//! A connection that is closed with unread data is reset, and a client that is still sending would lose its response. So that data is
//! read and discarded for a while (a lingering close, RFC 9112 section 9.6).

use super::refused_head::replace_bare_error;
use bytes::Bytes;
use outrigger_calls::{LazyTimer, poll_read_in_budget};
use outrigger_kernel::{Mono, World};
use std::{
    io,
    mem::MaybeUninit,
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering},
    },
    task::{Context, Poll, ready},
    time::Duration,
};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// How long the head of a request may take once it has begun.
const HEAD_MAX: Duration = Duration::from_secs(10);
/// How long a connection may take to begin its first request.
const FIRST_MAX: Duration = Duration::from_secs(60);
/// How long a connection may be idle before the next request.
const IDLE_MAX: Duration = Duration::from_secs(300);
/// How long a write may stall because the peer does not read.
const STALL_MAX: Duration = Duration::from_secs(60);

/// An EOF this soon after the client's last byte counts as a half-close.
const DONE_WITHIN: Duration = Duration::from_millis(250);
/// How long a half-closed client is served.
const HALF_CLOSED_MAX: Duration = Duration::from_secs(2);

/// How long a closing connection waits for more data to discard, and how long it lingers in all.
const LINGER_IDLE: Duration = Duration::from_secs(1);
const LINGER_MAX: Duration = Duration::from_secs(10);
/// How much a closing connection discards at most.
const LINGER_BYTES_MAX: usize = 32 << 20;

/// From this many unsent bytes on, no more of an HTTP/1.1 response is read. hyper by itself would queue up to 16 reads.
const UNSENT_BYTES_MAX: usize = 4 << 10;

/// The start of the HTTP/2 connection preface.
const HTTP2_START: &[u8] = b"PRI";

/// How many requests of a connection have begun and ended, shared between its socket and its service.
#[derive(Debug, Default)]
pub(super) struct RequestCount {
    begun: AtomicU64,
    ended: AtomicU64,
    /// Whether the connection has another protocol now, for which an EOF is not held back.
    is_upgraded: AtomicBool,
    /// The bytes of response bodies that hyper has taken since the socket was last flushed.
    unsent: AtomicUsize,
}

impl RequestCount {
    /// Counts a request as in flight until the returned guard is dropped.
    pub(super) fn begin(self: &Arc<Self>) -> InFlight {
        self.begun.fetch_add(1, Ordering::Release);
        InFlight(Arc::clone(self))
    }
}

/// The guard of a request in flight.
#[derive(Debug)]
pub(super) struct InFlight(Arc<RequestCount>);

impl InFlight {
    pub(super) fn note_unsent(&self, bytes: usize) {
        self.0.unsent.fetch_add(bytes, Ordering::Relaxed);
    }

    /// Whether the response has to wait for the socket. The connection's task is woken when that has been flushed.
    pub(super) fn is_congested(&self) -> bool {
        self.0.unsent.load(Ordering::Relaxed) >= UNSENT_BYTES_MAX
    }

    pub(super) fn note_upgrade(&self) {
        self.0.is_upgraded.store(true, Ordering::Relaxed);
    }
}

impl Drop for InFlight {
    fn drop(&mut self) {
        self.0.ended.fetch_add(1, Ordering::Release);
    }
}

/// A socket with timeouts.
pub(super) struct TimeoutStream<S> {
    socket: S,
    /// What has been read, and is to be read again.
    unread: Bytes,
    requests: Arc<RequestCount>,
    world: Arc<dyn World>,
    /// How many requests had begun at the last check.
    begun: u64,
    /// How many had ended.
    ended: u64,
    /// Whether the connection is HTTP/2; `None` until the first bytes arrive.
    http2: Option<bool>,
    /// When data last arrived, or a request began or ended.
    active: Mono,
    idle_timer: LazyTimer,
    /// When the first byte of an incomplete request head arrived.
    head_since: Option<Mono>,
    head_timer: LazyTimer,
    /// When writes began to stall.
    stalled_since: Mono,
    stall_timer: LazyTimer,
    /// When a peer that has stopped sending counts as gone.
    gone_at: Option<Mono>,
    gone_timer: LazyTimer,
    /// The unwritten rest of the error response for a rejected request head.
    refusal: Option<Vec<u8>>,
    /// When the first data was discarded after the connection's shutdown.
    lingers_since: Option<Mono>,
    discarded: usize,
    linger_timer: LazyTimer,
}

impl<S> TimeoutStream<S> {
    pub(super) fn new(socket: S, requests: Arc<RequestCount>, world: Arc<dyn World>) -> Self {
        let now = world.mono();
        Self {
            socket,
            unread: Bytes::new(),
            requests,
            world,
            begun: 0,
            ended: 0,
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
            lingers_since: None,
            discarded: 0,
            linger_timer: LazyTimer::default(),
        }
    }

    /// The socket alone, for a protocol with timeouts of its own.
    pub(super) fn into_inner(self) -> S {
        self.socket
    }

    /// Puts back the start of a request, for the next reader.
    pub(super) fn unread(&mut self, bytes: Bytes) {
        let now = self.world.mono();
        // Bytes that came during the last request did not count as the start of a head.
        if !self.is_serving(now) {
            self.head_since.get_or_insert(now);
        }
        self.unread = bytes;
    }

    fn received(&mut self, bytes: &[u8]) {
        self.http2.get_or_insert_with(|| bytes.starts_with(HTTP2_START));
        let now = self.world.mono();
        if !self.is_serving(now) {
            self.head_since.get_or_insert(now);
        }
        self.active = now;
    }

    /// Updates the state for requests that began or ended since the last check. Returns whether one is in flight.
    fn is_serving(&mut self, now: Mono) -> bool {
        // In this order a request that ends in between is seen as under way, not as never begun.
        let ended = self.requests.ended.load(Ordering::Acquire);
        let begun = self.requests.begun.load(Ordering::Acquire);
        if begun != self.begun || ended != self.ended {
            // The pending head has become a request, and the idle time starts when a request ends.
            if begun != self.begun {
                self.head_since = None;
            }
            self.active = now;
            self.begun = begun;
            self.ended = ended;
        }
        begun != ended
    }

    /// HTTP/2 has its own pings for silent peers, and its frames belong to no single request.
    fn is_http2(&self) -> bool {
        self.http2 == Some(true)
    }

    /// Whether the peer's EOF should be passed on now.
    fn is_gone(&mut self, cx: &mut Context<'_>) -> bool {
        let now = self.world.mono();
        let active = self.active;
        let gone_at = *self.gone_at.get_or_insert_with(|| {
            let is_half_closed = now.since(active) <= DONE_WITHIN;
            if is_half_closed { now.plus(HALF_CLOSED_MAX) } else { now }
        });
        self.is_http2()
            || self.requests.is_upgraded.load(Ordering::Relaxed)
            || !self.is_serving(now)
            || self.gone_timer.poll(gone_at, &*self.world, cx).is_ready()
    }

    /// Polls the read timeouts. If one has expired, returns what the connection was waiting for.
    fn poll_read_timeout(&mut self, cx: &mut Context<'_>) -> Option<&'static str> {
        if self.is_http2() || self.is_serving(self.world.mono()) {
            return None;
        }
        let (timer, due, what) = match self.head_since {
            Some(since) => (&mut self.head_timer, since.plus(HEAD_MAX), "the head of a request"),
            None if self.begun == 0 => {
                (&mut self.idle_timer, self.active.plus(FIRST_MAX), "the first request")
            }
            None => (&mut self.idle_timer, self.active.plus(IDLE_MAX), "the next request"),
        };
        timer.poll(due, &*self.world, cx).is_ready().then_some(what)
    }

    /// Records the outcome of a write, and fails it if the peer has not read for too long.
    fn written<T>(
        &mut self,
        cx: &mut Context<'_>,
        outcome: Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        let was_stalled = self.stall_timer.is_running();
        // Without a timer nothing has stalled, and a clock need not be read.
        if was_stalled == outcome.is_ready() {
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
    /// Writes the full error response in place of hyper's bare one; `None` for all other bytes.
    fn poll_refusal(
        &mut self,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Option<Poll<io::Result<usize>>> {
        // A rejected head never began a request.
        if bytes.starts_with(b"HTTP/1.1 4")
            && self.refusal.is_none()
            && !self.is_serving(self.world.mono())
            && self.head_since.is_some()
        {
            self.refusal = replace_bare_error(bytes);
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

impl<S: AsyncRead + Unpin> TimeoutStream<S> {
    /// Discards what the client is still sending. Ready at once if nothing is unread.
    fn poll_linger(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let mut bytes = [MaybeUninit::uninit(); 16 * 1024];
        loop {
            let now = self.world.mono();
            let mut buffer = ReadBuf::uninit(&mut bytes);
            match Pin::new(&mut self.socket).poll_read(cx, &mut buffer) {
                Poll::Ready(Ok(())) if !buffer.filled().is_empty() => {
                    self.active = now;
                    self.discarded += buffer.filled().len();
                    let lingered = now.since(*self.lingers_since.get_or_insert(now));
                    if lingered >= LINGER_MAX || self.discarded >= LINGER_BYTES_MAX {
                        return Poll::Ready(());
                    }
                }
                Poll::Pending if self.lingers_since.is_some() => {
                    return self.linger_timer.poll(self.active.plus(LINGER_IDLE), &*self.world, cx);
                }
                _ => return Poll::Ready(()),
            }
        }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for TimeoutStream<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        if !this.unread.is_empty() {
            let count = this.unread.len().min(buffer.remaining());
            buffer.put_slice(&this.unread.split_to(count));
            return Poll::Ready(Ok(()));
        }
        if this.gone_at.is_some() {
            return if this.is_gone(cx) { Poll::Ready(Ok(())) } else { Poll::Pending };
        }

        let before = buffer.filled().len();
        let room = buffer.remaining();
        match poll_read_in_budget(&mut this.socket, cx, buffer) {
            Poll::Ready(Ok(())) => match buffer.filled().get(before..) {
                Some(new) if !new.is_empty() => {
                    this.received(new);
                    Poll::Ready(Ok(()))
                }
                _ if room > 0 && !this.is_gone(cx) => Poll::Pending,
                _ => Poll::Ready(Ok(())),
            },
            Poll::Pending => match this.poll_read_timeout(cx) {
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

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncWrite for TimeoutStream<S> {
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
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        // A plain write is cheaper in the kernel.
        if let [only] = slices {
            return self.poll_write(cx, only);
        }
        let this = self.get_mut();
        let first = slices.first().map_or(&[][..], |slice| slice);
        let outcome = match this.poll_refusal(cx, first) {
            Some(outcome) => outcome,
            None => Pin::new(&mut this.socket).poll_write_vectored(cx, slices),
        };
        this.written(cx, outcome)
    }

    fn is_write_vectored(&self) -> bool {
        self.socket.is_write_vectored()
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let flushed = Pin::new(&mut this.socket).poll_flush(cx);
        if flushed.is_pending() {
            // With TLS, this is where a write stalls.
            return this.written(cx, flushed);
        }
        if this.requests.unsent.swap(0, Ordering::Relaxed) >= UNSENT_BYTES_MAX {
            cx.waker().wake_by_ref();
        }
        flushed
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        if this.lingers_since.is_none() {
            ready!(Pin::new(&mut this.socket).poll_shutdown(cx))?;
        }
        if this.is_http2() { Poll::Ready(Ok(())) } else { this.poll_linger(cx).map(Ok) }
    }
}

#[cfg(test)]
mod tests;
