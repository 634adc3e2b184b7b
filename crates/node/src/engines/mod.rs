//! Opens a node's storage engines, and the brokers on them.
//!
//! The durable engine belongs to the data folder, not to this process: the process that holds the folder runs the
//! engine, the others reach it through that process, and one of them takes over when it exits ([`Shared`]). If the
//! folder cannot be opened, a runtime whose components store nothing runs without it.

#[cfg(feature = "postgres")]
mod database;
#[cfg(feature = "postgres")]
mod database_seal;
pub(crate) mod fence;
#[cfg(feature = "postgres")]
mod giving_way;
mod governed;
mod read_only;
mod reports;
#[cfg(feature = "postgres")]
mod workflow_database;

#[cfg(feature = "postgres")]
pub(crate) use workflow_database::WorkflowDatabase;

use super::{deleted_folder::failing_if_deleted, home::Home, served_externally::ServedExternally};
use crate::{BLOCKS, api_server};
use fence::MoveFence;
use futures_util::future::join_all;
use outrigger_command::failure::{Exit, Failure};
use outrigger_coordination::SharedLimits;
use outrigger_credentials::pod::PodIdentity;
use outrigger_engine_local::{Local, OpenError, Options, replica};
use outrigger_engine_raft::Cluster;
use outrigger_engine_remote::{Opened as Engine, Refused, ShareError, Shared};
use outrigger_events::{Broker, BrokerSettings};
use outrigger_kernel::{DEFAULT_NAMESPACE, Retimed, TimeSource, World};
use outrigger_keyspace::{
    KeySpace, Space,
    clock::{StepFilter, StoreTime},
    memory::Memory,
};
use outrigger_membership::{
    cluster::{self, NotStarted},
    cluster_file::ClusterFile,
    peers::{DirectPort, PeerProcesses, PeerSettings},
    remote::StoreServer,
};
use outrigger_namespaces::SenderGrants;
use outrigger_platform as platform;
use outrigger_server::{factory::Backend, metrics::FolderReport};
use outrigger_settings::{
    cluster::ClusterSettings,
    node::{DataLocation, NodeSettings, StoreDatabase, StoreHost},
    ports,
};
use parking_lot::Mutex;
use std::{
    collections::BTreeMap,
    fs,
    net::Ipv4Addr,
    path::{Path, PathBuf},
    sync::{Arc, OnceLock, Weak},
    time::Duration,
};
use tokio::runtime::Handle;

/// The engines of a node.
pub(crate) struct Engines {
    pub(crate) home: Arc<Home>,
    location: DataLocation,
    cluster: ClusterSettings,
    /// Whether this process uses the certificate authority in the store.
    #[cfg(feature = "postgres")]
    needs_seal: bool,
    /// The folder with the sockets of the processes that share the data; `None` if the data is in memory.
    folder: Option<PathBuf>,
    /// The world of the engines, with the host's clock.
    host: Arc<dyn World>,
    /// The world of everything else, with the store's time.
    world: Arc<Retimed<StoreTime>>,
    options: Options,
    opened: Mutex<Opened>,
    /// The result of opening the folder.
    durable: OnceLock<Result<Durable, ShareError>>,
    /// The other processes that share the folder; `None` without a folder.
    peers: Option<Arc<PeerProcesses>>,
    limits: OnceLock<Arc<SharedLimits>>,
    served_externally: ServedExternally,
    pub(crate) fence: Arc<MoveFence>,
    is_dry_run: bool,
}

/// The engine of the data folder.
struct Durable {
    shared: Arc<Shared>,
    space: Space,
    /// The engine itself, once this process holds the folder.
    local: EngineSlot,
}

/// What runs in the process that holds the folder.
#[derive(Clone, Default)]
pub(crate) struct Held {
    pub(crate) local: Weak<Local>,
    pub(crate) cluster: Weak<Cluster>,
    /// Serves the runtimes that use this node.
    pub(crate) server: Weak<StoreServer>,
}

