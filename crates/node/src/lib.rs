//! # Node: a runtime, built from settings, resources and the list of blocks
//!
//! Everything that the apps of one process share is wired here. The binary decides the order of start and shutdown.
//!
//! ```text
//!   Node -- engines (the data folder, shared with other processes), directory of apps, metrics, trace export, reload
//!     |
//!     +- Sidecar of app A -- ports, host (API), components, channel to the app, subscriptions, health
//!     +- Sidecar of app B -- ...
//! ```
//!
//! - Start: `blocks/` lists the blocks, and `components/backend.rs` chooses between store and connector.
//! - Refusals: `check/` for `outrigger check`, `leftovers.rs` for a start, `reload/handover.rs` for a postponed reload.
//! - Data: `home.rs` has this process's range of the store, `engines/` opens the store, `backups/` schedules and restores.
//! - Other runtimes: `peers.rs` connects the node to the crate `membership`, and `identity.rs` and `pod_identity.rs` to `credentials`.
//!
//! The invariant: this crate is the only one that knows both a concrete engine and the API. What is
//! built here is handed down as a key space, a world, a directory; nothing below looks back up.
#![forbid(unsafe_code)]

mod api_server;
pub mod backups;
mod blocks;
pub mod check;
pub mod cluster;
mod components;
mod console;
mod deleted_folder;
mod engines;
mod feed;
mod home;
pub mod identity;
pub mod left_out;
mod leftovers;
mod listeners;
pub mod peers;
pub mod pod_identity;
mod reload;
pub mod resources;
pub mod settings;
mod sidecar;
pub mod state_features;
pub mod state_stores;
pub mod stop_request;
mod store_readiness;
pub mod topic_tail;

pub use blocks::BLOCKS;
pub use components::gateway::route_table;
pub use components::ineffective::warnings as ineffective;
pub use components::sandbox::BINDING_DOMAIN;
pub(crate) use engines::Engines;
pub use engines::{FolderRole, follow, share, share_database, space_of};
pub use listeners::Ports;
pub use outrigger_policies::{resiliency as policies, resolution};
pub use outrigger_settings::ports;
pub use outrigger_telemetry::logging;
pub use resources::{find_resources, resource_paths};
pub use sidecar::Sidecar;

use crate::{
    logging::NOTICE,
    ports::{ReservedPorts, WhenTaken},
    settings::{
        app::AppSettings,
        node::{DataLocation, NodeSettings},
    },
};
use futures_util::future::{join, join_all};
use outrigger_calls::{Directory, Invoker, OutboundClient, OutboundSettings};
use outrigger_command::{Environment, failure::Failure};
use outrigger_connectors::pluggable::{FOLDER_VARIABLE, Sockets};
use outrigger_coordination::App;
use outrigger_credentials::{apps::Identities, seal_file};
use outrigger_events::{
    AnyBroker,
    api::{PubsubComponent, Subscriptions},
};
use outrigger_insight::HistorySize;
use outrigger_kernel::{DEFAULT_NAMESPACE, Deadline, World, markers::Marker};
use outrigger_locks::api::LockComponent;
use outrigger_membership::{cluster_file::ClusterFile, peers::local_instance};
use outrigger_resources::{Configuration, Issue, NameResolution, Tracing};
use outrigger_server::{
    BodyMemory, Host, HostStatus, RegisteredNode, RegistryView, Shutdown,
    metrics::{Metrics, NodesReport, StoreReport},
    middleware::MiddlewareContext,
    registry::forward::ForwardError,
    trace::TelemetrySink,
    watch_standby, watch_store,
};
use outrigger_state::{
    AnyStore,
    api::{OutboxPublisher, StateComponent},
};
use outrigger_telemetry::traces::{self, Exporters};
use std::{
    collections::BTreeSet,
    fmt,
    path::PathBuf,
    sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError},
    time::Duration,
};
use tokio::sync::{Notify, watch};
use tokio_util::sync::CancellationToken;

/// Callback for an app's shutdown request. Gets the index of the app, counted from 0 in the order of adding.
pub(crate) type OnShutdown = Arc<dyn Fn(usize, Shutdown) + Send + Sync>;

