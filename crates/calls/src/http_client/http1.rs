//! One HTTP/1.1 connection: one exchange at a time, driven by the call that makes it.

use super::{
    Upload,
    admission::Permit,
    http2::Lifetime,
    idle_timeout::{IdleTimeout, with_idle_timeout},
    read_budget::{READ_BYTES_MAX, Share},
    stream::{CountedStream, Traffic},
};
use crate::{BoxError, DeferredWaker, Timeouts};
use bytes::Bytes;
use http::{HeaderMap, Request, Response};
use http_body::{Frame, SizeHint};
use hyper::{
    body::Incoming,
    client::conn::{TrySendError, http1},
};
use hyper_util::rt::TokioIo;
use outrigger_kernel::{Mono, World};
use parking_lot::Mutex;
use std::{
    future::{Future, poll_fn},
    pin::{Pin, pin},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    task::{Context, Poll, Waker},
    time::Duration,
};

/// An HTTP/1.1 connection.
#[derive(Debug)]
pub(super) struct Http1Connection {
    sender: http1::SendRequest<RequestBody>,
    pub(super) driver: http1::Connection<TokioIo<CountedStream>, RequestBody>,
    pub(super) traffic: Arc<Traffic>,
    pub(super) waker: DeferredWaker,
    /// When the connection was last returned to the pool.
    pub(super) used: Mono,
    /// For how long it may be idle, by what the server has announced.
    pub(super) idle_max: Duration,
    lifetime: Lifetime,
    /// The pool's permit, held while the connection is in use.
    pub(super) permit: Option<Permit>,
}

/// An exchange that got no response.
#[derive(Debug)]
pub(super) struct ExchangeError {
    pub(super) error: hyper::Error,
    /// The request, if sending had not begun.
    pub(super) request: Option<Request<RequestBody>>,
}

impl From<TrySendError<Request<RequestBody>>> for ExchangeError {
    fn from(mut failed: TrySendError<Request<RequestBody>>) -> Self {
        let request = failed.take_message();
        Self { error: failed.into_error(), request }
    }
}

/// The limits of a response head: header fields, and bytes.
const HEADERS_MAX: usize = 128;
const HEAD_BYTES_MAX: usize = 64 * 1024;

impl Http1Connection {
    pub(super) async fn open(
        io: CountedStream,
        lifetime: Lifetime,
        now: Mono,
    ) -> Result<Box<Self>, hyper::Error> {
        let traffic = Arc::clone(io.traffic());
        let mut builder = http1::Builder::new();
        builder
            .max_headers(HEADERS_MAX)
            .max_header_size(HEAD_BYTES_MAX)
            .max_buf_size(READ_BYTES_MAX);

        let (sender, driver) = builder.handshake(TokioIo::new(io)).await?;
        let waker = DeferredWaker::default();
        Ok(Box::new(Self {
            sender,
            driver,
            traffic,
            waker,
            used: now,
            idle_max: Duration::MAX,
            lifetime,
            permit: None,
        }))
    }