type EngineSlot = Arc<Mutex<Held>>;

/// The code of a data folder that another process holds, and does not share.
pub(crate) const FOLDER_HELD: &str = "OUTR-0006";
/// Total size limit of all in-memory components; beyond it, writes fail as on a full disk.
const MEMORY_BYTES_MAX: usize = 1024 * 1024 * 1024;

/// The most log that is kept for scheduled backups. A backup is full if more has been written since the last one.
const LOG_BYTES_FOR_BACKUPS: u64 = 1 << 30;

/// How long the tasks of a closed node get to release its folder and its port.
const RELEASE_PAUSE: Duration = Duration::from_secs(1);

const OTHER_HOST: &str = "the runtime that has the data needs --enable-mtls and --peer-listen-address to serve other hosts; `outrigger ca token --store` there makes a token; a cluster needs --cluster-secret instead, with its secret or a token of `outrigger cluster token --host NAME`";
const DATABASE: &str = "check the URL and the server";
const ELSEWHERE: &str = "use another folder with --data-dir, or keep nothing with --ephemeral";

/// Whether this process holds or shares the data folder.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FolderRole {
    /// This process holds the folder and serves the others.
    Holds,
    /// Another process holds the folder; has its process id, if known.
    Shares(Option<u32>),
}

#[derive(Default)]
struct Opened {
    memory: Option<Space>,
    brokers: BTreeMap<(Backend, String), Arc<Broker>>,
}

impl Engines {
    pub(crate) fn new(settings: &NodeSettings, home: Arc<Home>, host: Arc<dyn World>) -> Self {
        let world = Retimed::new(Arc::clone(&host), StoreTime::default());
        let mut options = Options::default();
        if settings.backups.is_some() {
            options.log_bytes_kept = LOG_BYTES_FOR_BACKUPS;
        }

        let location = settings.data.clone();
        let cluster = settings.cluster.clone();
        let served_externally = ServedExternally::of(&location).read_only(settings.is_dry_run);
        let folder = match &location {
            DataLocation::Folder(folder) => Some(folder.clone()),
            // One folder per process; it contains only sockets.
            DataLocation::Host(host) => Some(host.folder.join(std::process::id().to_string())),
            DataLocation::Database(database) => Some(database.folder.clone()),
            DataLocation::Memory => None,
        };

        let peers = folder.as_deref();
        let peers = peers.map(|folder| {
            PeerProcesses::new(folder, home.own_range(), peer_settings(settings), world.clone())
        });
        if let (Some(peers), DataLocation::Host(_)) = (&peers, &location)
            && settings.direct_port != 0
            && let Ok(held) = ports::hold(Ipv4Addr::UNSPECIFIED.into(), settings.direct_port)
        {
            peers.hold_direct_port(held);
        }

        let durable = OnceLock::new();
        let limits = OnceLock::new();
        Self {
            home,
            location,
            cluster,
            #[cfg(feature = "postgres")]
            needs_seal: database::needs_seal(settings),
            folder,
            host,
            world,
            options,
            opened: Mutex::default(),
            durable,
            peers,
            limits,
            served_externally,
            fence: Arc::default(),
            is_dry_run: settings.is_dry_run,
        }
    }

    pub(crate) fn world(&self) -> Arc<dyn World> {
        self.world.clone()
    }

    pub(crate) fn held(&self) -> Held {
        let Some(Ok(durable)) = self.durable.get() else { return Held::default() };
        durable.local.lock().clone()
    }

    /// What serves the store to other hosts, if this process does.
    pub(crate) fn store_server(&self) -> Option<Arc<StoreServer>> {
        self.held().server.upgrade().or_else(|| self.peers()?.store_server())
    }

    /// Returns when this process should leave its database to a standby.
    #[cfg(not(feature = "postgres"))]
    pub(super) async fn until_cut_off(&self) {
        std::future::pending().await
    }