/// Everything that the apps of one process share.
pub struct Node {
    settings: NodeSettings,
    environment: Environment,
    pub(crate) world: Arc<dyn World>,
    engines: Arc<Engines>,
    directory: Arc<Directory>,
    invoker: Arc<Invoker>,
    body_memory: Arc<BodyMemory>,
    metrics: OnceLock<Arc<Metrics>>,
    exporters: Exporters,
    on_shutdown: OnShutdown,
    sidecars: Mutex<Vec<Arc<Sidecar>>>,
    notices: Mutex<Vec<Notice>>,
    /// Triggers a reload.
    reload: Arc<Notify>,
    ports: ReservedPorts,
    resources: resources::Cache,
    watched: Mutex<check::Watched>,
    reported_role: Mutex<Option<FolderRole>>,
    /// The name resolution in force.
    name_resolution_in_use: Mutex<NameResolution>,
    /// A counter that changes whenever the registry does.
    registered: watch::Sender<u64>,
    /// The identities of the apps for other hosts, if enabled.
    identities: OnceLock<Identities>,
    /// The pluggable components of this machine.
    sockets: Sockets,
    /// Cancelled before the store is closed, which is no outage. It also stops the console.
    closing: CancellationToken,
    /// Cancelled when the store has been replaced with one that is on hold.
    put_on_hold: CancellationToken,
}

/// A message for the user.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Notice {
    /// The code of a warning; `None` for an informational notice.
    pub code: Option<&'static str>,
    /// The message.
    pub text: String,
}

impl From<&Issue> for Notice {
    /// A notice with the issue, its location and its remedy.
    fn from(issue: &Issue) -> Self {
        Self { code: Some(issue.code), text: format!("{issue}. {}", issue.remedy) }
    }
}

impl Notice {
    fn plain(text: String) -> Self {
        Self { code: None, text }
    }

    /// Logs the notice, whatever the log level.
    fn log(&self) {
        match self.code {
            Some(code) => tracing::warn!(target: NOTICE, code, "{}", self.text),
            None => tracing::info!(target: NOTICE, "{}", self.text),
        }
    }
}

/// The components as shown in the banner of `run`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ComponentSummary {
    /// Names with their backends.
    pub list: String,
    /// Whether they are the defaults.
    pub defaults: bool,
}

impl Node {
    /// A node without apps, for namespaces that are not isolated. Opens nothing yet; see [`Node::open_store`].
    pub fn open(
        settings: NodeSettings,
        environment: Environment,
        world: Arc<dyn World>,
        on_shutdown: OnShutdown,
    ) -> Arc<Self> {
        Self::open_in(&[DEFAULT_NAMESPACE], settings, environment, world, on_shutdown)
    }

    fn open_at(
        home: Arc<home::Home>,
        settings: NodeSettings,
        environment: Environment,
        world: Arc<dyn World>,
        on_shutdown: OnShutdown,
    ) -> Arc<Self> {
        let engines = Arc::new(Engines::new(&settings, home, world));
        let world = engines.world();
        let outbound = OutboundClient::new(OutboundSettings::default(), Arc::clone(&world));
        Arc::new(Self {
            engines,
            directory: Directory::new(),
            invoker: Invoker::new(outbound, Arc::clone(&world)),
            body_memory: Arc::new(BodyMemory::new(settings.body_memory)),
            metrics: OnceLock::new(),
            exporters: Exporters::default(),
            on_shutdown,
            sidecars: Mutex::default(),
            notices: Mutex::default(),
            reload: Arc::default(),
            ports: ReservedPorts::default(),
            resources: resources::Cache::of(&settings),
            watched: Mutex::default(),
            reported_role: Mutex::default(),
            name_resolution_in_use: Mutex::default(),
            // Start from the wall clock, so that after a restart no reader waits on an old number.
            registered: watch::Sender::new(world.wall().0),
            identities: OnceLock::new(),
            put_on_hold: CancellationToken::new(),
            closing: CancellationToken::new(),
            sockets: Sockets::new(environment.get(FOLDER_VARIABLE), Arc::clone(&world)),
            settings,
            environment,
            world,
        })
    }

