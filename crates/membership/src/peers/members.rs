//! Membership of the processes that share the data folder: reconciles this process's view with the registry whenever either
//! may have changed.
//!
//! A process leaves the registry when it loses the store's host, also because that host restarts. Its apps stay callable
//! here for as long as it answers on a direct route.

use super::{
    direct::DirectCalls,
    heartbeats::Heartbeats,
    liveness::Liveness,
    neighbours::NeighbourProcesses,
    process::{OwnRange, ThisProcess},
    routes::Routes,
    timer::finished,
};
use crate::sockets::Probe;
use futures_util::{StreamExt, stream};
use outrigger_calls::{AppChannel, PeerApp, PeerInstance};
use outrigger_coordination::{App, Instance, RegisteredProcess, Registry, RegistryError};
use outrigger_engine_remote::{Change, Shared};
use outrigger_kernel::BoxFuture;
use outrigger_keyspace::{Space, StoreFault};
use outrigger_server::placement::Placement;
use outrigger_work::LoopBackoff;
use std::{
    collections::{BTreeSet, HashMap},
    future::{pending, ready},
    sync::{Arc, atomic::AtomicBool},
    time::Duration,
};
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

/// Initial and maximum backoff after a registry error.
const BACKOFF: LoopBackoff = LoopBackoff::new(Duration::from_millis(100), Duration::from_secs(5));

/// Maximum number of sockets probed concurrently.
const CONCURRENT_PROBES_MAX: usize = 32;

/// All that a channel is made from.
#[derive(PartialEq, Eq, Hash)]
struct ChannelKey {
    process: String,
    direct_address: String,
    is_registered: bool,
    namespace: String,
    app_id: String,
    protocol: String,
}

/// What [`Members`] works with.
pub(super) struct Parts {
    pub(super) process: ThisProcess,
    pub(super) range: OwnRange,
    /// That range of the store.
    pub(super) space: Space,
    /// Reports the processes that leave the data folder.
    pub(super) engine: Arc<Shared>,
    pub(super) routes: Arc<Routes>,
    pub(super) liveness: Arc<Liveness>,
    pub(super) heartbeats: Arc<Heartbeats>,
    /// Notified when the apps of this process change.
    pub(super) apps_changed: Arc<Notify>,
}

/// This process's view of the other processes.
pub(super) struct Members {
    parts: Parts,
    registry: Registry,
    /// The registry entry of this process.
    own_instance: Instance,
    /// The processes of this range whose apps are callable.
    published: Vec<RegisteredProcess>,
    channels: HashMap<ChannelKey, Arc<AppChannel>>,
    direct: DirectCalls,
    neighbours: NeighbourProcesses,
    /// Whether to probe all sockets: set at startup and when a process has left.
    probe_all: bool,
    /// Whether the store was too full for the last announcement.
    is_unannounced: bool,
}

/// Delay before all sockets are probed again, since an exiting process may leave the store before it closes its socket.
const REPROBE_DELAY: Duration = Duration::from_secs(1);

impl Members {
    pub(super) fn new(parts: Parts, registry: Registry, direct: DirectCalls) -> Self {
        Self {
            own_instance: parts.heartbeats.own().clone(),
            parts,
            registry,
            direct,
            neighbours: NeighbourProcesses::default(),
            published: Vec::new(),
            channels: HashMap::new(),
            probe_all: true,
            is_unannounced: false,
        }
    }