    /// The record of components that external systems serve.
    pub(super) fn served_externally(&self) -> &ServedExternally {
        &self.served_externally
    }

    /// The other processes of the folder.
    pub(super) fn peers(&self) -> Option<&Arc<PeerProcesses>> {
        self.peers.as_ref()
    }

    /// Unlike other faults of the data folder, this one also stops a runtime that could do without the store.
    pub(super) fn refuse_unfinished_restore(&self) -> Result<(), Failure> {
        match &self.location {
            DataLocation::Folder(folder) => outrigger_backups::refuse_unfinished_restore(folder),
            _ => Ok(()),
        }
    }

    /// Opens the data folder, or joins the process that holds it. A failure is reported where the folder is needed.
    pub(super) async fn prepare(&self) {
        let (Some(folder), Some(peers)) = (&self.folder, &self.peers) else { return };
        // The sockets must be open before anything in the store names this process.
        peers.open_sockets();

        let local = EngineSlot::default();
        let shared = match &self.location {
            DataLocation::Host(host) => {
                join_host(host, self.home.pod.as_ref(), peers, &self.host).await
            }
            #[cfg(feature = "postgres")]
            DataLocation::Database(database) => self.open_database(&database.url, folder).await,
            #[cfg(not(feature = "postgres"))]
            DataLocation::Database(_) => {
                Err(ShareError::Failed(crate::left_out::without_postgres().to_string().into()))
            }
            DataLocation::Folder(_) | DataLocation::Memory => {
                let path = folder.clone();
                let host = Arc::clone(&self.host);
                let cluster = self.cluster.clone();
                let options = self.options.clone();
                let slot = Arc::clone(&local);
                let known = self.world();
                let open = move || open_folder(&path, &cluster, &options, &host, &*known, &slot);
                Shared::open(folder, Arc::clone(&self.host), open).await
            }
        };
        peers.reach_cluster();
        if shared.is_ok() && self.cluster.asks_for_node() && !ClusterFile::exists(folder) {
            tracing::warn!(
                "another process holds the data folder on its own; it becomes a node of a cluster when this process takes it over"
            );
        }

        let durable = shared.map(|shared| {
            let mut engine = self.fence.around(shared.clone());
            if self.is_dry_run {
                engine = Arc::new(read_only::ReadOnly(engine));
            }
            let space = self.home.space_in(StoreTime::attach(&self.world, engine));
            Durable { shared, space, local }
        });
        // A node is opened once; a second attempt would keep the first result.
        drop(self.durable.set(durable));
    }

    /// While another host holds the database, waits until this one does.
    pub(super) async fn stand_by(&self) {
        let (DataLocation::Database(_), Some(shared)) = (&self.location, self.shared()) else {
            return;
        };
        let mut changes = shared.changes();
        if shared.missing().is_none() {
            return;
        }
        tracing::warn!(
            "another runtime holds the database; this one waits as a standby, and starts its apps when it takes over"
        );

        let waiting = async {
            while shared.missing().is_some() {
                changes.next().await;
            }
        };
        #[cfg(feature = "postgres")]
        let waiting =
            futures_util::future::select(Box::pin(waiting), Box::pin(self.announce_standby()));
        waiting.await;
        tracing::info!("the wait as a standby is over");
    }

    /// A folder that outlasts this process, wherever the data is; `None` if the data is in memory.
    pub(super) fn own_folder(&self) -> Option<&Path> {
        match &self.location {
            DataLocation::Host(host) => Some(&host.folder),
            _ => self.folder.as_deref(),
        }
    }

    /// The folder whose sockets give access to the data; `None` if the data is in memory or on another host.
    pub(super) fn shared_folder(&self) -> Option<&Path> {
        match self.location {
            DataLocation::Host(_) => None,
            _ => self.folder.as_deref(),
        }
    }

