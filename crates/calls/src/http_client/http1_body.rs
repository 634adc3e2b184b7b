//! The body of a response over HTTP/1.1, which drives its connection and then returns it to the pool.

use super::{
    admission::Permit,
    body_error::BodyError,
    http1::{Http1Connection, Http1Error},
    idle_timeout::{IdleTimeout, with_idle_timeout},
    pool::Pool,
    read_budget::Share,
    stream::Traffic,
};
use crate::{Body, BoxError, Timeouts, body};
use bytes::Bytes;
use http_body::{Frame, SizeHint};
use outrigger_kernel::World;
use parking_lot::Mutex;
use std::{
    future::poll_fn,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, Waker, ready},
};
use tokio::sync::mpsc;

/// A frame, the end of the body, or its failure.
type Next = Result<Option<Frame<Bytes>>, Http1Error>;

enum Source {
    Connection(Box<Http1Connection>),
    /// A task has the connection, because it is still sending the request.
    Task(mpsc::Receiver<Next>),
    Ended,
}

/// A response body on an HTTP/1.1 connection; the connection goes back to its pool when the body is at its end.
struct Http1Body {
    source: Source,
    /// What was read while checking whether the whole body had arrived already.
    first: Option<Next>,
    /// The bytes that have yet to be passed on, if that is known.
    left: Option<u64>,
    traffic: Arc<Traffic>,
    pool: Arc<Pool>,
    idle_timeout: IdleTimeout,
    permit: Option<Permit>,
    _share: Share,
}

/// The body of the response whose head `connection` has read. Most have arrived whole, and free the connection at once.
pub(super) fn response_body(
    mut connection: Box<Http1Connection>,
    pool: &Arc<Pool>,
    timeouts: impl FnOnce() -> Timeouts,
    permit: Option<Permit>,
) -> Body {
    let left = connection.body_left();
    let mut first = None;
    if connection.is_request_sent() && left.is_some() {
        // Poll once without a waker; the reader will poll again.
        match connection.poll_frame(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(Ok(frame)) if connection.body_left() == Some(0) => {
                pool.take_back(connection);
                return frame
                    .and_then(|frame| frame.into_data().ok())
                    .map_or_else(body::empty, body::full);
            }
            Poll::Ready(next) => first = Some(next),
            Poll::Pending => {}
        }
    }

    let timeouts = timeouts();
    let traffic = Arc::clone(connection.traffic());
    let source = if connection.is_request_sent() {
        Source::Connection(connection)
    } else {
        Source::Task(drive_in_background(connection, pool.world(), timeouts))
    };
    let idle_timeout = IdleTimeout::after_response(timeouts);
    let pool = Arc::clone(pool);
    Body::new(Http1Body {
        source,
        first,
        left,
        traffic,
        pool,
        idle_timeout,
        permit,
        _share: Share::take(),
    })
}

/// Moves the rest of an exchange to its own task: the response has begun while the request is still being sent, and neither may wait
/// for the other. The connection is not used again.
fn drive_in_background(
    connection: Box<Http1Connection>,
    world: &Arc<dyn World>,
    timeouts: Timeouts,
) -> mpsc::Receiver<Next> {
    let (frames, receiver) = mpsc::channel(1);
    let own_world = Arc::clone(world);
    let drive = async move {
        let traffic = Arc::clone(connection.traffic());
        let idle_timeout = IdleTimeout::after_response(timeouts);
        let connection = Mutex::new(connection);
        let both_ways = send_and_receive(&connection, &frames);
        let ended =
            with_idle_timeout(&*own_world, idle_timeout, || traffic.total(), both_ways).await;
        tracing::trace!(?ended, "a connection that streamed a request and its response has ended");

        // The server is not kept waiting for a slow reader to learn of the failure.
        drop(connection);
        if let Err(error) = ended.map_err(Http1Error::TimedOut).flatten() {
            drop(frames.send(Err(error)).await);
        }
    };
    drop(world.spawn("calls: both ways", Box::pin(drive)));
    receiver
}

/// Ends when both messages are complete, or when the rest of them is of no use.
async fn send_and_receive(
    connection: &Mutex<Box<Http1Connection>>,
    frames: &mpsc::Sender<Next>,
) -> Result<(), Http1Error> {
    let send_rest = || poll_fn(|cx| connection.lock().poll_send_rest(cx));
    let receiving = async {
        loop {
            let frame = tokio::select! {
                biased;
                frame = poll_fn(|cx| connection.lock().poll_frame(cx)) => frame?,
                () = frames.closed() => return Ok::<_, Http1Error>(()),
            };
            let is_last = frame.is_none();
            if frames.send(Ok(frame)).await.is_err() || is_last {
                return Ok(());
            }
        }
    };
    tokio::select! {
        biased;
        received = receiving => received?,
        Err(error) = send_rest() => return Err(error),
    }

    // A server that has responded in full and keeps the connection may still want the request.
    if !connection.lock().skip_to_end() {
        return Ok(());
    }
    tokio::select! {
        biased;
        sent = send_rest() => sent,
        () = poll_fn(|cx| connection.lock().poll_closed(cx)) => Ok(()),
    }
}

impl Http1Body {
    fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<Next> {
        if let Some(first) = self.first.take() {
            return Poll::Ready(first);
        }
        match &mut self.source {
            Source::Connection(connection) => connection.poll_frame(cx),
            Source::Task(frames) => {
                frames.poll_recv(cx).map(|next| next.unwrap_or(Err(Http1Error::Closed)))
            }
            Source::Ended => Poll::Ready(Ok(None)),
        }
    }

    /// The pool takes the connection only if its response is complete.
    fn end(&mut self) {
        if let Source::Connection(connection) = std::mem::replace(&mut self.source, Source::Ended) {
            self.pool.take_back(connection);
        }
        self.left = Some(0);
        self.permit = None;
    }

    fn fail(&mut self, fault: BodyError) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        self.source = Source::Ended;
        // It must not look complete.
        self.left = None;
        self.permit = None;
        Poll::Ready(Some(Err(fault.into())))
    }
}

impl http_body::Body for Http1Body {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        let this = self.get_mut();
        match this.poll_next(cx) {
            Poll::Ready(Ok(frame)) => {
                let data = frame.as_ref().and_then(Frame::data_ref);
                if let (Some(data), Some(left)) = (data, &mut this.left) {
                    *left -= data.len() as u64;
                }
                // Trailers are the last frame, and a reader need not ask again after the last byte.
                if data.is_none() || this.left == Some(0) {
                    this.end();
                }
                Poll::Ready(frame.map(Ok))
            }
            Poll::Ready(Err(Http1Error::TimedOut(reason))) => {
                this.fail(BodyError::timed_out(this.pool.name(), reason))
            }
            Poll::Ready(Err(error)) => {
                let target = this.pool.name().to_owned();
                this.fail(BodyError::Broken { target, source: error.into() })
            }
            Poll::Pending => {
                let timed_out =
                    this.idle_timeout.poll(&**this.pool.world(), this.traffic.total(), cx);
                let fault = BodyError::timed_out(this.pool.name(), ready!(timed_out));
                this.fail(fault)
            }
        }
    }

    fn is_end_stream(&self) -> bool {
        self.left == Some(0)
    }

    fn size_hint(&self) -> SizeHint {
        self.left.map_or_else(SizeHint::new, SizeHint::with_exact)
    }
}
