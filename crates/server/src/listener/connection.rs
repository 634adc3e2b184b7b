//! Serves one HTTP connection with hyper, under our limits and timeouts.

use super::{
    ShutdownSignal,
    date::Http2Dates,
    streams::{StreamExecutor, Streams},
    timeouts::{InFlight, RequestCount, TimeoutStream},
    unread_response::ReadProgress,
};
use crate::host::Host;
use bytes::Bytes;
use futures_util::FutureExt;
use http::{Request, Response, Version};
use http_body::{Body, Frame, SizeHint};
use hyper::{
    body::Incoming,
    service::{Service, service_fn},
};
use hyper_util::{
    rt::{TokioIo, TokioTimer},
    server::{conn::auto, graceful::GracefulConnection},
};
use outrigger_calls::{BoxError, DeferredWaker, STREAM_IDLE_DEFAULT};
use outrigger_kernel::World;
use std::{
    convert::Infallible,
    fmt,
    future::{Future, poll_fn},
    pin::{Pin, pin},
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};
use tokio::io::{AsyncRead, AsyncWrite};

/// The pings of clients other than the runtimes of other hosts.
pub(super) const KEEP_ALIVE: KeepAlive =
    KeepAlive { interval: Duration::from_secs(60), timeout: Duration::from_secs(20) };
/// The pings of a runtime of another host. Its calls thus end within 15 seconds when the host vanishes.
pub const HOST_KEEP_ALIVE: KeepAlive =
    KeepAlive { interval: Duration::from_secs(5), timeout: Duration::from_secs(10) };
/// The interval and the timeout of [`HOST_KEEP_ALIVE`].
pub const HOST_PING: (Duration, Duration) = (HOST_KEEP_ALIVE.interval, HOST_KEEP_ALIVE.timeout);
/// The receive window of an HTTP/2 stream.
const STREAM_WINDOW: u32 = 1024 * 1024;
/// The largest receive window of a connection. Up to that it is the sum of those of its streams, so that requests whose bodies are
/// not being read hold up no other.
const CONNECTION_WINDOW_MAX: u32 = 1024 * STREAM_WINDOW;

/// How a silent HTTP/2 client is pinged.
#[derive(Clone, Copy, Debug)]
pub struct KeepAlive {
    /// The silence after which a ping is sent.
    pub interval: Duration,
    /// How long its acknowledgement may take.
    pub timeout: Duration,
}

/// The limits of a listener.
#[derive(Clone, Copy, Debug)]
pub(super) struct Limits {
    /// Bytes of a request's head.
    pub(super) header_bytes: usize,
    /// Concurrent streams on an HTTP/2 connection.
    pub(super) streams: u32,
    /// Concurrent connections.
    pub(super) connections: usize,
    /// How long an HTTP/2 client may leave a ready response unread.
    pub(super) unread: Duration,
    pub(super) keep_alive: KeepAlive,
}

impl Limits {
    /// Bytes of a head over HTTP/1.1, where hyper allows no lower limit than 8 KiB.
    pub(super) fn http1_head_bytes(self) -> usize {
        self.header_bytes.max(8 * 1024)
    }

    pub(super) fn of(host: &Host) -> Self {
        let settings = &host.settings;
        Self {
            header_bytes: settings.max_header_bytes,
            streams: settings.max_streams,
            connections: settings.max_connections,
            unread: settings.stream_idle_timeout.min(STREAM_IDLE_DEFAULT),
            keep_alive: KEEP_ALIVE,
        }
    }
}

pub(super) type Builder = auto::Builder<StreamExecutor>;

pub(super) fn builder(world: &Arc<dyn World>, limits: Limits) -> Builder {
    let executor = StreamExecutor { world: Arc::clone(world), unread: limits.unread };
    let mut builder = auto::Builder::new(executor);
    builder
        .http1()
        // `timeouts` does this: hyper's timeout would also close connections that merely wait for their next request.
        .header_read_timeout(None)
        // `timeouts` decides when a half-closed client counts as gone.
        .half_close(false)
        .max_buf_size(limits.http1_head_bytes());
    builder
        .http2()
        .timer(TokioTimer::new())
        // `Http2Dates` adds the date instead, which keeps it out of the header table.
        .auto_date_header(false)
        .max_concurrent_streams(limits.streams)
        .max_header_list_size(u32::try_from(limits.header_bytes).unwrap_or(u32::MAX))
        .initial_stream_window_size(STREAM_WINDOW)
        .initial_connection_window_size(
            limits.streams.saturating_mul(STREAM_WINDOW).min(CONNECTION_WINDOW_MAX),
        )
        .keep_alive_interval(limits.keep_alive.interval)
        .keep_alive_timeout(limits.keep_alive.timeout);
    builder
}

/// A body type that can be served.
pub(super) trait ResponseBody:
    Body<Data = Bytes, Error: Into<BoxError>> + Unpin + Send + 'static
{
}

impl<B: Body<Data = Bytes, Error: Into<BoxError>> + Unpin + Send + 'static> ResponseBody for B {}