    /// The range of this process in the durable key space, where there is a folder.
    pub(super) fn durable(&self) -> Result<Option<Space>, Failure> {
        let Some(folder) = &self.folder else { return Ok(None) };
        match self.durable.get() {
            Some(Ok(durable)) => Ok(Some(durable.space.clone())),
            Some(Err(error)) => Err(match &self.location {
                DataLocation::Host(host) => not_joined(&host.to_string(), error).help(OTHER_HOST),
                DataLocation::Database(_) => not_joined("in PostgreSQL", error).help(DATABASE),
                DataLocation::Folder(_) | DataLocation::Memory => not_shared(folder, error),
            }),
            None => Err(Failure::internal("the data folder was not opened")),
        }
    }

    /// Rate limits that are shared by all processes of the folder. Without a folder, they are local to this process.
    pub(super) fn limits(&self) -> Arc<SharedLimits> {
        let limits = self.limits.get_or_init(|| match self.durable() {
            Ok(Some(space)) => SharedLimits::over(space),
            // Calls must keep working when the folder is unavailable.
            Ok(None) | Err(_) => SharedLimits::alone(self.world()),
        });
        Arc::clone(limits)
    }

    /// The status of the data folder; `None` where there is none.
    pub(super) fn report(&self) -> Option<FolderReport> {
        let Some(Ok(durable)) = self.durable.get() else { return None };
        let shared = &durable.shared;
        let status = shared.status();
        let Held { local, cluster, .. } = self.held();
        Some(FolderReport {
            cluster: cluster.upgrade().as_deref().map(reports::of_cluster),
            holds: shared.holds(),
            failed: status.failed.is_some(),
            disk_bytes: status.disk_bytes,
            free_bytes: match &self.location {
                DataLocation::Folder(folder) => free_bytes(folder),
                _ => None,
            },
            engine: local
                .upgrade()
                .as_deref()
                .map(reports::of_local)
                .or_else(|| cluster.upgrade().as_deref().map(reports::of_replica)),
        })
    }

