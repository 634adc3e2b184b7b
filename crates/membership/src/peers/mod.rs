//! The other runtimes of this machine that share the data folder: they find each other's apps, and call each other.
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

mod direct;
mod forwarding;
mod guests;
mod heartbeats;
mod members;
mod neighbours;
mod relay_drain;
mod remote;
mod resumable;
mod sockets;
mod subscriptions;

pub(super) use remote::{Served, StoreHosts, StoreServer};
pub use sockets::connect;

use super::{Node, cluster::ClusterFile};
use crate::{
    feed::siblings,
    home::Home,
    settings::{cluster::ClusterSettings, node::StoreHost},
    stop_request, topic_tail,
};
use futures_util::future::join_all;
use heartbeats::Heartbeats;
use http::StatusCode;
use members::Members;
use outrigger_calls::Relay;
use outrigger_coordination::{
    App, Instance, RegisteredProcess, Registry, RegistryError, nodes::HeartbeatSettings,
};
use outrigger_engine_remote::{ShareError, Shared};
use outrigger_events::{Connection, Peers};
use outrigger_kernel::{BoxFuture, Deadline, World, within};
use outrigger_keyspace::Space;
use outrigger_namespaces::process_name;
use outrigger_server::{
    Listener, StoreRequests, Upgrades,
    registry::forward::{ForwardError, ForwardedRequest, ForwardedResponse},
    serve_peers,
};
use remote::RemoteStore;
use socket2::Socket;
use sockets::{Open, PeerSockets};
use std::{
    net::Ipv4Addr,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, OnceLock, PoisonError, Weak},
    time::Duration,
};
use subscriptions::{EVENTS, RESUMABLE_EVENTS, Subscriptions};
use tokio::{
    net::{UnixListener, UnixStream},
    sync::{Notify, Semaphore},
};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

/// How long startup waits for the registry. After that, the process is announced in the background.
const ANNOUNCE_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout for leaving the registry. After that, the other processes detect the exit themselves.
const WITHDRAW_TIMEOUT: Duration = Duration::from_secs(1);
/// Delay after a failed attempt to recreate the sockets.
const REOPEN_PAUSE: Duration = Duration::from_secs(2);
/// Maximum number of upgraded connections: more than a machine can have processes and subscriptions.
const UPGRADED_MAX: usize = 4_096;

/// The connection of this process to the other processes of its data folder.
pub(crate) struct PeerProcesses {
    data: PathBuf,
    home: Arc<Home>,
    sockets: Arc<PeerSockets>,
    /// The sockets: bound when the engine is opened, served once the node exists.
    open: Mutex<Option<Open>>,
    /// The port for direct calls, until it is served.
    held_port: Mutex<Option<Socket>>,
    /// Notified when the apps of this process change.
    changed: Arc<Notify>,
    heartbeats: Arc<Heartbeats>,
    subscriptions: Subscriptions,
    drains: Arc<relay_drain::Requests>,
    /// Serves other hosts, outside a cluster.
    store_server: OnceLock<Weak<StoreServer>>,
    stop: CancellationToken,
    serving: TaskTracker,
    registry: Mutex<Option<Registry>>,
    world: Arc<dyn World>,
}

impl PeerProcesses {
    pub(super) fn new(
        data: &Path,
        home: &Arc<Home>,
        heartbeat_settings: HeartbeatSettings,
        world: Arc<dyn World>,
    ) -> Arc<Self> {
        let own = process_name::new(home.sole_namespace(), world.random());
        let sockets = Arc::new(PeerSockets::new(data, own));
        Arc::new(Self {
            heartbeats: Heartbeats::new(
                Arc::clone(&sockets),
                heartbeat_settings,
                Arc::clone(&world),
            ),
            subscriptions: Subscriptions::new(Arc::clone(&sockets), Arc::clone(&world)).at(home),
            home: Arc::clone(home),
            data: data.to_owned(),
            sockets,
            open: Mutex::default(),
            held_port: Mutex::default(),
            changed: Arc::default(),
            drains: Arc::default(),
            store_server: OnceLock::new(),
            stop: CancellationToken::new(),
            serving: TaskTracker::new(),
            registry: Mutex::default(),
            world,
        })
    }

