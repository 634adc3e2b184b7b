//! One HTTP/2 connection, on which many exchanges run at once.
//!
//! The connection is driven by its own task. An exchange is driven by the call that makes it until the response headers
//! arrive; only a request body that is still being sent then gets a task, because in a bidirectional stream neither
//! direction may wait for the other.

use super::{
    Upload,
    admission::Permit,
    body_error::BodyError,
    idle_timeout::{IdleTimeout, with_idle_timeout},
    keep_alive::{Activity, KeepAlive, until_dead},
    stream::{CountedStream, Traffic},
};
use crate::{BoxError, IDLE_DEFAULT, Timeouts};
use bytes::Bytes;
use h2::{Reason, RecvStream, SendStream, client::SendRequest};
use http::{Request, Response};
use http_body::{Frame, SizeHint};
use outrigger_kernel::{Mono, World};
use std::{
    future::{Future, poll_fn},
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering},
    },
    task::{Context, Poll, ready},
};
use tokio::sync::{Notify, oneshot};

/// More than the windows of all streams, so that those whose readers stall hold up no other.
const CONNECTION_WINDOW_BYTES: u32 = 1 << 30;
const FRAME_BYTES_MAX: u32 = 64 * 1024;
const HEAD_BYTES_MAX: u32 = 64 * 1024;

/// The flow control of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Windows {
    /// The receive window of a stream, which is the memory that a stalled one takes.
    stream_bytes: u32,
    /// The number of streams from which another connection is made.
    streams: u16,
}

impl Windows {
    /// For the first two connections of a pool, which are fast over long distances too.
    pub(super) const WIDE: [Self; 2] = [
        Self { stream_bytes: 1 << 20, streams: 32 },
        Self { stream_bytes: 256 << 10, streams: 128 },
    ];
    /// For the others, which only many calls at once need.
    pub(super) const NARROW: Self = Self { stream_bytes: 32 << 10, streams: 1_024 };
}

/// An HTTP/2 connection.
#[derive(Clone, Debug)]
pub(super) struct Http2Connection {
    sender: SendRequest<Bytes>,
    state: Arc<ConnectionState>,
}

#[derive(Debug)]
struct ConnectionState {
    /// The open streams, and the connection's byte counters.
    activity: Arc<Activity>,
    gone: AtomicBool,
    opened: Mono,
    windows: Windows,
    /// How many more streams the connection may start.
    left: AtomicU64,
    /// When the connection stops accepting new streams.
    spent_at: Mono,
    used: AtomicU64,
}

/// The limits on a connection's age and number of exchanges.
#[derive(Clone, Copy, Debug)]
pub(super) struct Lifetime {
    pub(super) spent_at: Mono,
    pub(super) exchanges: u64,
}

/// One stream's slot on its connection.
#[derive(Debug)]
struct StreamSlot(Arc<ConnectionState>);

impl Drop for StreamSlot {
    fn drop(&mut self) {
        self.0.activity.streams.fetch_sub(1, Ordering::Release);
    }
}

impl Http2Connection {
    /// Starts HTTP/2 on `io`. With `keep_alive`, a peer that is silent while streams are open is pinged.
    pub(super) async fn open(
        io: CountedStream,
        lifetime: Lifetime,
        windows: Windows,
        keep_alive: Option<KeepAlive>,
        world: &Arc<dyn World>,
    ) -> Result<Self, h2::Error> {
        let traffic = Arc::clone(io.traffic());
        let distrusted = io.distrusted();
        let mut builder = h2::client::Builder::new();
        builder
            .initial_window_size(windows.stream_bytes)
            .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
            .max_frame_size(FRAME_BYTES_MAX)
            .max_header_list_size(HEAD_BYTES_MAX)
            .enable_push(false);

        let (sender, mut connection) = builder.handshake(io).await?;
        let streams = AtomicUsize::new(0);
        let activity = Arc::new(Activity { streams, traffic, busy: Notify::new() });
        let state = ConnectionState {
            activity: Arc::clone(&activity),
            gone: AtomicBool::new(false),
            opened: world.mono(),
            windows,
            left: AtomicU64::new(lifetime.exchanges),
            spent_at: lifetime.spent_at,
            used: AtomicU64::new(world.mono().0),
        };

        let state = Arc::new(state);
        let watched = Arc::clone(&state);
        let clock = Arc::clone(world);
        let keep_alive = keep_alive.zip(connection.ping_pong());
        let drive = async move {
            let dead = async {
                match keep_alive {
                    Some((settings, pings)) => {
                        until_dead(&activity, pings, settings, &*clock).await
                    }
                    None => std::future::pending().await,
                }
            };

            tokio::select! {
                ended = connection => tracing::debug!(?ended, "an HTTP/2 connection ended"),
                () = dead => tracing::info!("an HTTP/2 connection is closed: its peer does not answer"),
                reason = distrusted => tracing::warn!("a connection to another host is closed: {reason}"),
            }
            watched.gone.store(true, Ordering::Release);
        };
        drop(world.spawn("calls: http2 connection", Box::pin(drive)));
        Ok(Self { sender, state })
    }