    /// The name of the durability level of acknowledged writes to `space`.
    pub(super) fn durability(&self, space: &Space) -> &'static str {
        let durable = self.durable.get().and_then(|durable| durable.as_ref().ok());
        match durable {
            Some(durable) if Arc::ptr_eq(durable.space.engine(), space.engine()) => {
                space.durability().name()
            }
            _ => "memory",
        }
    }

    /// Whether this process holds or shares the data folder; `None` where it has none.
    pub(crate) fn folder_role(&self) -> Option<FolderRole> {
        let Some(Ok(Durable { shared, .. })) = self.durable.get() else { return None };
        Some(if shared.holds() { FolderRole::Holds } else { FolderRole::Shares(shared.holder()) })
    }

    /// The broker that other processes know by `name`, if it is open here.
    pub(super) fn shared_broker(&self, name: &str) -> Option<Arc<Broker>> {
        let opened = self.opened.lock();
        opened.brokers.get(&(Backend::Engine, name.to_owned())).cloned()
    }

    /// The key space that serves a component.
    pub(crate) fn space(&self, backend: Backend) -> Result<Space, Failure> {
        let mut opened = self.opened.lock();
        self.space_in(&mut opened, backend)
    }

    /// The broker called `name`; one per name, so that all apps of the process share its dispatchers.
    pub(crate) fn broker(&self, backend: Backend, name: &str) -> Result<Arc<Broker>, Failure> {
        let mut opened = self.opened.lock();
        let key = (backend, name.to_owned());
        if let Some(broker) = opened.brokers.get(&key) {
            return Ok(Arc::clone(broker));
        }
        let space = self.space_in(&mut opened, backend)?;

        // A broker in memory drops messages of topics without a subscription, as Dapr's does. A test wants to see them.
        let keeps_without_subscribers =
            backend != Backend::Memory || self.world.sandbox().is_some();
        let settings = BrokerSettings { keeps_without_subscribers, ..BrokerSettings::default() };
        let peers = if backend == Backend::Engine { self.peers.as_ref() } else { None };
        let sender = self.home.sole_namespace().unwrap_or(DEFAULT_NAMESPACE);
        let grants = SenderGrants::new(space.whole(), sender);
        let broker = match peers.and_then(|peers| peers.for_brokers()) {
            None => Broker::open(space, name, settings),
            Some(others) => Broker::open_among(space, name, settings, others),
        };
        broker.set_grants(Arc::new(grants));

        let swept = Arc::clone(&broker);
        let peers = peers.cloned();
        let sweep = async move {
            let peers = peers.as_deref();
            let is_gone = |process: String| async move {
                // Without peers, every other process was an earlier start of this one.
                let Some(peers) = peers else { return true };
                peers.is_gone(&process).await
            };
            outrigger_events::tail::forget_abandoned(&swept, is_gone).await;
        };
        drop(self.world.spawn("forgotten tails", Box::pin(sweep)));
        opened.brokers.insert(key, Arc::clone(&broker));
        Ok(broker)
    }

    /// Whether that broker is open.
    pub(crate) fn has_broker(&self, backend: Backend, name: &str) -> bool {
        let opened = self.opened.lock();
        opened.brokers.contains_key(&(backend, name.to_owned()))
    }

    /// Flushes pending writes and releases the folder.
    pub(crate) async fn close(&self, grace: Duration) {
        // They stay known while they close: a process that found none would take over groups with events in flight.
        let opened = || self.opened.lock();
        let brokers: Vec<_> = opened().brokers.values().cloned().collect();
        join_all(brokers.iter().map(|broker| broker.close(grace))).await;
        drop((brokers, std::mem::take(&mut *opened())));
        if let Some(limits) = self.limits.get() {
            limits.close().await;
        }

        if let Some(Ok(durable)) = self.durable.get() {
            durable.shared.close(grace).await;
        }
        self.peers.iter().for_each(|peers| peers.leave_host());
        if let (DataLocation::Host(_), Some(folder)) = (&self.location, &self.folder) {
            // The folder contained only sockets.
            drop(fs::remove_dir_all(folder));
        }
    }

    /// The shared data folder, if it is open.
    pub(super) fn shared(&self) -> Option<&Arc<Shared>> {
        let Some(Ok(durable)) = self.durable.get() else { return None };
        Some(&durable.shared)
    }

    fn space_in(&self, opened: &mut Opened, backend: Backend) -> Result<Space, Failure> {
        if backend != Backend::Memory
            && let Some(durable) = self.durable()?
        {
            return Ok(durable);
        }
        let memory = || {
            let engine = Memory::bounded(self.world(), MEMORY_BYTES_MAX);
            // Without a folder, this engine has the stand-ins and their records.
            let engine = if self.folder.is_none() { self.fence.around(engine) } else { engine };
            Space::new(engine, self.world())
        };
        Ok(opened.memory.get_or_insert_with(memory).clone())
    }
}

impl std::fmt::Debug for Engines {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Engines({:?})", self.location)
    }
}

fn peer_settings(settings: &NodeSettings) -> PeerSettings {
    PeerSettings {
        heartbeats: settings.heartbeat_settings,
        direct_port: DirectPort {
            listen: settings.cluster.listen,
            number: settings.direct_port,
            address: settings.cluster.direct_address.clone(),
        },
        credentials: settings.cluster.credentials(),
    }
}

/// Joins the data folder of another host.
async fn join_host(
    host: &StoreHost,
    pod: Option<&Arc<PodIdentity>>,
    peers: &PeerProcesses,
    world: &Arc<dyn World>,
) -> Result<Arc<Shared>, ShareError> {
    remove_stale_folders(&host.folder);
    let shared = peers.join_host(host, pod, world).await?;
    tracing::info!("using the store at {host}");
    Ok(shared)
}

