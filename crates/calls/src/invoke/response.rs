//! Observers of a streaming response body, such as the one that holds a bulkhead permit until its end.

use crate::{AppChannel, Body, BoxError, body::streamed};
use bytes::Bytes;
use http::Response;
use http_body::{Body as _, Frame, SizeHint};
use outrigger_resilience::{Answerer, Bulkhead};
use std::{
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
};

/// A frame of a body, or its end.
pub(crate) type Flowing = Option<Result<Frame<Bytes>, BoxError>>;

struct Observed<F> {
    body: Body,
    observe: F,
    over: bool,
}

/// Shows `observe` each frame of a body, which it may replace, and whether it is the last one.
pub(crate) fn observed<F>(body: Body, mut observe: F) -> Body
where
    F: FnMut(&mut Flowing, bool) + Send + Unpin + 'static,
{
    if body.is_end_stream() {
        observe(&mut None, true);
        return body;
    }
    streamed(Observed { body, observe, over: false })
}

impl<F: FnMut(&mut Flowing, bool) + Unpin> http_body::Body for Observed<F> {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Flowing> {
        let this = &mut *self;
        if this.over {
            return Poll::Ready(None);
        }
        let mut frame = ready!(Pin::new(&mut this.body).poll_frame(cx));
        let goes_on = matches!(&frame, Some(Ok(frame)) if frame.is_data());
        this.over = !goes_on || this.body.is_end_stream();
        (this.observe)(&mut frame, this.over);
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.over
    }

    fn size_hint(&self) -> SizeHint {
        if self.over { SizeHint::with_exact(0) } else { self.body.size_hint() }
    }
}

/// Keeps a bulkhead permit taken and the instance busy until the body of an answer has ended. To be called before the
/// attempt as such ends.
///
/// For policies a call ends with the head of its answer: that is what breakers, retries and latencies go by. The target is
/// busy with it for longer, with a download or a stream of events perhaps for hours.
pub(super) fn busy_until_end(
    answer: Response<Body>,
    bulkhead: Option<&Bulkhead>,
    answerer: Option<&Answerer<Arc<AppChannel>>>,
) -> Response<Body> {
    if answer.body().is_end_stream() || (bulkhead.is_none() && answerer.is_none()) {
        return answer;
    }
    let mut held = Some((bulkhead.map(Bulkhead::force_acquire), answerer.map(Answerer::busy)));
    answer.map(|body| {
        observed(body, move |_, is_last| {
            if is_last {
                drop(held.take());
            }
        })
    })
}
