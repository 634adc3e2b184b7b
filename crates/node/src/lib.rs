//! # Node: a runtime, built from settings, resources and the list of blocks
//!
//! This crate builds the parts of a runtime and joins them; their logic is in other crates. The binary decides the order of start and shutdown.
//!
//! ```text
//!   Node -- engines (the data folder, shared with other processes), directory of apps, metrics, trace export, reload
//!     |
//!     +- Sidecar of app A -- ports, host (API), components, channel to the app, subscriptions, health
//!     +- Sidecar of app B -- ...
//! ```
//!
//! | step | modules |
//! |---|---|
//! | open the store | `start/`, with `engines/`; `home` and `namespace` find this process's range of it |
//! | add each app | `start/app.rs` reads its `resources`, or chooses its `pod_resources/` from the `feed/`, builds its `components/` from the `blocks/`, and makes its `sidecar/` |
//! | meet other runtimes | `peers` joins the crate `membership`, and `identity` and `pod_identity` join `credentials`; `consul` registers the apps; `workflow_stores` reaches the stores beside the main one |
//! | run | `routing` between apps, `backups`, the `console`, `reports` and `notices`; `topic_tail` and `stop_request` answer on the `command_socket` |
//! | change | `reload` follows files and the `feed`; `check/` looks at them first, and `changes` and `dry_run` ask the planner, with answers from the `siblings` |
//! | stop | `shutdown` |
//!
//! The invariant: this crate chooses the engine. What is built here is handed down as a key space, a world, a directory;
//! nothing below looks back up.
#![forbid(unsafe_code)]

mod api_server;
pub mod backups;
mod blocks;
mod changes;
pub mod check;
pub mod cluster;
pub mod command_socket;
mod components;
mod console;
mod consul;
mod deleted_folder;
mod dry_run;
mod engines;
mod feed;
mod home;
pub mod identity;
pub mod left_out;
mod listeners;
mod namespace;
mod notices;
mod other_runtimes;
pub mod peers;
pub mod pod_identity;
mod pod_resources;
mod reload;
mod reports;
mod resource_cache;
pub mod resources;
mod routing;
mod served_externally;
pub mod settings;
mod shutdown;
mod siblings;
mod sidecar;
mod start;
pub mod state_features;
pub mod state_stores;
pub mod stop_request;
mod store_readiness;
pub mod topic_tail;
mod workflow_stores;

pub use blocks::BLOCKS;
pub use components::gateway::route_table;
pub use components::ineffective::warnings as ineffective;
pub use components::sandbox::BINDING_DOMAIN;
pub(crate) use engines::Engines;
pub use engines::{FolderRole, follow, share, share_database, space_of};
pub use listeners::Ports;
pub use notices::Notice;
pub use outrigger_policies::{resiliency as policies, resolution};
pub use outrigger_settings::ports;
pub use outrigger_telemetry::logging;
pub use reports::ComponentSummary;
pub use resources::{find_resources, resource_paths};
pub use sidecar::Sidecar;

use components::backend::Backend;
use outrigger_calls::{Directory, Invoker};
use outrigger_command::{Environment, failure::Failure};
use outrigger_connectors::pluggable::Sockets;
use outrigger_coordination::App;
use outrigger_credentials::apps::Identities;
use outrigger_events::{AnyBroker, api::PubsubComponent};
use outrigger_kernel::World;
use outrigger_keyspace::Space;
use outrigger_membership::shared_stores::SharedStores;
use outrigger_resources::NameResolution;
use outrigger_server::{
    BodyMemory, Host, Shutdown, metrics::Metrics, middleware::MiddlewareContext,
};
use outrigger_settings::{node::NodeSettings, ports::ReservedPorts};
use outrigger_telemetry::traces::Exporters;
use parking_lot::{Mutex, MutexGuard};
use std::{
    fmt,
    net::SocketAddr,
    path::PathBuf,
    sync::{Arc, OnceLock},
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
    resources: resource_cache::Cache,
    watched: Mutex<check::Watched>,
    reported_role: Mutex<Option<FolderRole>>,
    /// The name resolution in force.
    name_resolution_in_use: Mutex<NameResolution>,
    /// A counter that changes whenever the registry does.
    registered: watch::Sender<u64>,
    /// The identities of the apps for other hosts, if enabled.
    identities: OnceLock<Identities>,
    /// Where other hosts call them.
    peer_listener: OnceLock<SocketAddr>,
    /// The stores of workflows, once the main store is open.
    shared_stores: OnceLock<Arc<SharedStores>>,
    /// The pluggable components of this machine.
    sockets: Sockets,
    /// Cancelled before the store is closed, which is no outage. It also stops the console.
    closing: CancellationToken,
    /// Cancelled when the store has been replaced with one that is on hold.
    put_on_hold: CancellationToken,
}

impl Node {
    /// The settings of the node.
    pub fn settings(&self) -> &NodeSettings {
        &self.settings
    }

    /// The embedded store, as its apps see it.
    ///
    /// # Errors
    /// When it cannot be opened.
    pub fn store(&self) -> Result<Space, Failure> {
        self.engines.space(Backend::Engine)
    }

    /// Where the resources come from, in a pod that the controller serves.
    pub(crate) fn feed(&self) -> Option<&Arc<feed::Feed>> {
        self.resources.feed.as_ref()
    }

    fn middleware_context(&self) -> MiddlewareContext {
        MiddlewareContext {
            world: Arc::clone(&self.world),
            outbound: Arc::clone(self.invoker.outbound()),
        }
    }

    /// Whether this process holds or shares the data folder; `None` where there is none.
    pub fn folder_role(&self) -> Option<FolderRole> {
        self.engines.folder_role()
    }

    /// The name of this process among those that share the data folder; empty where there is none.
    pub(crate) fn process_name(&self) -> &str {
        self.engines.peers().map_or("", |peers| peers.own())
    }

    /// Where other processes that share the data folder reach this one.
    pub(crate) fn peer_socket(&self) -> Option<PathBuf> {
        self.engines.peers()?.socket()
    }

    /// The hosts of the apps of this process.
    pub(crate) fn local_hosts(&self) -> Vec<Arc<Host>> {
        self.sidecars().iter().map(|sidecar| Arc::clone(sidecar.host())).collect()
    }

    /// The apps of this process, as announced in the registry.
    pub(crate) fn hosted_apps(&self) -> Vec<App> {
        self.sidecars().iter().filter_map(|sidecar| sidecar.listing()).collect()
    }

    /// Reads every resource file again, now.
    pub fn reload_now(&self) {
        self.reload.notify_one();
    }

    /// The broker `name` as the app `app_id` (or the first app) has it.
    pub(crate) fn broker(&self, app_id: Option<&str>, name: &str) -> Option<AnyBroker> {
        let sidecars = self.sidecars();
        let sidecar =
            sidecars.iter().find(|sidecar| app_id.is_none_or(|id| sidecar.app_id() == id))?;
        Some(sidecar.host().components.load().of::<PubsubComponent>().get(name)?.broker.clone())
    }

    fn sidecars(&self) -> MutexGuard<'_, Vec<Arc<Sidecar>>> {
        self.sidecars.lock()
    }

    fn spawn_until_closed(
        &self,
        name: &'static str,
        work: impl Future<Output = ()> + Send + 'static,
    ) {
        let work = self.closing.clone().run_until_cancelled_owned(Box::pin(work));
        drop(self.world.spawn(name, Box::pin(async { work.await.unwrap_or_default() })));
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
