//! The body of a response over HTTP/1.1, which drives its connection and then returns it to the pool.

use super::{
    admission::Permit, body_error::BodyError, http1::Http1Connection, idle_timeout::IdleTimeout,
    pool::Pool, read_budget::Share, stream::Traffic,
};
use crate::{BoxError, Timeouts};
use bytes::Bytes;
use http_body::{Body as _, Frame, SizeHint};
use hyper::body::Incoming;
use std::{
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, Waker, ready},
};

/// A response body on an HTTP/1.1 connection; the connection goes back to its pool when the body is at its end.
pub(super) struct Http1Body {
    incoming: Incoming,
    /// What was read while checking whether the whole body had arrived already. An error is reported only once.
    first: Option<Result<Frame<Bytes>, hyper::Error>>,
    /// The connection, unless a task of its own drives it.
    connection: Option<Box<Http1Connection>>,
    traffic: Arc<Traffic>,
    pool: Arc<Pool>,
    idle_timeout: IdleTimeout,
    permit: Option<Permit>,
    ended: bool,
    _share: Share,
}

impl Http1Body {
    /// Reads the data that has arrived already, which for most responses is the whole body.
    pub(super) fn begin(
        mut incoming: Incoming,
        connection: Option<Box<Http1Connection>>,
        upload_done: bool,
        timeouts: Timeouts,
        pool: &Arc<Pool>,
        traffic: Arc<Traffic>,
        permit: Option<Permit>,
    ) -> ResponseBody {
        let mut connection = connection;
        let mut first = None;
        if upload_done {
            if incoming.is_end_stream() {
                pool.take_back(connection);
                return ResponseBody::Whole(None);
            }

            // Poll once without a waker; the reader will poll again.
            let cx = &mut Context::from_waker(Waker::noop());
            match Pin::new(&mut incoming).poll_frame(cx) {
                Poll::Ready(Some(Ok(frame))) if frame.is_data() && incoming.is_end_stream() => {
                    pool.take_back(connection);
                    return ResponseBody::Whole(frame.into_data().ok());
                }
                Poll::Ready(read) => first = read,
                Poll::Pending => {}
            }
        } else if let Some(connection) = connection.take() {
            connection.drive_in_background(pool.world(), timeouts);
        }

        let idle_timeout = IdleTimeout::after_response(timeouts);
        let pool = Arc::clone(pool);
        let body = Self {
            incoming,
            first,
            connection,
            traffic,
            pool,
            idle_timeout,
            permit,
            ended: false,
            _share: Share::take(),
        };
        ResponseBody::Streaming(Box::new(body))
    }

    fn poll_incoming(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, hyper::Error>>> {
        if let Some(first) = self.first.take() {
            return Poll::Ready(Some(first));
        }
        let Some(connection) = &mut self.connection else {
            return Pin::new(&mut self.incoming).poll_frame(cx);
        };
        let Http1Connection { driver, waker, .. } = &mut **connection;
        let incoming = &mut self.incoming;
        let mut ended = false;
        let polled = waker.poll(cx, |cx| {
            // Take a buffered frame first; drive the connection only if there is none.
            if let ready @ Poll::Ready(_) = Pin::new(&mut *incoming).poll_frame(cx) {
                return ready;
            }
            ended = ended || Pin::new(&mut *driver).poll(cx).is_ready();
            Pin::new(&mut *incoming).poll_frame(cx)
        });

        if ended {
            self.connection = None;
            if polled.is_pending() {
                return Pin::new(&mut self.incoming).poll_frame(cx);
            }
        }
        polled
    }

    fn finish(&mut self) {
        self.ended = true;
        self.pool.take_back(self.connection.take());
        self.permit = None;
    }

    fn fail(&mut self, fault: BodyError) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        self.ended = true;
        self.connection = None;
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
        if this.ended {
            return Poll::Ready(None);
        }

        match this.poll_incoming(cx) {
            Poll::Ready(Some(Ok(frame))) => {
                if this.incoming.is_end_stream() {
                    this.finish();
                }
                Poll::Ready(Some(Ok(frame)))
            }
            Poll::Ready(None) => {
                this.finish();
                Poll::Ready(None)
            }
            Poll::Ready(Some(Err(error))) => {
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
        self.first.is_none() && (self.ended || self.incoming.is_end_stream())
    }

    fn size_hint(&self) -> SizeHint {
        if self.ended && self.first.is_none() {
            return SizeHint::with_exact(0);
        }

        let first = self
            .first
            .as_ref()
            .and_then(|frame| frame.as_ref().ok()?.data_ref())
            .map_or(0, Bytes::len) as u64;
        let rest = self.incoming.size_hint();
        match rest.exact() {
            Some(rest) => SizeHint::with_exact(rest.saturating_add(first)),
            None => SizeHint::new(),
        }
    }
}

/// A response's body as it goes to the caller.
pub(super) enum ResponseBody {
    /// The whole body has arrived, and the connection is back in its pool.
    Whole(Option<Bytes>),
    Streaming(Box<Http1Body>),
}
