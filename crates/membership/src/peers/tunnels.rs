//! [`PeerTunnels`]: a stream to the process that holds a [shared store](crate::shared_stores).
//!
//! Between hosts it has a direct connection of its own, so that it loads neither the hosts of the main store nor the connection
//! that carries calls. Where there is no direct way, it goes through the socket of the process.

use super::{
    process::{OwnRange, Protocols},
    routes::Routes,
};
use crate::{
    remote::{RemoteStore, streams},
    sockets::{connect_bare, is_process},
};
use futures_util::FutureExt;
use http::{Request, Response, StatusCode};
use outrigger_calls::{Body, DirectRoute, PeerAddress, ProvenNamespace, body};
use outrigger_coordination::Instance;
use outrigger_identity::{HostCredential, Revocations};
use outrigger_kernel::{Deadline, World};
use outrigger_namespaces::process_name;
use outrigger_server::Tunnels;
use outrigger_settings::cluster::host_and_port;
use std::{
    future::ready,
    io,
    sync::{Arc, OnceLock},
    time::Duration,
};
use tokio::{
    net::{UnixStream, unix::OwnedWriteHalf},
    sync::watch,
};
use tokio_util::sync::CancellationToken;

/// The protocol with which a process asks another for a store that it holds.
pub const STORE_PROTOCOL: &str = "outrigger-store-1";

/// How long the direct way may take to open, before the socket is tried.
const DIRECT_TIMEOUT: Duration = Duration::from_secs(3);

/// Where a process is, in the terms of the registry.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct Location {
    #[prost(string, tag = "1")]
    pub(crate) process: String,
    /// The node of a cluster whose data folder it shares, if any.
    #[prost(string, tag = "2")]
    pub(crate) node: String,
    /// Empty if it takes no direct connections.
    #[prost(string, tag = "3")]
    pub(crate) direct_address: String,
}

pub(crate) struct PeerTunnels {
    pub(super) routes: Arc<Routes>,
    range: OwnRange,
    own: watch::Sender<Location>,
    /// Set once this process can make direct connections.
    revocations: OnceLock<Arc<Revocations>>,
    stop: CancellationToken,
    world: Arc<dyn World>,
}

impl PeerTunnels {
    pub(super) fn new(
        routes: Arc<Routes>,
        range: OwnRange,
        stop: CancellationToken,
        world: Arc<dyn World>,
    ) -> Arc<Self> {
        let own = Location { process: routes.own().to_owned(), ..Location::default() };
        let own = watch::Sender::new(own);
        Arc::new(Self { routes, range, own, revocations: OnceLock::new(), stop, world })
    }

    /// Where this process is. It learns its direct address only after its start.
    pub(crate) fn own(&self) -> watch::Receiver<Location> {
        self.own.subscribe()
    }

    /// Takes the direct way from now on, to hosts that `revocations` admits. `own` is this process in the registry.
    pub(super) fn go_direct(&self, own: &Instance, revocations: &Arc<Revocations>) {
        self.revocations.get_or_init(|| Arc::clone(revocations));
        self.own.send_if_modified(|location| {
            let is_new = location.node != own.node || location.direct_address != own.direct_address;
            location.node.clone_from(&own.node);
            location.direct_address.clone_from(&own.direct_address);
            is_new
        });
    }

    /// Whether the direct way to `other` is tried first.
    pub(crate) fn is_direct(&self, other: &Location) -> bool {
        let own = self.own.borrow();
        let shares_folder = !other.node.is_empty() && other.node == own.node;
        self.revocations.get().is_some()
            && !other.direct_address.is_empty()
            && other.process != own.process
            && !shares_folder
    }

    /// A stream of [`STORE_PROTOCOL`] to `other`.
    pub(crate) async fn open(&self, other: &Location) -> io::Result<UnixStream> {
        if !is_process(&other.process) || !self.range.may_have(&other.process) {
            return Err(io::Error::other("it is not a runtime of this namespace"));
        }

        if self.is_direct(other)
            && let Some(store) = self.routes.remote()
            && let Some(revocations) = self.revocations.get()
        {
            let Location { process, direct_address, .. } = other;
            let route = route_to(process, direct_address, store, revocations, &self.world);
            match self.open_direct(route, process).await {
                Ok(stream) => return Ok(stream),
                Err(error) => tracing::debug!(%error, "a store's holder is not reached directly"),
            }
        }
        connect_bare(&self.routes.http_of(&other.process)?, STORE_PROTOCOL).await
    }

    async fn open_direct(&self, route: Arc<DirectRoute>, process: &str) -> io::Result<UnixStream> {
        let (near, outgoing, writer) = self.pair()?;
        let deadline = Deadline::after(&*self.world, DIRECT_TIMEOUT);
        let opening = route.tunnel(process, STORE_PROTOCOL, outgoing, deadline);
        let incoming = opening.await.map_err(io::Error::other)?;
        self.spawn(async move {
            // The route owns the connection.
            let _route = route;
            drop(streams::write(incoming, writer, Ok).await);
        });
        Ok(near)
    }

