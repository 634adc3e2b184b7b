//! The body of a request. A small one is read before the backend is called, so that a slow client holds nothing there. A larger one
//! streams, for as long as it keeps up.

use crate::{api::codes, refusal::Refusal};
use bytes::Bytes;
use http::StatusCode;
use http_body::{Body as _, Frame, SizeHint};
use http_body_util::{BodyExt, Limited};
use outrigger_calls::{Body, BoxError, LazyTimer, REPLAY_BYTES_MAX, body};
use outrigger_kernel::{Deadline, Mono, World, within};
use outrigger_server::{Host, http::read_body};
use std::{
    pin::Pin,
    sync::{Arc, OnceLock},
    task::{Context, Poll, ready},
    time::Duration,
};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The longest pause in a body, and how long it may take beyond what its bytes allow.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);
/// The time that each byte allows: a kilobyte takes a second.
const PER_BYTE: Duration = Duration::from_millis(1);
/// The longest time for a body that is read as a whole, even if it keeps up.
const READ_TIMEOUT: Duration = Duration::from_secs(3_600);
/// The most bytes that are read of a body after its refusal.
const DISCARDED_MAX: usize = 32 << 20;

/// The most bodies that stream at once, to apps and to endpoints: half of the connections that one of them can have.
const STREAMING_TO_APPS_MAX: usize = 2_048;
const STREAMING_TO_ENDPOINTS_MAX: usize = 512;

/// The places of those bodies.
struct Places {
    to_apps: Arc<Semaphore>,
    to_endpoints: Arc<Semaphore>,
}

impl Default for Places {
    fn default() -> Self {
        Self {
            to_apps: Arc::new(Semaphore::new(STREAMING_TO_APPS_MAX)),
            to_endpoints: Arc::new(Semaphore::new(STREAMING_TO_ENDPOINTS_MAX)),
        }
    }
}

/// Why the gateway has ended a body.
pub(crate) type Ending = Arc<OnceLock<Refusal>>;

struct Guarded {
    body: Body,
    world: Arc<dyn World>,
    bytes_left: usize,
    /// How long it may keep the gateway waiting. The time in which the backend does not read is not counted.
    allowed: Duration,
    waits_since: Option<Mono>,
    timer: LazyTimer,
    ending: Ending,
    _place: Option<OwnedSemaphorePermit>,
}

fn too_large() -> Refusal {
    Refusal::new(&codes::TOO_LARGE, "the body is too large")
}

fn too_many() -> Refusal {
    Refusal::new(&codes::UNAVAILABLE, "too many bodies are being received")
        .header(http::header::RETRY_AFTER, 1)
}

/// Refuses a body that is known to be too large.
pub(crate) fn check_length(body: &Body, bytes_max: usize) -> Result<(), Refusal> {
    if body.size_hint().lower() > bytes_max as u64 {
        return Err(too_large());
    }
    Ok(())
}

fn guard(
    host: &Host,
    body: Body,
    bytes_left: usize,
    place: Option<OwnedSemaphorePermit>,
) -> (Body, Ending) {
    let ending = Ending::default();
    let world = Arc::clone(&host.world);
    let timer = LazyTimer::default();
    let guarded = Guarded {
        body,
        world,
        bytes_left,
        allowed: IDLE_TIMEOUT,
        waits_since: None,
        timer,
        ending: Arc::clone(&ending),
        _place: place,
    };
    (body::streamed(guarded), ending)
}

/// Reads all of a body.
pub(crate) async fn read(host: &Host, body: Body, bytes_max: usize) -> Result<Bytes, Refusal> {
    let (body, ending) = guard(host, body, bytes_max, None);
    let deadline = Deadline::after(&*host.world, READ_TIMEOUT);
    Box::pin(read_body(host, body, deadline)).await.map_err(|fault| {
        match (ending.get(), fault.http()) {
            (Some(refusal), _) => refusal.clone(),
            (_, StatusCode::PAYLOAD_TOO_LARGE) => too_large(),
            (_, StatusCode::BAD_REQUEST) => {
                Refusal::new(&codes::REQUEST, "the body has ended early")
            }
            _ => too_many(),
        }
    })
}

