//! [`Host`]: the per-app state of the runtime (settings, components, what blocks keep), from which its HTTP and gRPC ports are
//! served.
//!
//! Built from [`HostParts`], then read-only, apart from what is swapped whole (components, configuration) and the state of
//! the blocks. A process that runs ten apps has ten hosts.

use crate::{
    AdminToken, Blocks,
    calls::CallerIdentity,
    components::Components,
    health::{self, Health},
    listener::BodyMemory,
    metadata::AppMetadata,
    metrics::{AppMetrics, policies::Direction},
    names,
    registry::RegistryView,
    trace::{SamplingRate, TelemetrySink},
    type_map::TypeMap,
};
use arc_swap::ArcSwap;
use http::HeaderMap;
use outrigger_calls::{
    AppChannel, CallPolicy, Directory, Forwarding, Invoker, Opaque, RequestFilter,
};
use outrigger_kernel::{AppName, Wall, World};
use outrigger_resources::Configuration;
use std::{
    fmt,
    ops::Deref,
    sync::{Arc, OnceLock},
    time::Duration,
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

/// The settings that do not change while a host runs.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The token that requests must carry.
    pub api_token: Option<String>,
    /// The token that requests for operators' routes must carry as well.
    pub admin_token: Option<AdminToken>,
    /// The maximum size of a body that is read into memory. Invocations stream and have no such limit.
    pub max_body_bytes: usize,
    /// The memory budget that all buffered bodies share.
    pub body_memory: Arc<BodyMemory>,
    /// The maximum size of a request head over HTTP/1.1, and of a header list over HTTP/2.
    pub max_header_bytes: usize,
    /// The maximum number of open connections; further ones wait to be accepted.
    pub max_connections: usize,
    /// The maximum number of concurrent streams on one HTTP/2 connection.
    pub max_streams: u32,
    /// The timeout of a request that sets none.
    pub request_timeout: Duration,
    /// For an invocation that sets no timeout: the wait for the response, and for each further chunk of it;
    /// [`Duration::MAX`] for no limit.
    pub call_timeout: Duration,
    /// The idle timeout of calls that may be streams of messages (gRPC, server-sent events).
    pub stream_idle_timeout: Duration,
    /// How long open connections may take to finish their requests at shutdown.
    pub drain: Duration,
    /// The share of new traces that is recorded. The only setting here that can change at runtime.
    pub sampling_rate: SamplingRate,
    /// The origins that CORS allows: empty for none, `*` for any.
    pub allowed_origins: Vec<String>,
    /// Whether to log each request at info instead of debug, whatever the configuration says.
    pub log_requests: bool,
    /// How the app is reached, as `metadata` shows it and as deliveries need it.
    pub app: AppConnection,
    /// Whether the app is asked for its subscriptions when it starts.
    pub ask_for_subscriptions: bool,
    /// Whether it is also asked while it has no broker, so that a missing one is reported.
    pub ask_without_broker: bool,
    /// Whether it is asked for its actor types.
    pub ask_for_actors: bool,
    /// Whether idempotency keys are checked, whatever the configuration says.
    pub idempotency_keys: bool,
    /// Names of the features switched on, for `metadata`.
    pub features: Vec<String>,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            api_token: None,
            admin_token: None,
            max_body_bytes: 4 * 1024 * 1024,
            body_memory: Arc::default(),
            max_header_bytes: 64 * 1024,
            max_connections: 10_000,
            max_streams: 1_000,
            request_timeout: Duration::from_secs(60),
            call_timeout: Duration::MAX,
            stream_idle_timeout: Duration::MAX,
            drain: Duration::from_secs(5),
            sampling_rate: SamplingRate::new(0.0001),
            allowed_origins: Vec::new(),
            log_requests: false,
            app: AppConnection::default(),
            ask_for_subscriptions: true,
            ask_without_broker: true,
            ask_for_actors: true,
            idempotency_keys: false,
            features: Vec::new(),
        }
    }
}

impl Settings {
    /// Whether these headers carry the API token, or no token is required.
    pub(crate) fn admits(&self, headers: &HeaderMap) -> bool {
        let expected = self.api_token.as_deref().unwrap_or_default();
        let is_expected =
            |given: &http::HeaderValue| constant_time_eq(given.as_bytes(), expected.as_bytes());
        expected.is_empty() || headers.get(names::API_TOKEN).is_some_and(is_expected)
    }
}

