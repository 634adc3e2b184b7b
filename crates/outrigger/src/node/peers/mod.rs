//! The other runtimes of this machine that share the data folder: they find each other's apps, and call each other.
//!
//! ```text
//!   start -> sockets open -> announced in the registry -> apps of all callable everywhere
//!            the registry changes, a call finds a socket closed --> one look: which are there, which are gone
//!            a process leaves the data folder --> its holder tries the sockets of all
//!   drain -> withdrawn -> calls under way end -> sockets closed
//! ```
//!
//! The registry says which processes were there. Whether one still is, its socket says, and a process that finds it closed
//! removes the row. Nothing is written while nothing happens, and nothing is sent while a process is alone; with others, each
//! hears of each once a second (`heartbeats.rs`), so that calls pass over one that is silent. A socket that was removed is
//! put back.

mod heartbeats;
mod members;
mod remote;
mod sockets;

pub(super) use remote::StoreServer;
pub(crate) use sockets::connect;

use super::{Node, cluster::ClusterFile};
use crate::{settings::node::StoreHost, stop_request, topic_tail};
use heartbeats::Heartbeats;
use http::StatusCode;
use members::Members;
use outrigger_api::{Listener, StoreRequests, Upgrades, serve_peers};
use outrigger_calls::Relay;
use outrigger_coordination::{App, Instance, Registry, nodes::HeartbeatSettings};
use outrigger_events::Peers;
use outrigger_kernel::{BoxFuture, Deadline, World, within};
use outrigger_keyspace::Space;
use remote::RemoteStore;
use sockets::{EVENTS, Open, PeerSockets};
use std::{
    io,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, PoisonError, Weak},
    time::Duration,
};
use tokio::{
    net::{UnixListener, UnixStream},
    sync::{Notify, Semaphore},
};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

/// How long the registry may keep the start waiting. It is announced later then.
const ANNOUNCED_WITHIN: Duration = Duration::from_secs(2);
/// How long leaving the registry may take. Others find out by themselves.
const WITHDRAWN_WITHIN: Duration = Duration::from_secs(1);
/// The pause after sockets that could not be put back.
const REOPEN_PAUSE: Duration = Duration::from_secs(2);
/// Upgraded connections at once: more than a machine can have processes and subscriptions.
const UPGRADED_MAX: usize = 4_096;

/// The way to the other processes of a data folder.
pub(crate) struct PeerProcesses {
    data: PathBuf,
    sockets: Arc<PeerSockets>,
    /// Listening since the engine was opened; served once the node is there.
    open: Mutex<Option<Open>>,
    /// Notified when this process hosts something else than before.
    changed: Arc<Notify>,
    heartbeats: Arc<Heartbeats>,
    stop: CancellationToken,
    serving: TaskTracker,
    registry: Mutex<Option<Registry>>,
    world: Arc<dyn World>,
}

impl PeerProcesses {
    pub(super) fn new(
        data: &Path,
        heartbeat_settings: HeartbeatSettings,
        world: Arc<dyn World>,
    ) -> Arc<Self> {
        let own = format!("{:016x}", world.random());
        let sockets = Arc::new(PeerSockets::new(data, own));
        Arc::new(Self {
            heartbeats: Heartbeats::new(
                Arc::clone(&sockets),
                heartbeat_settings,
                Arc::clone(&world),
            ),
            data: data.to_owned(),
            sockets,
            open: Mutex::default(),
            changed: Arc::default(),
            stop: CancellationToken::new(),
            serving: TaskTracker::new(),
            registry: Mutex::default(),
            world,
        })
    }

    /// Opens the sockets. Before anything in the store names this process: one whose socket is closed counts as gone.
    ///
    /// Where no socket can be made (some file systems of other machines have none), this process is alone, and so is
    /// every other one with this folder.
    pub(super) fn open_sockets(&self) {
        let opened = self.sockets.open();
        if let Err(error) = &opened {
            tracing::debug!(%error, "no sockets in the data folder: other runtimes are not found");
        }
        *self.open.lock().unwrap_or_else(PoisonError::into_inner) = opened.ok();
    }

    /// Takes part in the data folder of another host; the sockets are open.
    pub(super) async fn join_host(&self, host: &StoreHost) -> io::Result<()> {
        let (unanswered, world) =
            (Arc::clone(self.heartbeats.unanswered()), Arc::clone(&self.world));
        let store =
            Box::pin(RemoteStore::open(host, &self.data, &self.sockets, unanswered, world)).await?;
        self.sockets.lead_through(store);
        Ok(())
    }

    /// Reaches the processes of the other nodes from now on, if the data folder is a node of a cluster, or has become one.
    pub(super) fn reach_cluster(&self) {
        if self.sockets.remote().is_none()
            && let Ok(Some(file)) = ClusterFile::read(&self.data)
        {
            let (unanswered, world) =
                (Arc::clone(self.heartbeats.unanswered()), Arc::clone(&self.world));
            match RemoteStore::of_node(&file, self.sockets.proxies(), unanswered, world) {
                Ok(store) => self.sockets.lead_through(store),
                Err(error) => tracing::warn!(%error, "runtimes of other nodes cannot be reached"),
            }
        }
    }

    /// Lets go of other hosts; the last thing that is done with the folder.
    pub(super) fn leave_host(&self) {
        self.sockets.remote().iter().for_each(|store| store.close());
    }

    /// Answers runtimes of other hosts that use the data folder `folder`, until `stop`.
    pub(super) fn serve_hosts(&self, folder: &Path, stop: CancellationToken) -> StoreRequests {
        let server = StoreServer::new(folder, None, Arc::clone(&self.world), stop);
        StoreRequests::new(move |request| Box::pin(Arc::clone(&server).answer(request)))
    }

