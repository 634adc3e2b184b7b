//! Replayable request body: can be read again from its beginning, as long as it is small.
//!
//! ```text
//!   caller's body --> ReplayableBody --> first target
//!                       `--replay()--> what was seen so far, then the rest --> another target
//! ```
//!
//! The body is not buffered up front, because a gRPC call does not say whether it has one message or many: data is
//! copied as it is read, and data still to come goes to the latest reader. A body that turns out to be longer than a
//! retry would buffer, or that fails, can be read only once.

use crate::{Body, BoxError, REPLAY_BYTES_MAX, body};
use bytes::{Bytes, BytesMut};
use http_body::{Body as _, Frame, SizeHint};
use outrigger_kernel::{Deadline, World, within};
use parking_lot::{Mutex, MutexGuard};
use std::{
    fmt,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
};

/// A request body that is copied as it is read. Clones share the copy.
#[derive(Clone)]
pub(super) struct ReplayableBody(Arc<Mutex<Recording>>);

struct Recording {
    seen: BytesMut,
    rest: Body,
    has_ended: bool,
    /// Whether `seen` lacks data, so that the body cannot be replayed.
    is_incomplete: bool,
    /// The number of the current reader. Earlier readers get an error.
    reader: u32,
}

impl ReplayableBody {
    /// Copies `body` as it is read from now on; `None` if it is known to be too long.
    pub(super) fn of(body: &mut Body) -> Option<Self> {
        if body.size_hint().lower() > REPLAY_BYTES_MAX as u64 {
            return None;
        }
        let seen = BytesMut::new();
        let has_ended = body.is_end_stream();
        let rest = std::mem::replace(body, body::empty());
        let source = Recording { seen, rest, has_ended, is_incomplete: false, reader: 0 };
        let replayable = Self(Arc::new(Mutex::new(source)));
        *body = replayable.replay()?;
        Some(replayable)
    }

    /// The body from its beginning; `None` if it cannot be replayed.
    pub(super) fn replay(&self) -> Option<Body> {
        let mut source = self.source();
        if source.is_incomplete {
            return None;
        }
        source.reader += 1;
        if source.has_ended && source.seen.is_empty() {
            return Some(body::empty());
        }
        let seen = Some(Bytes::copy_from_slice(&source.seen)).filter(|seen| !seen.is_empty());
        let reader = source.reader;
        drop(source);
        Some(body::streamed(Replay { body: self.clone(), reader, seen }))
    }

    /// The whole body, if it has ended.
    pub(super) fn whole(&self) -> Option<Bytes> {
        let source = self.source();
        (source.has_ended && !source.is_incomplete).then(|| Bytes::copy_from_slice(&source.seen))
    }

    /// The whole body, if it ends by `deadline`. Earlier replays can no longer be read.
    pub(super) async fn whole_by(&self, world: &dyn World, deadline: Deadline) -> Option<Bytes> {
        if let Some(whole) = self.whole() {
            return Some(whole);
        }
        let rest = self.replay()?;
        within(world, deadline, body::collect(rest, REPLAY_BYTES_MAX)).await.ok()?.ok()
    }

    fn source(&self) -> MutexGuard<'_, Recording> {
        self.0.lock()
    }
}

impl Recording {
    fn copy(&mut self, frame: Option<&Result<Frame<Bytes>, BoxError>>) {
        let Some(frame) = frame else {
            self.has_ended = true;
            return;
        };
        match frame.as_ref().ok().and_then(Frame::data_ref) {
            Some(data)
                if !self.is_incomplete && self.seen.len() + data.len() <= REPLAY_BYTES_MAX =>
            {
                self.seen.extend_from_slice(data);
            }
            // The body is too long, has failed, or has trailers, which are never replayed.
            _ => {
                self.is_incomplete = true;
                self.seen = BytesMut::new();
            }
        }
        self.has_ended = self.rest.is_end_stream();
    }
}

