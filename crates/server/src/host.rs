//! [`Host`]: the per-app state of the runtime (settings, components, what blocks keep), from which its HTTP and gRPC ports are
//! served.
//!
//! Built from [`HostParts`], then read-only, apart from what is swapped whole (components, configuration) and the state of
//! the blocks. A process that runs ten apps has ten hosts.
//!
//! A host has blocks, and their handlers and roles are given that host. So the description of a block, and what its handlers are
//! written with, are parts of this module.

pub(crate) mod access_log;
pub(crate) mod attributes;
pub(crate) mod block;
pub(crate) mod caller;
pub(crate) mod forwarded;
pub mod grpc;
pub mod hold;
pub mod http;
pub(crate) mod readiness;
pub(crate) mod registry_view;
pub(crate) mod settings;

use crate::{
    components::Components,
    metrics::{AppMetrics, policies::Direction},
    outages::{Kind, Outages, State},
    trace::TelemetrySink,
    type_map::TypeMap,
};
use arc_swap::ArcSwap;
use attributes::AppMetadata;
use block::Blocks;
use caller::CallerIdentity;
use outrigger_calls::{AppChannel, Directory, Forwarding, Inbound, Invoker, Opaque};
use outrigger_kernel::{AppName, StorageName, Wall, World};
use outrigger_resources::Configuration;
use readiness::Health;
use registry_view::RegistryView;
use settings::Settings;
use std::{
    fmt,
    ops::Deref,
    sync::{Arc, OnceLock},
};
use tokio::sync::watch;

/// The inputs for building a host.
pub struct HostParts {
    /// The blocks to serve.
    pub blocks: &'static Blocks,
    /// The app's id.
    pub app_id: String,
    /// The app's namespace; empty if it has none.
    pub namespace: String,
    /// Clocks, randomness and tasks.
    pub world: Arc<dyn World>,
    /// The apps and endpoints that can be called.
    pub directory: Arc<Directory>,
    /// Sends calls to apps and endpoints.
    pub invoker: Arc<Invoker>,
    /// The values of the `Forwarded` headers for this machine; `None` leaves the headers out.
    pub forwarding: Option<Forwarding>,
    /// The channel to the app; `None` for an app that only calls.
    pub app: Option<Arc<AppChannel>>,
    /// Settings that do not change at runtime.
    pub settings: Settings,
    /// The current configuration.
    pub configuration: Configuration,
    /// The metrics recorder.
    pub metrics: AppMetrics,
    /// The sink for spans.
    pub telemetry: Arc<dyn TelemetrySink>,
    /// Called when the app requests a shutdown of the runtime.
    pub on_shutdown: Box<dyn Fn(Shutdown) + Send + Sync>,
}

/// The kind of shutdown that the app requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Shutdown {
    /// Finish the requests in flight first.
    Graceful,
    /// Respond, then exit at once with a failure.
    Force,
}

/// The runtime's state for one app. Opaque, because the compiler would look through all of it for every handler.
pub struct Host(Opaque<HostState>);

impl Deref for Host {
    type Target = HostState;

    fn deref(&self) -> &HostState {
        &self.0
    }
}

/// The fields of a [`Host`].
pub struct HostState {
    /// The blocks that it serves.
    pub blocks: &'static Blocks,
    /// The app's id.
    pub app_id: Arc<str>,
    /// The app's namespace; empty if it has none.
    pub namespace: Arc<str>,
    /// Clocks, randomness and tasks.
    pub world: Arc<dyn World>,
    /// The apps and endpoints that can be called.
    pub directory: Arc<Directory>,
    /// Sends calls to apps and endpoints.
    pub invoker: Arc<Invoker>,
    /// The channel to the app.
    pub app: Option<Arc<AppChannel>>,
    /// Settings that do not change at runtime.
    pub settings: Settings,
    /// The current components; swapped whole on reload.
    pub components: ArcSwap<Components>,
    /// The current configuration; swapped whole on reload.
    pub configuration: ArcSwap<Configuration>,
    /// The metrics recorder.
    pub metrics: AppMetrics,
    /// The sink for spans.
    pub telemetry: Arc<dyn TelemetrySink>,
    /// The readiness that probes report.
    pub health: Health,
    /// The app's metadata attributes.
    pub metadata: AppMetadata,
    /// The registry of apps, once it is open.
    pub registry: OnceLock<RegistryView>,
    /// Whether another version of the app does its jobs, bindings and workflows, because of a rollout.
    pub standby: watch::Sender<bool>,
    /// The app's identity towards the apps it calls.
    pub(crate) caller: CallerIdentity,
    pub(crate) started: Wall,
    parts: TypeMap,
    pub(crate) on_shutdown: Box<dyn Fn(Shutdown) + Send + Sync>,
}