/// Waits for `work` from a blocking thread. It is spawned as a task, because polled here its timers would panic at
/// shutdown.
fn block_on<T: Send + 'static>(
    work: impl Future<Output = T> + Send + 'static,
) -> Result<T, Refused> {
    let runtime = Handle::current();
    runtime.block_on(runtime.spawn(work)).map_err(|error| Refused::Failed(error.into()))
}

fn free_bytes(folder: &Path) -> Option<u64> {
    let system = nix::sys::statvfs::statvfs(folder).ok()?;
    Some(platform::DiskRoom::from(system).free_bytes)
}

/// Opens the engine of `folder` in this process: on its own, or as a node of a cluster. `known` has the store's time so far.
fn open_folder(
    folder: &Path,
    settings: &ClusterSettings,
    options: &Options,
    world: &Arc<dyn World>,
    known: &dyn World,
    slot: &EngineSlot,
) -> Result<Engine, Refused> {
    let refused = |error: OpenError| match error {
        OpenError::InUse { .. } => Refused::InUse(Box::new(error)),
        _ => Refused::Failed(Box::new(error)),
    };
    let slot = || slot.lock();
    if settings.asks_for_node() || ClusterFile::exists(folder) {
        let runtime = cluster::Runtime {
            blocks: &BLOCKS,
            govern: governed::governed,
            find_api_server: api_server::find,
        };
        let opened = loop {
            let replica = replica::open(folder, &**world, options).map_err(refused)?;
            let folder = folder.to_owned();
            let settings = settings.clone();
            let own = Arc::clone(world);
            let opening =
                async move { cluster::open(&folder, replica, &settings, runtime, &own).await };
            match block_on(opening)? {
                Err(error) if error.is_replaced() => tracing::warn!("{error}; joining that one"),
                opened => break opened,
            }
            let world = Arc::clone(world);
            block_on(async move { world.sleep(RELEASE_PAUSE).await })?;
        };

        let cluster::Started { engine, node, server } =
            opened.map_err(|error| Refused::Failed(Box::new(error)))?;
        *slot() = Held { local: Weak::new(), cluster: node, server };
        return Ok(failing_if_deleted(engine, folder, world));
    }

    let filter = StepFilter::default();
    // A filter trusts its first reading. In a takeover, the host's clock may be in the middle of a step.
    filter.now_us(known);
    let filtered = Retimed::new(Arc::clone(world), filter);
    let local = Local::open(folder, filtered, options.clone()).map_err(refused)?;
    slot().local = Arc::downgrade(&local);

    let failing = Arc::clone(&local);
    let closed = Arc::clone(&local);
    let files =
        Box::new(governed::LocalFiles { engine: Arc::clone(&local), folder: folder.to_owned() });
    let engine = Engine {
        engine: local,
        failure: Box::pin(async move { failing.failure().await }),
        close: Box::new(move || Box::pin(async move { closed.close().await })),
    };
    Ok(failing_if_deleted(governed::governed(engine, Some(files), world), folder, world))
}

/// Opens the data folder, or joins the process that holds it, for commands that need no full node.
pub async fn share(folder: &Path, world: Arc<dyn World>) -> Result<Arc<Shared>, Failure> {
    outrigger_backups::refuse_unfinished_restore(folder)?;
    let path = folder.to_owned();
    let given = Arc::clone(&world);
    let open = move || {
        open_folder(
            &path,
            &ClusterSettings::default(),
            &Options::default(),
            &given,
            &*given,
            &EngineSlot::default(),
        )
    };
    Shared::open(folder, world, open).await.map_err(|error| not_shared(folder, &error))
}

/// The space of `engine` outside a node, with the store's time.
pub fn space_of(engine: Arc<dyn KeySpace>, host: Arc<dyn World>) -> Space {
    StoreTime::attach(&Retimed::new(host, StoreTime::default()), engine)
}

/// Removes the socket folders that killed processes have left behind.
fn remove_stale_folders(stores: &Path) {
    for entry in fs::read_dir(stores).into_iter().flatten().flatten() {
        let pid = entry.file_name().to_str().and_then(|name| name.parse().ok());
        if pid.is_some_and(|pid| platform::started(pid).is_none()) {
            drop(fs::remove_dir_all(entry.path()));
        }
    }
}

