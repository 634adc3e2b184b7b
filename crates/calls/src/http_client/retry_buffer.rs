//! The retry buffer: what has been sent of a streamed request body, kept until the response begins.
//!
//! Another runtime refuses a call only after it has been sent, for example because its app does not listen yet. It reads nothing
//! of the body then, so flow control ends the upload soon, and the buffer has all that the next instance needs.

use super::{Outgoing, REPLAY_BYTES_MAX, Upload, request::single_frame};
use crate::{Body, BoxError, body};
use bytes::Bytes;
use http::HeaderMap;
use http_body::{Frame, SizeHint};
use parking_lot::Mutex;
use std::{
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, Waker, ready},
};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The most that is kept of one body: more than the windows and socket buffers between two runtimes hold.
const BODY_BYTES_MAX: usize = 4 * 1024 * 1024;
/// The most that is kept for one instance, beyond the first [`REPLAY_BYTES_MAX`] of each body.
const INSTANCE_BYTES_MAX: usize = 32 * 1024 * 1024;

/// The memory that the retry buffers of the calls to one instance share.
#[derive(Clone, Debug)]
pub(crate) struct RetryMemory(Arc<Semaphore>);

impl Default for RetryMemory {
    fn default() -> Self {
        Self(Arc::new(Semaphore::new(INSTANCE_BYTES_MAX)))
    }
}

/// A copy of a request that is being sent. Dropping it frees the buffer.
pub(crate) struct Spare {
    request: Outgoing,
    recording: Option<Recording>,
}

impl Spare {
    /// Copies `request`, whose body is recorded from now on if it is streamed.
    pub(crate) fn of(request: &mut Outgoing, memory: &RetryMemory) -> Self {
        request.merge_added();
        let head = request.head.clone();
        let info = request.info.clone();
        let upload = request.upload.replay().unwrap_or(Upload::Gone);
        let recording = match &mut request.upload {
            Upload::Stream { first, rest } => Some(Recording::start(first.clone(), rest, memory)),
            _ => None,
        };
        let request = Outgoing { head, added: Vec::new(), upload, budget: request.budget, info };
        Self { request, recording }
    }

    pub(crate) fn head(&self) -> &http::request::Parts {
        &self.request.head
    }

    /// The request as it was. Its body is [`Upload::Gone`] if more was sent than could be kept.
    pub(crate) fn restore(self) -> Outgoing {
        match self.recording {
            None => self.request,
            Some(recording) => {
                Outgoing { upload: recording.rewind().unwrap_or(Upload::Gone), ..self.request }
            }
        }
    }
}

/// A streamed body, shared between the connection that sends it and the [`Recording`].
struct Shared {
    /// `None` once it has been taken back from the connection.
    rest: Option<Body>,
    /// `None` once the body can no longer be sent again.
    sent: Option<Buffer>,
    /// The connection's task, which must learn that the body has been taken back.
    sender: Waker,
}

struct Buffer {
    first: Bytes,
    /// A copy, since a frame can keep a far larger read buffer alive.
    data: Vec<u8>,
    trailers: Option<HeaderMap>,
    has_ended: bool,
    memory: RetryMemory,
    reserved: Vec<OwnedSemaphorePermit>,
}

impl Buffer {
    /// Records the result of a poll; `None` if it is an error or does not fit.
    fn with(mut self, polled: Option<&Result<Frame<Bytes>, BoxError>>) -> Option<Self> {
        let Some(frame) = polled else { return Some(Self { has_ended: true, ..self }) };
        let frame = frame.as_ref().ok()?;
        let Some(data) = frame.data_ref() else {
            return Some(Self { trailers: frame.trailers_ref().cloned(), ..self });
        };
        let length = self.data.len() + data.len();
        if self.first.len() + length > BODY_BYTES_MAX {
            return None;
        }

        if length > self.data.capacity().max(REPLAY_BYTES_MAX) {
            let capacity = length.next_power_of_two();
            let more = u32::try_from(capacity - self.data.capacity()).ok()?;
            self.reserved.push(Arc::clone(&self.memory.0).try_acquire_many_owned(more).ok()?);
            self.data.reserve_exact(capacity - self.data.len());
        }
        self.data.extend_from_slice(data);
        Some(self)
    }
}

/// The caller's handle to a body that is being recorded.
struct Recording(Arc<Mutex<Shared>>);

impl Recording {
    /// Replaces `rest` by a body that records what is read from it.
    fn start(first: Option<Bytes>, rest: &mut Body, memory: &RetryMemory) -> Self {
        let sent = Buffer {
            first: first.unwrap_or_default(),
            data: Vec::new(),
            trailers: None,
            has_ended: false,
            memory: memory.clone(),
            reserved: Vec::new(),
        };

        let original = Some(std::mem::take(rest));
        let sender = Waker::noop().clone();
        let shared = Arc::new(Mutex::new(Shared { rest: original, sent: Some(sent), sender }));
        *rest = Body::new(Recorded(Arc::clone(&shared)));
        Self(shared)
    }

