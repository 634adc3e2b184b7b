//! Responses that stream to clients. Each holds a connection to its backend, so slow readers could take all of those.
//!
//! When a backend is short of connections, the responses that have been unread for longest are ended.

use bytes::Bytes;
use http_body::{Body as _, Frame, SizeHint};
use outrigger_calls::{Body, BoxError, REPLAY_BYTES_MAX};
use outrigger_kernel::{Mono, World};
use outrigger_server::Host;
use outrigger_work::{Tracked, Tracker};
use parking_lot::Mutex;
use std::{
    collections::BTreeMap,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

/// How many responses of one backend may wait for their readers: three quarters of the connections that it can have.
const OF_APP_MAX: usize = 3_072;
const OF_ENDPOINT_MAX: usize = 768;
/// A response that was read within this time is never ended.
const STALLED_AFTER: Duration = Duration::from_secs(2);

struct Download {
    backend: String,
    state: Mutex<State>,
}

struct State {
    /// `None` once the gateway has ended it.
    body: Option<Body>,
    /// `None` while it waits for the backend.
    unread_since: Option<Mono>,
}

struct Watched {
    download: Arc<Download>,
    world: Arc<dyn World>,
    _listed: Tracked<Arc<Download>>,
}

fn downloads(host: &Host) -> &Tracker<Arc<Download>> {
    host.part().get_or_init(Tracker::default)
}

/// Lists a response of `backend`, unless it fits into the buffers on its way.
pub(crate) fn watch(host: &Host, backend: &str, body: &mut Body) {
    if body.size_hint().upper().is_some_and(|length| length <= REPLAY_BYTES_MAX as u64) {
        return;
    }

    let state = Mutex::new(State {
        body: Some(std::mem::take(body)),
        unread_since: Some(host.world.mono()),
    });
    let download = Arc::new(Download { backend: backend.to_owned(), state });
    *body = Body::new(Watched {
        _listed: downloads(host).add(Arc::clone(&download)),
        download,
        world: Arc::clone(&host.world),
    });
}

pub(crate) fn end_stalled(host: &Host) {
    let listed = downloads(host).select(|download| Some(Arc::clone(download)));
    let mut by_backend = BTreeMap::<&str, Vec<_>>::new();
    for download in &listed {
        if let Some(since) = download.state.lock().unread_since {
            by_backend.entry(&download.backend).or_default().push((since, download));
        }
    }

    for (backend, mut unread) in by_backend {
        let is_endpoint =
            host.components.load().endpoints.iter().any(|endpoint| endpoint == backend);
        unread.sort_by_key(|(since, _)| *since);

        let waiting_max = if is_endpoint { OF_ENDPOINT_MAX } else { OF_APP_MAX };
        unread.truncate(unread.len().saturating_sub(waiting_max));
        unread.retain(|(since, _)| host.world.mono().since(*since) >= STALLED_AFTER);
        if !unread.is_empty() {
            tracing::warn!(
                backend,
                count = unread.len(),
                "responses to slow readers are ended, to leave connections for others"
            );
        }

        for (_, download) in unread {
            *download.state.lock() = State { body: None, unread_since: None };
        }
    }
}

impl http_body::Body for Watched {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        let mut state = self.download.state.lock();
        let Some(body) = &mut state.body else {
            return Poll::Ready(Some(Err("the client reads too slowly".into())));
        };
        let polled = Pin::new(body).poll_frame(cx);
        state.unread_since = polled.is_ready().then(|| self.world.mono());
        polled
    }

    fn is_end_stream(&self) -> bool {
        self.download.state.lock().body.as_ref().is_some_and(Body::is_end_stream)
    }

    fn size_hint(&self) -> SizeHint {
        self.download.state.lock().body.as_ref().map(Body::size_hint).unwrap_or_default()
    }
}
