//! Membership of the processes that share the data folder: reconciles this process's view with the registry whenever either
//! may have changed.

use super::{App, Heartbeats, Instance, Node, PeerProcesses, PeerSockets, Registry};
use crate::node::FolderRole;
use futures_util::{StreamExt, stream};
use outrigger_calls::{AppChannel, Directory, PeerApp, PeerInstance};
use outrigger_coordination::{RegisteredProcess, RegistryError};
use outrigger_engine_remote::{Change, Changes};
use outrigger_kernel::{BoxFuture, World};
use std::{
    collections::{BTreeSet, HashMap},
    future::{pending, ready},
    sync::{Arc, Mutex, PoisonError, Weak},
    time::Duration,
};
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

/// The pauses after a registry that could not be read: the first, and the longest.
const PAUSES: (Duration, Duration) = (Duration::from_millis(100), Duration::from_secs(5));

/// How many sockets are tried at once.
const TRIED_AT_ONCE: usize = 32;

/// Processes whose socket refused a call or a heartbeat.
#[derive(Debug, Default)]
pub(super) struct Unanswered {
    processes: Mutex<BTreeSet<String>>,
    notify: Notify,
}

impl Unanswered {
    pub(super) fn add(&self, process: &str) {
        self.processes.lock().unwrap_or_else(PoisonError::into_inner).insert(process.to_owned());
        self.notify.notify_one();
    }