    /// Opens the sockets. Call it before the store names this process, since a process without a socket counts as dead.
    ///
    /// If the file system does not support sockets (some network file systems), every process with this folder runs
    /// alone.
    pub(super) fn open_sockets(&self) {
        let opened = self.sockets.open();
        if let Err(error) = &opened {
            tracing::debug!(%error, "no sockets in the data folder: other runtimes are not found");
        }
        *self.open.lock().unwrap_or_else(PoisonError::into_inner) = opened.ok();
    }

    /// Keeps a fixed port for direct calls free. It is opened late, and a connection to the store could take it before.
    pub(super) fn hold_direct_port(&self, port: u16) {
        let held = crate::ports::hold(Ipv4Addr::UNSPECIFIED.into(), port);
        *self.held_port.lock().unwrap_or_else(PoisonError::into_inner) = held.ok();
    }

    /// Joins the data folder of another host. The sockets must be open.
    pub(super) async fn join_host(
        &self,
        host: &StoreHost,
        engine_world: &Arc<dyn World>,
    ) -> Result<Arc<Shared>, ShareError> {
        let refused_sockets = Arc::clone(self.heartbeats.refused_sockets());
        let world = Arc::clone(&self.world);
        let store = Box::pin(RemoteStore::open(
            host,
            self.home.pod.as_ref(),
            &self.data,
            &self.sockets,
            refused_sockets,
            world,
        ))
        .await;
        let store = store.map_err(|error| ShareError::Failed(error.into()))?;
        self.sockets.route_through(Arc::clone(&store));
        Shared::elsewhere(&self.data, Arc::clone(engine_world), move || store.why_absent()).await
    }

    /// Starts routing to the processes of the other nodes, if the data folder is a cluster node or has become one.
    pub(super) fn reach_cluster(&self, settings: &ClusterSettings) {
        if self.sockets.remote().is_none()
            && let Ok(Some(file)) = ClusterFile::read(&self.data)
        {
            let refused_sockets = Arc::clone(self.heartbeats.refused_sockets());
            let world = Arc::clone(&self.world);
            // While the secret changes, the process that holds the folder may not have been restarted yet.
            let credentials = settings.credentials().unwrap_or_else(|| file.credentials());
            match RemoteStore::of_node(
                &file,
                &credentials,
                self.sockets.proxies(),
                refused_sockets,
                world,
            ) {
                Ok(store) => self.sockets.route_through(store),
                Err(error) => tracing::warn!(%error, "runtimes of other nodes cannot be reached"),
            }
        }
    }

    /// Disconnects from other hosts. The last step in closing the folder.
    pub(super) fn leave_host(&self) {
        self.sockets.remote().iter().for_each(|store| store.close());
    }

    /// The handler for runtimes of other hosts that use the data folder `folder`; serves until `stop`.
    pub(super) fn serve_hosts(
        &self,
        folder: &Path,
        space: Space,
        stop: CancellationToken,
    ) -> StoreRequests {
        self.expect_hosts();
        let server = StoreServer::new(
            folder,
            Served::Single(space.clone()),
            space,
            Arc::clone(&self.world),
            stop,
        );
        self.store_server.get_or_init(|| Arc::downgrade(&server));
        StoreRequests::new(move |mut request| {
            let host = request.extensions_mut().remove().flatten();
            Box::pin(Arc::clone(&server).handle(host, request))
        })
    }

    pub(super) fn store_server(&self) -> Option<Arc<StoreServer>> {
        self.store_server.get()?.upgrade()
    }

    /// Says that a process without a socket here may be one of another host that is about to attach.
    pub(super) fn expect_hosts(&self) {
        self.subscriptions.expect_hosts();
    }

    /// The transport between brokers of different processes; `None` if this process has no sockets.
    pub(super) fn for_brokers(&self) -> Option<Arc<dyn Peers>> {
        self.sockets.are_open().then(|| Arc::new(self.subscriptions.clone()) as _)
    }

    /// The name of this process.
    pub(crate) fn own(&self) -> &str {
        self.sockets.own()
    }

    /// The path of this process's HTTP socket; `None` if it could not be opened.
    pub(crate) fn socket(&self) -> Option<PathBuf> {
        self.sockets.are_open().then(|| self.sockets.http())
    }

    /// Whether the process `name` is gone for certain.
    pub(crate) async fn is_gone(&self, name: &str) -> bool {
        name != self.sockets.own() && self.sockets.is_gone(name).await
    }

    /// Where this process [connects](connect) to `process`.
    pub(crate) fn socket_of(&self, process: &str) -> std::io::Result<PathBuf> {
        self.sockets.http_of(process)
    }