/// Compares in constant time. The length may leak; it is no secret.
pub(crate) fn constant_time_eq(given: &[u8], expected: &[u8]) -> bool {
    let difference = given.iter().zip(expected).fold(0, |all, (a, b)| all | (a ^ b));
    given.len() == expected.len() && std::hint::black_box(difference) == 0
}

/// How the app is reached.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AppConnection {
    /// The app's port; `None` for an app that only calls.
    pub port: Option<u16>,
    /// The app's address.
    pub address: String,
    /// `http`, `https`, `h2c`, `grpc` or `grpcs`.
    pub protocol: String,
    /// The maximum number of concurrent calls to the app; `None` for no limit.
    pub max_concurrency: Option<u32>,
    /// The app's health check; `None` if it has none.
    pub health: Option<AppHealthCheck>,
}

impl AppConnection {
    /// Whether the app speaks gRPC.
    #[must_use]
    pub fn is_grpc(&self) -> bool {
        matches!(self.protocol.as_str(), "grpc" | "grpcs")
    }
}

/// The settings of the app's health check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AppHealthCheck {
    /// The path to probe, for HTTP apps.
    pub path: String,
    /// The time between probes.
    pub interval: Duration,
    /// The timeout of a probe.
    pub timeout: Duration,
    /// The number of consecutive failures after which the app is unhealthy.
    pub threshold: u32,
}

impl Default for AppHealthCheck {
    fn default() -> Self {
        Self {
            path: "/healthz".to_owned(),
            interval: Duration::from_secs(5),
            timeout: Duration::from_millis(500),
            threshold: 3,
        }
    }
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
    pub fn storage_name(&self) -> String {
        storage_name(&self.namespace, &self.app_id)
    }
}

/// The name under which the data of an app is stored.
#[must_use]
pub fn storage_name(namespace: &str, app_id: &str) -> String {
    AppName::new(namespace, app_id).storage_name()
}

impl Host {
    /// Records metrics for the app's inbound policy.
    pub fn watch_inbound(&self, policy: &CallPolicy) {
        policy.watch_with(|| {
            let names = &self.components.load().resiliencies;
            self.metrics.policy_watch(names, format!("app_{}", self.app_id), Direction::Inbound)
        });
    }

    /// A host without components, not ready yet.
    #[must_use]
    pub fn new(parts: HostParts) -> Arc<Self> {
        let caller = CallerIdentity::new(&parts);
        let host = Arc::new(Self(Opaque::new(HostState {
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
        })));
        crate::idempotency::guard_app(&host);
        crate::callbacks::hide(&host);
        host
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

    /// Replaces the components, and counts the new ones in the metrics.
    pub fn use_components(self: &Arc<Self>, components: Arc<Components>) {
        self.blocks.lifecycle().for_each(|block| block.use_components(self, &components));
        if let Some(app) = &self.app {
            app.set_request_filter(
                components.app_pipeline.clone().map(|pipeline| pipeline as Arc<dyn RequestFilter>),
            );
        }
        let before = self.components.swap(Arc::clone(&components));
        health::use_components(self, &components);
        for component in &components.registered {
            if !before.registered.contains(component) {
                self.metrics.component_ready(&component.type_name);
            }
        }
        for key @ (type_name, name) in components.left_out.keys() {
            if !before.left_out.contains_key(key) {
                self.metrics.component_failed(type_name, name);
            }
        }
        for name in &components.resiliencies {
            if !before.resiliencies.contains(name) {
                self.metrics.policy_loaded(name);
            }
        }
    }
}

impl fmt::Debug for Host {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Host({})", self.app_id)
    }
}

#[cfg(test)]
mod tests {
    use super::constant_time_eq;

    #[test]
    fn compares_every_byte() {
        assert!(constant_time_eq(b"", b""));
        assert!(constant_time_eq(b"token", b"token"));
        for wrong in [&b"Token"[..], b"tokeN", b"toke", b"tokens", b""] {
            assert!(!constant_time_eq(wrong, b"token"));
        }
    }
}