    /// The settings of the node.
    pub fn settings(&self) -> &NodeSettings {
        &self.settings
    }

    /// The embedded store, as its apps see it.
    ///
    /// # Errors
    /// When it cannot be opened.
    pub fn store(&self) -> Result<outrigger_keyspace::Space, Failure> {
        self.engines.space(components::backend::Backend::Engine)
    }

    fn middleware_context(&self) -> MiddlewareContext {
        MiddlewareContext {
            world: Arc::clone(&self.world),
            outbound: Arc::clone(self.invoker.outbound()),
        }
    }

    /// Opens the data folder, or joins the process that holds it. Call it before adding apps. A failure is normally
    /// reported only when an app needs the store.
    ///
    /// # Errors
    /// When the folder is a cluster node that cannot start. Other nodes depend on it, whatever the apps here need.
    /// Also when a restore into the folder has not finished.
    pub async fn open_store(&self) -> Result<(), Failure> {
        self.engines.refuse_unfinished_restore()?;
        if self.settings.identity.enabled == Some(true) {
            // An app can subscribe before other hosts are served.
            self.engines.peers().iter().for_each(|peers| peers.expect_hosts());
        }
        self.directory.set_starting(true);
        self.directory.set_strict_ids(self.settings.has_strict_app_ids);
        self.engines.prepare().await;
        self.follow_hold().await;
        if let Err(refusal) = self.follow_home().await {
            self.close_store(self.settings.grace).await;
            return Err(refusal.into());
        }
        self.schedule_backups()?;
        self.report_folder_role();
        let is_node = self.settings.cluster.asks_for_node()
            || self.engines.shared_folder().is_some_and(ClusterFile::exists);
        if is_node { self.engines.durable().map(drop) } else { Ok(()) }
    }

