//! The direct route to a runtime of another host that shares the store: HTTP/2 over mutual TLS.
//!
//! Its apps can also be reached through a socket, which the store's host relays. Probes decide which way a call takes.
//! They judge the route, not the runtime: one behind a firewall is alive, and its heartbeats arrive through the relay.

use super::PeerAddress;
use crate::{
    Body, CallError, ClientTls, Timeouts, body,
    http_client::{Address, Host, Outgoing, Pool, PoolSettings, Protocol, Security},
    opaque::Opaque,
};
use arc_swap::ArcSwap;
use http::{Method, Request, StatusCode, Uri, uri::InvalidUri};
use outrigger_kernel::{BoxFuture, Deadline, Mono, World};
use std::{
    fmt,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

/// How long other instances are preferred after a route has closed: until missing heartbeats would have been noticed.
const UNAVAILABLE_FOR: Duration = Duration::from_secs(15);

/// The connections to one runtime, which all of its apps share.
pub struct DirectRoute {
    address: PeerAddress,
    tls: Arc<ClientTls>,
    pool: ArcSwap<Opaque<Arc<Pool>>>,
    is_open: AtomicBool,
    /// When a probe last succeeded, in nanoseconds of the monotonic clock; 0 if none has.
    answered_at: AtomicU64,
    world: Arc<dyn World>,
}

/// Why a probe has closed a [`DirectRoute`].
#[derive(Debug, thiserror::Error)]
pub enum RouteClosed {
    /// The name of the process cannot be part of a path.
    #[error(transparent)]
    BadName(#[from] InvalidUri),
    /// The address belongs to another process.
    #[error("another runtime answers at {address}")]
    OtherRuntime {
        /// The address of the route.
        address: String,
    },
    /// The probe got no response.
    #[error(transparent)]
    Call(#[from] CallError),
}

fn new_pool(at: &PeerAddress, tls: &Arc<ClientTls>, world: &Arc<dyn World>) -> Opaque<Arc<Pool>> {
    let address = Address::Host(Host::near(&at.host, at.port));
    let security = Security::Checked(Some(Arc::clone(tls)));
    let settings = PoolSettings::peer(PoolSettings::CONNECT_TIMEOUT, PoolSettings::IDLE_FOR);
    Opaque::new(Pool::new(address, Protocol::Http2, security, settings, Arc::clone(world)))
}

impl DirectRoute {
    /// The path at which a runtime confirms, with 204, that it is the process whose name follows.
    pub const PROBE_PATH: &str = "/runtime/1/";
    /// The path of a tunnel. The name of the process, a slash and a protocol follow.
    pub const TUNNEL_PATH: &str = "/tunnel/1/";

    /// A route to `address`. It is closed until a probe succeeds.
    #[must_use]
    pub fn new(address: PeerAddress, tls: Arc<ClientTls>, world: Arc<dyn World>) -> Arc<Self> {
        let pool = ArcSwap::from_pointee(new_pool(&address, &tls, &world));
        let is_open = AtomicBool::new(false);
        let answered_at = AtomicU64::new(0);
        Arc::new(Self { address, tls, pool, is_open, answered_at, world })
    }

    /// Opens the route if the process `name` answers there by `deadline`, and closes it otherwise.
    ///
    /// # Errors
    /// Why the route is closed.
    pub fn probe<'a>(
        &'a self,
        name: &'a str,
        deadline: Deadline,
    ) -> BoxFuture<'a, Result<(), RouteClosed>> {
        Box::pin(async move {
            let mut request = Request::new(body::empty());
            let uri = Uri::try_from(format!("{}{name}", Self::PROBE_PATH));
            *request.uri_mut() = uri?;

            let mut request = Outgoing::new(request);
            let pool = self.pool();
            let probed = match pool.exchange(&mut request, &Timeouts::until(deadline), None).await {
                Ok(response) if response.status() == StatusCode::NO_CONTENT => Ok(()),
                Ok(_) => Err(RouteClosed::OtherRuntime { address: pool.name().to_owned() }),
                Err(error) => Err(error.into()),
            };
            if probed.is_err() {
                // The connections may be dead without being closed. Calls in flight keep theirs.
                self.pool.store(Arc::new(new_pool(&self.address, &self.tls, &self.world)));
            } else {
                self.answered_at.store(self.world.mono().0.max(1), Ordering::Relaxed);
            }
            self.is_open.store(probed.is_ok(), Ordering::Relaxed);
            probed
        })
    }

    /// Opens a stream of `protocol` with the process `name` by `deadline`. That gets `outgoing`, and its bytes are returned.
    ///
    /// # Errors
    /// If it cannot be reached, or does not serve that protocol here.
    pub fn tunnel<'a>(
        &'a self,
        name: &'a str,
        protocol: &'a str,
        outgoing: Body,
        deadline: Deadline,
    ) -> BoxFuture<'a, Result<Body, RouteClosed>> {
        let mut request = Request::new(outgoing);
        *request.method_mut() = Method::POST;
        Box::pin(async move {
            *request.uri_mut() = Uri::try_from(format!("{}{name}/{protocol}", Self::TUNNEL_PATH))?;

            let mut request = Outgoing::new(request);
            let pool = self.pool();
            let timeouts = Timeouts::stream(Duration::MAX).answer_by(deadline);
            let response = pool.exchange(&mut request, &timeouts, None).await?;
            if response.status() != StatusCode::OK {
                return Err(RouteClosed::OtherRuntime { address: pool.name().to_owned() });
            }
            Ok(response.into_body())
        })
    }

    /// Whether the runtime has answered the last probe.
    #[must_use]
    pub fn is_open(&self) -> bool {
        self.is_open.load(Ordering::Relaxed)
    }

    /// Whether calls take this route. While the relay carries no heartbeats either, one that has worked is the better try.
    pub(crate) fn is_preferred(&self, is_suspected: bool) -> bool {
        self.is_open() || is_suspected && self.answered_at.load(Ordering::Relaxed) > 0
    }

    /// Whether the route has just closed. Most likely the runtime is gone, which the relay cannot tell before a request is sent.
    pub(crate) fn is_unavailable(&self) -> bool {
        let at = self.answered_at.load(Ordering::Relaxed);
        !self.is_open() && at > 0 && self.world.mono().since(Mono(at)) < UNAVAILABLE_FOR
    }

    pub(crate) fn pool(&self) -> Arc<Pool> {
        Arc::clone(&***self.pool.load())
    }

    /// Closes the route if a call could not connect, so that its next attempt is relayed.
    pub(crate) fn failed(&self, error: &CallError) {
        if matches!(error, CallError::Connect { .. } | CallError::Tls { .. }) {
            self.is_open.store(false, Ordering::Relaxed);
        }
    }
}

impl fmt::Debug for DirectRoute {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "DirectRoute({:?})", self.address)
    }
}
