//! Direct calls between the runtimes of different hosts that share a store, so that calls need neither the store nor its
//! hosts.
//!
//! ```text
//!   own port --address--> registry --addresses of the others--> a probe a second --> route open: calls go directly
//!                                                                               `--> closed: they are relayed
//! ```

use super::{
    process::ThisProcess,
    tunnels::{PeerTunnels, route_to},
};
use crate::{remote::RemoteStore, sockets::RefusedSockets};
use futures_util::FutureExt;
use outrigger_calls::DirectRoute;
use outrigger_coordination::{Instance, RegisteredProcess};
use outrigger_identity::Revocations;
use outrigger_kernel::{Deadline, World};
use outrigger_keyspace::Space;
use outrigger_server::{Listener, serve_direct_with};
use socket2::Socket;
use std::{
    collections::HashMap,
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
    sync::Arc,
    time::Duration,
};
use tokio::net::TcpListener;
use tokio_util::{
    sync::{CancellationToken, DropGuard},
    task::TaskTracker,
};

/// The time between two probes of a route.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// The timeout of a probe.
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);

/// The port on which this process takes direct calls.
#[derive(Clone, Debug, Default)]
pub struct DirectPort {
    /// The address to listen on, if one is given.
    pub listen: Option<IpAddr>,
    /// 0 for any free port.
    pub number: u16,
    /// Where other hosts reach it, if that is not where this host has it.
    pub address: Option<String>,
}

/// The port of this process, and its routes to the others.
pub(super) struct DirectCalls {
    settings: DirectPort,
    /// `None` until the port is needed; then its number, if it could be opened.
    port: Option<io::Result<u16>>,
    held_port: Option<Socket>,
    /// By process.
    routes: HashMap<String, ProbedRoute>,
    /// The hosts that are no longer admitted, neither as callers nor as callees.
    revocations: Arc<Revocations>,
    is_following: bool,
    tunnels: Arc<PeerTunnels>,
    stop: CancellationToken,
    serving: TaskTracker,
    world: Arc<dyn World>,
}

/// A route that is probed until it is dropped.
struct ProbedRoute {
    address: String,
    route: Arc<DirectRoute>,
    _probing: DropGuard,
}

impl DirectCalls {
    /// `space` is the whole store. The port is served in `serving`, until `stop`.
    pub(super) fn new(
        settings: DirectPort,
        held_port: Option<Socket>,
        space: Space,
        tunnels: Arc<PeerTunnels>,
        stop: CancellationToken,
        serving: TaskTracker,
        world: Arc<dyn World>,
    ) -> Self {
        Self {
            settings,
            port: None,
            held_port,
            routes: HashMap::new(),
            revocations: Revocations::new(space),
            is_following: false,
            tunnels,
            stop,
            serving,
            world,
        }
    }

    /// Opens the port as soon as the address of this host is known, and enters it into `own`.
    pub(super) async fn describe(
        &mut self,
        own: &mut Instance,
        process: &ThisProcess,
        store: &RemoteStore,
    ) {
        self.follow_revocations(store);
        let listen = self.settings.listen;
        let configured = listen.filter(|address| !address.is_unspecified());
        let Some(host) = configured.map(|ip| ip.to_string()).or_else(|| store.own_host()) else {
            return;
        };
        if self.port.is_none() {
            drop(self.held_port.take());
            let bound = bind(listen, &host, self.settings.number).await;
            let serve = |listener: TcpListener| {
                let port = listener.local_addr()?.port();
                let callers = store.direct.callers.clone();
                let listener = Listener::Tcp(listener);
                let world = Arc::clone(&self.world);
                let stop = self.stop.clone();
                let serving = serve_direct_with(
                    process.relay(),
                    self.tunnels.handler(Arc::clone(&process.protocols)),
                    (callers, Arc::clone(&self.revocations), &own.id),
                    world,
                    listener,
                    stop,
                );
                drop(
                    self.world.spawn("direct calls", Box::pin(self.serving.track_future(serving))),
                );
                Ok(port)
            };
            self.port = Some(bound.and_then(serve).inspect_err(|error| {
                tracing::warn!(%error, "--direct-port cannot be opened; calls to this runtime are relayed");
            }));
        }

        own.node = store.node.clone();
        if let Some(Ok(port)) = self.port {
            own.direct_address = match &self.settings.address {
                Some(address) => address.clone(),
                None if host.contains(':') => format!("[{host}]:{port}"),
                None => format!("{host}:{port}"),
            };
        }
        self.tunnels.go_direct(own, &self.revocations);
    }

