//! The other runtimes that share the store: they find each other's apps, and call each other.
//!
//! ```text
//!   start -> sockets open -> announced in the registry -> apps of all callable everywhere
//!            the registry changes, a call finds a socket closed --> reconcile: find new and dead processes
//!            a process leaves the data folder --> its holder probes all sockets
//!   drain -> withdrawn -> calls under way end -> sockets closed
//! ```
//!
//! The registry lists the processes that have started. A process is alive as long as its socket is open; a process that
//! finds the socket closed removes the row. Nothing is written while nothing changes, and a process that is alone sends
//! nothing. Otherwise all exchange heartbeats once a second (`heartbeats.rs`), so that calls avoid a silent process. A
//! deleted socket is recreated.
//!
//! | file | what |
//! |---|---|
//! | `liveness.rs`, `heartbeats.rs` | whether another process is suspected, given up or gone |
//! | `members.rs`, `neighbours.rs` | the registry, and the channels to the apps in it |
//! | `routes.rs`, `direct.rs` | the ways to a process: a socket, and between hosts a port of its own |
//! | `tunnels.rs` | a stream to a process, by the best of those ways |
//! | `socket_server.rs`, `forwarding.rs`, `relay_drain.rs` | what this process serves at its socket |
//! | `subscriptions.rs`, `resumable.rs` | the connections of consumer groups |
//! | `process.rs` | what all this needs of the runtime |

mod direct;
mod forwarding;
mod heartbeats;
mod liveness;
mod members;
mod neighbours;
mod process;
mod relay_drain;
mod resumable;
mod routes;
mod socket_server;
mod subscriptions;
#[cfg(test)]
mod tests;
mod timer;
mod tunnels;

pub use direct::DirectPort;
pub use heartbeats::{Heartbeats, local_instance};
pub use process::{LocalApps, OwnRange, Protocols, ThisProcess};
pub use socket_server::serve_commands;
pub use tunnels::STORE_PROTOCOL;
pub(crate) use tunnels::{Location, PeerTunnels};

use crate::{
    remote::{RemoteStore, Served, StoreServer},
    sockets::Open,
};
use direct::DirectCalls;
use futures_util::future::join_all;
use liveness::Liveness;
use members::Members;
use outrigger_coordination::{
    RegisteredProcess, Registry, RegistryError, nodes::HeartbeatSettings,
};
use outrigger_credentials::pod::PodIdentity;
use outrigger_engine_raft::tls::Credentials;
use outrigger_engine_remote::{ShareError, Shared};
use outrigger_events::Peers;
use outrigger_kernel::{BoxFuture, Deadline, World, within};
use outrigger_keyspace::Space;
use outrigger_namespaces::process_name;
use outrigger_server::{
    Blocks, StoreRequests,
    placement::Placement,
    registry::forward::{ForwardError, ForwardedRequest, ForwardedResponse},
};
use outrigger_settings::node::StoreHost;
use parking_lot::Mutex;
use routes::Routes;
use socket_server::SocketServer;
use socket2::Socket;
use std::{
    path::{Path, PathBuf},
    sync::{Arc, OnceLock, Weak},
    time::Duration,
};
use subscriptions::Subscriptions;
use tokio::sync::{Notify, watch};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

/// How long startup waits for the registry. After that, the process is announced in the background.
const ANNOUNCE_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout for leaving the registry. After that, the other processes detect the exit themselves.
const WITHDRAW_TIMEOUT: Duration = Duration::from_secs(1);
/// Delay after a failed attempt to recreate the sockets.
const REOPEN_DELAY: Duration = Duration::from_secs(2);

/// How this process deals with the others.
#[derive(Default)]
pub struct PeerSettings {
    /// Heartbeats and failure detection.
    pub heartbeats: HeartbeatSettings,
    /// The port for direct calls.
    pub direct_port: DirectPort,
    /// The credentials for a cluster, if they are not to be taken from the data folder.
    pub credentials: Option<Credentials>,
}