    /// Whether a new stream can start at once, within the peer's limit and `streams_max`.
    pub(super) fn has_room(&self, streams_max: usize) -> bool {
        let streams_max = streams_max.min(self.windows().streams.into());
        !self.is_gone() && self.streams() < self.sender.current_max_send_streams().min(streams_max)
    }

    /// Whether the connection has reached its lifetime. It then gets no new streams, so that load reaches other
    /// servers.
    pub(super) fn is_spent(&self, now: Mono) -> bool {
        self.state.spent_at <= now || self.state.left.load(Ordering::Relaxed) == 0
    }

    pub(super) fn windows(&self) -> Windows {
        self.state.windows
    }

    pub(super) fn is_gone(&self) -> bool {
        self.state.gone.load(Ordering::Acquire)
    }

    /// Stops using the connection for new streams.
    pub(super) fn retire(&self) {
        self.state.gone.store(true, Ordering::Release);
    }

    pub(super) fn streams(&self) -> usize {
        self.state.activity.streams.load(Ordering::Relaxed)
    }

    /// The bytes received on the connection, over all streams.
    pub(super) fn bytes_read(&self) -> u64 {
        self.state.activity.traffic.read()
    }

    /// When the connection was made.
    pub(super) fn opened(&self) -> Mono {
        self.state.opened
    }

    /// When a stream last began.
    pub(super) fn used(&self) -> Mono {
        Mono(self.state.used.load(Ordering::Relaxed))
    }

    /// Begins a stream. The upload is taken only once the stream is there.
    pub(super) async fn begin(
        &self,
        head: Request<()>,
        upload: &mut Upload,
        now: Mono,
    ) -> Result<Exchange, h2::Error> {
        let mut sender = self.sender.clone().ready().await?;
        let empty = matches!(upload, Upload::Empty);
        let (response, mut stream) = sender.send_request(head, empty)?;
        if self.state.activity.streams.fetch_add(1, Ordering::AcqRel) == 0 {
            self.state.activity.busy.notify_one();
        }

        let _ = self.state.left.try_update(Ordering::Relaxed, Ordering::Relaxed, |left| {
            (left != u64::MAX).then(|| left.saturating_sub(1))
        });
        self.state.used.store(now.0, Ordering::Relaxed);

        let slot = StreamSlot(Arc::clone(&self.state));
        let traffic = Arc::new(Traffic::default());
        let pump = match std::mem::replace(upload, Upload::Gone) {
            Upload::Empty | Upload::Gone => None,
            Upload::Whole(content) => {
                stream.send_data(content, true)?;
                None
            }
            upload => Some(Pump { stream, upload, traffic: Arc::clone(&traffic), stopped: false }),
        };
        Ok(Exchange { response, pump, traffic, slot })
    }
}

/// A stream whose response has not arrived yet.
#[derive(Debug)]
pub(super) struct Exchange {
    response: h2::client::ResponseFuture,
    pump: Option<Pump>,
    pub(super) traffic: Arc<Traffic>,
    slot: StreamSlot,
}

/// Why a stream got no response.
#[derive(Debug)]
pub(super) enum StreamError {
    /// The request's body ended in an error.
    Upload(BoxError),
    /// The peer, or the connection, failed.
    Stream(h2::Error),
}