    /// Serves the tunnels that arrive at the direct port.
    pub(super) fn handler(self: &Arc<Self>, protocols: Protocols) -> Tunnels {
        let tunnels = Arc::clone(self);
        Arc::new(move |request| {
            tunnels.accept(request, &protocols).unwrap_or_else(|status| {
                let mut refusal = Response::new(body::empty());
                *refusal.status_mut() = status;
                refusal
            })
        })
    }

    fn accept(
        &self,
        request: Request<Body>,
        protocols: &Protocols,
    ) -> Result<Response<Body>, StatusCode> {
        let own = self.routes.own();
        if request.uri().path() != format!("{}{own}/{STORE_PROTOCOL}", DirectRoute::TUNNEL_PATH) {
            return Err(StatusCode::NOT_FOUND);
        }
        // As at the main store, a bound host gets a plain connection only to the processes of its own namespace.
        let bound = request.extensions().get::<ProvenNamespace>();
        if bound.is_some_and(|bound| !process_name::is_of(own, &bound.0)) {
            return Err(StatusCode::FORBIDDEN);
        }

        let serve = protocols(STORE_PROTOCOL).ok_or(StatusCode::NOT_FOUND)?;
        let (near, outgoing, writer) = self.pair().map_err(|_| StatusCode::SERVICE_UNAVAILABLE)?;
        self.spawn(serve(near));
        self.spawn(streams::write(request.into_body(), writer, Ok).map(drop));
        Ok(Response::new(outgoing))
    }

    /// A socket, a body of what is written to it, and the way to give it bytes to read.
    fn pair(&self) -> io::Result<(UnixStream, Body, OwnedWriteHalf)> {
        let (near, far) = UnixStream::pair()?;
        let (reader, writer) = far.into_split();
        Ok((near, streams::body_of(streams::read(reader, &self.stop)), writer))
    }

    fn spawn(&self, work: impl Future<Output = ()> + Send + 'static) {
        let work = self.stop.clone().run_until_cancelled_owned(Box::pin(work));
        drop(self.world.spawn("tunnel", Box::pin(work.map(drop))));
    }
}

/// A new route to `process` at `address`.
pub(super) fn route_to(
    process: &str,
    address: &str,
    store: &RemoteStore,
    revocations: &Arc<Revocations>,
    world: &Arc<dyn World>,
) -> Arc<DirectRoute> {
    let revocations = Arc::clone(revocations);
    let workload = store.direct.callers.workload.clone();
    let callee = process.to_owned();
    let tls = store.direct.client.until(move |chain| {
        // On Kubernetes, the address of a pod that is gone passes to a pod of any namespace.
        let host = chain.first().and_then(|leaf| HostCredential::of(leaf));
        if let Some(bound) = host.as_ref().and_then(HostCredential::namespace)
            && !process_name::is_of(&callee, bound)
        {
            return ready(format!("a host of the namespace {bound} has that address")).boxed();
        }
        revocations.refused(chain, workload.as_ref()).map(|refused| refused.to_string()).boxed()
    });

    let (host, port) = host_and_port(address);
    DirectRoute::new(PeerAddress { host, port }, tls, Arc::clone(world))
}

#[cfg(test)]
mod tests {
    use super::{PeerTunnels, STORE_PROTOCOL};
    use crate::peers::{OwnRange, Protocols, routes::Routes};
    use http::{Request, StatusCode};
    use outrigger_calls::{DirectRoute, ProvenNamespace, body};
    use outrigger_kernel::{TokioWorld, World};
    use outrigger_namespaces::process_name;
    use outrigger_server::{Upgrade, placement::Placement};
    use std::sync::Arc;
    use tokio::sync::watch;
    use tokio_util::sync::CancellationToken;

    #[tokio::test]
    async fn a_bound_host_gets_a_tunnel_only_within_its_namespace() {
        let folder = tempfile::tempdir().unwrap();
        let world: Arc<dyn World> = TokioWorld::new();
        let own = process_name::new(Some("live"), 7);
        let routes = Routes::new(folder.path(), own.clone(), None, Arc::clone(&world));
        let (_, placement) = watch::channel(Placement::default());
        let range = OwnRange { sole_namespace: Some("live".to_owned()), placement };
        let tunnels = PeerTunnels::new(routes, range, CancellationToken::new(), world);
        let upgrade = || -> Upgrade { Box::new(|_| Box::pin(async {})) };
        let protocols: Protocols = Arc::new(move |_| Some(upgrade()));
        let handler = tunnels.handler(protocols);

        let status = |process: &str, protocol: &str, namespace: &str| {
            let path = format!("{}{process}/{protocol}", DirectRoute::TUNNEL_PATH);
            let request = Request::post(path).extension(ProvenNamespace(namespace.into()));
            handler(request.body(body::empty()).unwrap()).status()
        };
        assert_eq!(status(&own, STORE_PROTOCOL, "live"), StatusCode::OK);
        assert_eq!(status(&own, STORE_PROTOCOL, "trial"), StatusCode::FORBIDDEN);
        assert_eq!(status(&own, "outrigger-guest-1", "live"), StatusCode::NOT_FOUND);
        assert_eq!(status("0123456789abcdef", STORE_PROTOCOL, "live"), StatusCode::NOT_FOUND);
    }
}