    /// Follows `Keep-Alive: timeout=N`, with a margin, so that no request meets the server's close.
    pub(super) fn note_keep_alive(&mut self, headers: &HeaderMap) {
        let parts = headers
            .get("keep-alive")
            .and_then(|value| value.to_str().ok())
            .unwrap_or_default()
            .split(',');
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

    /// Whether the connection has reached its maximum age or number of exchanges.
    pub(super) fn is_spent(&self, now: Mono) -> bool {
        self.lifetime.spent_at <= now || self.lifetime.exchanges == 0
    }

    /// Sends a request and drives the connection until the response headers arrive. A failed connection is dropped.
    pub(super) async fn exchange(
        mut self: Box<Self>,
        request: Request<RequestBody>,
    ) -> Result<(Response<Incoming>, Option<Box<Self>>), ExchangeError> {
        let mut pending = pin!(self.sender.try_send_request(request));
        let mut connection = Some(self);
        let response = poll_fn(|cx| {
            if let Some(live) = &mut connection {
                let Http1Connection { driver, waker, .. } = &mut **live;
                let mut ended = false;
                let polled = waker.poll(cx, |cx| {
                    ended = ended || Pin::new(&mut *driver).poll(cx).is_ready();
                    pending.as_mut().poll(cx)
                });
                if ended {
                    // Dropping the driver fails the pending response future.
                    connection = None;
                }

                if polled.is_ready() || !ended {
                    return polled;
                }
            }
            pending.as_mut().poll(cx)
        });
        let response = response.await?;
        Ok((response, connection))
    }

    /// Sends a request after which the connection is not reused, and may be upgraded.
    pub(super) async fn send_last(
        self: Box<Self>,
        request: Request<RequestBody>,
        world: &dyn World,
    ) -> Result<Response<Incoming>, hyper::Error> {
        let Self { mut sender, driver, .. } = *self;
        drop(world.spawn("calls: upgrade", Box::pin(async { drop(driver.with_upgrades().await) })));
        sender.send_request(request).await
    }

    /// Prepares the connection for the next exchange. `None` if it cannot be reused.
    pub(super) fn recycle(mut self: Box<Self>) -> Option<Box<Self>> {
        // Use a no-op waker: an idle connection must not wake the task that used it last.
        let Http1Connection { driver, waker, .. } = &mut *self;
        let cx = &mut Context::from_waker(Waker::noop());
        let ended = waker.poll(cx, |cx| Pin::new(&mut *driver).poll(cx)).is_ready();
        self.waker.detach();
        (!ended && self.sender.is_ready()).then_some(self)
    }

    /// Moves the rest of the exchange to its own task: the response has begun while the request is still being sent,
    /// and neither may wait for the other.
    pub(super) fn drive_in_background(self: Box<Self>, world: &Arc<dyn World>, timeouts: Timeouts) {
        let Self { driver, traffic, permit, .. } = *self;
        let own_world = Arc::clone(world);
        let drive = async move {
            let _permit = permit;
            let idle_timeout = IdleTimeout::after_response(timeouts);
            let ended =
                with_idle_timeout(&*own_world, idle_timeout, || traffic.total(), driver).await;
            tracing::trace!(
                ?ended,
                "a connection that streamed a request and its response has ended"
            );
        };
        drop(world.spawn("calls: both ways", Box::pin(drive)));
    }
}

/// A request body on an HTTP/1.1 connection.
#[derive(Debug)]
pub(super) struct RequestBody {
    pub(super) upload: Upload,
    progress: Option<Arc<Progress>>,
    _share: Option<Share>,
}

/// How far a streamed request body got.
#[derive(Debug, Default)]
pub(super) struct Progress {
    ended: AtomicBool,
    fault: Mutex<Option<BoxError>>,
}

impl Progress {
    /// Whether the body has ended, successfully or not.
    pub(super) fn ended(&self) -> bool {
        self.ended.load(Ordering::Acquire)
    }

    /// Takes the body's error, which hyper would otherwise hide inside the connection's error.
    pub(super) fn take_fault(&self) -> Option<BoxError> {
        self.fault.lock().take()
    }
}

impl RequestBody {
    pub(super) fn new(upload: Upload) -> Self {
        let progress = matches!(upload, Upload::Stream { .. }).then(Arc::default);
        Self { upload, _share: progress.is_some().then(Share::take), progress }
    }

    /// The body's progress; `None` for a body in memory.
    pub(super) fn progress(&self) -> Option<Arc<Progress>> {
        self.progress.clone()
    }

    fn end(&self, fault: Option<BoxError>) {
        if let Some(progress) = &self.progress {
            *progress.fault.lock() = fault;
            progress.ended.store(true, Ordering::Release);
        }
    }
}

impl http_body::Body for RequestBody {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        let polled = self.upload.poll_frame(cx);
        match polled {
            Poll::Ready(Some(Err(error))) => {
                self.end(Some(error));
                Poll::Ready(Some(Err("the request body ended early".into())))
            }
            Poll::Ready(frame) => {
                let last = frame.as_ref().is_none_or(|result| {
                    result.as_ref().is_ok_and(|frame| frame.is_trailers() || self.upload.is_end())
                });
                if last {
                    self.end(None);
                }
                Poll::Ready(frame)
            }
            Poll::Pending => Poll::Pending,
        }
    }

    fn is_end_stream(&self) -> bool {
        self.upload.is_end()
    }

    fn size_hint(&self) -> SizeHint {
        self.upload.length().map_or_else(SizeHint::new, SizeHint::with_exact)
    }
}
