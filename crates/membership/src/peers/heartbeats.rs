//! Heartbeats between the processes that share a data folder: each sends each other one a single small message a second.
//!
//! ```text
//!   Members --which are there--> Heartbeats --message--> the others' <process>-beat.sock
//!                               |  <--message--- own socket
//!                               +--> suspected: calls go to other instances | recovered: they come back
//! ```
//!
//! A message to a Unix socket costs a few microseconds, no disk and no connection; the kernel keeps a few for a process that is
//! stopped and drops the rest. A commit a second would cost every process of the machine a piece of the log instead, and a
//! request over the calls' socket ten times as much. A process that is alone sends nothing and sets no timer.

use super::{
    App, Instance, Node, PeerSockets, local_instance,
    members::{RefusedSockets, finished},
};
use outrigger_coordination::{
    RegisteredProcess,
    nodes::{
        HEARTBEAT_BYTES_MAX, Heartbeat, HeartbeatSettings, Membership, NodeStatus, SuspicionChange,
    },
};
use outrigger_kernel::{BoxFuture, World, logical::SharedClock};
use outrigger_server::{RegisteredNode, metrics::NodesReport};
use std::{
    collections::{BTreeSet, HashMap},
    io::ErrorKind,
    os::unix::net::UnixDatagram as Sender,
    sync::{
        Arc, Mutex, MutexGuard, OnceLock, PoisonError, Weak,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};
use tokio::{net::UnixDatagram, sync::Notify};
use tokio_util::sync::CancellationToken;

/// How long a suspected process is silent before it may lose its part in consumer groups.
const SILENT_AFTER: Duration = Duration::from_secs(5);

/// Sends heartbeats to the other processes, and detects their failures.
pub(crate) struct Heartbeats {
    sockets: Arc<PeerSockets>,
    world: Arc<dyn World>,
    own: Instance,
    membership: Mutex<Membership>,
    /// The other processes, as last read from the registry.
    others: Mutex<Vec<RegisteredProcess>>,
    /// By process: whether it is suspected, so that calls avoid it.
    suspicions: Mutex<HashMap<String, Arc<AtomicBool>>>,
    /// The processes whose sockets refuse connections.
    refused_sockets: Arc<RefusedSockets>,
    /// Notified when there are other processes.
    has_peers: Notify,
    /// Informed when a process becomes suspected or recovers, and when this process detects its own pause or clock
    /// jump.
    node: OnceLock<Weak<Node>>,
}

impl Heartbeats {
    pub(super) fn new(
        sockets: Arc<PeerSockets>,
        heartbeat_settings: HeartbeatSettings,
        world: Arc<dyn World>,
    ) -> Arc<Self> {
        let membership = Membership::new(sockets.own(), heartbeat_settings);
        Arc::new(Self {
            own: local_instance(sockets.own(), &*world),
            sockets,
            world,
            membership: Mutex::new(membership),
            others: Mutex::default(),
            node: OnceLock::new(),
            suspicions: Mutex::default(),
            refused_sockets: Arc::default(),
            has_peers: Notify::new(),
        })
    }

    /// The registry entry of this process.
    pub(super) fn own(&self) -> &Instance {
        &self.own
    }

    /// Sets the node that is informed of changes.
    pub(super) fn set_node(&self, node: &Arc<Node>) {
        drop(self.node.set(Arc::downgrade(node)));
    }

    fn node(&self) -> Option<Arc<Node>> {
        self.node.get()?.upgrade()
    }

    /// All registered processes: this one, which hosts `apps`, and the others.
    pub(crate) fn registered(&self, apps: Vec<App>) -> Vec<RegisteredNode> {
        let membership = self.membership();
        let mut statuses = membership.nodes(self.world.mono());
        let incarnation = membership.incarnation();
        drop(membership);
        let instance = self.own.clone();
        let mut all = vec![RegisteredNode { instance, incarnation, apps, status: None, own: true }];
        let others = self.others.lock().unwrap_or_else(PoisonError::into_inner);
        for RegisteredProcess { instance, incarnation, apps, .. } in others.iter().cloned() {
            let found = statuses.iter().position(|status| status.id == instance.id);
            let status = found.map(|found| statuses.swap_remove(found));
            all.push(RegisteredNode { instance, incarnation, apps, status, own: false });
        }
        all
    }

    /// The membership status, for metrics.
    pub(crate) fn report(&self) -> NodesReport {
        let membership = self.membership();
        let statuses = membership.nodes(self.world.mono());
        NodesReport {
            incarnation: membership.incarnation(),
            others: statuses.len(),
            suspected: statuses.iter().filter(|one| one.suspected).count(),
            suspicions: membership.suspicions(),
            doubts: membership.faults(),
            stamps_refused: self.world.hybrid().map_or(0, SharedClock::refused),
            skew: membership.skew(),
            hosts: Vec::new(),
        }
    }

    /// The processes whose sockets refuse connections.
    pub(super) fn refused_sockets(&self) -> &Arc<RefusedSockets> {
        &self.refused_sockets
    }

    /// The shared flag that is set while `process` is suspected.
    pub(super) fn suspicion_of(&self, process: &str) -> Arc<AtomicBool> {
        Arc::clone(self.suspicions().entry(process.to_owned()).or_default())
    }

    /// Updates the membership: this process with the incarnation `own`, and the `others`.
    pub(super) fn follow(&self, own: u64, others: &[RegisteredProcess]) {
        *self.others.lock().unwrap_or_else(PoisonError::into_inner) = others.to_vec();
        let others = others.iter().map(|other| (&*other.instance.id, other.incarnation));
        let mut membership = self.membership();
        membership.set_nodes(others.chain([(self.sockets.own(), own)]), self.world.mono());
        let statuses = membership.nodes(self.world.mono());
        let has_peers = !membership.is_alone();
        drop(membership);
        let mut suspicions = self.suspicions();
        suspicions.retain(|process, _| statuses.iter().any(|status| status.id == *process));
        for status in statuses {
            let suspicion = suspicions.entry(status.id).or_default();
            suspicion.store(status.suspected, Ordering::Relaxed);
        }
        drop(suspicions);
        if has_peers {
            self.has_peers.notify_one();
        }
    }

    /// Sends and receives heartbeats until `stop`.
    pub(super) async fn listen(self: Arc<Self>, socket: UnixDatagram, stop: CancellationToken) {
        let sender = Sender::unbound().and_then(|sender| {
            sender.set_nonblocking(true)?;
            Ok(sender)
        });
        let Ok(sender) = sender else {
            return tracing::warn!(
                "no socket for heartbeats: other runtimes will consider this process silent"
            );
        };
        let mut bytes = [0; HEARTBEAT_BYTES_MAX + 1];
        let mut timer: Option<BoxFuture<'static, ()>> = None;
        loop {
            tokio::select! {
                () = stop.cancelled() => return,
                received = socket.recv(&mut bytes) => match received {
                    Ok(length) => self.receive(&bytes[..length]),
                    Err(_) => self.world.sleep(Duration::from_millis(50)).await,
                },
                () = finished(&mut timer) => {
                    self.tick(&sender);
                    timer = self.next_tick();
                }
                () = self.has_peers.notified(), if timer.is_none() => {
                    // Send at once: a new process does not know the others yet.
                    self.tick(&sender);
                    timer = self.next_tick();
                }
            }
        }
    }

    fn next_tick(&self) -> Option<BoxFuture<'static, ()>> {
        let membership = self.membership();
        let next = membership.next_check(self.world.mono());
        (!membership.is_alone()).then(|| self.world.sleep(next))
    }

    fn receive(&self, bytes: &[u8]) {
        let Some(heartbeat) = Heartbeat::read(bytes) else { return };
        let change =
            self.membership().receive(&heartbeat, self.world.host_wall(), self.world.mono());
        change.iter().for_each(|change| self.log_change(change));
    }

    /// Runs failure detection on the other processes, and sends them heartbeats.
    fn tick(&self, sender: &Sender) {
        let wall = self.world.host_wall();
        let now = self.world.mono();
        let mut membership = self.membership();
        let before = membership.faults();
        let changes = membership.check(wall, now);
        let doubt = membership.fault().filter(|_| membership.faults() > before);
        let heartbeats = membership.heartbeats(wall);
        self.record_silence(membership.nodes(now));
        drop(membership);
        if let Some(doubt) = doubt {
            tracing::warn!(
                reason = doubt.name(),
                detail = ?doubt,
                "this runtime was paused, its clock was changed, or no other runtime receives its heartbeats"
            );
            if let Some(node) = self.node() {
                node.suspect_sessions();
            }
        }
        changes.iter().for_each(|change| self.log_change(change));
        // A node without a majority still reaches the others. It must look silent, so that its work passes on.
        let store = self.node().and_then(|node| node.engines.durable().ok().flatten());
        if self.sockets.remote().is_some() && store.is_some_and(|store| store.is_away()) {
            return;
        }
        for (process, heartbeat) in heartbeats {
            let Ok(path) = self.sockets.heartbeats_of(&process) else { continue };
            // A process that does not read just misses the heartbeat. A socket that refuses it has no process.
            let sent = sender.send_to(&heartbeat.write(), path);
            if sent.is_err_and(|error| error.kind() == ErrorKind::ConnectionRefused) {
                self.refused_sockets.add(&process);
            }
        }
    }

    /// Tells the consumer groups which processes are silent. One that is removed from the registry meanwhile stays so.
    fn record_silence(&self, statuses: Vec<NodeStatus>) {
        for NodeStatus { id, suspected, silence, .. } in statuses {
            let is_silent = suspected && silence >= SILENT_AFTER;
            let record = |all: &mut BTreeSet<String>| {
                if is_silent { all.insert(id) } else { all.remove(&id) }
            };
            self.sockets.silent.send_if_modified(record);
        }
    }

    fn log_change(&self, SuspicionChange { id, suspected, silence }: &SuspicionChange) {
        self.suspicion_of(id).store(*suspected, Ordering::Relaxed);
        if let Some(node) = self.node() {
            node.registry_changed();
        }
        if *suspected {
            tracing::warn!(
                process = id,
                "another runtime is silent for {silence:.1?}; calls go to other instances"
            );
        } else {
            tracing::info!(process = id, "a runtime sends heartbeats again after {silence:.1?}");
        }
    }

    pub(crate) fn membership(&self) -> MutexGuard<'_, Membership> {
        self.membership.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn suspicions(&self) -> MutexGuard<'_, HashMap<String, Arc<AtomicBool>>> {
        self.suspicions.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl std::fmt::Debug for Heartbeats {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Heartbeats").field("membership", &self.membership()).finish_non_exhaustive()
    }
}