    fn take(&self) -> BTreeSet<String> {
        std::mem::take(&mut *self.processes.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

/// Process, namespace, app, protocol.
type ChannelKey = (String, String, String, String);

/// What this process knows of the others.
pub(super) struct Members {
    sockets: Arc<PeerSockets>,
    registry: Registry,
    node: Weak<Node>,
    directory: Arc<Directory>,
    world: Arc<dyn World>,
    changed: Arc<Notify>,
    unanswered: Arc<Unanswered>,
    heartbeats: Arc<Heartbeats>,
    own: Instance,
    channels: HashMap<ChannelKey, Arc<AppChannel>>,
    /// Whether the sockets of all are to be tried: at the start, when nothing is known, and when a process is gone.
    try_all: bool,
}

/// A process that is ending may lose the store before it closes its socket: all are tried again after this.
const ENDED_BY: Duration = Duration::from_secs(1);

impl Members {
    pub(super) fn new(peers: &PeerProcesses, registry: Registry, node: Weak<Node>) -> Self {
        let directory = node.upgrade().map(|node| Arc::clone(&node.directory)).unwrap_or_default();
        Self {
            sockets: Arc::clone(&peers.sockets),
            registry,
            node,
            directory,
            world: Arc::clone(&peers.world),
            changed: peers.apps_changed(),
            unanswered: Arc::clone(peers.heartbeats.unanswered()),
            heartbeats: Arc::clone(&peers.heartbeats),
            own: peers.heartbeats.own().clone(),
            channels: HashMap::new(),
            try_all: true,
        }
    }

    /// Looks again whenever there is a reason to, until `stop`.
    pub(super) async fn follow(mut self, stop: CancellationToken) {
        let mut watch = self.registry.watch();
        let (changed, unanswered) = (Arc::clone(&self.changed), Arc::clone(&self.unanswered));
        let mut pause = PAUSES.0;
        let mut changes = self.node.upgrade().and_then(|node| node.engines.changes());
        let mut once_more: Option<BoxFuture<'static, ()>> = None;
        // What changed between the first look and the watch.
        let mut looked = self.look().await;
        loop {
            let again = async {
                match &looked {
                    Ok(()) => std::future::pending().await,
                    Err(_) => self.world.sleep(pause).await,
                }
            };
            tokio::select! {
                () = stop.cancelled() => return,
                _ = watch.changed() => {}
                () = changed.notified() => {}
                () = unanswered.notify.notified() => {}
                change = next(&mut changes) => {
                    if !self.is_for_us(change) {
                        continue;
                    }
                    self.try_all = true;
                    once_more = Some(self.world.sleep(ENDED_BY));
                }
                () = finished(&mut once_more) => self.try_all = true,
                () = again => pause = (pause * 2).min(PAUSES.1),
            }
            looked = tokio::select! {
                () = stop.cancelled() => return,
                looked = self.look() => looked,
            };
            match &looked {
                Ok(()) => pause = PAUSES.0,
                Err(error) => tracing::debug!(%error, "the registry could not be read or written"),
            }
        }
    }

    /// Whether it is for this process to find out which are gone: the one that holds the folder does, for all.
    fn is_for_us(&self, change: Change) -> bool {
        let holds =
            || self.node.upgrade().is_some_and(|node| node.hold() == Some(FolderRole::Holds));
        match change {
            Change::Departure => true,
            // The one before is gone, and could not tell.
            Change::Holder => holds(),
        }
    }

    /// Says what this process hosts, learns what the others do, and takes out those that are gone.
    pub(super) async fn look(&mut self) -> Result<(), RegistryError> {
        let Some(apps) = self.node.upgrade().map(|node| node.hosted_apps()) else { return Ok(()) };
        self.registry.announce(&self.own, &apps).await?;
        let mut processes = self.registry.processes().await?;
        self.node
            .upgrade()
            .iter()
            .filter_map(|node| node.engines.peers())
            .for_each(|peers| peers.reach_cluster());
        let own = processes.extract_if(.., |process| process.instance.id == self.own.id);
        let own = own.map(|process| process.incarnation).max().unwrap_or_default();
        let mut unanswered = self.unanswered.take();
        // A way that was found closed and is open again is a new way.
        self.channels.retain(|(process, ..), _| !unanswered.contains(process));
        if self.try_all {
            unanswered.extend(processes.iter().map(|process| process.instance.id.clone()));
            unanswered.extend(self.sockets.all());
            unanswered.remove(&self.own.id);
        }
        // Several at once: each may wait for a host that does not answer.
        let sockets = &self.sockets;
        let tried = stream::iter(unanswered)
            .map(|process| async move { sockets.is_gone(&process).await.then_some(process) });
        let gone: BTreeSet<String> =
            tried.buffer_unordered(TRIED_AT_ONCE).filter_map(ready).collect().await;
        processes.retain(|process| !gone.contains(&process.instance.id));
        self.heartbeats.follow(own, &processes);
        self.publish(&processes);
        if let Some(node) = self.node.upgrade() {
            node.registry_changed();
        }
        self.remove_gone(gone).await?;
        self.try_all = false;
        Ok(())
    }

    /// Takes those out whose sockets refuse.
    async fn remove_gone(&self, gone: BTreeSet<String>) -> Result<(), RegistryError> {
        if gone.is_empty() {
            return Ok(());
        }
        for process in self.registry.processes().await? {
            let Instance { id, pid, .. } = &process.instance;
            if gone.contains(id) && self.registry.remove_dead(&process).await? {
                tracing::info!(pid, "a runtime that shared the data folder is gone");
            }
        }
        gone.iter().for_each(|process| self.sockets.remove(process));
        Ok(())
    }

    /// Makes the apps of the others callable here.
    fn publish(&mut self, processes: &[RegisteredProcess]) {
        let mut channels = HashMap::new();
        let mut apps = Vec::new();
        for RegisteredProcess { instance, apps: hosted, .. } in processes {
            for App { id, namespace, protocol, profile } in hosted {
                let channel = protocol.as_ref().and_then(|protocol| {
                    let known =
                        (instance.id.clone(), namespace.clone(), id.clone(), protocol.clone());
                    let channel = match self.channels.get(&known) {
                        Some(channel) => Arc::clone(channel),
                        None => self.lead_to(&known)?,
                    };
                    // What it takes and how it is, it says itself.
                    channel.set_ready(profile.ready);
                    channel.set_unready(&profile.unready);
                    channels.insert(known, Arc::clone(&channel));
                    Some(channel)
                });
                apps.push(PeerInstance {
                    app_id: id.clone(),
                    namespace: namespace.clone(),
                    channel,
                    weight: profile.weight,
                    zone: (!profile.zone.is_empty()).then(|| profile.zone.as_str().into()),
                });
            }
        }
        self.channels = channels;
        self.directory.set_peer_instances(apps);
    }

    fn lead_to(&self, (process, namespace, app, protocol): &ChannelKey) -> Option<Arc<AppChannel>> {
        let protocol = protocol.parse().ok()?;
        let socket = self.sockets.http_of(process).ok()?;
        let (unanswered, name) = (Arc::clone(&self.unanswered), process.clone());
        let peer = PeerApp::new(app, namespace, move || unanswered.add(&name))
            .suspected_by(self.heartbeats.suspicion_of(process));
        Some(AppChannel::to_local_peer(protocol, socket, peer, Arc::clone(&self.world)))
    }
}

async fn next(changes: &mut Option<Changes>) -> Change {
    match changes {
        Some(changes) => changes.next().await,
        None => pending().await,
    }
}

/// The end of `timer`, which is taken away then; never, where there is none.
pub(super) async fn finished(timer: &mut Option<BoxFuture<'static, ()>>) {
    match timer {
        Some(running) => running.await,
        None => return pending().await,
    }
    *timer = None;
}
