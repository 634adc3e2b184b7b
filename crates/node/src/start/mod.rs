//! The steps of a start. The binary calls them, and starts the processes of the apps in between.

mod app;

use crate::{
    Engines, Node, Notice, OnShutdown, Sidecar, check, home::Home, reload, resource_cache,
};
use outrigger_calls::{Directory, Invoker, OutboundClient, OutboundSettings};
use outrigger_command::{Environment, failure::Failure};
use outrigger_connectors::pluggable::{FOLDER_VARIABLE, Sockets};
use outrigger_credentials::seal_file;
use outrigger_kernel::{DEFAULT_NAMESPACE, World, markers::Marker};
use outrigger_membership::cluster_file::ClusterFile;
use outrigger_server::{BodyMemory, watch_standby};
use outrigger_settings::{
    app::AppSettings,
    node::{DataLocation, NodeSettings},
    ports::{self, ReservedPorts, WhenTaken},
};
use outrigger_telemetry::traces::Exporters;
use parking_lot::Mutex;
use std::sync::{Arc, OnceLock};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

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

    /// As [`Node::open`], for apps in `namespaces`: one that is isolated, or any number that are not.
    pub fn open_in(
        namespaces: &[&str],
        settings: NodeSettings,
        environment: Environment,
        world: Arc<dyn World>,
        on_shutdown: OnShutdown,
    ) -> Arc<Self> {
        Self::open_at(Home::new(namespaces), settings, environment, world, on_shutdown)
    }

    pub(crate) fn open_at(
        home: Arc<Home>,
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
            resources: resource_cache::Cache::of(&settings),
            watched: Mutex::default(),
            reported_role: Mutex::default(),
            name_resolution_in_use: Mutex::default(),
            // Start from the wall clock, so that after a restart no reader waits on an old number.
            registered: watch::Sender::new(world.wall().0),
            identities: OnceLock::new(),
            peer_listener: OnceLock::new(),
            shared_stores: OnceLock::new(),
            put_on_hold: CancellationToken::new(),
            closing: CancellationToken::new(),
            sockets: Sockets::new(environment.get(FOLDER_VARIABLE), Arc::clone(&world)),
            settings,
            environment,
            world,
        })
    }

    /// Reserves the ports that the apps configure, so that no default port takes them.
    pub fn reserve_ports<'a>(&self, apps: impl IntoIterator<Item = &'a AppSettings>) {
        apps.into_iter().for_each(|app| self.ports.reserve(app));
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
        let sidecar = app::start(self, settings, when_taken).await?;
        #[cfg(feature = "postgres")]
        Box::pin(self.place_standby(sidecar.host())).await;
        self.sidecars().push(Arc::clone(&sidecar));
        self.merge_endpoints();
        self.resolve_names()?;
        Ok(sidecar)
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

    /// Starts reloading resource files: when they change, or only on request if `reload` is off in the settings.
    pub fn watch_resources(self: &Arc<Self>) {
        self.list_findings();
        reload::start(self);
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
}