/// The connection of this process to the other processes of its data folder.
pub struct PeerProcesses {
    data: PathBuf,
    range: OwnRange,
    routes: Arc<Routes>,
    pub(crate) tunnels: Arc<PeerTunnels>,
    liveness: Arc<Liveness>,
    direct_port: DirectPort,
    /// The sockets: bound when the engine is opened, served from [`Self::begin`] on.
    open: Mutex<Option<Open>>,
    /// The port for direct calls, until it is served.
    held_port: Mutex<Option<Socket>>,
    /// Notified when the apps of this process change.
    changed: Arc<Notify>,
    heartbeats: Arc<Heartbeats>,
    subscriptions: Subscriptions,
    /// Serves other hosts, outside a cluster.
    store_server: OnceLock<Weak<StoreServer>>,
    stop: CancellationToken,
    serving: TaskTracker,
    registry: Mutex<Option<Registry>>,
    world: Arc<dyn World>,
}

impl PeerProcesses {
    /// A process of the data folder `data`. Opens nothing yet.
    pub fn new(
        data: &Path,
        range: OwnRange,
        settings: PeerSettings,
        world: Arc<dyn World>,
    ) -> Arc<Self> {
        let name = process_name::new(range.sole_namespace.as_deref(), world.random());
        let routes = Routes::new(data, name, settings.credentials, Arc::clone(&world));
        let liveness = Liveness::new(Arc::clone(&routes), Arc::clone(&world));
        let stop = CancellationToken::new();
        Arc::new(Self {
            tunnels: PeerTunnels::new(
                Arc::clone(&routes),
                range.clone(),
                stop.clone(),
                Arc::clone(&world),
            ),
            heartbeats: Heartbeats::new(
                Arc::clone(&routes),
                Arc::clone(&liveness),
                settings.heartbeats,
                Arc::clone(&world),
            ),
            subscriptions: Subscriptions::new(
                Arc::clone(&routes),
                Arc::clone(&liveness),
                range.clone(),
                Arc::clone(&world),
            ),
            data: data.to_owned(),
            range,
            routes,
            liveness,
            direct_port: settings.direct_port,
            open: Mutex::default(),
            held_port: Mutex::default(),
            changed: Arc::default(),
            store_server: OnceLock::new(),
            stop,
            serving: TaskTracker::new(),
            registry: Mutex::default(),
            world,
        })
    }

    /// Opens the sockets. Call it before the store names this process, since a process without a socket counts as dead.
    ///
    /// If the file system does not support sockets (some network file systems), every process with this folder runs
    /// alone.
    pub fn open_sockets(&self) {
        let opened = self.routes.local.open();
        if let Err(error) = &opened {
            tracing::debug!(%error, "no sockets in the data folder: other runtimes are not found");
        }
        *self.open.lock() = opened.ok();
    }

    /// Keeps `held` until the port for direct calls is opened. That is late, and a connection to the store could take it before.
    pub fn hold_direct_port(&self, held: Socket) {
        *self.held_port.lock() = Some(held);
    }