/// A connection whose requests are answered by `handler`.
pub(super) fn connection<S, A, F, B>(
    builder: &Builder,
    world: &Arc<dyn World>,
    socket: S,
    handler: A,
) -> impl GracefulConnection<Error: fmt::Display> + Send + 'static + use<S, A, F, B>
where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    A: Fn(Request<Incoming>) -> F + Send + 'static,
    F: Future<Output = Response<B>> + Send + 'static,
    B: ResponseBody,
{
    let requests = Arc::<RequestCount>::default();
    let stream = TimeoutStream::new(socket, Arc::clone(&requests), Arc::clone(world));
    let service = service(Arc::clone(world), requests, handler);
    builder.serve_connection(TokioIo::new(stream), service).into_owned()
}

/// A service that answers requests with `handler`, and counts them for the connection's timeouts.
pub(super) fn service<A, F, B>(
    world: Arc<dyn World>,
    requests: Arc<RequestCount>,
    handler: A,
) -> impl Service<
    Request<Incoming>,
    Response = Response<TrackedBody<B>>,
    Error = Infallible,
    Future: Send + 'static,
> + Send
+ 'static
where
    A: Fn(Request<Incoming>) -> F + Send + 'static,
    F: Future<Output = Response<B>> + Send + 'static,
    B: ResponseBody,
{
    let dates = Arc::new(Http2Dates::new(world));
    service_fn(move |request: Request<Incoming>| {
        let in_flight = requests.begin();
        let dates = (request.version() == Version::HTTP_2).then(|| Arc::clone(&dates));
        // Not an `async` block, which would hold the handler's future twice, and copy it.
        handler(request).map(|mut response| {
            if let Some(dates) = dates {
                dates.complete(response.headers_mut());
            }
            Ok::<_, Infallible>(response.map(|body| TrackedBody::new(body, in_flight)))
        })
    })
}

/// Serves a connection until it ends, and shuts it down gracefully when `shutdown` says so.
///
/// The connection is boxed, since each future that it passed through by value would keep room for it.
pub(super) async fn serve_until_end<C>(
    mut connection: Pin<Box<C>>,
    world: &dyn World,
    shutdown: &ShutdownSignal,
) where
    C: GracefulConnection<Error: fmt::Display>,
{
    let mut was_polled = false;
    let mut is_draining = false;
    let waker = DeferredWaker::default();
    let mut streams = Streams::new(world);
    let serving = poll_fn(|cx| {
        if !is_draining && shutdown.has_begun() {
            if was_polled {
                is_draining = true;
                connection.as_mut().graceful_shutdown();
            } else {
                // hyper would close a new connection without reading the request that has arrived on it.
                cx.waker().wake_by_ref();
            }
        }
        was_polled = true;
        waker.poll(cx, |cx| streams.poll(cx, |cx| connection.as_mut().poll(cx)))
    });
    if let Some(Err(error)) = until_cut(shutdown, pin!(serving)).await {
        tracing::debug!(%error, "a connection ended early");
    }
}

/// Runs `work` until the time to drain is over. It is polled when the drain begins, so that it can look at the signal.
pub(super) async fn until_cut<F: Future>(
    shutdown: &ShutdownSignal,
    mut work: Pin<&mut F>,
) -> Option<F::Output> {
    let mut drain = pin!(shutdown.drain.cancelled());
    let mut cut = pin!(shutdown.cut.cancelled());
    let mut is_registered = false;
    poll_fn(|cx| {
        // The tokens need to be polled only once before shutdown begins: this task's waker stays the same.
        if !is_registered || shutdown.has_begun() {
            is_registered = true;
            let _has_begun = drain.as_mut().poll(cx);
            if cut.as_mut().poll(cx).is_ready() {
                return Poll::Ready(None);
            }
        }
        work.as_mut().poll(cx).map(Some)
    })
    .await
}

/// A response body that keeps its request counted as in flight until it is sent.
pub(super) struct TrackedBody<B> {
    body: B,
    progress: Option<Arc<ReadProgress>>,
    in_flight: InFlight,
}

impl<B> TrackedBody<B> {
    fn new(body: B, in_flight: InFlight) -> Self {
        Self { body, progress: ReadProgress::current(), in_flight }
    }
}

impl<B: Body<Data = Bytes> + Unpin> Body for TrackedBody<B> {
    type Data = Bytes;
    type Error = B::Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, B::Error>>> {
        let this = self.get_mut();
        if this.in_flight.is_congested() {
            // hyper flushes the socket next, and `TimeoutStream::poll_flush` wakes this task when that is done.
            return Poll::Pending;
        }

        let polled = Pin::new(&mut this.body).poll_frame(cx);
        match (&this.progress, &polled) {
            // HTTP/2 has its own flow control.
            (Some(progress), _) => progress.record_poll(polled.is_ready()),
            (None, Poll::Ready(Some(Ok(frame)))) if !this.body.is_end_stream() => {
                this.in_flight.note_unsent(frame.data_ref().map_or(0, Bytes::len))
            }
            (None, _) => {}
        }
        polled
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