    /// Reconciles after every change, until `stop`.
    pub(super) async fn follow(mut self, stop: CancellationToken) {
        let mut watch = self.registry.watch();
        let changed = Arc::clone(&self.parts.apps_changed);
        let refused_sockets = Arc::clone(&self.parts.routes.refused);
        let mut backoff = BACKOFF;
        let mut changes = self.parts.engine.changes();
        let mut reprobe: Option<BoxFuture<'static, ()>> = None;
        let placement = self.parts.range.placement.clone();
        let watch_neighbours =
            || Placement::watch_neighbours(placement.clone(), |_| Registry::range());
        let mut neighbours_changed = watch_neighbours();

        // Catch up on changes between the first reconciliation and the start of the watch.
        let mut result = self.reconcile().await;
        loop {
            let retry = async {
                match &result {
                    Ok(()) => std::future::pending().await,
                    Err(_) => backoff.wait(&*self.parts.process.world).await,
                }
            };

            tokio::select! {
                () = stop.cancelled() => return,
                _ = watch.changed() => {}
                () = &mut neighbours_changed => neighbours_changed = watch_neighbours(),
                process = self.until_silent_is_gone() => refused_sockets.add(&process),
                () = changed.notified() => {}
                () = refused_sockets.until_added() => {}
                change = changes.next() => {
                    if self.must_probe(change) {
                        self.probe_all = true;
                        reprobe = Some(self.parts.process.world.sleep(REPROBE_DELAY));
                    } else if self.parts.routes.remote().is_none() {
                        // Otherwise this host may have come back with another address.
                        continue;
                    }
                }
                () = finished(&mut reprobe) => self.probe_all = true,
                () = retry => {}
            }
            result = tokio::select! {
                // Its own withdrawal wakes a process that stops, and it must not announce itself again.
                biased;
                () = stop.cancelled() => return,
                result = self.reconcile() => result,
            };
            match &result {
                Ok(()) => backoff.reset(),
                Err(error) => tracing::debug!(%error, "the registry could not be read or written"),
            }
        }
    }

    /// Returns a silent process of another host once it is gone. The holder of the folder notices that first, but looks only after the
    /// registry of its own range.
    async fn until_silent_is_gone(&self) -> String {
        while self.parts.routes.remote().is_some() {
            let processes = self.parts.liveness.until_any_given_up().await;
            self.parts.process.world.sleep(REPROBE_DELAY).await;
            for process in processes {
                let is_registered =
                    self.published.iter().any(|published| published.instance.id == process);
                if is_registered && self.parts.liveness.is_gone(&process).await {
                    return process;
                }
            }
        }
        pending().await
    }

    /// Whether this process must probe for dead processes after `change`. The holder of the folder does so for all.
    fn must_probe(&self, change: Change) -> bool {
        match change {
            Change::Departure => true,
            // The previous holder is gone, and could not report its own departure.
            Change::Holder => self.parts.engine.holds(),
        }
    }

    /// Announces this process's apps, reads those of the other processes, and removes dead processes.
    pub(super) async fn reconcile(&mut self) -> Result<(), RegistryError> {
        let Some(local) = self.parts.process.apps.upgrade() else { return Ok(()) };
        if let Some(store) = self.parts.routes.remote() {
            self.direct.describe(&mut self.own_instance, &self.parts.process, store).await;
        }

        let apps = local.listings();
        drop(local);
        let announced = self.registry.announce(&self.own_instance, &apps).await;
        match &announced {
            // The apps of the others can still be found and called.
            Err(full @ RegistryError::Store(StoreFault::Full(_))) => {
                if !std::mem::replace(&mut self.is_unannounced, true) {
                    tracing::warn!(
                        "this runtime cannot register, so others cannot call its apps: {full}"
                    );
                }
            }
            Err(error) => return Err(error.clone()),
            Ok(()) if std::mem::take(&mut self.is_unannounced) => {
                tracing::info!("this runtime is registered");
            }
            Ok(()) => {}
        }

        let mut processes = self.registry.processes().await?;
        processes.retain(|process| self.parts.range.may_have(&process.instance.id));
        let neighbours = self.parts.range.placement.borrow().neighbours.clone();
        let neighbours_read = self.neighbours.refresh(&neighbours).await;
        self.parts.routes.reach_cluster();

        let own_rows =
            processes.extract_if(.., |process| process.instance.id == self.own_instance.id);
        let incarnation = own_rows.map(|process| process.incarnation).max().unwrap_or_default();
        let mut refused_sockets = self.parts.routes.refused.take();
        // Drop the channels to sockets that refused; a reopened socket gets a new channel.
        self.channels.retain(|key, _| !refused_sockets.contains(&key.process));
        if self.probe_all && self.published.is_empty() && self.parts.routes.remote().is_some() {
            // Probes of other hosts can take seconds, and a runtime that has just started must be able to call meanwhile.
            self.parts.heartbeats.follow(incarnation, &processes);
            self.publish(processes.clone());
        }

        if self.probe_all {
            refused_sockets.extend(processes.iter().map(|process| process.instance.id.clone()));
            refused_sockets.extend(self.parts.routes.local.all());
            refused_sockets.remove(&self.own_instance.id);
        }

        // Probe concurrently: each probe may wait for an unreachable host.
        let liveness = &self.parts.liveness;
        let probes = stream::iter(refused_sockets)
            .map(|process| async move { liveness.is_gone(&process).await.then_some(process) });
        let gone: BTreeSet<String> =
            probes.buffer_unordered(CONCURRENT_PROBES_MAX).filter_map(ready).collect().await;
        processes.retain(|process| !gone.contains(&process.instance.id));
        self.parts.heartbeats.follow(incarnation, &processes);
        self.publish(processes);
        if let Some(local) = self.parts.process.apps.upgrade() {
            local.on_peers_changed();
        }

        self.remove_gone(gone).await?;
        self.probe_all = false;
        announced.and(neighbours_read)
    }

