//! The sidecar of one app: its ports, its API, its components and the channel to the app.
//!
//! `start/app.rs` builds it. Then it gets its `resources`, begins `serving`, follows the app's `attachment`, keeps its `listing`
//! current, and ends with a `drain`.

mod attachment;
mod drain;
mod listing;
mod resources;
mod serving;

use crate::{Node, components::Fetched, listeners::Ports};
use outrigger_calls::{AppChannel, AppHealth, Directory, Health, HttpEndpoint, Registration};
use outrigger_kernel::World;
use outrigger_keyspace::{Hold, Space};
use outrigger_resources::Head;
use outrigger_server::{Host, problems::Reported};
use outrigger_settings::app::AppSettings;
use parking_lot::{Mutex, MutexGuard};
use std::{fmt, sync::Arc};
use tokio::sync::{Notify, watch};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

/// The sidecar of one app.
pub struct Sidecar {
    /// Its position among the apps as they were started, which stays when others stop.
    pub(crate) index: usize,
    settings: AppSettings,
    host: Arc<Host>,
    ports: Ports,
    channel: Option<Arc<AppChannel>>,
    world: Arc<dyn World>,
    store: Option<Space>,
    /// Stops the listeners.
    stop: CancellationToken,
    serving: TaskTracker,
    ready: watch::Sender<bool>,
    /// Whether Kubernetes counts its pod as ready, if it has a feed.
    is_pod_ready: Option<watch::Receiver<bool>>,
    state: Mutex<State>,
    /// Notified when the app becomes callable or stops being callable.
    changed: Option<Arc<Notify>>,
    /// A counter that changes when the app's registry entry must be updated.
    registered: watch::Sender<u64>,
}

/// The mutable state of a sidecar.
struct State {
    registration: Registration,
    health: Option<AppHealth>,
    /// Whether the app is listening.
    attached: bool,
    endpoints: Vec<(Head, HttpEndpoint)>,
    secrets: Arc<Fetched>,
    /// The listed problems of its resources, such as a secret that is missing.
    unresolved: Vec<Reported>,
    default_resources: bool,
    /// Whether a drain has begun; the app is not attached again after that.
    leaving: bool,
}

impl Sidecar {
    /// A sidecar that is registered in the directory, and serves nothing yet.
    pub(crate) fn new(
        node: &Node,
        index: usize,
        settings: AppSettings,
        host: Arc<Host>,
        ports: Ports,
        channel: Option<Arc<AppChannel>>,
    ) -> Arc<Self> {
        let state = State::new(register(&node.directory, &settings, channel.as_ref()));
        Arc::new(Self {
            index,
            settings,
            host,
            ports,
            channel,
            world: Arc::clone(&node.world),
            store: node.engines.durable().ok().flatten(),
            stop: CancellationToken::new(),
            serving: TaskTracker::new(),
            ready: watch::Sender::new(false),
            is_pod_ready: node.feed().map(|feed| feed.is_pod_ready.subscribe()),
            state: Mutex::new(state),
            changed: node.engines.peers().map(|peers| peers.apps_changed()),
            registered: node.registered.clone(),
        })
    }

    pub(crate) fn spawn(
        &self,
        name: &'static str,
        work: impl Future<Output = ()> + Send + 'static,
    ) {
        drop(self.world.spawn(name, Box::pin(self.serving.track_future(work))));
    }

    /// The app's id.
    pub fn app_id(&self) -> &str {
        &self.settings.id
    }

    /// Where its APIs are served.
    pub fn ports(&self) -> &Ports {
        &self.ports
    }

    /// The app's settings.
    pub fn settings(&self) -> &AppSettings {
        &self.settings
    }

    /// The app's port, once it is known.
    pub fn app_port(&self) -> Option<u16> {
        let port = self.channel.as_ref()?.target().port;
        (port != 0).then_some(port)
    }

    /// Whether the app has no configured port, so that its port must be detected.
    pub fn finds_port(&self) -> bool {
        self.settings.channel.as_ref().is_none_or(|channel| channel.port.is_none())
    }

    /// The store, if it is on hold. The app can then be called, but the runtime brings it no work.
    fn held_store(&self) -> Option<&Space> {
        self.store.as_ref().filter(|space| space.hold() == Hold::Held)
    }

    /// Whether the app is healthy; `true` without health checks.
    pub(crate) fn is_app_healthy(&self) -> bool {
        self.state().is_app_healthy()
    }

    /// The API host of the app.
    pub fn host(&self) -> &Arc<Host> {
        &self.host
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }
}

impl State {
    fn new(registration: Registration) -> Self {
        Self {
            registration,
            health: None,
            attached: false,
            endpoints: Vec::new(),
            secrets: Arc::default(),
            unresolved: Vec::new(),
            default_resources: false,
            leaving: false,
        }
    }

    fn is_app_healthy(&self) -> bool {
        self.health.as_ref().is_none_or(|health| health.now() == Health::Healthy)
    }
}

impl fmt::Debug for Sidecar {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Sidecar({} {:?})", self.settings.id, self.ports)
    }
}

/// Registers an app in the directory. With a configured port it is callable at once, even if it is not listening yet;
/// otherwise it is registered without a port.
fn register(
    directory: &Arc<Directory>,
    settings: &AppSettings,
    channel: Option<&Arc<AppChannel>>,
) -> Registration {
    let has_port = settings.channel.as_ref().is_some_and(|channel| channel.port.is_some());
    match channel {
        Some(channel) if has_port => {
            directory.register(&settings.id, &settings.namespace, Arc::clone(channel))
        }
        _ => directory.register_without_port(&settings.id, &settings.namespace),
    }
}