    /// Passes an operator's request on to `process`.
    pub(super) fn forward(
        &self,
        process: &str,
        request: ForwardedRequest,
    ) -> BoxFuture<'static, Result<ForwardedResponse, ForwardError>> {
        Box::pin(forwarding::send(Arc::clone(&self.sockets), process.to_owned(), request))
    }

    /// The heartbeats with the other processes.
    pub(super) fn heartbeats(&self) -> &Arc<Heartbeats> {
        &self.heartbeats
    }

    /// Notified when an app comes, goes, or becomes callable.
    pub(super) fn apps_changed(&self) -> Arc<Notify> {
        Arc::clone(&self.changed)
    }

    /// Serves the sockets, announces the apps of `node`, and starts tracking the other processes.
    pub(super) async fn begin(self: &Arc<Self>, node: &Arc<Node>, space: Space) {
        let open = self.open.lock().unwrap_or_else(PoisonError::into_inner).take();
        let Some(open) = open else { return };
        self.heartbeats.set_node(node);
        self.subscriptions.set_store(space.clone());
        node.directory.expect_peer_instances();
        if let Some(store) = self.sockets.remote().cloned() {
            let directory = Arc::clone(&node.directory);
            let stop = self.stop.clone();
            self.spawn("refusals of the store", async move {
                stop.run_until_cancelled(store.report_refusals(&directory)).await;
            });
        }
        let first = self.serve(node, open);
        self.spawn("peer sockets", Arc::clone(self).keep_open(Arc::downgrade(node), first));
        let registry = Registry::new(space.clone());
        *self.registry.lock().unwrap_or_else(PoisonError::into_inner) = Some(registry.clone());
        let mut members = Members::new(self, registry, space, Arc::downgrade(node));
        let deadline = Deadline::after(&*self.world, ANNOUNCE_TIMEOUT);
        if within(&*self.world, deadline, members.reconcile()).await.is_err() {
            tracing::warn!("the registry of this machine's apps does not answer yet");
        }
        self.spawn("peer members", members.follow(self.stop.clone()));
    }

    /// Serves the open sockets, until the returned token is cancelled or the node stops.
    fn serve(&self, node: &Arc<Node>, Open { http, heartbeats }: Open) -> CancellationToken {
        let stop = self.stop.child_token();
        self.spawn("heartbeats", Arc::clone(&self.heartbeats).listen(heartbeats, stop.clone()));
        self.spawn(
            "peer server",
            relay_drain::serve_in_turns(
                Arc::downgrade(node),
                http,
                Arc::clone(&self.drains),
                stop.clone(),
                self.stop.clone(),
            ),
        );
        stop
    }

    /// Recreates sockets whose files were deleted. Existing connections keep working.
    async fn keep_open(self: Arc<Self>, node: Weak<Node>, mut open: CancellationToken) {
        let mut reported = false;
        loop {
            tokio::select! {
                // Checked first: shutdown closes the sockets next, and they must not be recreated.
                biased;
                () = self.stop.cancelled() => return,
                () = self.sockets.lost(&*self.world) => {}
            }
            let Some(node) = node.upgrade() else { return };
            match self.sockets.open() {
                Ok(again) => {
                    tracing::info!("a socket in the data folder was removed, and put back");
                    std::mem::replace(&mut open, self.serve(&node, again)).cancel();
                }
                Err(error) => {
                    if !std::mem::replace(&mut reported, true) {
                        tracing::warn!(%error, "other runtimes cannot reach this one any more");
                    }
                    tokio::select! {
                        () = self.stop.cancelled() => return,
                        () = self.world.sleep(REOPEN_PAUSE) => {}
                    }
                }
            }
        }
    }

    fn spawn(&self, name: &'static str, work: impl Future<Output = ()> + Send + 'static) {
        drop(self.world.spawn(name, Box::pin(self.serving.track_future(work))));
    }

    /// Takes this process out of the registry; the store is still open.
    pub(super) async fn withdraw(&self) {
        let registry = self.registry.lock().unwrap_or_else(PoisonError::into_inner).take();
        let Some(registry) = registry else { return };
        let deadline = Deadline::after(&*self.world, WITHDRAW_TIMEOUT);
        match within(&*self.world, deadline, registry.withdraw(self.sockets.own())).await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => tracing::debug!(%error, "deregistration failed"),
            Err(_) => tracing::debug!("deregistration timed out"),
        }
    }

    /// Stops accepting connections, and waits for the open ones.
    pub(super) async fn close(&self) {
        self.stop.cancel();
        self.sockets.close();
        drop(self.open.lock().unwrap_or_else(PoisonError::into_inner).take());
        self.serving.close();
        self.serving.wait().await;
    }
}

