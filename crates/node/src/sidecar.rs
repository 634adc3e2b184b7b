//! The sidecar of one app: its ports, its API, its components and the channel to the app.

use super::{
    BLOCKS, Node, Notice,
    components::{self, Built, Fetched, backend::Backend, moves},
    leftovers,
    listeners::{Listeners, Ports},
    resources::{self, Loaded},
};
use crate::{
    check::{VARIABLE_NOT_SET, list_as_problem},
    feed::{self, Staged},
    ports::WhenTaken,
    reload::handover::ping,
    settings::app::AppSettings,
    store_readiness,
};
use futures_util::future::join_all;
use http::{HeaderName, HeaderValue};
use outrigger_calls::{
    AppChannel, AppHealth, AppTarget, ChannelSettings, Directory, Forwarding, Health, HttpEndpoint,
    Registration,
};
use outrigger_command::{
    failure::{Exit, Failure},
    supervise::AppPort,
};
use outrigger_coordination::App;
use outrigger_kernel::{Deadline, World, within};
use outrigger_keyspace::{Hold, Space};
use outrigger_policies::{access_list, resolution::Resolution};
use outrigger_resources::{Configuration, Head, Issue, Severity, system::is_unresolved};
use outrigger_server::{
    AppConnection, HealthWatch, Host, HostParts, Registered, Settings, Surface, problems::Reported,
    serve_grpc, serve_http, serve_metrics, watch_app, watch_outages,
};
use std::{
    fmt,
    net::Ipv4Addr,
    sync::{Arc, Mutex, MutexGuard, PoisonError, Weak},
    time::Duration,
};
use tokio::sync::{Notify, watch};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

/// How long to wait for an app's subscriptions before it counts as ready without them.
const SUBSCRIBE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long it then waits for a block that is starting, and how often that is asked. A rebalance in Kafka can take a minute.
const STARTING_MAX: Duration = Duration::from_secs(90);
const STARTING_POLL: Duration = Duration::from_millis(50);

/// The sidecar of one app.
pub struct Sidecar {
    /// Its position among the apps as they were started, which stays when others stop.
    pub(super) index: usize,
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
    /// Reads the app's resources, binds its ports and serves its API.
    pub(super) async fn start(
        node: &Arc<Node>,
        mut settings: AppSettings,
        when_taken: WhenTaken,
    ) -> Result<Arc<Self>, Failure> {
        let (Staged { loaded, configuration, issues }, mut built) =
            Box::pin(first_build(node, &settings)).await?;
        if configuration.metrics.enabled == Some(false) {
            settings.ports.metrics = None;
        }
        built.issues.extend(issues);
        let listeners = Listeners::open(&settings, when_taken, &node.ports)?;
        let channel = match &settings.channel {
            Some(app) => Some(channel(app, settings.app_token.as_deref(), &node.world)?),
            None => None,
        };
        let on_shutdown = Arc::clone(&node.on_shutdown);
        let index = node.sidecars().len();
        let host = Host::new(HostParts {
            blocks: &BLOCKS,
            app_id: settings.id.clone(),
            namespace: settings.namespace.clone(),
            world: Arc::clone(&node.world),
            directory: Arc::clone(&node.directory),
            invoker: Arc::clone(&node.invoker),
            forwarding: forwarding(node, &settings),
            app: channel.clone(),
            settings: api_settings(node, &settings, &configuration),
            telemetry: node.telemetry(&configuration.tracing)?,
            metrics: node.metrics(&configuration).for_app(&settings.id, &settings.namespace),
            configuration: configuration.clone(),
            on_shutdown: Box::new(move |how| on_shutdown(index, how)),
        });
        host.metadata.introduce(settings.profile.clone());
        node.engines.home.introduce(&host);
        if node.settings.has_private_backlog {
            outrigger_credentials::pod::protect_backlog(&host, crate::api_server::find)?;
        }
        // Without the store, components that need it report the error.
        if let Ok(space) = node.engines.space(Backend::Engine) {
            BLOCKS.lifecycle().for_each(|block| block.open(&host, &space));
        }
        if !settings.profile.zone.is_empty() {
            // Outgoing calls count as coming from this zone.
            node.directory.set_zone(Some(settings.profile.zone.as_str().into()));
        }
        // Cannot fail: the host is new.
        drop(host.registry.set(node.registry_view()));
        if !node.settings.allows_leftovers {
            Box::pin(leftovers::refuse_start(node, &host, &built.components, &loaded)).await?;
        }
        moves::record_external(node, &built.unrecorded, moves::Occasion::Start).await?;
        let state = State::new(register(&node.directory, &settings, channel.as_ref()));
        let sidecar = Arc::new(Self {
            index,
            settings,
            host,
            ports: listeners.ports.clone(),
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
        });
        sidecar.refresh(node, built, configuration, &loaded).await;
        sidecar.apply_profile();
        sidecar.follow_store(node);
        sidecar.serve(listeners);
        sidecar.follow_profile();
        Box::pin(create_tables(&sidecar.host)).await;
        sidecar.host.health.set_outbound_ready(true);
        Ok(sidecar)
    }