/// Reads and drops a body that nobody has wanted. A client that sends all of it before it reads would lose its response otherwise.
pub(crate) fn discard(world: &Arc<dyn World>, body: Body) {
    if body.is_end_stream() {
        return;
    }
    let mut body = Limited::new(body, DISCARDED_MAX);
    let clock = Arc::clone(world);
    let reading = async move {
        let draining = async { while let Some(Ok(_)) = body.frame().await {} };
        within(&*clock, Deadline::after(&*clock, IDLE_TIMEOUT), draining).await.unwrap_or_default();
    };
    drop(world.spawn("unwanted body", Box::pin(reading)));
}

/// A body on its way to a backend.
pub(crate) enum Content {
    Whole(Bytes),
    Streamed(Body, Ending),
}

/// The body of a gRPC call. It may be silent, and has no size unless its rule gives it one.
pub(crate) fn of_messages(body: Body, bytes_max: Option<usize>) -> Content {
    let ending = Ending::default();
    let Some(bytes_max) = bytes_max else { return Content::Streamed(body, ending) };
    let noted = Arc::clone(&ending);
    let limited = Limited::new(body, bytes_max).map_err(move |error| {
        if error.is::<http_body_util::LengthLimitError>() {
            noted.get_or_init(too_large);
        }
        error
    });
    Content::Streamed(Body::new(limited), ending)
}

/// The body for `backend`.
pub(crate) async fn pass(
    host: &Host,
    backend: &str,
    body: Body,
    bytes_max: usize,
) -> Result<Content, Refusal> {
    match body.size_hint().exact() {
        _ if body.is_end_stream() => Ok(Content::Whole(Bytes::new())),
        Some(length) if length <= REPLAY_BYTES_MAX.min(host.settings.max_body_bytes) as u64 => {
            Ok(Content::Whole(read(host, body, bytes_max).await?))
        }
        _ => {
            let places = host.part().get_or_init(Places::default);
            let is_endpoint =
                host.components.load().endpoints.iter().any(|endpoint| endpoint == backend);
            let places = if is_endpoint { &places.to_endpoints } else { &places.to_apps };
            let place = Arc::clone(places).try_acquire_owned().map_err(|_| too_many())?;
            let (body, ending) = guard(host, body, bytes_max, Some(place));
            Ok(Content::Streamed(body, ending))
        }
    }
}

impl http_body::Body for Guarded {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        let now = self.world.mono();
        let this = self.get_mut();
        if let Some(refusal) = this.ending.get() {
            return this.end(refusal.clone());
        }

        let refusal = match Pin::new(&mut this.body).poll_frame(cx) {
            Poll::Pending => {
                let due = this.waits_since.get_or_insert(now).plus(this.allowed);
                ready!(this.timer.poll(due, &*this.world, cx));
                Refusal::new(&codes::TOO_SLOW, "the body arrives too slowly")
            }
            Poll::Ready(frame) => {
                let bytes = frame.iter().flatten().find_map(Frame::data_ref).map_or(0, Bytes::len);
                let waited =
                    this.waits_since.take().map_or(Duration::ZERO, |since| now.since(since));
                this.allowed = (this.allowed.saturating_sub(waited)
                    + PER_BYTE * u32::try_from(bytes).unwrap_or(u32::MAX))
                .min(IDLE_TIMEOUT);
                let Some(left) = this.bytes_left.checked_sub(bytes) else {
                    discard(&this.world, std::mem::take(&mut this.body));
                    return this.end(too_large());
                };
                this.bytes_left = left;
                return Poll::Ready(frame);
            }
        };
        this.end(refusal)
    }

    fn is_end_stream(&self) -> bool {
        self.ending.get().is_none() && self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

impl Guarded {
    fn end(&self, refusal: Refusal) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        Poll::Ready(Some(Err(self.ending.get_or_init(|| refusal).detail.clone().into())))
    }
}