impl Exchange {
    /// Waits for the response headers while sending the request body.
    pub(super) async fn response(&mut self) -> Result<Response<RecvStream>, StreamError> {
        let Self { response, pump, .. } = self;
        poll_fn(|cx| {
            if let Some(pumping) = pump
                && !pumping.stopped
            {
                match pumping.poll(cx) {
                    Poll::Ready(Ok(())) => *pump = None,
                    Poll::Ready(Err(Stopped::Upload(error))) => {
                        return Poll::Ready(Err(StreamError::Upload(error)));
                    }
                    // The response will show what happened, and may still be a success.
                    Poll::Ready(Err(Stopped::Stream)) => pumping.stopped = true,
                    Poll::Pending => {}
                }
            }
            Pin::new(&mut *response).poll(cx).map_err(StreamError::Stream)
        })
        .await
    }

    /// Takes back a streamed request body if none of it was sent yet, so that it can be sent elsewhere.
    pub(super) fn take_back_untouched(&mut self) -> Option<Upload> {
        let untouched = self.traffic.written() == 0;
        let pump = self.pump.take()?;
        if untouched { Some(pump.upload) } else { None }
    }

    /// Converts the exchange into the response body; the rest of the upload continues in the background.
    pub(super) fn body(
        self,
        recv: RecvStream,
        length: Option<u64>,
        timeouts: Timeouts,
        target: &Arc<str>,
        world: &Arc<dyn World>,
        permit: Option<Permit>,
    ) -> Http2Body {
        let pump = self.pump.filter(|pump| !pump.stopped);
        let cancel = pump.map(|pump| pump.run_in_task(timeouts, world));
        let open = OpenStream { recv, _slot: self.slot, _permit: permit };
        Http2Body {
            open: Some(open),
            left: length,
            data_done: false,
            traffic: self.traffic,
            idle_timeout: IdleTimeout::after_response(timeouts),
            target: Arc::clone(target),
            world: Arc::clone(world),
            cancel,
        }
    }
}

/// Why a request body stopped before its end.
#[derive(Debug)]
enum Stopped {
    /// The body returned an error.
    Upload(BoxError),
    /// The peer reset the stream, or is gone.
    Stream,
}

/// Copies a request body into a stream, one frame at a time.
#[derive(Debug)]
struct Pump {
    stream: SendStream<Bytes>,
    upload: Upload,
    traffic: Arc<Traffic>,
    /// The peer accepts no more data.
    stopped: bool,
}

impl Pump {
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Stopped>> {
        loop {
            if self.stream.poll_reset(cx).is_ready() {
                return Poll::Ready(Err(Stopped::Stream));
            }
            // A frame is read only when the stream has send capacity, so at most one is buffered here.
            self.stream.reserve_capacity(1);
            while self.stream.capacity() == 0 {
                match ready!(self.stream.poll_capacity(cx)) {
                    Some(Ok(_)) => {}
                    Some(Err(_)) | None => return Poll::Ready(Err(Stopped::Stream)),
                }
            }

            let frame = match ready!(self.upload.poll_frame(cx)) {
                Some(Ok(frame)) => frame,
                Some(Err(error)) => {
                    self.stream.send_reset(Reason::CANCEL);
                    return Poll::Ready(Err(Stopped::Upload(error)));
                }
                None => return Poll::Ready(self.end()),
            };
            match frame.into_data() {
                Ok(data) => {
                    let end = self.upload.is_end();
                    self.traffic.count_written(data.len());
                    if self.stream.send_data(data, end).is_err() {
                        return Poll::Ready(Err(Stopped::Stream));
                    }
                    if end {
                        return Poll::Ready(Ok(()));
                    }
                }
                Err(other) => {
                    if let Ok(trailers) = other.into_trailers() {
                        let sent = self.stream.send_trailers(trailers);
                        return Poll::Ready(sent.map_err(|_| Stopped::Stream));
                    }
                }
            }
        }
    }

    fn end(&mut self) -> Result<(), Stopped> {
        self.stream.send_data(Bytes::new(), true).map_err(|_| Stopped::Stream)
    }

