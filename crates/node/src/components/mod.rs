//! Builds an app's components from resource documents: chooses the backend of each, resolves its settings, and calls the
//! [factory](outrigger_server::factory) that a block has for its type.
//!
//! Secret stores come first, because the settings of the others may refer to them. A component of an unsupported type
//! is left out, and calls to it return the reason. Invalid settings fail the start, unless the component has
//! `ignoreErrors`; on a reload the previous components stay in use.

pub(super) mod backend;
mod call_policies;
mod choices;
mod endpoints;
pub(crate) mod facilities;
mod fixed_groups;
pub(crate) mod gateway;
pub(super) mod ineffective;
mod left_behind;
pub(crate) mod manifest;
pub(crate) mod moves;
pub(crate) mod pipelines;
pub(crate) mod plugged;
mod references;
pub(crate) mod sandbox;
pub(crate) mod stand_in;
mod unrecorded;

use crate::{Node, blocks::BLOCKS, resources::Loaded};
use backend::{Backend, Choice, Lookups};
use facilities::AppFacilities;
use outrigger_calls::{HttpEndpoint, Inbound};
use outrigger_changes::Setup;
use outrigger_command::failure::Failure;
use outrigger_configuration::api::ConfigurationComponent;
use outrigger_connectors::{
    ConnectorContext, Ping,
    metadata::{self, ServedBy},
    pluggable::{Link, Offer},
};
use outrigger_policies::resiliency::Policies;
use outrigger_resources::{
    Body, Component, Configuration, Head, Issue, Other, Settings, Severity, Templates,
    type_catalog::{self, Block, HostPort},
};
use outrigger_server::{
    Components, Probe, Registered,
    factory::{Assembly, EMBEDDED, OnUse, Spec},
    middleware,
};
use outrigger_settings::app::AppSettings;
use plugged::Plugged;
pub(super) use references::Fetched;
use std::{
    collections::{BTreeMap, BTreeSet},
    hash::{BuildHasher, BuildHasherDefault, DefaultHasher},
    net::{TcpStream, ToSocketAddrs},
    sync::{Arc, OnceLock},
    time::Duration,
};
use unrecorded::Unrecorded;

/// Timeout for probing an address. Loopback connects at once or not at all.
const PROBE_TIMEOUT: Duration = Duration::from_millis(200);

const PROXY_VARIABLES: [&str; 4] = ["HTTP_PROXY", "HTTPS_PROXY", "http_proxy", "https_proxy"];

/// The reason for a component that is left out on purpose.
pub(crate) const DENIED: &str = "the configuration denies that type";

/// A hash of the type and the resolved settings of the component of its name.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Fingerprint(u64);

impl outrigger_server::Component for Fingerprint {}