    /// While another host holds the database, waits until this one does. Keep the result until the port for other hosts is served.
    pub async fn stand_by(&self) -> impl Send + use<> {
        if let DataLocation::Database(database) = &self.settings.data
            && self.settings.identity.enabled == Some(true)
            && self.engines.shared().is_some_and(|shared| shared.missing().is_some())
            && let seal = database.folder.join(seal_file::NAME)
            && !seal.exists()
        {
            tracing::warn!(
                "this standby will not take over without {}: copy it from the holder",
                seal.display()
            );
        }
        // Other hosts know this port, and a standby connects to the database again and again.
        let held = ports::hold(self.settings.identity.address, self.settings.identity.port.number);
        let trouble = || self.engines.shared()?.missing().filter(|why| !Marker::Standby.is_in(why));
        let watching = async {
            match self.metrics.get() {
                Some(metrics) => watch_standby(metrics, &*self.world, trouble).await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            biased;
            () = self.engines.stand_by() => {}
            () = watching => {}
        }
        held
    }

    /// Logs which process holds the data folder, if that has changed.
    fn report_folder_role(&self) {
        let (Some(role), DataLocation::Folder(folder)) = (self.folder_role(), &self.settings.data)
        else {
            return;
        };
        let mut reported = self.reported_role.lock().unwrap_or_else(PoisonError::into_inner);
        // During a takeover the holder is briefly unknown.
        if *reported == Some(role) || role == FolderRole::Shares(None) {
            return;
        }
        *reported = Some(role);
        let folder = folder.display();
        match role {
            FolderRole::Holds => tracing::info!("this process holds the data folder {folder}"),
            FolderRole::Shares(holder) => {
                let holder = holder.unwrap_or_default();
                tracing::info!(
                    holder,
                    "the data folder {folder} is shared with the process that holds it"
                );
            }
        }
    }

    /// Whether this process holds or shares the data folder; `None` where there is none.
    pub fn folder_role(&self) -> Option<FolderRole> {
        self.engines.folder_role()
    }

    /// Adds an app: reads its resources, binds its ports and serves its API. The app itself is reached once
    /// [`Sidecar::attach`] gives its port.
    ///
    /// # Errors
    /// When its resources cannot be used, its ports are taken, or the data folder cannot be opened. Nothing is served then.
    pub async fn add_app(
        self: &Arc<Self>,
        settings: AppSettings,
        when_taken: WhenTaken,
    ) -> Result<Arc<Sidecar>, Failure> {
        self.notice(check::token_findings(&self.environment, &settings).iter().map(Notice::from));
        Box::pin(self.check_home(&settings.namespace, &settings.id)).await?;
        let sidecar = Sidecar::start(self, settings, when_taken).await?;
        #[cfg(feature = "postgres")]
        Box::pin(self.place_standby(sidecar.host())).await;
        self.sidecars().push(Arc::clone(&sidecar));
        self.merge_endpoints();
        self.resolve_names()?;
        Ok(sidecar)
    }

    /// Makes the apps of this process known to the other runtimes that share the data folder, and theirs callable here.
    pub async fn join_registry(self: &Arc<Self>) {
        match self.engines.peers().map(|peers| (peers, self.engines.durable())) {
            Some((peers, Ok(Some(space)))) => {
                if let Some(engine) = self.engines.shared() {
                    peers.begin(self.as_process(), space, Arc::clone(engine)).await;
                }
            }
            None | Some((_, Ok(None))) => {}
            // Components that need the folder have already failed; without such components, the runtime can run alone.
            Some((_, Err(failure))) => {
                tracing::info!("apps of other runtimes are not found: {}", failure.what())
            }
        }
        self.directory.set_starting(false);
        self.notice_shared_ids();
    }

    /// The name of this process among those that share the data folder; empty where there is none.
    pub(crate) fn process_name(&self) -> &str {
        self.engines.peers().map_or("", |peers| peers.own())
    }

    /// Where other processes that share the data folder reach this one.
    pub(crate) fn peer_socket(&self) -> Option<PathBuf> {
        self.engines.peers()?.socket()
    }

    /// The store's status, for metrics.
    fn store_report(&self) -> StoreReport {
        let mut report = StoreReport { folder: self.engines.report(), components: Vec::new() };
        for sidecar in self.sidecars().iter() {
            for (name, component) in sidecar.host().components.load().of::<StateComponent>() {
                let AnyStore::Embedded(store) = &component.store else { continue };
                let durability = self.engines.durability(store.space());
                report.components.push((sidecar.app_id().to_owned(), name.clone(), durability));
            }
        }
        report
    }

    /// Signals that an instance was added, removed or changed, became suspected or recovered.
    fn registry_changed(&self) {
        self.registered.send_modify(|number| *number += 1);
    }

    /// Marks the sessions of all apps as suspect after a pause or clock jump of this process: each must be confirmed or
    /// given up.
    fn suspect_sessions(&self) {
        for sidecar in self.sidecars().iter() {
            let components = sidecar.host().components.load();
            let embedded = components
                .of::<LockComponent>()
                .values()
                .flat_map(|store| store.locks.embedded("sessions"));
            embedded.for_each(|locks| locks.sessions().suspect());
        }
    }

    /// The registered instances: this process in its current state, the others in their last announced state.
    fn registered_nodes(&self) -> Vec<RegisteredNode> {
        let apps = self.hosted_apps();
        if let Some(peers) = self.engines.peers() {
            return peers.heartbeats().registered(apps);
        }
        let instance = local_instance("", &*self.world);
        vec![RegisteredNode { instance, incarnation: 1, apps, status: None, own: true }]
    }

    /// The status of the hosts whose apps are called from here.
    fn hosts(&self) -> Vec<HostStatus> {
        self.identities.get().map(|identities| identities.statuses()).unwrap_or_default()
    }

    fn registry_view(self: &Arc<Self>) -> RegistryView {
        let node = Arc::downgrade(self);
        let read = move || node.upgrade().map(|node| node.registered_nodes()).unwrap_or_default();
        let node = Arc::downgrade(self);
        let hosts = move || node.upgrade().map(|node| node.hosts()).unwrap_or_default();
        let changes = self.registered.subscribe();
        let node = Arc::downgrade(self);
        let local_hosts =
            Box::new(move || node.upgrade().map(|node| node.local_hosts()).unwrap_or_default());
        let peers = self.engines.peers().map(Arc::downgrade).unwrap_or_default();
        let send = Box::new(move |process: &str, request| match peers.upgrade() {
            Some(peers) => peers.forward(process, request),
            None => Box::pin(async {
                Err(ForwardError::NotSent(std::io::ErrorKind::NotConnected.into()))
            }),
        });
        RegistryView { read: Box::new(read), hosts: Box::new(hosts), local_hosts, send, changes }
    }

    /// The hosts of the apps of this process.
    pub(crate) fn local_hosts(&self) -> Vec<Arc<Host>> {
        self.sidecars().iter().map(|sidecar| Arc::clone(sidecar.host())).collect()
    }

    /// The apps of this process, as announced in the registry.
    pub(crate) fn hosted_apps(&self) -> Vec<App> {
        self.sidecars().iter().filter_map(|sidecar| sidecar.listing()).collect()
    }

    /// Prints the notices that were not printed yet.
    pub fn print_notices(&self) {
        let all = std::mem::take(&mut *self.notices.lock().unwrap_or_else(PoisonError::into_inner));
        // Apps that share a resource folder produce the same notices.
        let mut seen = BTreeSet::new();
        all.iter().filter(|notice| seen.insert(*notice)).for_each(Notice::log);
    }

    /// Queues a notice for each name in the files that none of this node's apps has.
    #[deprecated(note = "call `check_names` before adding the apps")]
    pub fn notice_unused_resources(&self) {
        let apps = self.sidecars().iter().map(|sidecar| sidecar.settings().clone()).collect();
        let extent = outrigger_resources::system::Extent::RunFile;
        let refusal =
            self.check_names(check::Subject { apps, extent, ..check::Subject::default() }).err();
        self.notice(refusal.map(|failure| Notice::plain(failure.to_string())));
    }

    /// Summarises the components for the banner of `run`.
    pub fn component_summary(&self) -> ComponentSummary {
        let sidecars = self.sidecars();
        let place = if self.settings.data == DataLocation::Memory { "memory" } else { "embedded" };
        let mut names = BTreeSet::new();
        for sidecar in sidecars.iter() {
            let components = sidecar.host().components.load();
            for one in &components.registered {
                let by = match one.type_name.as_str() {
                    // Such as `redis`.
                    kind if one.external => kind.split_once('.').map_or(kind, |(_, system)| system),
                    kind if kind.eq_ignore_ascii_case("state.cached") => "cache",
                    kind if kind.eq_ignore_ascii_case("state.sharded") => "sharded",
                    kind if kind.eq_ignore_ascii_case("state.replicated") => "replicated",
                    kind if kind.ends_with(".in-memory") => "memory",
                    kind if kind.starts_with("secretstores.") => "local",
                    _ => place,
                };
                names.insert(format!("{} ({by})", one.name));
            }
        }
        let list: Vec<String> = names.into_iter().collect();
        let list = if list.is_empty() { "none".to_owned() } else { list.join(", ") };
        ComponentSummary { list, defaults: sidecars.iter().all(|one| one.has_default_resources()) }
    }

    /// Starts reloading resource files: when they change, or only on request if `reload` is off in the settings.
    pub fn watch_resources(self: &Arc<Self>) {
        self.list_findings();
        reload::start(self);
    }

    /// Reads every resource file again, now.
    pub fn reload_now(&self) {
        self.reload.notify_one();
    }

    /// First step of a drain: the apps become unready and are no longer discoverable.
    pub fn leave(&self) {
        for sidecar in self.sidecars().iter() {
            sidecar.leave();
        }
    }

    /// Keeps serving the API and calls for `time`, or until an app is unhealthy, but delivers no new events. Returns
    /// whether the time is up.
    pub async fn block(&self, time: Duration) -> bool {
        let sidecars = self.sidecars().clone();
        sidecars.iter().for_each(|one| one.withdraw());
        let deadline = Deadline::after(&*self.world, time);
        let paused = join_all(sidecars.iter().map(|one| Subscriptions::of(one.host()).pause()));
        drop(outrigger_kernel::within(&*self.world, deadline, paused).await);
        let grace = time.saturating_add(self.settings.grace);
        sidecars.iter().for_each(|one| Subscriptions::of(one.host()).end_streams(grace));
        while !deadline.expired(self.world.mono())
            && sidecars.iter().all(|one| one.is_app_healthy())
        {
            let left = deadline.remaining(self.world.mono());
            self.world.sleep(left.min(Duration::from_millis(50))).await;
        }
        deadline.expired(self.world.mono())
    }

    /// Stops delivering new events, and lets the apps finish the ones in flight until `deadline`.
    pub async fn stop_intake(&self, deadline: Deadline) {
        let sidecars = self.sidecars().clone();
        let grace = deadline.remaining(self.world.mono());
        join_all(sidecars.iter().map(|one| one.stop_intake(grace))).await;
        // Not earlier: until now its groups go on at other processes, and its own deliveries may need a new dispatcher.
        let grace = deadline.remaining(self.world.mono());
        sidecars.iter().for_each(|one| self.hand_over_groups(one, grace));
    }

    /// Begins to close the brokers of `app`, so that the consumers of other processes move on, or finish within `grace` if they
    /// are leaving too. Closing the store waits for them.
    fn hand_over_groups(&self, app: &Sidecar, grace: Duration) {
        for pubsub in app.host().components.load().of::<PubsubComponent>().values() {
            if let AnyBroker::Embedded(broker) = pubsub.broker.clone() {
                let closing = async move { broker.close(grace).await };
                drop(self.world.spawn("closing broker", Box::pin(closing)));
            }
        }
    }

    /// Waits until no app has a call in flight, or until `deadline`. Two idle checks in a row are needed, since a
    /// caller may have found an app just before it left.
    pub async fn finish_calls(&self, deadline: Deadline) {
        let sidecars = self.sidecars().clone();
        // The calls of its own apps come first, since they may make relayed ones.
        self.finish_calls_to(&sidecars, deadline).await;
        if let Some(server) = self.engines.store_server() {
            outrigger_kernel::within(&*self.world, deadline, server.drain())
                .await
                .unwrap_or_default();
        }
    }

    async fn finish_calls_to(&self, sidecars: &[Arc<Sidecar>], deadline: Deadline) {
        let mut quiet = 0;
        while quiet < 2 && !deadline.expired(self.world.mono()) {
            quiet = if sidecars.iter().all(|one| one.calls() == 0) { quiet + 1 } else { 0 };
            self.world.sleep(Duration::from_millis(10)).await;
        }
    }

    /// Stops one app gracefully, while the others keep running. `stop` stops its process within the remaining time.
    pub async fn end_app<F>(&self, app: &Arc<Sidecar>, stop: impl FnOnce(Duration) -> F)
    where
        F: Future<Output = ()>,
    {
        let grace = self.settings.grace;
        let deadline = Deadline::after(&*self.world, grace);
        app.leave();
        app.stop_intake(grace).await;
        let half = deadline.remaining(self.world.mono()) / 2;
        let calls_end = Deadline::after(&*self.world, half);
        self.finish_calls_to(std::slice::from_ref(app), calls_end).await;
        stop(deadline.remaining(self.world.mono()).max(Duration::from_millis(500))).await;
        app.close().await;
        app.closed().await;
        self.sidecars().retain(|one| !Arc::ptr_eq(one, app));
        self.merge_endpoints();
    }

    /// Reserves the ports that the apps configure, so that no default port takes them.
    pub fn reserve_ports<'a>(&self, apps: impl IntoIterator<Item = &'a AppSettings>) {
        apps.into_iter().for_each(|app| self.ports.reserve(app));
    }