    /// Continues in its own task until the body ends, the idle timeout expires, or the returned sender is dropped
    /// without sending.
    fn run_in_task(mut self, timeouts: Timeouts, world: &Arc<dyn World>) -> oneshot::Sender<()> {
        let (completed, mut ending) = oneshot::channel::<()>();
        let clock = Arc::clone(world);
        let run = async move {
            let traffic = Arc::clone(&self.traffic);
            let progress = || traffic.total();
            let during_response = poll_fn(|cx| match Pin::new(&mut ending).poll(cx) {
                Poll::Ready(Ok(())) => Poll::Ready(false),
                Poll::Ready(Err(_)) => {
                    self.stream.send_reset(Reason::CANCEL);
                    Poll::Ready(true)
                }
                Poll::Pending => self.poll(cx).map(|_ended| true),
            });

            let idle_timeout = IdleTimeout::after_response(timeouts);
            let done = with_idle_timeout(&*clock, idle_timeout, progress, during_response).await;
            if done == Ok(false) {
                // The response is complete, so dropping it can no longer cancel the upload. Let the upload finish, but
                // with a shorter idle timeout than a stream's.
                let idle = timeouts.idle.min(IDLE_DEFAULT);
                let idle_timeout = IdleTimeout::after_response(Timeouts { idle, ..timeouts });
                let ended =
                    with_idle_timeout(&*clock, idle_timeout, progress, poll_fn(|cx| self.poll(cx)))
                        .await;
                tracing::trace!(?ended, "the rest of a request after its answer");
            }
        };
        drop(world.spawn("calls: both ways", Box::pin(run)));
        completed
    }
}

/// A response body on an HTTP/2 connection. Dropping it before its end cancels the stream.
pub(super) struct Http2Body {
    /// `None` after the body has ended.
    open: Option<OpenStream>,
    left: Option<u64>,
    data_done: bool,
    traffic: Arc<Traffic>,
    idle_timeout: IdleTimeout,
    target: Arc<str>,
    world: Arc<dyn World>,
    /// Cancels the request body when dropped unused.
    cancel: Option<oneshot::Sender<()>>,
}

/// The resources that a stream holds while it is open.
struct OpenStream {
    recv: RecvStream,
    _slot: StreamSlot,
    _permit: Option<Permit>,
}

impl Http2Body {
    fn finish(&mut self) {
        self.open = None;
        if let Some(cancel) = self.cancel.take() {
            // The response is complete; let the rest of the request be sent.
            let _gone = cancel.send(());
        }
    }

    fn fail(&mut self, fault: BodyError) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        self.open = None;
        self.cancel = None;
        Poll::Ready(Some(Err(fault.into())))
    }

    fn poll_recv(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, h2::Error>>> {
        let Some(OpenStream { recv, .. }) = &mut self.open else { return Poll::Ready(None) };
        while !self.data_done {
            match ready!(recv.poll_data(cx)) {
                // A stream often ends with an empty data frame, which is not forwarded.
                Some(Ok(data)) if data.is_empty() => {}
                Some(Ok(data)) => {
                    // The reader has taken the data, so reopen the flow control window.
                    let _gone = recv.flow_control().release_capacity(data.len());
                    self.traffic.count_read(data.len());
                    self.left = self.left.map(|left| left.saturating_sub(data.len() as u64));
                    return Poll::Ready(Some(Ok(Frame::data(data))));
                }
                Some(Err(error)) => return Poll::Ready(Some(Err(error))),
                None => self.data_done = true,
            }
        }

        match ready!(recv.poll_trailers(cx)) {
            Ok(Some(trailers)) => Poll::Ready(Some(Ok(Frame::trailers(trailers)))),
            Ok(None) => Poll::Ready(None),
            Err(error) => Poll::Ready(Some(Err(error))),
        }
    }
}

impl http_body::Body for Http2Body {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        let this = self.get_mut();
        match this.poll_recv(cx) {
            Poll::Ready(Some(Ok(frame))) => {
                if frame.is_trailers() || this.is_end_stream() {
                    this.finish();
                }
                Poll::Ready(Some(Ok(frame)))
            }
            Poll::Ready(None) => {
                this.finish();
                Poll::Ready(None)
            }
            Poll::Ready(Some(Err(error))) => {
                let fault = BodyError::from_h2(&this.target, error);
                this.fail(fault)
            }
            Poll::Pending => {
                let timed_out =
                    ready!(this.idle_timeout.poll(&*this.world, this.traffic.total(), cx));
                let fault = BodyError::timed_out(&this.target, timed_out);
                this.fail(fault)
            }
        }
    }

    fn is_end_stream(&self) -> bool {
        self.open.as_ref().is_none_or(|open| open.recv.is_end_stream())
    }

    fn size_hint(&self) -> SizeHint {
        if self.is_end_stream() {
            return SizeHint::with_exact(0);
        }
        self.left.map_or_else(SizeHint::new, SizeHint::with_exact)
    }
}