/// One reader of a replayable body.
struct Replay {
    body: ReplayableBody,
    reader: u32,
    /// The data that earlier readers have read.
    seen: Option<Bytes>,
}

impl http_body::Body for Replay {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        if let Some(seen) = self.seen.take() {
            return Poll::Ready(Some(Ok(Frame::data(seen))));
        }

        let mut source = self.body.source();
        if source.reader != self.reader {
            return Poll::Ready(Some(Err("the request has been sent elsewhere".into())));
        }
        if source.has_ended {
            return Poll::Ready(None);
        }
        let frame = ready!(Pin::new(&mut source.rest).poll_frame(cx));
        source.copy(frame.as_ref());
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.seen.is_none() && self.body.source().has_ended
    }

    fn size_hint(&self) -> SizeHint {
        let seen = self.seen.as_ref().map_or(0, Bytes::len) as u64;
        let source = self.body.source();
        let rest = if source.has_ended { SizeHint::with_exact(0) } else { source.rest.size_hint() };
        let mut hint = SizeHint::new();
        hint.set_lower(rest.lower().saturating_add(seen));
        if let Some(upper) = rest.upper() {
            hint.set_upper(upper.saturating_add(seen));
        }
        hint
    }
}

impl fmt::Debug for ReplayableBody {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ReplayableBody")
    }
}

#[cfg(test)]
mod tests {
    use super::ReplayableBody;
    use crate::{REPLAY_BYTES_MAX, body};
    use bytes::Bytes;
    use http_body_util::{BodyExt, channel::Channel};
    use outrigger_kernel::{Deadline, World};
    use outrigger_sim::SimWorld;
    use std::time::Duration;

    #[tokio::test(start_paused = true)]
    async fn a_replay_returns_the_recorded_data_and_then_the_rest() {
        let world = SimWorld::new(1);
        let (mut feed, rest) = Channel::<Bytes, crate::BoxError>::new(4);
        let mut first = body::streamed(rest);
        let body = ReplayableBody::of(&mut first).unwrap();
        feed.send_data("one ".into()).await.unwrap();
        assert_eq!(first.frame().await.unwrap().unwrap().into_data().unwrap(), "one ");
        let mut second = body.replay().unwrap();
        assert!(first.frame().await.unwrap().is_err(), "two readers of one body");
        assert_eq!(second.frame().await.unwrap().unwrap().into_data().unwrap(), "one ");

        feed.send_data("two".into()).await.unwrap();
        assert_eq!(second.frame().await.unwrap().unwrap().into_data().unwrap(), "two");
        let soon = |ms| Deadline::after(&*world, Duration::from_millis(ms));
        assert_eq!(body.whole_by(&*world, soon(100)).await, None, "it may go on");
        drop(feed);
        assert_eq!(body.whole_by(&*world, soon(100)).await.unwrap(), "one two");
        assert_eq!(body::collect(body.replay().unwrap(), 99).await.unwrap(), "one two");
        assert!(world.mono().0 > 0);
    }

    #[tokio::test]
    async fn a_long_body_cannot_be_replayed() {
        assert!(ReplayableBody::of(&mut body::full(vec![0; REPLAY_BYTES_MAX + 1])).is_none());
        let piece = Bytes::from(vec![0; REPLAY_BYTES_MAX]);
        let pieces = [piece.clone(), piece]
            .map(|piece| Ok::<_, crate::BoxError>(http_body::Frame::data(piece)));
        let stream = http_body_util::StreamBody::new(futures_util::stream::iter(pieces));
        let mut long = body::streamed(stream);
        let body = ReplayableBody::of(&mut long).unwrap();
        let read = body::collect(long, usize::MAX).await.unwrap();
        assert_eq!(read.len(), 2 * REPLAY_BYTES_MAX);
        assert!(body.replay().is_none() && body.whole().is_none());
        let nothing = ReplayableBody::of(&mut body::empty()).unwrap();
        assert_eq!(nothing.whole().unwrap(), "");
    }
}