/// Everything that is built from an app's resources.
pub(super) struct Built {
    pub(super) components: Components,
    /// The HTTP endpoints that other apps of the process may call too, if all are in the namespace of the head.
    pub(super) endpoints: Vec<(Head, HttpEndpoint)>,
    /// The inbound policy for calls to the app.
    pub(super) inbound: Option<Inbound>,
    /// Notices for the user, one line each.
    pub(super) notices: Vec<String>,
    /// Notices that are logged as warnings, each with its code.
    pub(super) warnings: Vec<(&'static str, String)>,
    /// Warnings about entries that have no effect, or an unexpected one.
    pub(super) issues: Vec<Issue>,
    /// The secrets that the resources refer to.
    pub(super) secrets: Fetched,
    /// What is done when the components come into use.
    pub(super) on_use: Vec<OnUse>,
    /// The components for [`moves::record_external`].
    pub(super) unrecorded: Vec<Unrecorded>,
}

/// Builds everything in `loaded` that applies to `app`. At a reload, `previous` has the components and secrets in use.
pub(super) async fn build(
    node: &Node,
    app: &AppSettings,
    configuration: &Configuration,
    loaded: &Loaded,
    previous: Option<(&Components, &Fetched)>,
) -> Result<Built, Failure> {
    loaded.check()?;
    let bodies: Vec<&Body> = loaded.applying(&app.id, &app.namespace).collect();
    let resiliencies = bodies.iter().filter_map(|body| match body {
        Body::Resiliency(resiliency) => Some(&**resiliency),
        _ => None,
    });
    let policies = Policies::new(resiliencies.collect())
        .sharing(node.engines.limits(), &app.namespace)
        .without(|kind, name| sandbox::is_policy_off(&*node.world, kind, name));
    let components = loaded.components(&app.id, &app.namespace).into_iter();
    let confined =
        Vec::from_iter(components.map(|component| sandbox::confined(&*node.world, component)));
    let components = Vec::from_iter(confined.iter().map(|component| &**component));
    let facilities = AppFacilities::new(node, app, &policies);
    let mut assembly = Assembly::new(&app.id, &app.namespace, &facilities, &components);
    assembly.names_in_files = loaded.component_names(false).collect();
    assembly.parts = components.iter().copied().flat_map(parts_of).collect();
    assembly.is_dry_run = node.settings.is_dry_run;
    assembly.previous = previous.map(|(components, _)| components);
    assembly.built = call_policies::components(&policies, &*node.world)?;
    assembly.notices = loaded.home_folder_notices(app);
    assembly.notices.extend(policies.off.iter().map(|(_, name)| {
        format!("the policy {name} is off, since it would not follow the test's clock; --real {name} turns it on")
    }));

    let mut builder = Builder {
        node,
        app,
        configuration,
        assembly,
        previous_secrets: previous.map(|(_, secrets)| secrets),
        endpoints: Vec::new(),
        fetched: Fetched::after(previous.map(|(_, secrets)| secrets), &*node.world),
        offers: BTreeMap::new(),
        custom_types: BTreeSet::new(),
        unrecorded: Vec::new(),
        plugged: None,
        is_held_back: false,
        ping: Arc::default(),
    };
    builder.add_all(&components, &bodies).await?;
    BLOCKS.component_types().try_for_each(|block| block.assembled(&mut builder.assembly))?;
    if builder.assembly.built.of::<ConfigurationComponent>().is_empty() {
        builder.assembly.notices.extend(policies.flagged().map(|(fallback, flag)| format!(
            "the fallback {fallback} ignores its flag {flag}: flags are kept in a configuration store, and there is none"
        )));
    }
    builder.add_pipelines(&components)?;
    builder.assembly.notices.extend(ineffective::warnings(&bodies, &loaded.resources, app));

    // Restore the order of the files; components were built in dependency order.
    let position = |built: &Registered| {
        components.iter().position(|component| component.head.name == built.name)
    };
    builder.assembly.built.registered.sort_by_key(position);
    for body in bodies {
        builder.add_document(body)?;
    }
    fixed_groups::check(&components, &mut builder.assembly.built, app, node.settings.strictness)?;
    builder.add_gateway(loaded)?;

    let documents = loaded.documents(&app.id, &app.namespace);
    let space = node.engines.space(Backend::Engine).ok();
    Setup::attach(&mut builder.assembly.built, &documents, space.as_ref());

    let Builder { assembly, endpoints, fetched, unrecorded, .. } = builder;
    let Assembly { built: components, notices, warnings, issues, on_use, .. } = assembly;
    let inbound = policies.inbound_calls(&app.id, &*node.world)?;
    Ok(Built {
        components,
        endpoints,
        inbound,
        notices,
        warnings,
        issues,
        secrets: fetched,
        on_use,
        unrecorded,
    })
}

/// The names of the components that `component` is made of.
pub(crate) fn parts_of(component: &Component) -> Vec<String> {
    BLOCKS.factory(&component.type_name).map(|factory| factory.parts(component)).unwrap_or_default()
}

struct Builder<'a> {
    node: &'a Node,
    app: &'a AppSettings,
    configuration: &'a Configuration,
    assembly: Assembly<'a>,
    previous_secrets: Option<&'a Fetched>,
    endpoints: Vec<(Head, HttpEndpoint)>,
    /// The secrets that settings refer to.
    fetched: Fetched,
    /// By type: the pluggable component that serves it, or the reason why it cannot.
    offers: BTreeMap<String, Result<Offer, String>>,
    /// The types of a custom build of the companion, if it was asked.
    custom_types: BTreeSet<String>,
    unrecorded: Vec<Unrecorded>,
    /// The connection to the pluggable component that serves the component being built.
    plugged: Option<Arc<Link>>,
    /// Whether the planner holds the change of the last component back. To leave it out would end a component that works.
    is_held_back: bool,
    /// The ping that the connector of the component being built has offered.
    ping: Arc<OnceLock<Ping>>,
}