    /// Closes all listeners, once requests under way have ended or `deadline` has passed.
    pub async fn stop_serving(&self, deadline: Deadline) {
        let sidecars = self.sidecars().clone();
        let closed = join_all(sidecars.iter().map(|one| one.close()));
        if outrigger_kernel::within(&*self.world, deadline, closed).await.is_err() {
            tracing::warn!("requests have not ended within the grace period, and are cut");
        }
        join_all(sidecars.iter().map(|one| one.closed())).await;
        if let Some(identities) = self.identities.get() {
            self.directory.set_peer_connector(None);
            identities.close().await;
        }
    }

    /// Exports the queued spans.
    pub async fn flush_spans(&self, within: Duration) {
        self.exporters.close(within, &*self.world).await;
    }

    /// Lets outboxes, and the delayed events of external brokers, finish the publishes under way.
    pub async fn finish_publishing(&self, deadline: Deadline) {
        let all: Vec<_> =
            self.sidecars().iter().map(|one| one.host().components.load_full()).collect();
        let stores = all.iter().flat_map(|components| components.of::<StateComponent>().values());
        let publishers = stores.filter_map(|store| store.outbox.as_ref()?.publisher.as_ref());
        let brokers = all.iter().flat_map(|components| components.of::<PubsubComponent>().values());
        let externals = brokers.filter_map(|pubsub| match &pubsub.broker {
            AnyBroker::External(external) => Some(external.close()),
            AnyBroker::Embedded(_) => None,
        });
        let finished = join(join_all(publishers.map(OutboxPublisher::close)), join_all(externals));
        if outrigger_kernel::within(&*self.world, deadline, finished).await.is_err() {
            tracing::warn!("events were still being published; they may be published again");
        }
    }