impl HostState {
    /// The place of the host's one value of type `T`. Blocks keep their state for the app in such parts.
    pub fn part<T: Send + Sync + 'static>(&self) -> &OnceLock<T> {
        self.parts.cell()
    }

    /// The app's id with its namespace.
    #[must_use]
    pub fn name(&self) -> AppName<'_> {
        AppName::new(&self.namespace, &self.app_id)
    }

    /// The name under which the app's data is stored.
    #[must_use]
    pub fn storage_name(&self) -> StorageName {
        StorageName::new(&self.namespace, &self.app_id)
    }
}

/// The name under which something of a namespace, such as a state store, is stored. An app has a [`StorageName`].
#[must_use]
pub fn storage_name(namespace: &str, name: &str) -> String {
    AppName::new(namespace, name).storage_name()
}

impl Host {
    /// Records metrics for the app's inbound policy.
    pub fn watch_inbound(&self, inbound: &Inbound) {
        inbound.watch_with(|| {
            let names = &self.components.load().resiliencies;
            self.metrics.policy_watch(names, format!("app_{}", self.app_id), Direction::Inbound)
        });
    }

    /// A host into which no feature is hooked yet.
    pub(crate) fn bare(parts: HostParts) -> Self {
        let caller = CallerIdentity::new(&parts);
        Self(Opaque::new(HostState {
            blocks: parts.blocks,
            caller,
            started: parts.world.wall(),
            invoker: parts.invoker,
            app_id: parts.app_id.into(),
            namespace: parts.namespace.into(),
            world: parts.world,
            directory: parts.directory,
            app: parts.app,
            settings: parts.settings,
            components: ArcSwap::from_pointee(Components::default()),
            configuration: ArcSwap::from_pointee(parts.configuration),
            metrics: parts.metrics,
            telemetry: parts.telemetry,
            health: Health::default(),
            metadata: AppMetadata::default(),
            registry: OnceLock::new(),
            standby: watch::Sender::new(false),
            parts: TypeMap::default(),
            on_shutdown: parts.on_shutdown,
        }))
    }

    /// Calls `read` with the configuration that belongs to `components`.
    pub fn with_configuration_of<T>(
        &self,
        components: &Components,
        read: impl FnOnce(&Configuration) -> T,
    ) -> T {
        match &components.configuration {
            Some(configuration) => read(configuration),
            None => read(&self.configuration.load()),
        }
    }

    pub(crate) fn outages(&self) -> &Outages {
        &self.metrics.node().outages
    }

    /// Ends the outage of a component that has answered. A read does not end an outage of writes.
    pub fn component_answered(&self, name: &str, is_read: bool) {
        let key = (&*self.app_id, Kind::Component, name);
        if is_read {
            self.outages().reads(&*self.world, key)
        } else {
            self.outages().works(&*self.world, key)
        }
    }

    /// Removes the outages of an app that has stopped.
    pub fn forget_outages(&self) {
        self.outages().forget(&*self.world, &self.app_id, |_| true);
    }

    /// Whether the runtime's own store is known to be unavailable.
    #[must_use]
    pub fn is_store_unavailable(&self) -> bool {
        let outages = self.outages();
        outages.has_trouble()
            && outages
                .troubles("")
                .iter()
                .any(|outage| outage.kind == Kind::Store && outage.state == State::Unavailable)
    }

    /// Another name for [`Self::is_store_unavailable`].
    #[must_use]
    pub fn is_store_away(&self) -> bool {
        self.is_store_unavailable()
    }
}

impl fmt::Debug for Host {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Host({})", self.app_id)
    }
}