impl Builder<'_> {
    /// Adds a document that is no component.
    fn add_document(&mut self, body: &Body) -> Result<(), Failure> {
        match body {
            Body::HttpEndpoint(endpoint) => self.add_endpoint(endpoint)?,
            Body::Subscription(subscription) => {
                self.assembly.built.subscriptions.push((**subscription).clone())
            }
            Body::WorkflowAccessPolicy(policy) => {
                self.assembly.built.workflow_access.push((**policy).clone());
            }
            Body::Workflow(workflow) => self.assembly.built.workflows.push((**workflow).clone()),
            Body::Other(other) if other.kind != Other::SLO => self.assembly.notices.push(format!(
                "{} {} is left out: this build does not serve that kind",
                other.kind, other.head.name
            )),
            Body::Component(_)
            | Body::Configuration(_)
            | Body::Gateway(_)
            | Body::Other(_)
            | Body::Resiliency(_) => {}
        }
        Ok(())
    }

    async fn add_or_skip(&mut self, component: &Component) -> Result<(), Failure> {
        let name = &component.head.name;
        let kind = &component.type_name;
        // Middleware is built with the pipelines.
        if middleware::TYPES.contains(&kind.as_str()) {
            return Ok(());
        }

        let why = if self.configuration.component_allowed(kind, &component.version) {
            if self.add_stub(component)? {
                return Ok(());
            }
            let Some(why) = Box::pin(self.serve(component)).await? else { return Ok(()) };
            why
        } else {
            DENIED.to_owned()
        };

        self.assembly.issues.push(Issue {
            severity: Severity::Warning,
            code: "OUTR-0012",
            origin: component.origin.clone(),
            message: format!("{name} ({kind}) is left out: {why}"),
            remedy: "Calls to it are answered with that reason.".to_owned(),
        });
        self.assembly.built.left_out.insert((kind.clone(), name.clone()), why);
        Ok(())
    }

    /// Adds `component` with the backend that is chosen for it. Returns the reason if it is left out.
    async fn serve(&mut self, component: &Component) -> Result<Option<String>, Failure> {
        let name = &component.head.name;
        let kind = &component.type_name;
        let has_companion = self.has_companion_for(component);
        let settled = self.settled_choice(component).await;
        let choice = match settled {
            Ok(choice) => choice,
            Err(failure) => return self.go_without(component, failure).map(Some),
        };
        let decided = {
            let plugged = self.offers.get(kind).map(Result::as_ref);
            let lookups = Lookups { listens: &listens, choice, plugged, has_companion };
            backend::decide(component, self.node.settings.components, &lookups)
        };
        let (backend, notice) = match decided {
            Ok(decision) => decision,
            Err(unserved) if unserved.is_fatal(component) => {
                return Err(unserved.into_failure(component));
            }
            Err(unserved) => return Ok(Some(unserved.explanation())),
        };
        if backend == Backend::External {
            self.node.engines.served_externally().remember(name);
        }

        self.assembly.notices.extend(notice);
        if let Err(failure) = self.add(component, backend).await {
            return self.go_without(component, failure).map(Some);
        }
        if backend == Backend::External {
            let unrecorded = self.to_record(component);
            self.unrecorded.extend(unrecorded);
        }
        if backend == Backend::Engine && matches!(choice, Some(Choice::Embedded)) {
            self.fence(component);
        }
        Ok(None)
    }

    /// Why `component` is left out after its `failure`; or that failure, if the component is required.
    fn go_without(&mut self, component: &Component, failure: Failure) -> Result<String, Failure> {
        if self.is_held_back {
            return Err(failure);
        }

        let name = &component.head.name;
        let previous = self.assembly.previous;
        let is_in_use =
            previous.is_some_and(|all| all.registered.iter().any(|built| built.name == *name));
        let why = if self.is_optional(component) && !is_in_use {
            let Issue { message, remedy, .. } = failure.into_issue(&component.origin);
            if remedy.is_empty() { message } else { format!("{message}; {remedy}") }
        } else if component.ignore_errors == Some(true) {
            format!("as ignoreErrors says: {}", failure.what())
        } else {
            return Err(failure);
        };

        // The error may have occurred after the component was inserted.
        self.assembly.built.remove(name);
        Ok(self.node.feed().map(|feed| feed.redact(&why)).unwrap_or(why))
    }

    async fn add(&mut self, component: &Component, backend: Backend) -> Result<(), Failure> {
        self.ping = Arc::default();
        self.plugged = None;
        let block = Block::of(&component.type_name);

        // A dry run connects only to what it has to read. Another connection could take the session of the running app.
        let is_served_by_program = backend == Backend::External && self.has_program_for(component);
        let is_unconnected = self.assembly.is_dry_run
            && match block {
                Some(Block::SecretStores) => false,
                // Such a store cannot be searched, and its program writes to the database when it is initialised.
                Some(Block::State) => is_served_by_program,
                // The plan checks the addresses of its stores.
                Some(Block::Workflow) => {
                    !component.metadata.iter().any(|entry| entry.name.starts_with("stores."))
                }
                _ => true,
            };
        if is_unconnected && !matches!(block, Some(Block::Pubsub | Block::State)) {
            self.register(component, Vec::new(), (backend == Backend::External).then(Vec::new));
            return Ok(());
        }

        let values = self.resolve(component)?;
        self.plugged = match backend {
            Backend::External if !is_unconnected => Box::pin(self.plug(component, &values)).await?,
            _ => None,
        };

        let connectors = if is_unconnected && block == Some(Block::State) {
            self.unconnected_store(component, &values)
        } else {
            self.connector_context(component).into_connectors()
        };
        let spec = Spec::new(component, &values, backend, connectors);
        let served = match backend {
            Backend::External if self.plugged.is_some() => ServedBy::Pluggable,
            Backend::External | Backend::Local => ServedBy::Connector,
            Backend::Engine | Backend::Memory => ServedBy::Embedded,
        };
        if !is_unconnected {
            self.check_keys(component, &spec.settings, served)?;
        }

        spec.settings.switch(EMBEDDED)?;
        let Some(factory) = BLOCKS.factory(&component.type_name) else { return Ok(()) };
        let capabilities = factory.build(&mut self.assembly, &spec)?;

        // That reads the store, and the first read of a database can create its tables.
        if !self.assembly.is_dry_run {
            factory.verify(&mut self.assembly, spec).await?;
        }
        let hash =
            BuildHasherDefault::<DefaultHasher>::new().hash_one((&component.type_name, &values));
        self.assembly.built.insert(component.head.name.clone(), Arc::new(Fingerprint(hash)));
        if let Some(link) = self.plugged.clone() {
            self.assembly.built.insert(component.head.name.clone(), Arc::new(Plugged(link)));
        }

        let addresses = (backend == Backend::External).then(|| {
            let setting = |name: &str| {
                let found = values.iter().find(|(known, _)| known.eq_ignore_ascii_case(name));
                found.map(|(_, value)| value.clone())
            };
            type_catalog::addresses_in(&component.type_name, &setting)
        });
        self.register(component, capabilities, addresses);
        Ok(())
    }

    /// Reports the entries of `component` that are not used, and fails for those that must not be ignored.
    fn check_keys(
        &mut self,
        component: &Component,
        settings: &Settings<'_>,
        served: ServedBy,
    ) -> Result<(), Failure> {
        let issues =
            metadata::keys(&component.type_name, &component.version, served).check(settings);
        self.report(issues)
    }

    /// Keeps the warnings among `issues`, and fails with the first error.
    fn report(&mut self, issues: Vec<Issue>) -> Result<(), Failure> {
        if let Some(error) = issues.iter().find(|issue| issue.severity == Severity::Error) {
            return Err(error.into());
        }
        self.assembly.issues.extend(issues);
        Ok(())
    }

    /// Lists a loaded component in `metadata`. `addresses` is set for an external component.
    fn register(
        &mut self,
        component: &Component,
        capabilities: Vec<String>,
        addresses: Option<Vec<HostPort>>,
    ) {
        let name = &component.head.name;
        let kind = &component.type_name;
        let version = &component.version;
        if let Some(link) = &self.plugged {
            self.connector_context(component).offer_ping(link, Link::ping);
        }

        let probe = addresses.as_ref().and_then(|addresses| match self.ping.get() {
            Some(ping) => Some(Probe::new(Arc::clone(ping))),
            // A direct connection says nothing about a service behind a proxy.
            None if self.has_proxy() && addresses.iter().any(|address| !address.is_loopback()) => {
                None
            }
            None => Probe::connecting(addresses.clone()),
        });

        // A test runtime does not even connect to external systems.
        if self.node.world.sandbox().is_none() {
            self.assembly.built.probes.extend(probe.map(|probe| (name.clone(), probe)));
        }
        self.assembly.built.registered.push(Registered {
            name: name.clone(),
            type_name: kind.clone(),
            version: version.clone(),
            capabilities,
            external: addresses.is_some(),
            addresses: addresses.unwrap_or_default(),
        });
    }

    fn has_proxy(&self) -> bool {
        let mut values = PROXY_VARIABLES.iter().filter_map(|name| self.node.environment.get(name));
        values.any(|value| !value.trim().is_empty())
    }

    fn resolve(&mut self, component: &Component) -> Result<BTreeMap<String, String>, Failure> {
        self.require_answers(&references::wanted([component], []), &component.origin)?;
        let env = |name: &str| self.referred_variable(name);
        let secrets = |store: &str, name: &str, key: &str| {
            self.secret(&component.origin, store, name, key).map_err(|error| error.to_string())
        };
        let (mut values, issues) = outrigger_resources::resolve(component, &secrets, &env);
        let uuid = |setting: &str, position: usize| {
            let place = (&component.head.name, setting, position);
            let hash = |seed| BuildHasherDefault::<DefaultHasher>::new().hash_one((seed, place));
            let bytes = self.fetched.uuid_seed.map(|seed| hash(seed).to_ne_bytes()).concat();
            let bytes = bytes.try_into().unwrap_or_default();
            uuid::Builder::from_random_bytes(bytes).into_uuid().to_string()
        };

        let pod = self.env("POD_NAME");
        let templates = Templates {
            app_id: &self.app.id,
            namespace: &self.app.namespace,
            pod_name: pod.as_deref(),
            uuid: &uuid,
        };
        templates.fill(component, &mut values)?;
        self.report_references(issues)?;
        Ok(values)
    }

    fn env(&self, name: &str) -> Option<String> {
        let own = self.app.environment.get(name);
        own.or_else(|| self.node.environment.get(name)).map(ToOwned::to_owned)
    }

    fn connector_context(&self, component: &Component) -> ConnectorContext {
        ConnectorContext {
            world: Arc::clone(&self.node.world),
            component: component.head.name.as_str().into(),
            version: component.version.as_str().into(),
            declared: component.origin.to_string().into(),
            app_id: self.app.id.as_str().into(),
            plugged: self.plugged.clone(),
            ping: Arc::downgrade(&self.ping),
        }
    }
}

fn listens(address: &HostPort) -> bool {
    let candidates = (address.host.as_str(), address.port).to_socket_addrs().into_iter().flatten();
    candidates.into_iter().any(|at| TcpStream::connect_timeout(&at, PROBE_TIMEOUT).is_ok())
}