    /// Leaves the registry, closes the store, and last stops the companion.
    pub async fn close_store(&self, within: Duration) {
        self.closing.cancel();
        if let Some(peers) = self.engines.peers() {
            peers.withdraw().await;
        }
        self.engines.close(within).await;
        if let Some(peers) = self.engines.peers() {
            peers.close().await;
        }
        self.sockets.close(within).await;
    }

    /// The broker `name` as the app `app_id` (or the first app) has it.
    pub(crate) fn broker(&self, app_id: Option<&str>, name: &str) -> Option<AnyBroker> {
        let sidecars = self.sidecars();
        let sidecar = sidecars.iter().find(|one| app_id.is_none_or(|id| one.app_id() == id))?;
        Some(sidecar.host().components.load().of::<PubsubComponent>().get(name)?.broker.clone())
    }

    /// Requests the shutdown of the apps called `app_id`, as their shutdown API does. Returns whether there are any.
    pub(crate) fn end_apps(&self, app_id: &str) -> bool {
        let sidecars = self.sidecars().clone();
        let named = sidecars.iter().filter(|one| one.app_id() == app_id);
        named.map(|one| (self.on_shutdown)(one.index, Shutdown::Graceful)).count() > 0
    }

    /// Waits until the store has failed permanently, and returns the reason. Meanwhile logs changes of the data
    /// folder's holder.
    pub async fn until_store_fails(&self) -> String {
        let Some(shared) = self.engines.shared() else { return std::future::pending().await };
        let mut changes = shared.changes();
        loop {
            self.report_folder_role();
            tokio::select! {
                reason = shared.failure() => return reason,
                () = self.put_on_hold.cancelled() => return "it has been restored with --hold, so this runtime has to start again".to_owned(),
                () = self.engines.until_cut_off() => return "no other host reaches this one any more, so it leaves the database to a standby".to_owned(),
                _ = changes.next() => {}
            }
        }
    }