    fn serve(&self, listeners: Listeners) {
        let app_id = self.app_id();
        let Ports { http, grpc, .. } = &self.ports;
        let host = || Arc::clone(&self.host);
        let stop = || self.stop.clone();
        let watched = host();
        let stopped = stop();
        self.spawn("outages", async move {
            stopped.run_until_cancelled(Box::pin(watch_outages(Arc::clone(&watched)))).await;
            watched.forget_outages();
        });
        let listing = stop().run_until_cancelled_owned(Box::pin(leftovers::keep_listed(host())));
        self.spawn("leftovers", async { listing.await.unwrap_or_default() });
        for listener in listeners.http {
            self.spawn("http server", serve_http(host(), Surface::Full, listener, stop()));
        }
        tracing::info!(
            scope = "dapr.runtime.http",
            app_id,
            "HTTP server is running on port {http}"
        );
        for listener in listeners.grpc {
            self.spawn("grpc server", serve_grpc(host(), listener, stop()));
        }
        tracing::info!(
            scope = "dapr.runtime.grpc.api",
            app_id,
            "API gRPC server is running on port {grpc}"
        );
        for listener in listeners.public {
            self.spawn("public http server", serve_http(host(), Surface::Public, listener, stop()));
        }
        for listener in listeners.metrics {
            self.spawn("metrics server", serve_metrics(host(), listener, stop()));
        }
    }

