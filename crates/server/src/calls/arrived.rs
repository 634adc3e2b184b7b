//! Finds out whether the body of a response has arrived together with its head, as most do.

use bytes::Bytes;
use http_body::{Body as _, Frame, SizeHint};
use outrigger_calls::{Body, BoxError, REPLAY_BYTES_MAX, body};
use std::{
    pin::Pin,
    task::{Context, Poll, Waker},
};

/// A frame, a failure, or the end of a body.
type Next = Option<Result<Frame<Bytes>, BoxError>>;

/// Whether all of `body` is in memory, so that it can no longer fail. It keeps its content either way.
pub(super) fn has_arrived(body: &mut Body) -> bool {
    if body.is_end_stream() {
        return true;
    }
    if body.size_hint().exact().is_none_or(|length| length > REPLAY_BYTES_MAX as u64) {
        return false;
    }

    // Without a waker, since whoever reads the body polls it again.
    let Poll::Ready(next) =
        Pin::new(&mut *body).poll_frame(&mut Context::from_waker(Waker::noop()))
    else {
        return false;
    };
    let first = match next.map(|frame| frame.map(Frame::into_data)) {
        Some(Ok(Ok(data))) if body.is_end_stream() => {
            *body = body::full(data);
            return true;
        }
        Some(Ok(Ok(data))) => Some(Ok(Frame::data(data))),
        Some(Ok(Err(trailers))) => Some(Ok(trailers)),
        Some(Err(error)) => Some(Err(error)),
        None => None,
    };
    let rest = std::mem::take(body);
    *body = body::streamed(Resumed { first: Poll::Ready(first), rest });
    false
}

/// A body that has been polled once.
struct Resumed {
    /// The result of that poll, until it has been passed on.
    first: Poll<Next>,
    rest: Body,
}

impl http_body::Body for Resumed {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Next> {
        match std::mem::replace(&mut self.first, Poll::Pending) {
            Poll::Pending => Pin::new(&mut self.rest).poll_frame(context),
            first @ Poll::Ready(_) => first,
        }
    }

    fn is_end_stream(&self) -> bool {
        self.first.is_pending() && self.rest.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        let first_bytes = match &self.first {
            Poll::Ready(Some(Ok(frame))) => frame.data_ref().map_or(0, Bytes::len),
            // A body that has failed must not look complete.
            Poll::Ready(Some(Err(_))) => return SizeHint::new(),
            Poll::Ready(None) | Poll::Pending => 0,
        };
        let rest_bytes = self.rest.size_hint().exact();
        rest_bytes
            .map_or_else(SizeHint::new, |rest| SizeHint::with_exact(rest + first_bytes as u64))
    }
}

#[cfg(test)]
mod tests {
    use super::has_arrived;
    use bytes::Bytes;
    use http_body::{Body as _, Frame, SizeHint};
    use outrigger_calls::{Body, BoxError, body};
    use std::{
        collections::VecDeque,
        pin::Pin,
        task::{Context, Poll},
    };

    /// A body of known length. An empty piece fails.
    struct Pieces(VecDeque<&'static str>);

    impl http_body::Body for Pieces {
        type Data = Bytes;
        type Error = BoxError;

        fn poll_frame(
            mut self: Pin<&mut Self>,
            _: &mut Context<'_>,
        ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
            Poll::Ready(self.0.pop_front().map(|piece| match piece {
                "" => Err("broken".into()),
                _ => Ok(Frame::data(piece.into())),
            }))
        }

        fn is_end_stream(&self) -> bool {
            self.0.is_empty()
        }

        fn size_hint(&self) -> SizeHint {
            SizeHint::with_exact(self.0.iter().map(|piece| piece.len() as u64).sum())
        }
    }

    fn pieces(pieces: &[&'static str]) -> Body {
        body::streamed(Pieces(pieces.iter().copied().collect()))
    }

    #[tokio::test]
    async fn a_body_keeps_its_content_and_length_whether_it_has_arrived_or_not() {
        for (mut body, is_whole) in [(pieces(&["abc"]), true), (pieces(&["ab", "c"]), false)] {
            assert_eq!(has_arrived(&mut body), is_whole);
            assert_eq!(body.size_hint().exact(), Some(3));
            assert_eq!(body::collect(body, usize::MAX).await.unwrap(), "abc");
        }
    }

    #[tokio::test]
    async fn a_failure_is_kept_for_the_reader() {
        let mut body = pieces(&[""]);
        assert!(!has_arrived(&mut body));
        assert!(!body.is_end_stream());
        assert!(body::collect(body, usize::MAX).await.is_err());
    }
}