    /// How brokers reach those of other processes; `None` where they could not reach this one.
    pub(super) fn for_brokers(&self) -> Option<Arc<dyn Peers>> {
        self.sockets.are_open().then(|| Arc::clone(&self.sockets) as _)
    }

    /// The name of this process.
    pub(crate) fn own(&self) -> &str {
        self.sockets.own()
    }

    /// Where this process takes HTTP; `None` where it could make no socket.
    pub(crate) fn socket(&self) -> Option<PathBuf> {
        self.sockets.are_open().then(|| self.sockets.http())
    }

    /// Whether the process `name` is gone for certain.
    pub(crate) async fn is_gone(&self, name: &str) -> bool {
        name != self.sockets.own() && self.sockets.is_gone(name).await
    }

    /// What is heard of the others.
    pub(super) fn heartbeats(&self) -> &Arc<Heartbeats> {
        &self.heartbeats
    }

    /// Notified when an app comes, goes, or becomes callable.
    pub(super) fn apps_changed(&self) -> Arc<Notify> {
        Arc::clone(&self.changed)
    }

    /// Lets others in, announces the apps of `node`, and follows the others from now on.
    pub(super) async fn begin(self: &Arc<Self>, node: &Arc<Node>, space: Space) {
        let open = self.open.lock().unwrap_or_else(PoisonError::into_inner).take();
        let Some(open) = open else { return };
        self.heartbeats.set_node(node);
        let first = self.serve(node, open);
        self.spawn("peer sockets", Arc::clone(self).keep_open(Arc::downgrade(node), first));
        let registry = Registry::new(space);
        *self.registry.lock().unwrap_or_else(PoisonError::into_inner) = Some(registry.clone());
        let mut members = Members::new(self, registry, Arc::downgrade(node));
        let deadline = Deadline::after(&*self.world, ANNOUNCED_WITHIN);
        if within(&*self.world, deadline, members.look()).await.is_err() {
            tracing::warn!("the registry of this machine's apps does not answer yet");
        }
        self.spawn("peer members", members.follow(self.stop.clone()));
    }

    /// Serves what comes through `open`, until the answer is cancelled or everything stops.
    fn serve(&self, node: &Arc<Node>, Open { http, heartbeats }: Open) -> CancellationToken {
        let stop = self.stop.child_token();
        self.spawn("heartbeats", Arc::clone(&self.heartbeats).listen(heartbeats, stop.clone()));
        self.spawn("peer server", serve_http(node, http, stop.clone(), self.stop.clone()));
        stop
    }

    /// Puts sockets back that are gone. The old ones are not found any more; what came through them goes on.
    async fn keep_open(self: Arc<Self>, node: Weak<Node>, mut open: CancellationToken) {
        let mut reported = false;
        loop {
            tokio::select! {
                // First: what stops this closes the sockets next, and they are to stay closed.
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
        let deadline = Deadline::after(&*self.world, WITHDRAWN_WITHIN);
        match within(&*self.world, deadline, registry.withdraw(self.sockets.own())).await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => tracing::debug!(%error, "not taken out of the registry"),
            Err(_) => tracing::debug!("not taken out of the registry in time"),
        }
    }

    /// Takes no new connections, and waits for those that are open.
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

/// This process, as the others read of it.
pub(super) fn own_instance(id: &str, world: &dyn World) -> Instance {
    Instance {
        id: id.to_owned(),
        pid: std::process::id(),
        address: format!("peers/{id}.sock"),
        since_ms: world.wall().0,
        version: env!("CARGO_PKG_VERSION").to_owned(),
    }
}

/// Serves other processes at a socket of this one until `closed`: calls to its apps, and the connections that are upgraded
/// ([`sockets::connect`]), which go on until `stop`.
pub(crate) fn serve_http(
    node: &Arc<Node>,
    listener: UnixListener,
    closed: CancellationToken,
    stop: CancellationToken,
) -> impl Future<Output = ()> + Send + 'static + use<> {
    let relay = Arc::new(Relay::new(Arc::clone(&node.directory), Arc::clone(&node.invoker)));
    let (world, drain) = (Arc::clone(&node.world), node.settings.grace);
    let (node, permits) = (Arc::downgrade(node), Arc::new(Semaphore::new(UPGRADED_MAX)));
    let own = nix::unistd::geteuid().as_raw();
    let upgrades: Upgrades = Arc::new(move |protocol| {
        let serve = match protocol {
            EVENTS => serve_member,
            topic_tail::PROTOCOL => topic_tail::serve,
            stop_request::PROTOCOL => stop_request::serve,
            _ => return Err(StatusCode::NOT_FOUND),
        };
        let permit = Arc::clone(&permits).try_acquire_owned();
        let permit = permit.map_err(|_| StatusCode::SERVICE_UNAVAILABLE)?;
        let (node, stop) = (node.clone(), stop.clone());
        Ok(Box::new(move |stream: UnixStream| {
            Box::pin(async move {
                let _permit = permit;
                if !stream.peer_cred().is_ok_and(|peer| peer.uid() == own) {
                    return tracing::warn!("a process of another user was turned away");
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
fn serve_member(node: Weak<Node>, stream: UnixStream) -> BoxFuture<'static, ()> {
    let Some(world) = node.upgrade().map(|node| Arc::clone(&node.world)) else {
        return Box::pin(std::future::ready(()));
    };
    let find = move |name: &str| node.upgrade()?.engines.shared_broker(name);
    Box::pin(outrigger_events::serve_member(Box::new(stream), world, find))
}
