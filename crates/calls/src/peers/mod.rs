//! The peer protocol: calls to apps that another runtime hosts, and what travels between the two besides the request.
//!
//! ```text
//!   caller's process                                      owner's process
//!   Invoker -> AppChannel (a Unix socket) --request + headers--> Relay -> access list -> AppChannel -> app
//!                  ^---- response, or the error -----------------/
//! ```
//!
//! The owner decides for its app: access list, concurrency limit and health. The caller's process sends the caller's
//! identity and the deadline. It gets back a response or an error, and the error says whether the app may have received
//! the request, which decides about a retry.
//!
//! All of this travels in headers whose names begin with `outrigger-peer-`. They are stripped from the requests and
//! responses of apps. Runtimes on other hosts use the same protocol, over connections that authenticate the calling
//! runtime if they share the store (`direct.rs`), and else the calling app (`remote.rs`).
//!
//! This module has the caller's end, and `relay.rs` the owner's.

mod direct;
mod remote;
pub(crate) mod wire;

pub use direct::{DirectRoute, RouteClosed};
pub(crate) use remote::RemoteApp;
pub use remote::{PeerAddress, PeerCredentials};
pub use wire::AppDescription;

use crate::{
    CallError, Caller, Timeouts,
    call_info::CallInfo,
    hpack::never_indexed,
    http_client::{Outgoing, RetryMemory, TUNNEL_CONFIRM},
};
use http::HeaderValue;
use outrigger_kernel::{Mono, World, whole_millis};
use std::{
    fmt,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};
use wire::{CALLEE, CALLER, DUE, OPERATION, PROTOCOL, joined, stamp, strip};

/// How long other instances are preferred after a runtime has said that its app cannot take calls.
const REFUSING_FOR: Duration = Duration::from_secs(1);

/// An app of another process, with a callback for when that process turns out to be gone.
pub struct PeerApp {
    app_id: String,
    callee: HeaderValue,
    on_gone: Box<dyn Fn() + Send + Sync>,
    suspected: Arc<AtomicBool>,
    is_registry_unavailable: Box<dyn Fn() -> bool + Send + Sync>,
    /// Until when it counts as refusing calls, in nanoseconds of the monotonic clock.
    refusing_until: AtomicU64,
    pub(crate) direct: Option<Arc<DirectRoute>>,
    pub(crate) is_tunnelled: bool,
    pub(crate) retry_memory: RetryMemory,
}

impl PeerApp {
    /// The byte with which a connection to a [tunnel](Self::tunnelled) begins, and which that sends back once it is through.
    pub const CONFIRM: u8 = TUNNEL_CONFIRM;

    /// The app `app_id` of `namespace`. `on_gone` is run whenever a call finds that nothing listens at the socket.
    #[must_use]
    pub fn new(app_id: &str, namespace: &str, on_gone: impl Fn() + Send + Sync + 'static) -> Self {
        let callee = joined(&[namespace, app_id]);
        let on_gone = Box::new(on_gone);
        let suspected = Arc::default();
        let is_registry_unavailable = Box::new(|| false);
        Self {
            app_id: app_id.to_owned(),
            callee,
            on_gone,
            suspected,
            is_registry_unavailable,
            refusing_until: AtomicU64::new(0),
            direct: None,
            is_tunnelled: false,
            retry_memory: RetryMemory::default(),
        }
    }

    /// Sets the flag that marks the app's process as suspected to be down. While it is set, new calls prefer other
    /// instances.
    #[must_use]
    pub fn suspected_by(self, suspected: Arc<AtomicBool>) -> Self {
        Self { suspected, ..self }
    }

    /// Sets the function that tells whether the registry, which reports the app's readiness, is unavailable.
    #[must_use]
    pub fn outdated_while(
        self,
        is_registry_unavailable: impl Fn() -> bool + Send + Sync + 'static,
    ) -> Self {
        Self { is_registry_unavailable: Box::new(is_registry_unavailable), ..self }
    }

    /// Whether news of the app's readiness would not get here: this process or the app's is cut off from the registry.
    pub(crate) fn is_outdated(&self) -> bool {
        self.is_suspected() || (self.is_registry_unavailable)()
    }

    /// Sets the route that calls take in place of the socket, while it works.
    #[must_use]
    pub fn reached_by(self, direct: Option<Arc<DirectRoute>>) -> Self {
        Self { direct, ..self }
    }

    /// Sets whether its socket is a tunnel to another host. That accepts connections even while the host is gone, so no request
    /// is sent before it has confirmed one, and the request can still go to another instance.
    #[must_use]
    pub fn tunnelled(self, is_tunnelled: bool) -> Self {
        Self { is_tunnelled, ..self }
    }

    /// The direct route, if the next call takes it.
    pub(crate) fn route(&self) -> Option<&DirectRoute> {
        self.direct.as_deref().filter(|direct| direct.is_preferred(self.is_suspected()))
    }

    /// Whether its process is suspected, has just stopped answering directly, or has just refused a call.
    pub(crate) fn is_unavailable(&self, world: &dyn World) -> bool {
        self.is_suspected()
            || self.direct.as_ref().is_some_and(|direct| direct.is_unavailable())
            || self.is_refusing(world)
    }

    /// Whether its process has just said that the app cannot take calls.
    pub(crate) fn is_refusing(&self, world: &dyn World) -> bool {
        let until = self.refusing_until.load(Ordering::Relaxed);
        until > 0 && world.mono().0 < until
    }

    /// Notes an error that its process has reported. The registry does not know of an app that does not listen, and may be unavailable.
    pub(crate) fn record_refusal(&self, error: &CallError, now: Mono) {
        if error.nothing_sent() && error.is_of_one_instance() {
            self.refusing_until.store(now.plus(REFUSING_FOR).0, Ordering::Relaxed);
        }
    }

    fn is_suspected(&self) -> bool {
        self.suspected.load(Ordering::Relaxed)
    }

    /// Adds the peer headers to the request: callee, clock stamp, deadline, caller and operation.
    pub(crate) fn address(&self, request: &mut Outgoing, timeouts: Timeouts, world: &dyn World) {
        let info = request.info.clone();
        let headers = request.headers_mut();
        strip(headers);
        headers.insert(CALLEE, self.callee.clone());
        stamp(headers, world);
        if let Some(due) = timeouts.due() {
            headers.insert(DUE, never_indexed(whole_millis(due.remaining(world.mono()))));
        }

        let Some(CallInfo { caller, operation, is_describe }) = info.as_deref() else { return };
        if *is_describe {
            headers.insert(PROTOCOL, HeaderValue::from_static("?"));
        }
        if let Some(Caller { trust_domain, namespace, app_id }) = caller {
            headers.insert(CALLER, joined(&[trust_domain, namespace, app_id]));
        }
        if let Some(operation) = operation {
            headers.insert(OPERATION, joined(&[operation]));
        }
    }

    pub(crate) fn app_id(&self) -> &str {
        &self.app_id
    }

    /// Whether `error` shows that the process is gone; if so, runs `on_gone`.
    pub(crate) fn is_gone(&self, error: &CallError) -> bool {
        let CallError::Connect { source, .. } = error else { return false };
        let gone = outrigger_platform::has_no_listener(source);
        if gone {
            (self.on_gone)();
        }
        gone
    }
}

impl fmt::Debug for PeerApp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "PeerApp({:?})", self.callee)
    }
}