    fn follow_revocations(&mut self, store: &RemoteStore) {
        if std::mem::replace(&mut self.is_following, true) {
            return;
        }
        let workload = store.direct.callers.workload.clone();
        let roots =
            workload.map(|workload| Arc::clone(&self.revocations).follow_roots(workload).boxed());
        for work in roots.into_iter().chain([Arc::clone(&self.revocations).follow().boxed()]) {
            let work = self.stop.clone().run_until_cancelled_owned(work);
            drop(self.world.spawn("revoked hosts", Box::pin(work.map(drop))));
        }
    }

    /// Keeps a route to each of `processes` that has an app to call, and another data folder.
    pub(super) fn follow(&mut self, processes: &[RegisteredProcess], store: &RemoteStore) {
        let mut old_routes = std::mem::take(&mut self.routes);
        for RegisteredProcess { instance, apps, .. } in processes {
            let Instance { id, direct_address: address, node, .. } = instance;
            let shares_folder = !node.is_empty() && *node == store.node;
            if address.is_empty() || shares_folder || apps.iter().all(|app| app.protocol.is_none())
            {
                continue;
            }
            let route = old_routes.remove(id).filter(|route| route.address == *address);
            let route = route.unwrap_or_else(|| self.open_route(id, address, store));
            self.routes.insert(id.clone(), route);
        }
    }

    pub(super) fn route(&self, process: &str) -> Option<&Arc<DirectRoute>> {
        self.routes.get(process).map(|probed| &probed.route)
    }

    fn open_route(&self, process: &str, address: &str, store: &RemoteStore) -> ProbedRoute {
        let route = route_to(process, address, store, &self.revocations, &self.world);
        let refused_sockets = Arc::clone(&self.tunnels.routes.refused);
        let world = Arc::clone(&self.world);
        let probing = keep_probing(Arc::clone(&route), process.to_owned(), refused_sockets, world);
        let removed = self.stop.child_token();
        let until_removed = removed.clone().run_until_cancelled_owned(Box::pin(probing));
        drop(
            self.world.spawn("direct route", Box::pin(async { until_removed.await.unwrap_or(()) })),
        );
        ProbedRoute { address: address.to_owned(), route, _probing: removed.drop_guard() }
    }
}

/// Probes `route` for ever. When it closes, the process may be gone, and is added to `refused_sockets`.
async fn keep_probing(
    route: Arc<DirectRoute>,
    process: String,
    refused_sockets: Arc<RefusedSockets>,
    world: Arc<dyn World>,
) {
    let mut was_open = true;
    loop {
        match route.probe(&process, Deadline::after(&*world, PROBE_TIMEOUT)).await {
            Ok(()) if !was_open => tracing::info!(process, "calls to a runtime go directly again"),
            Err(error) if was_open => {
                tracing::info!(
                    process,
                    error = error.to_string(),
                    "a runtime cannot be reached directly; calls to it are relayed"
                );
                refused_sockets.add(&process);
            }
            _ => {}
        }
        was_open = route.is_open();
        world.sleep(PROBE_INTERVAL).await;
    }
}

/// Binds `listen` if it is given. Otherwise all addresses, since that of `host` may change, unless it is a loopback address.
async fn bind(listen: Option<IpAddr>, host: &str, port: u16) -> io::Result<TcpListener> {
    if let Some(listen) = listen {
        return TcpListener::bind((listen, port)).await;
    }
    if host == "localhost" || host.parse().is_ok_and(|address: IpAddr| address.is_loopback()) {
        return TcpListener::bind((host, port)).await;
    }
    match TcpListener::bind((Ipv6Addr::UNSPECIFIED, port)).await {
        Ok(listener) => Ok(listener),
        Err(_) => TcpListener::bind((Ipv4Addr::UNSPECIFIED, port)).await,
    }
}