    /// Removes the processes in `gone` from the registry, and deletes their sockets.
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

        for process in &gone {
            // One of another host may have attached since it was probed.
            if self.parts.routes.local.probe(process).await != Probe::Open {
                self.parts.routes.remove(process);
            }
        }
        Ok(())
    }

    /// Makes the apps of the registered `processes` callable here, and keeps those that answer directly.
    fn publish(&mut self, mut processes: Vec<RegisteredProcess>) {
        let neighbours = self.neighbours.all();
        let registered: BTreeSet<_> = processes
            .iter()
            .chain(&neighbours)
            .map(|process| process.instance.id.clone())
            .collect();
        for process in self.published.drain(..) {
            let id = &process.instance.id;
            if registered.contains(id) {
                continue;
            }
            if self.direct.route(id).is_some_and(|route| route.is_open()) {
                processes.push(process);
            } else if let Some(store) = self.parts.routes.remote() {
                store.forget(id);
            }
        }

        self.published.clone_from(&processes);
        processes.extend(neighbours);
        if let Some(store) = self.parts.routes.remote() {
            for key in self.channels.keys() {
                let has_left = processes.iter().all(|process| process.instance.id != key.process);
                if has_left {
                    store.forget(&key.process);
                }
            }
            self.direct.follow(&processes, store);
        }

        let mut channels = HashMap::new();
        let mut apps = Vec::new();
        let mut runtimes = HashMap::new();
        for RegisteredProcess { instance, apps: hosted, .. } in &processes {
            let mut channel_to = |namespace: &str, app_id: &str, protocol: &str| {
                let key = ChannelKey {
                    process: instance.id.clone(),
                    direct_address: instance.direct_address.clone(),
                    is_registered: registered.contains(&instance.id),
                    namespace: namespace.to_owned(),
                    app_id: app_id.to_owned(),
                    protocol: protocol.to_owned(),
                };
                let channel =
                    self.channels.get(&key).cloned().or_else(|| self.open_channel(&key))?;
                channels.insert(key, Arc::clone(&channel));
                Some(channel)
            };
            if self.parts.range.may_have(&instance.id)
                && let Some(channel) = channel_to("", "", "http")
            {
                runtimes.insert(instance.id.clone(), channel);
            }

            for App { id, namespace, protocol, profile, .. } in hosted {
                let channel = protocol.as_ref().and_then(|protocol| {
                    let channel = channel_to(namespace, id, protocol)?;
                    // The other process reports the readiness of its app.
                    channel.set_ready(profile.ready);
                    channel.set_unready(&profile.unready);
                    channel.set_version(&profile.version);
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
        self.parts.process.directory.set_peer_instances(apps);
        self.parts.process.directory.set_runtimes(runtimes);
    }

    fn open_channel(
        &self,
        ChannelKey { process, is_registered, namespace, app_id, protocol, .. }: &ChannelKey,
    ) -> Option<Arc<AppChannel>> {
        let protocol = protocol.parse().ok()?;
        let socket = self.parts.routes.http_of(process).ok()?;
        let refused_sockets = Arc::clone(&self.parts.routes.refused);
        let name = process.clone();
        let suspicion = match is_registered {
            true => self.parts.heartbeats.suspicion_of(process),
            false => Arc::new(AtomicBool::new(true)),
        };
        let space = self.parts.space.clone();
        let peer = PeerApp::new(app_id, namespace, move || refused_sockets.add(&name))
            .suspected_by(suspicion)
            .outdated_while(move || space.is_unavailable())
            .tunnelled(self.parts.routes.local.is_proxy(&socket))
            .reached_by(self.direct.route(process).cloned());
        Some(AppChannel::to_local_peer(
            protocol,
            socket,
            peer,
            Arc::clone(&self.parts.process.world),
        ))
    }
}