    fn sidecars(&self) -> MutexGuard<'_, Vec<Arc<Sidecar>>> {
        self.sidecars.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Queues notices until `print_notices` is called.
    pub fn notice(&self, notices: impl IntoIterator<Item = Notice>) {
        self.notices.lock().unwrap_or_else(PoisonError::into_inner).extend(notices);
    }

    fn metrics(self: &Arc<Self>, configuration: &Configuration) -> Arc<Metrics> {
        // One registry per process: the first app's configuration sets the latency buckets.
        let made = || {
            let buckets = configuration.metrics.latency_buckets_ms.as_deref();
            let metrics = Metrics::new(buckets, env!("CARGO_PKG_VERSION"));
            metrics.part().get_or_init(|| HistorySize(self.settings.history_bytes));
            let counting = Arc::clone(&metrics);
            self.invoker.observe_relayed(move |call| counting.relayed(call));
            let node = Arc::downgrade(self);
            metrics.follow_store(move || node.upgrade().map(|node| node.store_report()));
            let node = Arc::downgrade(self);
            metrics.follow_nodes(move || {
                let node = node.upgrade()?;
                let known = node.engines.peers().map(|peers| peers.heartbeats().report());
                Some(NodesReport { hosts: node.hosts(), ..known.unwrap_or_default() })
            });
            metrics
        };
        Arc::clone(self.metrics.get_or_init(made))
    }

