//! A body that shows each of its frames to a function, which may change it.

use crate::{Body, BoxError, body::streamed};
use bytes::Bytes;
use http_body::{Body as _, Frame, SizeHint};
use std::{
    pin::Pin,
    task::{Context, Poll, ready},
};

/// The result of polling a body: a frame, an error, or the end.
pub(crate) type PolledFrame = Option<Result<Frame<Bytes>, BoxError>>;

struct Observed<F> {
    body: Body,
    observe: F,
    finished: bool,
}

impl<F: FnMut(&mut PolledFrame, bool) + Unpin> http_body::Body for Observed<F> {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<PolledFrame> {
        let this = &mut *self;
        if this.finished {
            return Poll::Ready(None);
        }
        let mut frame = ready!(Pin::new(&mut this.body).poll_frame(cx));
        let is_data_frame = matches!(&frame, Some(Ok(frame)) if frame.is_data());
        this.finished = !is_data_frame || this.body.is_end_stream();
        (this.observe)(&mut frame, this.finished);
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.finished
    }

    fn size_hint(&self) -> SizeHint {
        if self.finished { SizeHint::with_exact(0) } else { self.body.size_hint() }
    }
}

/// Calls `observe` with each frame of a body, which it may replace, and with whether the frame is the last.
pub(crate) fn observed<F>(body: Body, mut observe: F) -> Body
where
    F: FnMut(&mut PolledFrame, bool) + Send + Unpin + 'static,
{
    if body.is_end_stream() {
        observe(&mut None, true);
        return body;
    }
    streamed(Observed { body, observe, finished: false })
}