    /// Takes the body back from the connection, and returns it from its beginning.
    fn rewind(self) -> Option<Upload> {
        let mut shared = self.0.lock();
        let sent = shared.sent.take()?;
        let rest = shared.rest.take()?;
        shared.sender.wake_by_ref();
        let rest = match sent.trailers {
            Some(trailers) => single_frame(Ok(Frame::trailers(trailers))),
            None if sent.has_ended => body::empty(),
            None => rest,
        };
        let first = Bytes::from([&sent.first[..], &sent.data].concat());
        Some(Upload::Stream { first: Some(first).filter(|first| !first.is_empty()), rest })
    }
}

impl Drop for Recording {
    fn drop(&mut self) {
        self.0.lock().sent = None;
    }
}

/// The body that the connection sends.
struct Recorded(Arc<Mutex<Shared>>);

impl http_body::Body for Recorded {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        let Shared { rest, sent, sender } = &mut *self.0.lock();
        let Some(rest) = rest else {
            return Poll::Ready(Some(Err("the body goes to another instance".into())));
        };
        sender.clone_from(cx.waker());
        let polled = ready!(Pin::new(rest).poll_frame(cx));
        *sent = sent.take().and_then(|buffer| buffer.with(polled.as_ref()));
        Poll::Ready(polled)
    }

    fn is_end_stream(&self) -> bool {
        self.0.lock().rest.as_ref().is_some_and(Body::is_end_stream)
    }

    fn size_hint(&self) -> SizeHint {
        self.0.lock().rest.as_ref().map_or_else(SizeHint::new, Body::size_hint)
    }
}

#[cfg(test)]
mod tests {
    use super::{BODY_BYTES_MAX, INSTANCE_BYTES_MAX, RetryMemory, Spare};
    use crate::{
        http_client::{Outgoing, REPLAY_BYTES_MAX, Upload},
        tests::{header_map, servers::pieces},
    };
    use bytes::Bytes;
    use http::Request;
    use http_body::Frame;
    use std::future::poll_fn;

    /// Reads at most `frames` frames, and shows each as text.
    async fn read(request: &mut Outgoing, frames: usize) -> Vec<String> {
        let mut read = Vec::new();
        while read.len() < frames {
            read.push(match poll_fn(|cx| request.upload.poll_frame(cx)).await {
                None => break,
                Some(Err(_)) => "error".to_owned(),
                Some(Ok(frame)) => match frame.into_data() {
                    Ok(data) => String::from_utf8_lossy(&data).into_owned(),
                    Err(trailers) => format!("{:?}", trailers.into_trailers().unwrap()),
                },
            });
        }
        read
    }

    /// The spare of a request whose body of `bytes` has been sent.
    async fn sent(bytes: usize, memory: &RetryMemory) -> Spare {
        let frames = [Bytes::new(), vec![0; bytes].into()].map(Frame::data);
        let mut request = Outgoing::new(Request::new(pieces(frames)));
        let spare = Spare::of(&mut request, memory);
        assert_eq!(read(&mut request, 9).await.concat().len(), bytes);
        spare
    }

    fn is_kept(spare: Spare) -> bool {
        !matches!(spare.restore().upload, Upload::Gone)
    }

    #[tokio::test]
    async fn a_body_is_whole_again_however_much_was_sent() {
        for frames in 0..=5 {
            let data = ["a", "b", "c"].map(|text| Frame::data(Bytes::from(text)));
            let all = data.into_iter().chain([Frame::trailers(header_map(&[("sum", "3")]))]);
            let mut request = Outgoing::new(Request::new(pieces(all)));
            for _ in 0..2 {
                let spare = Spare::of(&mut request, &RetryMemory::default());
                read(&mut request, frames).await;
                let mut refused = std::mem::replace(&mut request, spare.restore());
                assert!(read(&mut refused, 2).await.contains(&"error".to_owned()));
            }
            assert_eq!(read(&mut request, 9).await.concat(), r#"abc{"sum": "3"}"#, "{frames}");
        }
    }

    #[tokio::test]
    async fn the_buffers_are_bounded_for_a_body_and_for_an_instance() {
        let memory = RetryMemory::default();
        assert!(!is_kept(sent(BODY_BYTES_MAX + 1, &memory).await));
        let mut waiting = Vec::new();
        for _ in 0..INSTANCE_BYTES_MAX / BODY_BYTES_MAX {
            waiting.push(sent(BODY_BYTES_MAX, &memory).await);
        }
        assert!(!is_kept(sent(REPLAY_BYTES_MAX + 1, &memory).await));
        assert!(is_kept(sent(REPLAY_BYTES_MAX, &memory).await));
        assert!(is_kept(waiting.pop().unwrap()));
        assert!(is_kept(sent(BODY_BYTES_MAX, &memory).await));
    }
}
