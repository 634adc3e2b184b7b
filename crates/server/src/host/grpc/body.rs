//! The request body of a gRPC call, which is drained before an early refusal.
//!
//! A call is often refused while its client still sends the message. HTTP/2 allows the response to come first, but some
//! clients then fail or hang (curl 7.88 does both). So a short message is read before its call is refused. Clients that
//! send their whole message with the call, as gRPC libraries do, are not delayed by that.

use crate::body_memory::{BodyMemory, Reservation};
use bytes::Bytes;
use http_body::{Body, Frame, SizeHint};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use outrigger_calls::BoxError;
use outrigger_kernel::{Deadline, World, within};
use parking_lot::Mutex;
use std::{
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
    time::Duration,
};

/// The limits in size and time on draining an unread body: a stream may never end.
const REST_MAX: usize = 64 * 1024;
const REST_WITHIN: Duration = Duration::from_millis(100);

/// The request body of a gRPC call.
pub struct Arriving {
    /// `None` only while it is dropped.
    body: Option<Incoming>,
    rest: Rest,
    /// The memory reservation and the bytes received, if the reader buffers the whole body.
    kept: Option<(Reservation<Arc<BodyMemory>>, usize)>,
}

impl Arriving {
    /// Counts the body against `memory`, for a reader that buffers all of it.
    pub(super) fn counted_in(mut self, memory: &Arc<BodyMemory>) -> Self {
        self.kept = Some((Reservation::empty(Arc::clone(memory)), 0));
        self
    }
}

/// The unread rest of a body, once its reader is gone.
#[derive(Clone, Default)]
pub(crate) struct Rest(Arc<Mutex<Option<Incoming>>>);

impl Rest {
    /// Wraps `body`; when the wrapper is dropped, its unread rest is stored here.
    pub(crate) fn of(&self, body: Incoming) -> Arriving {
        Arriving { body: Some(body), rest: self.clone(), kept: None }
    }

    /// Reads and discards the rest of a short body.
    pub(crate) async fn drain(&self, world: &dyn World) {
        let Some(mut body) = self.0.lock().take() else { return };
        let rest = async {
            let mut taken = 0;
            while taken < REST_MAX
                && let Some(Ok(frame)) = body.frame().await
            {
                taken += frame.data_ref().map_or(0, Bytes::len);
            }
        };
        // After the timeout the rest is left unread.
        let _ = within(world, Deadline::after(world, REST_WITHIN), rest).await;
    }
}

impl Body for Arriving {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        let this = self.get_mut();
        let Some(body) = &mut this.body else { return Poll::Ready(None) };
        let frame = ready!(Pin::new(body).poll_frame(cx));
        if let Some((held, bytes)) = &mut this.kept
            && let Some(data) = frame.as_ref().and_then(|frame| frame.as_ref().ok()?.data_ref())
        {
            *bytes += data.len();
            if let Err(fault) = held.grow_to(*bytes) {
                // The codec passes a `Status` error on to the client unchanged.
                return Poll::Ready(Some(Err(Box::new(fault.into_status()))));
            }
        }
        Poll::Ready(frame.map(|frame| frame.map_err(Into::into)))
    }

    fn is_end_stream(&self) -> bool {
        self.body.as_ref().is_none_or(Body::is_end_stream)
    }

    fn size_hint(&self) -> SizeHint {
        self.body.as_ref().map(Body::size_hint).unwrap_or_default()
    }
}

impl Drop for Arriving {
    fn drop(&mut self) {
        if let Some(body) = self.body.take().filter(|body| !body.is_end_stream()) {
            *self.rest.0.lock() = Some(body);
        }
    }
}