impl Drop for PeerProcesses {
    fn drop(&mut self) {
        self.sockets.close();
    }
}

impl std::fmt::Debug for PeerProcesses {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "PeerProcesses({:?})", self.sockets)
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
    let peers = PeerProcesses::new(data, &Arc::default(), HeartbeatSettings::default(), world);
    peers.reach_cluster(&ClusterSettings::default());
    let probe = async |process: RegisteredProcess| {
        (!peers.is_gone(&process.instance.id).await).then_some(process)
    };
    let probed = join_all(registry.processes().await?.into_iter().map(probe)).await;
    Ok(probed.into_iter().flatten().collect())
}

/// The registry entry of this process.
pub(super) fn local_instance(id: &str, world: &dyn World) -> Instance {
    Instance {
        id: id.to_owned(),
        pid: std::process::id(),
        address: format!("peers/{id}.sock"),
        since_ms: world.wall().0,
        version: env!("CARGO_PKG_VERSION").to_owned(),
        ..Instance::default()
    }
}

/// Serves other processes on `listener` until `closed`: calls to this process's apps, and upgraded connections
/// ([`sockets::connect`]), which continue until `stop`.
pub(crate) fn serve_http(
    node: &Arc<Node>,
    listener: UnixListener,
    closed: CancellationToken,
    stop: CancellationToken,
) -> impl Future<Output = ()> + Send + 'static + use<> {
    let relay = Arc::new(Relay::new(Arc::clone(&node.directory), Arc::clone(&node.invoker)));
    let world = Arc::clone(&node.world);
    let drain = node.settings.grace;
    let node = Arc::downgrade(node);
    let permits = Arc::new(Semaphore::new(UPGRADED_MAX));
    let own = nix::unistd::geteuid().as_raw();
    let upgrades: Upgrades = Arc::new(move |protocol| {
        let serve = match protocol {
            EVENTS => serve_member::<UnixStream>,
            RESUMABLE_EVENTS => serve_member_of_host,
            topic_tail::PROTOCOL => topic_tail::serve,
            forwarding::PROTOCOL => forwarding::serve,
            siblings::PROTOCOL => siblings::serve,
            guests::PROTOCOL => guests::serve,
            relay_drain::PROTOCOL => relay_drain::serve,
            stop_request::PROTOCOL => stop_request::serve,
            _ => return Err(StatusCode::NOT_FOUND),
        };
        let permit = Arc::clone(&permits).try_acquire_owned();
        let permit = permit.map_err(|_| StatusCode::SERVICE_UNAVAILABLE)?;
        let node = node.clone();
        let stop = stop.clone();
        Ok(Box::new(move |stream: UnixStream| {
            Box::pin(async move {
                let _permit = permit;
                if !stream.peer_cred().is_ok_and(|peer| peer.uid() == own) {
                    return tracing::warn!("a process of another user was rejected");
                }
                tokio::select! {
                    () = serve(node, stream) => {}
                    () = stop.cancelled() => {}
                }
            })
        }))
    });
    serve_peers(relay, upgrades, world, Listener::Unix(listener), closed, drain)
}

/// Serves a process that wants events of a group that this one dispatches to.
fn serve_member<S: Connection>(node: Weak<Node>, stream: S) -> BoxFuture<'static, ()> {
    let Some(world) = node.upgrade().map(|node| Arc::clone(&node.world)) else {
        return Box::pin(std::future::ready(()));
    };
    let find = move |name: &str| node.upgrade()?.engines.shared_broker(name);
    Box::pin(outrigger_events::serve_member(Box::new(stream), world, find))
}

/// The same for a process whose connection may be replaced by another.
fn serve_member_of_host(node: Weak<Node>, stream: UnixStream) -> BoxFuture<'static, ()> {
    let peers = node.upgrade().and_then(|node| node.engines.peers().cloned());
    Box::pin(async move {
        let Some(peers) = peers else { return };
        let served = peers.subscriptions.accept(stream, |stream| serve_member(node, stream));
        if let Err(error) = served.await {
            tracing::debug!(%error, "a subscriber of another host was not served");
        }
    })
}
