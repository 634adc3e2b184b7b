//! Heartbeats between the processes that share a store: each sends each other one a single small message a second.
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

use super::{liveness::Liveness, process::LocalApps, routes::Routes, timer::finished};
use outrigger_coordination::{
    App, Instance, RegisteredProcess,
    nodes::{HEARTBEAT_BYTES_MAX, Heartbeat, HeartbeatSettings, Membership, SuspicionChange},
};
use outrigger_kernel::{BoxFuture, World, logical::SharedClock};
use outrigger_keyspace::Space;
use outrigger_server::{RegisteredNode, metrics::NodesReport};
use parking_lot::Mutex;
use std::{
    collections::HashMap,
    io::ErrorKind,
    os::unix::net::UnixDatagram as Sender,
    sync::{
        Arc, OnceLock, Weak,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};
use tokio::{net::UnixDatagram, sync::Notify};
use tokio_util::sync::CancellationToken;

/// The registry entry of this process, which has the name `id`.
pub fn local_instance(id: &str, world: &dyn World) -> Instance {
    Instance {
        id: id.to_owned(),
        pid: std::process::id(),
        address: format!("peers/{id}.sock"),
        since_ms: world.wall().0,
        version: env!("CARGO_PKG_VERSION").to_owned(),
        ..Instance::default()
    }
}

/// Sends heartbeats to the other processes, and detects their failures.
pub struct Heartbeats {
    routes: Arc<Routes>,
    liveness: Arc<Liveness>,
    world: Arc<dyn World>,
    own: Instance,
    membership: Mutex<Membership>,
    /// The other processes, as last read from the registry.
    others: Mutex<Vec<RegisteredProcess>>,
    /// By process: whether it is suspected, so that calls avoid it.
    suspicions: Mutex<HashMap<String, Arc<AtomicBool>>>,
    /// Notified when there are other processes.
    has_peers: Notify,
    /// Informed when a process becomes suspected or recovers, and when this process detects its own pause or clock
    /// jump.
    apps: OnceLock<Weak<dyn LocalApps>>,
    store: OnceLock<Space>,
}

impl Heartbeats {
    pub(super) fn new(
        routes: Arc<Routes>,
        liveness: Arc<Liveness>,
        heartbeat_settings: HeartbeatSettings,
        world: Arc<dyn World>,
    ) -> Arc<Self> {
        let membership = Membership::new(routes.own(), heartbeat_settings);
        Arc::new(Self {
            own: local_instance(routes.own(), &*world),
            routes,
            liveness,
            world,
            membership: Mutex::new(membership),
            others: Mutex::default(),
            apps: OnceLock::new(),
            store: OnceLock::new(),
            suspicions: Mutex::default(),
            has_peers: Notify::new(),
        })
    }

    /// The registry entry of this process.
    pub(super) fn own(&self) -> &Instance {
        &self.own
    }

    /// Sets the `apps` that are informed of changes, and the `store` without which this process stays silent.
    pub(super) fn attach(&self, apps: Weak<dyn LocalApps>, store: Space) {
        self.apps.get_or_init(|| apps);
        self.store.get_or_init(|| store);
    }

    fn apps(&self) -> Option<Arc<dyn LocalApps>> {
        self.apps.get()?.upgrade()
    }

    /// All registered processes: this one, which hosts `apps`, and the others.
    pub fn registered(&self, apps: Vec<App>) -> Vec<RegisteredNode> {
        let membership = self.membership.lock();
        let mut statuses = membership.nodes(self.world.mono());
        let incarnation = membership.incarnation();
        drop(membership);

        let instance = self.own.clone();
        let mut nodes =
            vec![RegisteredNode { instance, incarnation, apps, status: None, own: true }];
        let others = self.others.lock();
        for RegisteredProcess { instance, incarnation, apps, .. } in others.iter().cloned() {
            let position = statuses.iter().position(|status| status.id == instance.id);
            let status = position.map(|position| statuses.swap_remove(position));
            nodes.push(RegisteredNode { instance, incarnation, apps, status, own: false });
        }
        nodes
    }

    /// The membership status, for metrics.
    pub fn report(&self) -> NodesReport {
        let membership = self.membership.lock();
        let statuses = membership.nodes(self.world.mono());
        NodesReport {
            incarnation: membership.incarnation(),
            others: statuses.len(),
            suspected: statuses.iter().filter(|status| status.suspected).count(),
            suspicions: membership.suspicions(),
            doubts: membership.faults(),
            stamps_refused: self.world.hybrid().map_or(0, SharedClock::refused),
            skew: membership.skew(),
            hosts: Vec::new(),
        }
    }

    /// The shared flag that is set while `process` is suspected.
    pub(super) fn suspicion_of(&self, process: &str) -> Arc<AtomicBool> {
        Arc::clone(self.suspicions.lock().entry(process.to_owned()).or_default())
    }

    /// Updates the membership: this process with its `incarnation`, and the `others`.
    pub(super) fn follow(&self, incarnation: u64, others: &[RegisteredProcess]) {
        *self.others.lock() = others.to_vec();
        let others = others.iter().map(|other| (&*other.instance.id, other.incarnation));
        let mut membership = self.membership.lock();
        membership.set_nodes(others.chain([(self.routes.own(), incarnation)]), self.world.mono());
        let statuses = membership.nodes(self.world.mono());
        let has_peers = !membership.is_alone();
        drop(membership);

        let mut suspicions = self.suspicions.lock();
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
        let membership = self.membership.lock();
        let next = membership.next_check(self.world.mono());
        (!membership.is_alone()).then(|| self.world.sleep(next))
    }

    fn receive(&self, bytes: &[u8]) {
        let Some(heartbeat) = Heartbeat::read(bytes) else { return };
        let change =
            self.membership.lock().receive(&heartbeat, self.world.host_wall(), self.world.mono());
        if let Some(change) = &change {
            self.apply_change(change);
        }
    }

    /// Runs failure detection on the other processes, and sends them heartbeats.
    fn tick(&self, sender: &Sender) {
        let wall = self.world.host_wall();
        let now = self.world.mono();
        let mut membership = self.membership.lock();
        let faults_before = membership.faults();
        let changes = membership.check(wall, now);
        let fault = if membership.faults() > faults_before { membership.fault() } else { None };
        let heartbeats = membership.heartbeats(wall);
        self.liveness.record_silence(membership.nodes(now));
        drop(membership);
        if let Some(fault) = fault {
            tracing::warn!(
                reason = fault.name(),
                detail = ?fault,
                "this runtime was paused, its clock was changed, or no other runtime receives its heartbeats"
            );
            if let Some(apps) = self.apps() {
                apps.on_own_fault();
            }
        }
        changes.iter().for_each(|change| self.apply_change(change));

        // A node without a majority still reaches the others. It must look silent, so that its work passes on.
        if self.routes.remote().is_some() && self.store.get().is_some_and(Space::is_unavailable) {
            return;
        }
        for (process, heartbeat) in heartbeats {
            let Ok(path) = self.routes.heartbeats_of(&process) else { continue };
            // A process that does not read just misses the heartbeat. A socket that refuses it has no process.
            let sent = sender.send_to(&heartbeat.write(), path);
            if sent.is_err_and(|error| error.kind() == ErrorKind::ConnectionRefused) {
                self.routes.refused.add(&process);
            }
        }
    }

    fn apply_change(&self, SuspicionChange { id, suspected, silence }: &SuspicionChange) {
        self.suspicion_of(id).store(*suspected, Ordering::Relaxed);
        if let Some(apps) = self.apps() {
            apps.on_peers_changed();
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
}

impl std::fmt::Debug for Heartbeats {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Heartbeats")
            .field("membership", &self.membership.lock())
            .finish_non_exhaustive()
    }
}
