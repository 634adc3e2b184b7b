//! Builds the sidecar of one app from its settings and resources.

use crate::{
    BLOCKS, Node, Notice, Sidecar,
    components::{self, Built, backend::Backend, moves},
    listeners::Listeners,
    other_runtimes::Others,
    pod_resources::{self, Staged},
    resources,
    workflow_stores::Proposal,
};
use futures_util::future::join_all;
use http::HeaderName;
use outrigger_calls::{AppChannel, AppTarget, ChannelSettings, Forwarding, header_value};
use outrigger_changes::{Occasion, ping, review};
use outrigger_command::failure::{Exit, Failure};
use outrigger_kernel::{AppName, World};
use outrigger_policies::resolution::Resolution;
use outrigger_resources::{Configuration, Tracing};
use outrigger_server::{
    AppConnection, Components, Host, HostParts, Settings, trace::TelemetrySink,
};
use outrigger_settings::{app::AppSettings, ports::WhenTaken};
use outrigger_telemetry::traces;
use std::{net::Ipv4Addr, sync::Arc};

/// Reads the app's resources, binds its ports and serves its API.
pub(super) async fn start(
    node: &Arc<Node>,
    mut settings: AppSettings,
    when_taken: WhenTaken,
) -> Result<Arc<Sidecar>, Failure> {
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
        telemetry: telemetry(node, &configuration.tracing)?,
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
    let admit_stores = async {
        // A pod has chosen its resources by that.
        if node.feed().is_some() {
            return Ok(());
        }
        let new = &built.components;
        Proposal { node, app: &settings, loaded: &loaded, new, old: None }.admit().await
    };
    // Together, since each waits for a store that is down.
    tokio::try_join!(Box::pin(admit_start(node, &host, &built.components)), admit_stores)?;
    moves::record_external(node, &built.unrecorded, Occasion::Start).await?;

    let sidecar = Sidecar::new(node, index, settings, host, listeners.ports.clone(), channel);
    sidecar.refresh(node, built, configuration, &loaded).await;
    sidecar.apply_profile();
    sidecar.follow_store(node);
    sidecar.serve(node, listeners);
    sidecar.follow_profile();
    Box::pin(create_tables(sidecar.host())).await;
    sidecar.host().health.set_outbound_ready(true);
    Ok(sidecar)
}

/// Fails if the app of `host` must not start with `components`.
async fn admit_start(
    node: &Node,
    host: &Arc<Host>,
    components: &Components,
) -> Result<(), Failure> {
    // No verdict would hold such a start back, so it need not wait for a search.
    if node.settings.allows_leftovers {
        return Ok(());
    }
    let name = AppName::new(&host.namespace, &host.app_id);
    let app = node.changing(name, Some(host));
    let plan = review::at_start(&app, components, &Others { node, app: name }).await;
    plan.admit(name.id(), Occasion::Start).map_err(|step| step.failure(Occasion::Start))
}

/// Reads and builds the resources that an app starts with.
async fn first_build(node: &Node, settings: &AppSettings) -> Result<(Staged, Built), Failure> {
    if let Some(feed) = node.feed() {
        return Ok(Box::pin(pod_resources::start::first_build(feed, node, settings)).await);
    }
    let (configuration, issues) = resources::configuration(node, settings)?;
    // Validate it before serving, even if another app's name resolution is the one in use.
    Resolution::read(&configuration, &node.environment, &node.world)?;
    let loaded = node.resources.read(&settings.resources);
    let built = Box::pin(components::build(node, settings, &configuration, &loaded, None)).await?;
    Ok((Staged { loaded, configuration, issues }, built))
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
        let value = header_value(token).map_err(|_| {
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

/// The sink for the spans of an app with this configuration.
fn telemetry(node: &Node, tracing: &Tracing) -> Result<Arc<dyn TelemetrySink>, Failure> {
    let mut targets = traces::targets(&node.environment, tracing).unwrap_or_else(|unsupported| {
        node.notice([Notice::plain(unsupported.to_string())]);
        Vec::new()
    });
    if node.world.sandbox().is_some() {
        targets.clear();
    }
    node.exporters.sink_for(targets, &node.world, node.invoker.outbound())
}