/// Joins the runtime on this machine that holds the database, for commands that need no full node.
pub async fn follow(folder: &Path, world: Arc<dyn World>) -> Result<Arc<Shared>, Failure> {
    let followed = Shared::follow(folder, world).await;
    followed.map_err(|error| {
        not_joined("in PostgreSQL", &error).help("run this on the machine whose runtime holds the database, not on a standby; start one if none runs")
    })
}

/// Like [`follow`], but claims the database if no runtime holds it.
pub async fn share_database(
    database: &StoreDatabase,
    world: Arc<dyn World>,
) -> Result<Arc<Shared>, Failure> {
    // A command that follows never takes over, which would keep the standbys out.
    let followed = follow(&database.folder, Arc::clone(&world)).await;
    #[cfg(feature = "postgres")]
    if followed.is_err() {
        let claimed = database::claim(database, world).await;
        return claimed.map_err(|error| {
            not_joined("in PostgreSQL", &error)
                .help("if a runtime holds the database, run this on its machine")
        });
    }
    followed
}

fn not_joined(store: &str, error: &ShareError) -> Failure {
    let why = match error {
        ShareError::InUse(source) | ShareError::Failed(source) => source.to_string(),
        error => error.to_string(),
    };
    Failure::new("OUTR-0036", Exit::Unavailable, format!("the store {store} cannot be used"))
        .at("--store")
        .why(why)
}

fn not_shared(folder: &Path, error: &ShareError) -> Failure {
    if let ShareError::InUse(source) | ShareError::Failed(source) = error
        && let Some(error) = source.downcast_ref::<OpenError>()
    {
        return open_failure(folder, error);
    }
    if let ShareError::Failed(source) = error
        && source.is::<NotStarted>()
    {
        return Failure::new("OUTR-0037", Exit::Unavailable, "the node of the cluster cannot start")
            .at(format!("--data-dir {}", folder.display()))
            .why(source)
            .help("all nodes need the same secret, and must reach each other at their --cluster addresses");
    }

    let what = format!("the data folder {} cannot be shared", folder.display());
    Failure::new(FOLDER_HELD, Exit::Failed, what)
        .at(format!("--data-dir {}", folder.display()))
        .why(error)
        .help(ELSEWHERE)
}

fn open_failure(folder: &Path, error: &OpenError) -> Failure {
    let folder = folder.display();
    let (code, what, help) = match error {
        OpenError::InUse { .. } => (
            FOLDER_HELD,
            "is held by a process that does not answer",
            "runtimes share a folder as long as the one that holds it answers: if it is stopped, resume it; if it hangs, end it",
        ),
        OpenError::NewerFormat { .. } => {
            ("OUTR-0007", "belongs to a newer version", "use that version or a later one")
        }
        OpenError::EarlyFormat { .. } => (
            "OUTR-0007",
            "has a layout that was never released",
            "move it away and begin with an empty one",
        ),
        OpenError::ReadOnly { .. } => ("OUTR-0008", "cannot be written", "correct its permissions"),
        OpenError::Full { .. } => ("OUTR-0009", "has no room", "make room"),
        OpenError::Damaged { .. } => (
            "OUTR-0010",
            "is damaged",
            "keep a copy of the folder, check the disk, restore a backup",
        ),
        OpenError::Occupied { .. } | OpenError::Io { .. } => {
            ("OUTR-0011", "cannot be opened", ELSEWHERE)
        }
    };

    let failure = Failure::new(code, Exit::Failed, format!("the data folder {folder} {what}"))
        .at(format!("--data-dir {folder}"))
        .why(error)
        .help(help);
    let elsewhere = !matches!(error, OpenError::Damaged { .. }) && help != ELSEWHERE;
    if elsewhere { failure.help(ELSEWHERE) } else { failure }
}