    /// Joins the data folder of another host, with the certificate of `pod` if this process is one. The sockets must be open.
    pub fn join_host<'a>(
        &'a self,
        host: &'a StoreHost,
        pod: Option<&'a Arc<PodIdentity>>,
        engine_world: &'a Arc<dyn World>,
    ) -> BoxFuture<'a, Result<Arc<Shared>, ShareError>> {
        Box::pin(async move {
            let refused = Arc::clone(&self.routes.refused);
            let world = Arc::clone(&self.world);
            let opening =
                RemoteStore::open(host, pod, &self.data, &self.routes.local, refused, world);
            let store =
                Box::pin(opening).await.map_err(|error| ShareError::Failed(error.into()))?;
            self.routes.route_through(Arc::clone(&store));
            Shared::elsewhere(&self.data, Arc::clone(engine_world), move || store.why_absent())
                .await
        })
    }

    /// Starts routing to the processes of the other nodes, if the data folder is a cluster node or has become one.
    pub fn reach_cluster(&self) {
        self.routes.reach_cluster();
    }

    /// Disconnects from other hosts. The last step in closing the folder.
    pub fn leave_host(&self) {
        if let Some(store) = self.routes.remote() {
            store.close();
        }
    }

    /// The handler for runtimes of other hosts that use the data folder `folder`; serves until `stop`.
    pub fn serve_hosts(
        &self,
        folder: &Path,
        space: Space,
        blocks: &'static Blocks,
        stop: CancellationToken,
    ) -> StoreRequests {
        self.expect_hosts();
        let server = StoreServer::new(
            folder,
            Served::Single(space.clone()),
            space,
            blocks,
            Arc::clone(&self.world),
            stop,
        );
        self.store_server.get_or_init(|| Arc::downgrade(&server));
        StoreRequests::new(move |mut request| {
            let host = request.extensions_mut().remove().flatten();
            Box::pin(Arc::clone(&server).handle(host, request))
        })
    }

    /// The server behind [`Self::serve_hosts`], while it runs.
    pub fn store_server(&self) -> Option<Arc<StoreServer>> {
        self.store_server.get()?.upgrade()
    }

    /// Says that a process without a socket here may be one of another host that is about to attach.
    pub fn expect_hosts(&self) {
        self.subscriptions.expect_hosts();
    }

    /// The transport between brokers of different processes; `None` if this process has no sockets.
    pub fn for_brokers(&self) -> Option<Arc<dyn Peers>> {
        self.routes.local.are_open().then(|| Arc::new(self.subscriptions.clone()) as _)
    }

    /// The name of this process.
    pub fn own(&self) -> &str {
        self.routes.own()
    }

    /// The path of this process's HTTP socket; `None` if it could not be opened.
    pub fn socket(&self) -> Option<PathBuf> {
        self.routes.local.are_open().then(|| self.routes.local.http())
    }

    /// Whether the process `name` is gone for certain.
    pub async fn is_gone(&self, name: &str) -> bool {
        name != self.routes.own() && self.liveness.is_gone(name).await
    }

    /// Where this process [connects](crate::sockets::connect) to `process`.
    pub fn socket_of(&self, process: &str) -> std::io::Result<PathBuf> {
        self.routes.http_of(process)
    }

    /// Passes an operator's request on to `process`.
    pub fn forward(
        &self,
        process: &str,
        request: ForwardedRequest,
    ) -> BoxFuture<'static, Result<ForwardedResponse, ForwardError>> {
        Box::pin(forwarding::send(Arc::clone(&self.routes), process.to_owned(), request))
    }

    /// The heartbeats with the other processes.
    pub fn heartbeats(&self) -> &Arc<Heartbeats> {
        &self.heartbeats
    }

    /// Notified when an app comes, goes, or becomes callable.
    pub fn apps_changed(&self) -> Arc<Notify> {
        Arc::clone(&self.changed)
    }

    /// Serves the sockets, announces the apps of `process`, and starts tracking the other processes. `space` is its range of `engine`.
    pub fn begin(
        self: &Arc<Self>,
        process: ThisProcess,
        space: Space,
        engine: Arc<Shared>,
    ) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let open = self.open.lock().take();
            let Some(open) = open else { return };
            self.heartbeats.attach(process.apps.clone(), space.clone());
            self.subscriptions.set_store(space.clone());
            process.directory.expect_peer_instances();
            if let Some(store) = self.routes.remote().cloned() {
                let directory = Arc::clone(&process.directory);
                let stop = self.stop.clone();
                self.spawn("refusals of the store", async move {
                    stop.run_until_cancelled(store.report_refusals(&directory)).await;
                });
            }

            let server = Arc::new(SocketServer {
                process: process.clone(),
                routes: Arc::clone(&self.routes),
                engine: Arc::clone(&engine),
                subscriptions: self.subscriptions.clone(),
                drains: relay_drain::Requests::default(),
                stop: self.stop.clone(),
            });
            let first = self.serve(&server, open);
            self.spawn("peer sockets", Arc::clone(self).keep_open(server, first));

            let mut members = self.members(process, space, engine);
            let deadline = Deadline::after(&*self.world, ANNOUNCE_TIMEOUT);
            if within(&*self.world, deadline, members.reconcile()).await.is_err() {
                tracing::warn!("the registry of this machine's apps does not answer yet");
            }
            self.spawn("peer members", members.follow(self.stop.clone()));
        })
    }

    fn members(&self, process: ThisProcess, space: Space, engine: Arc<Shared>) -> Members {
        let registry = Registry::new(space.clone());
        *self.registry.lock() = Some(registry.clone());
        let direct = DirectCalls::new(
            self.direct_port.clone(),
            self.held_port.lock().take(),
            space.whole(),
            Arc::clone(&self.tunnels),
            self.stop.clone(),
            self.serving.clone(),
            Arc::clone(&self.world),
        );

        let parts = members::Parts {
            process,
            range: self.range.clone(),
            space,
            engine,
            routes: Arc::clone(&self.routes),
            liveness: Arc::clone(&self.liveness),
            heartbeats: Arc::clone(&self.heartbeats),
            apps_changed: self.apps_changed(),
        };
        Members::new(parts, registry, direct)
    }

    /// Serves the open sockets, until the returned token is cancelled or this process stops.
    fn serve(
        &self,
        server: &Arc<SocketServer>,
        Open { http, heartbeats }: Open,
    ) -> CancellationToken {
        let stop = self.stop.child_token();
        self.spawn("heartbeats", Arc::clone(&self.heartbeats).listen(heartbeats, stop.clone()));
        self.spawn("peer server", Arc::clone(server).serve(http, stop.clone()));
        stop
    }

    /// Recreates sockets whose files were deleted. Existing connections keep working.
    async fn keep_open(self: Arc<Self>, server: Arc<SocketServer>, mut open: CancellationToken) {
        let mut reported = false;
        loop {
            tokio::select! {
                // Checked first: shutdown closes the sockets next, and they must not be recreated.
                biased;
                () = self.stop.cancelled() => return,
                () = self.routes.local.lost(&*self.world) => {}
            }
            if !server.process.has_apps() {
                return;
            }

            match self.routes.local.open() {
                Ok(sockets) => {
                    tracing::info!("a socket in the data folder was removed, and put back");
                    std::mem::replace(&mut open, self.serve(&server, sockets)).cancel();
                }
                Err(error) => {
                    if !std::mem::replace(&mut reported, true) {
                        tracing::warn!(%error, "other runtimes cannot reach this one any more");
                    }
                    tokio::select! {
                        () = self.stop.cancelled() => return,
                        () = self.world.sleep(REOPEN_DELAY) => {}
                    }
                }
            }
        }
    }

    fn spawn(&self, name: &'static str, work: impl Future<Output = ()> + Send + 'static) {
        drop(self.world.spawn(name, Box::pin(self.serving.track_future(work))));
    }

    /// Takes this process out of the registry; the store is still open.
    pub async fn withdraw(&self) {
        let registry = self.registry.lock().take();
        let Some(registry) = registry else { return };
        let deadline = Deadline::after(&*self.world, WITHDRAW_TIMEOUT);
        match within(&*self.world, deadline, registry.withdraw(self.routes.own())).await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => tracing::debug!(%error, "deregistration failed"),
            Err(_) => tracing::debug!("deregistration timed out"),
        }
    }

    /// Stops accepting connections, and waits for the open ones.
    pub async fn close(&self) {
        self.stop.cancel();
        self.routes.remove(self.own());
        drop(self.open.lock().take());
        self.serving.close();
        self.serving.wait().await;
    }
}

impl Drop for PeerProcesses {
    fn drop(&mut self) {
        self.routes.remove(self.own());
    }
}

impl std::fmt::Debug for PeerProcesses {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "PeerProcesses({:?})", self.routes.local)
    }
}

/// The processes of `registry` that may be running, for a command at the data folder `data`. A registry also has crashed ones.
///
/// # Errors
/// When the registry cannot be read.
pub async fn running(
    data: &Path,
    registry: &Registry,
    world: Arc<dyn World>,
) -> Result<Vec<RegisteredProcess>, RegistryError> {
    let (_, placement) = watch::channel(Placement::default());
    let range = OwnRange { sole_namespace: None, placement };
    let peers = PeerProcesses::new(data, range, PeerSettings::default(), world);
    peers.reach_cluster();
    let probe = async |process: RegisteredProcess| {
        (!peers.is_gone(&process.instance.id).await).then_some(process)
    };
    let probed = join_all(registry.processes().await?.into_iter().map(probe)).await;
    Ok(probed.into_iter().flatten().collect())
}