    /// Reports the outages of the durable store, where there is one. Call it after adding apps.
    pub fn watch_store(&self) {
        let place = match &self.settings.data {
            DataLocation::Folder(folder) => format!("the data folder {}", folder.display()),
            DataLocation::Host(host) => host.to_string(),
            DataLocation::Database(_) => "in PostgreSQL".to_owned(),
            DataLocation::Memory => return,
        };
        if let (Ok(Some(space)), Some(metrics)) = (self.engines.durable(), self.metrics.get()) {
            self.spawn_until_closed("store outages", watch_store(metrics, space, place));
        }
    }

    fn spawn_until_closed(
        &self,
        name: &'static str,
        work: impl Future<Output = ()> + Send + 'static,
    ) {
        let work = self.closing.clone().run_until_cancelled_owned(Box::pin(work));
        drop(self.world.spawn(name, Box::pin(async { work.await.unwrap_or_default() })));
    }

    /// The sink for the spans of an app with this configuration.
    fn telemetry(&self, tracing: &Tracing) -> Result<Arc<dyn TelemetrySink>, Failure> {
        let mut targets =
            traces::targets(&self.environment, tracing).unwrap_or_else(|unsupported| {
                self.notice([Notice::plain(unsupported.to_string())]);
                Vec::new()
            });
        if self.world.sandbox().is_some() {
            targets.clear();
        }
        self.exporters.sink_for(targets, &self.world, self.invoker.outbound())
    }

    /// Applies the configured name resolution for apps of other hosts. If it is unchanged, cached results are kept.
    fn resolve_names(&self) -> Result<(), Failure> {
        let sidecars = self.sidecars().clone();
        let configurations = sidecars.iter().map(|one| one.host().configuration.load_full());
        let named =
            |configuration: &Arc<Configuration>| configuration.name_resolution.component.is_some();
        let chosen = configurations.into_iter().find(named).unwrap_or_default();
        let mut present =
            self.name_resolution_in_use.lock().unwrap_or_else(PoisonError::into_inner);
        // A test runtime must not find the apps of other hosts.
        if *present == chosen.name_resolution || self.world.sandbox().is_some() {
            return Ok(());
        }
        let read = resolution::Resolution::read(&chosen, &self.world)?;
        present.clone_from(&chosen.name_resolution);
        drop(present);
        self.directory.set_lookup(read.lookup);
        self.notice(read.notices.into_iter().map(Notice::plain));
        Ok(())
    }

    /// Shares the HTTP endpoints without scopes and credentials among the apps of the process. An app's own endpoint of a name comes
    /// first, and then that of the last app.
    fn merge_endpoints(&self) {
        let sidecars = self.sidecars().clone();
        let mut endpoints: Vec<_> = sidecars.iter().flat_map(|one| one.endpoints()).collect();
        for app in sidecars.iter().map(|one| one.settings()) {
            endpoints.retain(|(head, _)| head.applies_to(&app.id, Some(&app.namespace)));
        }
        self.directory.set_endpoints(endpoints.into_iter().map(|(_, it)| it).collect());
    }
}

impl fmt::Debug for Node {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Node")
            .field("engines", &self.engines)
            .field("directory", &self.directory)
            .finish_non_exhaustive()
    }
}