    fn spawn(&self, name: &'static str, work: impl Future<Output = ()> + Send + 'static) {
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

    /// The port to wait for before the app is reachable. `root` is the id of its process.
    pub fn wanted_port(&self, root: i32) -> AppPort {
        match &self.settings.channel {
            Some(AppConnection { port: Some(port), address, .. }) => {
                AppPort::Known { host: address.clone(), port: *port }
            }
            _ => AppPort::Found { root },
        }
    }

    /// Whether the app has no configured port, so that its port must be detected.
    pub fn finds_port(&self) -> bool {
        self.settings.channel.as_ref().is_none_or(|channel| channel.port.is_none())
    }

    /// The app listens on `port`: from now on it can be called and gets its events.
    pub fn attach(self: &Arc<Self>, port: u16) {
        let Some(channel) = &self.channel else { return };
        let mut state = self.state();
        if state.leaving {
            return;
        }
        channel.set_port(port);
        let directory = &self.host.directory;
        let id = &self.settings.id;
        let namespace = &self.settings.namespace;
        state.registration = directory.register(id, namespace, Arc::clone(channel));
        if state.health.is_none() {
            state.health = watch_app(&self.host);
            if let Some(health) = &state.health {
                let follow = follow_health(Arc::downgrade(self), health.subscribe());
                drop(self.world.spawn("app verdicts", Box::pin(follow)));
            }
        }
        state.attached = true;
        self.apply_weight(&state);
        let verdicts = state.health.as_ref().map(AppHealth::subscribe);
        drop(state);
        self.announce();
        if self.finds_port() {
            tracing::info!(target: crate::logging::NOTICE, "{} listens on {port}", self.app_id());
        }
        let sidecar = Arc::clone(self);
        let start = async move {
            if let Some(store) = sidecar.held_store() {
                let attached = join_all(
                    BLOCKS
                        .lifecycle()
                        .map(|block| block.attach_on_hold(&sidecar.host, verdicts.clone())),
                );
                let deadline = Deadline::after(&*sidecar.world, SUBSCRIBE_TIMEOUT);
                drop(within(&*sidecar.world, deadline, attached).await);
                sidecar.become_ready();
                store.until_released().await;
            }
            let settled = join_all(
                BLOCKS.lifecycle().map(|block| block.attach(&sidecar.host, verdicts.clone())),
            );
            // An app that does not return its subscriptions still counts as ready.
            let deadline = Deadline::after(&*sidecar.world, SUBSCRIBE_TIMEOUT);
            drop(within(&*sidecar.world, deadline, settled).await);
            sidecar.start_blocks(&verdicts);
            let deadline = Deadline::after(&*sidecar.world, STARTING_MAX);
            while BLOCKS.lifecycle().any(|block| block.is_starting(&sidecar.host))
                && !deadline.expired(sidecar.world.mono())
            {
                sidecar.world.sleep(STARTING_POLL).await;
            }
            sidecar.become_ready();
        };
        drop(self.world.spawn("app attached", Box::pin(start)));
    }

    /// Whether the app is [attached](Sidecar::attach).
    pub fn is_attached(&self) -> bool {
        self.state().attached
    }

    /// The store, if it is on hold. The app can then be called, but the runtime brings it no work.
    fn held_store(&self) -> Option<&Space> {
        self.store.as_ref().filter(|it| it.hold() == Hold::Held)
    }

    /// The app is gone: it gets no events until it is attached again, and calls to it fail.
    pub fn detach(self: &Arc<Self>) {
        let mut state = self.state();
        if state.leaving || !std::mem::take(&mut state.attached) {
            return;
        }
        state.registration = register(&self.host.directory, &self.settings, self.channel.as_ref());
        let detaching = join_all(BLOCKS.lifecycle().map(|block| block.detach(&self.host)));
        self.apply_weight(&state);
        drop(state);
        self.announce();
        drop(self.world.spawn("app detached", Box::pin(async { drop(detaching.await) })));
    }

    /// Starts the work that calls the app, unless it has been detached meanwhile.
    fn start_blocks(&self, verdicts: &HealthWatch) {
        let state = self.state();
        if state.attached && !state.leaving {
            BLOCKS.lifecycle().for_each(|block| block.start(&self.host, verdicts.clone()));
        }
    }

    /// Stops new deliveries to the app, and lets the ones in flight finish within `grace`.
    pub(super) async fn stop_intake(&self, grace: Duration) {
        join_all(BLOCKS.lifecycle().map(|block| block.drain(&self.host, grace))).await;
    }

    /// The app's registry entry; `None` once it is draining.
    pub(super) fn listing(&self) -> Option<App> {
        let state = self.state();
        if state.leaving {
            return None;
        }
        let channel = self.settings.channel.as_ref();
        let callable = channel.filter(|channel| state.attached || channel.port.is_some());
        let mut profile = self.host.metadata.profile().borrow().clone();
        profile.ready &= state.is_app_healthy();
        profile.weight = self.weight();
        Some(App {
            lacks_metrics: self.ports().metrics.is_none(),
            profile,
            id: self.settings.id.clone(),
            namespace: self.settings.namespace.clone(),
            protocol: callable.map(|channel| channel.protocol.clone()),
        })
    }

    /// Applies the weight and readiness from the app's profile to the routing of calls.
    fn apply_profile(&self) {
        if let Some(channel) = &self.channel {
            let profile = self.host.metadata.profile();
            let profile = profile.borrow();
            channel.set_ready(profile.ready);
            channel.set_unready(&profile.unready);
            channel.set_version(&profile.version);
        }
        self.apply_weight(&self.state());
    }

    fn apply_weight(&self, state: &State) {
        self.host.directory.set_weight(&state.registration, self.weight());
    }

    /// The app's share of the calls. A pod that is not ready has none, but stays callable as a last resort: its probe may depend
    /// on a call, and nobody reports that it has become ready while the controller is down.
    fn weight(&self) -> u32 {
        let is_pod_ready = self.is_pod_ready.as_ref().is_none_or(|it| *it.borrow());
        if is_pod_ready { self.host.metadata.profile().borrow().weight } else { 0 }
    }

    fn follow_profile(self: &Arc<Self>) {
        let profile = self.host.metadata.profile();
        self.spawn(
            "app profile",
            publish_profile(Arc::downgrade(self), profile, self.stop.clone()),
        );
        if let Some(readiness) = self.is_pod_ready.clone() {
            self.spawn(
                "pod readiness",
                publish_profile(Arc::downgrade(self), readiness, self.stop.clone()),
            );
        }
    }

    /// Signals that the app's registry entry has changed.
    fn announce(&self) {
        self.registered.send_modify(|number| *number += 1);
        if let Some(changed) = &self.changed {
            changed.notify_one();
        }
    }

    /// Called when the runtime has started and can shut down gracefully.
    pub fn started(&self) {
        // Readiness waits for an app with a configured port, but not for one that may never listen.
        if self.finds_port() {
            self.become_ready();
        }
    }

    /// Waits until the sidecar is ready.
    pub async fn until_ready(&self) {
        // `self` holds the sender, so the wait cannot fail.
        drop(self.ready.subscribe().wait_for(|ready| *ready).await.map(drop));
    }

    fn become_ready(&self) {
        if !self.state().leaving {
            self.host.health.set_ready(true);
            self.ready.send_replace(true);
        }
    }

    /// Makes the readiness probe [depend on the store](store_readiness), if the settings ask for that.
    fn follow_store(&self, node: &Node) {
        if !node.settings.is_ready_with_store {
            return;
        }
        let host = Arc::clone(&self.host);
        host.health.set_awaits_store(true);
        let set_ready = move |is_ready: bool| host.health.set_awaits_store(!is_ready);
        let following = store_readiness::follow(Arc::clone(&node.engines), set_ready);
        let following = self.stop.clone().run_until_cancelled_owned(Box::pin(following));
        self.spawn("readiness of the store", async { following.await.unwrap_or_default() });
    }

    /// Whether the app is healthy; `true` without health checks.
    pub(super) fn is_app_healthy(&self) -> bool {
        self.state().is_app_healthy()
    }

    /// Whether the app uses the default components.
    pub(super) fn has_default_resources(&self) -> bool {
        self.state().default_resources
    }

    /// The API host of the app.
    pub fn host(&self) -> &Arc<Host> {
        &self.host
    }

    pub(super) fn endpoints(&self) -> Vec<(Head, HttpEndpoint)> {
        self.state().endpoints.clone()
    }

    /// The secrets that its resources refer to.
    pub(super) fn secrets(&self) -> Arc<Fetched> {
        Arc::clone(&self.state().secrets)
    }

    /// Applies resources, keeping the unchanged ones. Returns whether the app is attached.
    fn use_resources(
        &self,
        node: &Node,
        built: Built,
        configuration: Configuration,
        loaded: &Loaded,
    ) -> bool {
        for Registered { name, type_name, version, .. } in &built.components.registered {
            tracing::info!(
                scope = "dapr.runtime.processor",
                app_id = self.app_id(),
                "Component loaded: {name} ({type_name}/{version})"
            );
        }
        for change in built.on_use {
            change();
        }
        node.notice(built.notices.into_iter().map(Notice::plain));
        let warning = |(code, text)| Notice { code: Some(code), text };
        node.notice(built.warnings.into_iter().map(warning));
        let milder = loaded.issues.iter().filter(|issue| issue.severity != Severity::Error);
        let milder = milder.chain(&built.issues);
        node.notice(milder.map(Notice::from));
        let unresolved = built
            .issues
            .iter()
            .filter(|issue| is_unresolved(issue) || issue.code == VARIABLE_NOT_SET);
        let unresolved = unresolved.map(|issue| list_as_problem(&self.host, issue)).collect();
        let metrics = self.host.metrics.configure(&configuration.metrics);
        node.notice(metrics.err().map(Notice::plain));
        let configuration = Arc::new(configuration);
        let mut components = built.components.with_state_of(&self.host.components.load());
        components.configuration = Some(Arc::clone(&configuration));
        if let Some(channel) = &self.channel {
            let filter = components.app_pipeline.clone().map(|pipeline| pipeline as _);
            channel.set_guards(access_list(&configuration.access_control), filter);
            let inbound = match (built.inbound, channel.inbound()) {
                (Some(inbound), Some(before)) => Some(inbound.with_state_of(&before)),
                (inbound, _) => inbound,
            };
            if let Some(inbound) = &inbound {
                self.host.watch_inbound(inbound.policy());
            }
            channel.set_inbound(inbound.map(Arc::new));
        }
        let sampling =
            outrigger_telemetry::traces::sampling(&node.environment, &configuration.tracing);
        self.host.settings.sampling_rate.set(sampling);
        // The restrictions come first, so that a new component is never there without them.
        self.host.configuration.store(configuration);
        self.host.use_components(Arc::new(components));
        let mut state = self.state();
        state.unresolved = unresolved;
        state.endpoints = built.endpoints;
        state.secrets = Arc::new(built.secrets);
        state.default_resources = loaded.defaults;
        state.attached && !state.leaving && self.held_store().is_none()
    }

    /// Applies resources, and lets the blocks follow them.
    pub(super) async fn refresh(
        &self,
        node: &Node,
        built: Built,
        configuration: Configuration,
        loaded: &Loaded,
    ) {
        let is_attached = self.use_resources(node, built, configuration, loaded);
        join_all(BLOCKS.lifecycle().map(|block| block.reload(&self.host, is_attached))).await;
    }

    /// Makes the app unready, and starts no more jobs and binding events. Calls that arrive are still served.
    pub(super) fn withdraw(&self) {
        let mut state = self.state();
        state.leaving = true;
        BLOCKS.lifecycle().for_each(|block| block.withdraw(&self.host));
        self.host.health.set_ready(false);
        drop(state);
        self.announce();
    }

    /// The same, and new calls go to other instances or wait for one.
    pub(super) fn leave(&self) {
        self.withdraw();
        let app = &self.settings.id;
        let namespace = &self.settings.namespace;
        self.state().registration = self.host.directory.register_leaving(app, namespace);
        self.announce();
    }

    /// The number of calls to the app that are in flight.
    pub(super) fn calls(&self) -> usize {
        self.channel.as_ref().map_or(0, |channel| channel.calls())
    }

    pub(super) async fn close(&self) {
        self.state().health = None;
        self.host.health.set_outbound_ready(false);
        join_all(BLOCKS.lifecycle().map(|block| block.close(&self.host))).await;
        self.stop.cancel();
        self.serving.close();
        self.serving.wait().await;
    }

    /// The last step, after [`Sidecar::close`] has ended or was given up.
    pub(super) async fn closed(&self) {
        join_all(BLOCKS.lifecycle().map(|block| block.closed(&self.host))).await;
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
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

/// Applies the app's profile and notifies other runtimes whenever `source` changes.
async fn publish_profile<T: Send + Sync>(
    sidecar: Weak<Sidecar>,
    mut source: watch::Receiver<T>,
    stop: CancellationToken,
) {
    loop {
        tokio::select! {
            () = stop.cancelled() => return,
            changed = source.changed() => if changed.is_err() { return },
        }
        let Some(sidecar) = sidecar.upgrade() else { return };
        sidecar.apply_profile();
        sidecar.announce();
    }
}

/// Notifies other runtimes whenever the app's health changes.
async fn follow_health(sidecar: Weak<Sidecar>, mut verdicts: watch::Receiver<Health>) {
    while verdicts.changed().await.is_ok() {
        let Some(sidecar) = sidecar.upgrade() else { return };
        sidecar.announce();
    }
}

/// Registers an app in the directory. With a configured port it is callable at once, even if it is not listening yet;
/// otherwise it is registered without a port.
fn register(
    directory: &Arc<Directory>,
    settings: &AppSettings,
    channel: Option<&Arc<AppChannel>>,
) -> Registration {
    let named = settings.channel.as_ref().is_some_and(|channel| channel.port.is_some());
    match channel.filter(|_| named) {
        Some(channel) => directory.register(&settings.id, &settings.namespace, Arc::clone(channel)),
        None => directory.register_without_port(&settings.id, &settings.namespace),
    }
}

/// Waits for the first ping of each PostgreSQL state store, which creates the tables that the app may query with SQL.
/// A server that is down does not prevent the start.
async fn create_tables(host: &Host) {
    let components = host.components.load_full();
    let mut pings = Vec::new();
    for component in &components.registered {
        if component.type_name.to_ascii_lowercase().starts_with("state.postgres") {
            pings.push(ping(&*host.world, components.probes.get(&component.name)));
        }
    }
    join_all(pings).await;
}

/// Reads and builds the resources that an app starts with.
async fn first_build(node: &Node, settings: &AppSettings) -> Result<(Staged, Built), Failure> {
    if let Some(feed) = node.feed() {
        return Ok(Box::pin(feed::start::first_build(feed, node, settings)).await);
    }
    let (configuration, issues) = configuration(node, settings)?;
    // Validate it before serving, even if another app's name resolution is the one in use.
    Resolution::read(&configuration, &node.world)?;
    let loaded = node.resources.read(&settings.resources);
    let built = Box::pin(components::build(node, settings, &configuration, &loaded, None)).await?;
    Ok((Staged { loaded, configuration, issues }, built))
}

/// Loads the configuration of an app, with its warnings.
pub(super) fn configuration(
    node: &Node,
    settings: &AppSettings,
) -> Result<(Configuration, Vec<Issue>), Failure> {
    let env = |name: &str| node.environment.get(name).map(ToOwned::to_owned);
    let (mut configuration, issues) =
        outrigger_resources::load_configuration(&settings.configuration, &env, BLOCKS.api_names());
    if node.settings.paths_as_labels {
        configuration.metrics.increased_cardinality.get_or_insert(true);
    }
    resources::check(&issues, |count| {
        let what = format!("the configuration cannot be used: {count} mistakes");
        Failure::new("OUTR-0016", Exit::Usage, what)
    })?;
    Ok((configuration, issues))
}

/// This machine's identity in `Forwarded` headers: `DAPR_HOST_IP`, else the address that the API listens on.
fn forwarding(node: &Node, settings: &AppSettings) -> Option<Forwarding> {
    let configured = node.environment.get("DAPR_HOST_IP").and_then(|text| text.parse().ok());
    let listened = settings.ports.addresses.first().copied();
    let listened =
        listened.map(|at| if at.is_unspecified() { Ipv4Addr::LOCALHOST.into() } else { at });
    let address = configured.or(listened)?;
    let name = nix::unistd::gethostname().ok().and_then(|name| name.into_string().ok());
    Some(Forwarding::new(address, name.as_deref().unwrap_or_default()))
}

/// Creates the channel to the app; its port may still be unknown.
fn channel(
    app: &AppConnection,
    token: Option<&str>,
    world: &Arc<dyn World>,
) -> Result<Arc<AppChannel>, Failure> {
    let protocol = app.protocol.parse().map_err(|error| {
        Failure::new("OUTR-0001", Exit::Usage, "the app's protocol is unknown").why(error)
    })?;
    let port = app.port.unwrap_or_default();
    let target = AppTarget { protocol, host: app.address.clone(), port, socket: None };
    let mut headers = Vec::new();
    if let Some(token) = token {
        let value = HeaderValue::try_from(token).map_err(|_| {
            Failure::new("OUTR-0001", Exit::Usage, "APP_API_TOKEN cannot be sent in a header")
        })?;
        headers.push((HeaderName::from_static("dapr-api-token"), value));
    }
    let max_concurrency = app.max_concurrency;
    let settings = ChannelSettings { max_concurrency, headers, ..ChannelSettings::default() };
    Ok(AppChannel::new(target, settings, Arc::clone(world)))
}

/// The API settings: those of the app, and the features that the configuration enables at startup.
fn api_settings(node: &Node, app: &AppSettings, configuration: &Configuration) -> Settings {
    let features = configuration.features.iter().flatten().filter(|feature| feature.enabled);
    let token_of_pod = || node.engines.home.pod.as_ref()?.admin_token();
    Settings {
        admin_token: app.api.admin_token.clone().or_else(token_of_pod),
        drain: node.settings.grace,
        body_memory: Arc::clone(&node.body_memory),
        app: app.channel.clone().unwrap_or_default(),
        features: features.map(|feature| feature.name.clone()).collect(),
        ..app.api.clone()
    }
}
