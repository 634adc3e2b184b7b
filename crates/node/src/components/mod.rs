//! Builds an app's components from resource documents: the backend of each, with its settings, secrets and policies.
//!
//! Secret stores come first, because the settings of the others may refer to them. A component of an unsupported type
//! is left out, and calls to it return the reason. Invalid settings fail the start, unless the component has
//! `ignoreErrors`; on a reload the previous components stay in use.

pub(crate) mod actor_store;
pub(super) mod backend;
mod bindings;
pub(crate) mod cached;
mod cron;
mod crypto;
mod dapr_data;
pub(super) mod encryption;
mod endpoints;
pub(crate) mod gateway;
pub(super) mod ineffective;
mod outbox;
pub(crate) mod pipelines;
mod references;
mod replicated;
pub(crate) mod retention;
pub(super) mod served_externally;
pub(crate) mod sharded;

use super::{
    Node,
    policies::Policies,
    resources::{Loaded, is_default},
};
use crate::{
    check::Strictness,
    settings::{Environment, app::AppSettings},
};
use backend::{Backend, Lookups};
use outrigger_calls::{CallOptions, CallPolicy, CallerLimits, HttpEndpoint, Inbound};
use outrigger_command::failure::{Exit, Failure};
use outrigger_configuration::{
    AnyStore as AnyConfiguration, Store as ConfigurationStore,
    api::{CONFIGURATION_CAPABILITIES, ConfigurationComponent},
    flags::Flags,
};
use outrigger_connectors::{
    ConnectorContext, Ping, claim_check, configuration, locks,
    metadata::{self, ServedBy},
    pluggable::{Link, Offer},
    pubsub, secrets, state,
};
use outrigger_coordination::{AnyLocks, Locks};
use outrigger_events::{
    External,
    api::{PUBSUB_CAPABILITIES, PubsubComponent},
};
use outrigger_keyspace::Durability;
use outrigger_locks::api::{LOCK_CAPABILITIES, LockComponent};
use outrigger_resources::{
    Body, Component, ComponentBlock, Configuration, Direction, Head, Issue, NamedValue, Other,
    Settings, Severity, Templates, ValueSource, spellings,
    type_catalog::{self, Block, HostPort},
};
use outrigger_secrets::{EnvSecrets, FileSecrets, SecretStore, api::SecretComponent};
use outrigger_server::{ComponentPolicy, Components, Probe, Registered, middleware};
use outrigger_state::{
    AnyStore, KeyPrefix, Store,
    api::{Outbox, STATE_CAPABILITIES, StateComponent},
};
pub(super) use references::Fetched;
use std::{
    collections::BTreeMap,
    hash::{BuildHasher, BuildHasherDefault, DefaultHasher},
    net::{TcpStream, ToSocketAddrs},
    path::{Path, PathBuf},
    sync::{Arc, OnceLock},
    time::Duration,
};

/// The type of the secret store that reads variables.
pub(crate) const ENV_SECRETS: &str = "secretstores.local.env";
/// Timeout for probing an address. Loopback connects at once or not at all.
const PROBE_TIMEOUT: Duration = Duration::from_millis(200);
/// The broker setting for how long event ids are remembered, and its default.
const DEDUPLICATION_WINDOW: &str = "deduplicationWindow";
const DEDUPLICATION_WINDOW_DEFAULT: Duration = Duration::from_secs(24 * 60 * 60);

/// Everything that is built from an app's resources.
pub(super) struct Built {
    pub(super) components: Components,
    /// The HTTP endpoints that other apps of the process may call too, if all are in the namespace of the head.
    pub(super) endpoints: Vec<(Head, HttpEndpoint)>,
    /// The inbound policy for calls to the app.
    pub(super) inbound: Option<Inbound>,
    /// Notices for the user, one line each.
    pub(super) notices: Vec<String>,
    /// Warnings about entries that have no effect, or an unexpected one.
    pub(super) issues: Vec<Issue>,
    /// The secrets that the resources refer to.
    pub(super) secrets: Fetched,
    /// What changes in the brokers that are in use.
    pub(super) broker_changes: Vec<retention::BrokerChange>,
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
    let policies =
        Policies::new(resiliencies.collect()).sharing(node.engines.limits(), &app.namespace);
    let mut builder = Builder {
        node,
        app,
        configuration,
        policies: &policies,
        previous: previous.map(|(components, _)| components),
        previous_secrets: previous.map(|(_, secrets)| secrets),
        built: policies.components(&*node.world)?,
        endpoints: Vec::new(),
        notices: loaded.home_folder_notices(app),
        issues: Vec::new(),
        fetched: Fetched::after(previous.map(|(_, secrets)| secrets), &*node.world),
        offers: BTreeMap::new(),
        shards: Vec::new(),
        broker_changes: Vec::new(),
        plugged: None,
        ping: Arc::default(),
    };
    let components = loaded.components(&app.id, &app.namespace);
    let order: Vec<String> = components.iter().map(|found| found.head.name.clone()).collect();
    builder.shards = components.iter().flat_map(|it| sharded::shards_of(it)).collect();
    builder.add_all(&components, &bodies).await?;
    builder.check_shards_apart()?;
    builder.place_actors(&components)?;
    if builder.built.of::<ConfigurationComponent>().is_empty() {
        builder.notices.extend(policies.flagged().map(|(fallback, flag)| format!(
            "the fallback {fallback} ignores its flag {flag}: flags are kept in a configuration store, and there is none"
        )));
    }
    builder.add_pipelines(&components)?;
    builder.notices.extend(ineffective::warnings(&bodies, &loaded.resources, app));
    // Restore the order of the files; components were built in dependency order.
    builder.built.registered.sort_by_key(|one| order.iter().position(|name| *name == one.name));
    for body in bodies {
        match body {
            Body::HttpEndpoint(endpoint) => builder.add_endpoint(endpoint)?,
            Body::Subscription(subscription) => {
                builder.built.subscriptions.push((**subscription).clone())
            }
            Body::WorkflowAccessPolicy(policy) => {
                builder.built.workflow_access.push((**policy).clone());
            }
            Body::Workflow(workflow) => builder.built.workflows.push((**workflow).clone()),
            Body::Other(other) if other.kind != Other::SLO => builder.notices.push(format!(
                "{} {} is left out: this build does not serve that kind",
                other.kind, other.head.name
            )),
            Body::Component(_)
            | Body::Configuration(_)
            | Body::Gateway(_)
            | Body::Other(_)
            | Body::Resiliency(_) => {}
        }
    }
    builder.add_gateway(loaded)?;
    let Builder { built: components, endpoints, notices, issues, fetched, broker_changes, .. } =
        builder;
    let inbound = inbound(&policies, &app.id, node)?;
    Ok(Built { components, endpoints, inbound, notices, issues, secrets: fetched, broker_changes })
}

/// The policy of the calls that reach the app.
fn inbound(policies: &Policies<'_>, app_id: &str, node: &Node) -> Result<Option<Inbound>, Failure> {
    Ok(policies.inbound(app_id)?.map(|effective| {
        let seed = node.world.random();
        let limits = CallerLimits::new(effective.limit, effective.caller_bulkhead, seed);
        let options = CallOptions { limits, ..CallOptions::default() };
        Inbound::new(app_id, CallPolicy::seeded(effective.policy, 1, seed).with(options))
    }))
}

struct Builder<'a> {
    node: &'a Node,
    app: &'a AppSettings,
    configuration: &'a Configuration,
    policies: &'a Policies<'a>,
    previous: Option<&'a Components>,
    previous_secrets: Option<&'a Fetched>,
    built: Components,
    endpoints: Vec<(Head, HttpEndpoint)>,
    notices: Vec<String>,
    issues: Vec<Issue>,
    /// The secrets that settings refer to.
    fetched: Fetched,
    /// By type: the pluggable component that serves it, or the reason why it cannot.
    offers: BTreeMap<String, Result<Offer, String>>,
    /// The components that are shards. None is replaced by the embedded store, to which a move would take real keys.
    shards: Vec<String>,
    broker_changes: Vec<retention::BrokerChange>,
    /// The connection to the pluggable component that serves the component being built.
    plugged: Option<Arc<Link>>,
    /// The ping that the connector of the component being built has offered.
    ping: Arc<OnceLock<Ping>>,
}

impl Builder<'_> {
    async fn add_or_skip(&mut self, component: &Component) -> Result<(), Failure> {
        let (name, kind) = (&component.head.name, &component.type_name);
        // Middleware is built with the pipelines.
        if middleware::TYPES.contains(&kind.as_str()) {
            return Ok(());
        }
        let why = if self.configuration.component_allowed(kind, &component.version) {
            let external = self.node.engines.served_externally();
            let decided = {
                let lookups = Lookups {
                    listens: &listens,
                    was_external: external.knows(name) || self.shards.contains(name),
                    plugged: self.offers.get(kind).map(Result::as_ref),
                };
                backend::decide(component, self.node.settings.components, &lookups)
            };
            match decided {
                Ok((backend, notice)) => {
                    if backend == Backend::External {
                        external.remember(name);
                    }
                    self.notices.extend(notice);
                    match self.add(component, backend).await {
                        Err(failure) if component.ignore_errors == Some(true) => {
                            // The error may have occurred after the component was inserted.
                            self.built.remove(name);
                            format!("as ignoreErrors says: {}", failure.what())
                        }
                        outcome => return outcome,
                    }
                }
                Err(unserved) if unserved.is_fatal(component) => {
                    return Err(unserved.into_failure(component));
                }
                Err(unserved) => unserved.explanation(),
            }
        } else {
            "the configuration denies that type".to_owned()
        };
        self.issues.push(Issue {
            severity: Severity::Warning,
            code: "OUTR-0012",
            origin: component.origin.clone(),
            message: format!("{name} ({kind}) is left out: {why}"),
            remedy: "Calls to it are answered with that reason.".to_owned(),
        });
        self.built.left_out.insert((kind.clone(), name.clone()), why);
        Ok(())
    }

    /// For settings that are probably a mistake, but may be those of a system that works.
    fn warn_or_refuse(
        &mut self,
        component: &Component,
        why: &str,
        remedy: String,
    ) -> Result<(), Failure> {
        if matches!(self.node.settings.strictness, Strictness::Strict) {
            return Err(unusable(component, &why).help(remedy));
        }
        self.issues.push(Issue {
            severity: Severity::Warning,
            code: "OUTR-0015",
            origin: component.origin.clone(),
            message: format!("component {}: {why}", component.head.name),
            remedy,
        });
        Ok(())
    }

    async fn add(&mut self, component: &Component, backend: Backend) -> Result<(), Failure> {
        let values = self.resolve(component)?;
        self.ping = Arc::default();
        self.plugged = match backend {
            Backend::External => {
                let plugged = self.plug(component, &values).await;
                plugged.map_err(|reason| unusable(component, &reason))?
            }
            _ => None,
        };
        let settings = Settings::new(component, &values);
        let served = match backend {
            Backend::External if self.plugged.is_some() => ServedBy::Pluggable,
            Backend::External | Backend::Local => ServedBy::Connector,
            Backend::Engine | Backend::Memory => ServedBy::Embedded,
        };
        self.check_keys(component, &settings, served)?;
        settings.switch(backend::EMBEDDED)?;
        if cached::is_cache(component) {
            let capabilities = self.add_cache(component, &settings)?;
            self.register(
                component,
                &capabilities.iter().map(String::as_str).collect::<Vec<_>>(),
                None,
            );
            return Ok(());
        }
        let is_state = Block::of(&component.type_name) == Some(Block::State);
        // No commit of the key space covers the keys of a sharded store.
        let kept = if sharded::is_sharded(component) { Backend::External } else { backend };
        let outbox = is_state.then(|| self.outbox_topic(component, &settings));
        let outbox = match outbox.transpose()?.flatten() {
            Some(topic) => Some(self.outbox(component, kept, topic)?),
            None => None,
        };
        let capabilities = match Block::of(&component.type_name) {
            Some(Block::State) => self.add_state(component, &settings, kept, outbox)?,
            Some(Block::Pubsub) => self.add_pubsub(component, &settings, backend)?,
            Some(Block::Lock) => self.add_locks(component, &settings, backend)?,
            Some(Block::Configuration) => self.add_configuration(component, &settings, backend)?,
            Some(Block::SecretStores) => self.add_secrets(component, &settings)?,
            Some(Block::Bindings) => self.add_binding(component, &settings, &values)?,
            Some(Block::Crypto) => self.add_crypto(component, &settings)?,
            _ => return Ok(()),
        };
        if is_state {
            let sqlite_file = self.unread_sqlite_file(component, &settings)?;
            Box::pin(self.report_hidden_data(component, sqlite_file)).await?;
            let allows_unencrypted = settings.switch(encryption::ALLOW_UNENCRYPTED)? == Some(true);
            self.guard_encryption(component, allows_unencrypted).await?;
        }
        let addresses = (backend == Backend::External).then(|| {
            let setting = |name: &str| {
                let found = values.iter().find(|(known, _)| known.eq_ignore_ascii_case(name));
                found.map(|(_, value)| value.clone())
            };
            type_catalog::addresses_in(&component.type_name, &setting)
        });
        self.register(component, &capabilities, addresses);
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
        self.issues.extend(issues);
        Ok(())
    }

    /// Lists a loaded component in `metadata`. `addresses` is set for an external component.
    fn register(
        &mut self,
        component: &Component,
        capabilities: &[&str],
        addresses: Option<Vec<HostPort>>,
    ) {
        let (name, kind, version) =
            (&component.head.name, &component.type_name, &component.version);
        if let Some(link) = &self.plugged {
            self.connector_context(component).offer_ping(link, Link::ping);
        }
        let probe = addresses.as_ref().and_then(|addresses| match self.ping.get() {
            Some(ping) => Some(Probe::new(Arc::clone(ping))),
            None => Probe::connecting(addresses.clone()),
        });
        self.built.probes.extend(probe.map(|probe| (name.clone(), probe)));
        self.built.registered.push(Registered {
            name: name.clone(),
            type_name: kind.clone(),
            version: version.clone(),
            capabilities: capabilities.iter().map(|one| (*one).to_owned()).collect(),
            external: addresses.is_some(),
            addresses: addresses.unwrap_or_default(),
        });
    }

    fn resolve(&mut self, component: &Component) -> Result<BTreeMap<String, String>, Failure> {
        self.require_answers(&references::wanted([component], []), &component.origin)?;
        let env = |name: &str| self.env(name);
        let secrets = |store: &str, name: &str, key: &str| self.secret(store, name, key);
        let (mut values, issues) = outrigger_resources::resolve(component, &secrets, &env);
        let uuid = |setting: &str, position: usize| {
            let place = (&component.head.name, setting, position);
            let hash = |seed| BuildHasherDefault::<DefaultHasher>::new().hash_one((seed, place));
            let bytes = self.fetched.uuid_seed.map(|seed| hash(seed).to_ne_bytes()).concat();
            let bytes = bytes.try_into().unwrap_or_default();
            uuid::Builder::from_random_bytes(bytes).into_uuid().to_string()
        };
        let pod = env("POD_NAME");
        let templates = Templates {
            app_id: &self.app.id,
            namespace: &self.app.namespace,
            pod_name: pod.as_deref(),
            uuid: &uuid,
        };
        templates.fill(component, &mut values)?;
        self.report(issues)?;
        Ok(values)
    }

    /// The app's namespace, unless that is the default one.
    fn namespace(&self) -> Option<&str> {
        Some(&*self.app.namespace).filter(|namespace| !matches!(*namespace, "" | "default"))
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

    fn add_state(
        &mut self,
        component: &Component,
        settings: &Settings<'_>,
        backend: Backend,
        mut outbox: Option<Outbox>,
    ) -> Result<Vec<&'static str>, Failure> {
        let name = &component.head.name;
        let encryption = self.encryption(component, settings, backend)?;
        let facts = outrigger_actors::api::StoreFacts {
            is_for_actors: settings.switch("actorStateStore")? == Some(true),
            is_spread: sharded::is_sharded(component) || replicated::is_replicated(component),
            type_name: component.type_name.clone(),
            settings: BuildHasherDefault::<DefaultHasher>::new().hash_one(settings.whole()),
        };
        self.built.insert(name.clone(), Arc::new(facts));
        let durability = durability(component, settings, backend)?;
        let prefix = self.state_prefix(name, settings, backend)?;
        let start = prefix.start(&self.app.id, &self.app.namespace, name);
        let store = match backend {
            _ if sharded::is_sharded(component) => {
                AnyStore::External(self.sharded(name, settings, start)?)
            }
            _ if replicated::is_replicated(component) => {
                AnyStore::External(self.replicated(name, settings, (start, encryption.clone()))?)
            }
            Backend::External => {
                let context = self.connector_context(component);
                let opened = state::open(&component.type_name, settings, &context)?;
                AnyStore::External(opened.ok_or_else(|| no_connector(component))?)
            }
            _ => {
                let space = self.node.engines.space(backend)?.with_durability(durability);
                AnyStore::Embedded(Store::new(space, name.clone()))
            }
        };
        let mut capabilities = match &store {
            AnyStore::External(store) => {
                if outbox.is_some() && !store.can_list() && !store.capabilities().contains(&"ETAG")
                {
                    let why = "the store can neither list keys nor compare etags, so a crash would lose events; use a store with the feature ETAG";
                    return Err(settings.unusable("outboxPublishPubsub", why).into());
                }
                self.start_outbox_publisher(outbox.as_mut(), name, &prefix, (store, &encryption));
                store.capabilities().to_vec()
            }
            AnyStore::Embedded(_) => {
                // Make the weaker guarantee visible among the capabilities.
                let relaxed = (durability == Durability::Relaxed).then_some("RELAXED_DURABILITY");
                STATE_CAPABILITIES.iter().copied().chain(relaxed).collect()
            }
        };
        capabilities.extend(store.can_list().then_some("QUERY_API"));
        capabilities.extend(encryption.primary.is_some().then_some("ENCRYPTED"));
        let outbound =
            self.policies.component(name, ComponentBlock::Statestore, Direction::Outbound)?;
        let state = StateComponent {
            name: name.as_str().into(),
            store,
            encryption,
            prefix,
            outbox,
            ttl_default_seconds: settings.integer("ttlInSeconds", -1..=i64::from(u32::MAX))?,
            outbound: ComponentPolicy::seeded(outbound, self.node.world.random()),
        };
        self.built.insert(name.clone(), Arc::new(state));
        Ok(capabilities)
    }

    /// The key prefix of the state store `name`. A literal one stays as written, since stored keys have it that way.
    fn state_prefix(
        &mut self,
        name: &str,
        settings: &Settings<'_>,
        backend: Backend,
    ) -> Result<KeyPrefix, Issue> {
        let configured = settings.text("keyPrefix");
        let prefix = KeyPrefix::parse(configured)
            .map_err(|_| settings.malformed("keyPrefix", "a prefix without ||"))?;
        let (KeyPrefix::Literal(lower), Some(written)) = (&prefix, configured) else {
            return Ok(prefix);
        };
        if backend == Backend::External && written != lower {
            self.notices.push(format!(
                "{name} has the keyPrefix {written}, and does not see keys that Dapr has saved with it: for those, write {lower}"
            ));
        }
        Ok(KeyPrefix::Literal(written.to_owned()))
    }

    fn add_pubsub(
        &mut self,
        component: &Component,
        settings: &Settings<'_>,
        backend: Backend,
    ) -> Result<Vec<&'static str>, Failure> {
        let name = &component.head.name;
        let names_namespace = |entry: &NamedValue| matches!(&entry.value, ValueSource::Literal(text) if text.contains("{namespace}"));
        if component.metadata.iter().any(names_namespace) {
            self.notices.push(format!(
                "{name} has {{namespace}} in its metadata. Unlike in Dapr, its topics are still shared by all namespaces"
            ));
        }
        let in_flight = settings.integer("maxInFlight", 1..=10_000)?;
        let in_flight = in_flight.and_then(|count| u32::try_from(count).ok());
        let window = settings.text(DEDUPLICATION_WINDOW).map(|text| {
            let wanted = "a time such as 24h or 10m";
            spellings::duration(text).map_err(|_| settings.malformed(DEDUPLICATION_WINDOW, wanted))
        });
        let policy = |direction| self.policies.component(name, ComponentBlock::Pubsub, direction);
        if backend != Backend::Engine && settings.text(claim_check::STORE).is_some() {
            let why = "only topics in the durable embedded store have a claim check";
            return Err(settings.unusable(claim_check::STORE, why).into());
        }
        let group = settings.text("consumerID").unwrap_or(&self.app.id);
        let app = outrigger_server::storage_name(&self.app.namespace, &self.app.id);
        let (broker, in_flight) = match backend {
            Backend::External => {
                let opened = pubsub::open(
                    &component.type_name,
                    settings,
                    &self.connector_context(component),
                )?;
                let opened = opened.ok_or_else(|| no_connector(component))?;
                let in_flight = opened.in_flight(in_flight);
                let whole = format!("{}\n{}", self.app.namespace, settings.whole());
                let world = Arc::clone(&self.node.world);
                let mut broker = External::new(opened, world, &whole).with_group(group);
                if let Ok(space) = self.node.engines.space(Backend::Engine) {
                    // Prefixed with the app id, since other apps may use this name for another system.
                    let name = format!("{}/{name}", self.app.id);
                    broker = broker.with_store_in(space, self.namespace(), &name);
                }
                let broker = broker.or_same(self.node.broker(Some(&self.app.id), name));
                self.keep_copies(&broker, settings)?;
                (broker, in_flight)
            }
            _ => (self.embedded_broker(backend, component, settings, group)?.into(), in_flight),
        };
        let pubsub = PubsubComponent {
            app,
            name: name.as_str().into(),
            scopes: settings.topic_scopes()?,
            streams: retention::topics(settings, "streams")
                .filter(|_| !broker.is_external())
                .collect(),
            broker,
            consumer_group: group.to_owned(),
            outbound: ComponentPolicy::seeded(
                policy(Direction::Outbound)?,
                self.node.world.random(),
            ),
            inbound: policy(Direction::Inbound)?,
            policies: self.policies.names(),
            max_in_flight: in_flight.unwrap_or_default(),
            deduplication_window: window.transpose()?.unwrap_or(DEDUPLICATION_WINDOW_DEFAULT),
        };
        self.built.insert(name.clone(), Arc::new(pubsub));
        Ok(PUBSUB_CAPABILITIES.to_vec())
    }

    fn add_locks(
        &mut self,
        component: &Component,
        settings: &Settings<'_>,
        backend: Backend,
    ) -> Result<Vec<&'static str>, Failure> {
        let name = &component.head.name;
        let prefix = match KeyPrefix::parse(settings.text("keyPrefix")) {
            // Locks have no namespace prefix, so the word is taken literally.
            Ok(KeyPrefix::Namespace) => KeyPrefix::Literal("namespace".to_owned()),
            prefix => prefix.map_err(|error| unusable(component, &error))?,
        };
        let (locks, capabilities) = if backend == Backend::External {
            let opened =
                locks::open(&component.type_name, settings, &self.connector_context(component))?;
            let locks = opened.ok_or_else(|| no_connector(component))?;
            let (capabilities, world) = (locks.capabilities(), Arc::clone(&self.node.world));
            (AnyLocks::External { locks, world }, capabilities)
        } else {
            let locks = Locks::new(self.node.engines.space(backend)?, name);
            (AnyLocks::Embedded(locks), LOCK_CAPABILITIES)
        };
        let locks = LockComponent { name: name.as_str().into(), locks, prefix };
        self.built.insert(name.clone(), Arc::new(locks));
        Ok(capabilities.to_vec())
    }

    fn add_configuration(
        &mut self,
        component: &Component,
        settings: &Settings<'_>,
        backend: Backend,
    ) -> Result<Vec<&'static str>, Failure> {
        let name = &component.head.name;
        let external = match backend {
            Backend::External => {
                let opened = configuration::open(
                    &component.type_name,
                    settings,
                    &self.connector_context(component),
                )?;
                Some(opened.ok_or_else(|| no_connector(component))?)
            }
            _ => None,
        };
        // Feature flags need history and change tracking, so they stay in the embedded store.
        let kept = if external.is_some() { Backend::Engine } else { backend };
        let embedded = ConfigurationStore::new(self.node.engines.space(kept)?, name);
        let flags = Arc::new(Flags::of(&embedded));
        let capabilities =
            external.as_ref().map_or(CONFIGURATION_CAPABILITIES, |store| store.capabilities());
        let store = match external {
            Some(store) => {
                AnyConfiguration::External { store, world: Arc::clone(&self.node.world) }
            }
            None => AnyConfiguration::Embedded(embedded.with_last_known()),
        };
        let configuration = ConfigurationComponent { name: name.as_str().into(), store, flags };
        self.built.insert(name.clone(), Arc::new(configuration));
        Ok(capabilities.to_vec())
    }

    fn add_secrets(
        &mut self,
        component: &Component,
        settings: &Settings<'_>,
    ) -> Result<Vec<&'static str>, Failure> {
        let name = &component.head.name;
        let store = match local_secrets(self.app, &self.node.environment, component, settings)? {
            Some(store) => store,
            None => {
                let kind = &component.type_name;
                let opened = secrets::open(kind, settings, &self.connector_context(component))?;
                opened.ok_or_else(|| no_connector(component))?
            }
        };
        let secrets = SecretComponent { name: name.as_str().into(), store };
        self.built.insert(name.clone(), Arc::new(secrets));
        Ok(Vec::new())
    }
}

impl AppSettings {
    /// Resolves a path in a component: against the app's folder, as in Dapr, else against the component's file.
    fn file_of(&self, component: &Component, path: &str) -> PathBuf {
        let beside = component.origin.file.parent().unwrap_or(Path::new("")).join(path);
        let from_app = self.folder.join(path);
        if !from_app.exists() && beside.exists() { beside } else { from_app }
    }
}

/// Opens a secret store that is a file, or the `environment` of the process; `None` for any other type.
pub(crate) fn local_secrets(
    app: &AppSettings,
    environment: &Environment,
    component: &Component,
    settings: &Settings<'_>,
) -> Result<Option<Arc<dyn SecretStore>>, Failure> {
    Ok(Some(match component.type_name.as_str() {
        ENV_SECRETS => {
            // The default store was not configured by the user, so it must not expose the whole environment.
            let given = |name: &str| !is_default(component) || name.starts_with("APP_");
            let variables = environment.pairs().filter(|(name, _)| given(name));
            // The later value wins, which is the app's own.
            let variables = variables.chain(app.environment.pairs());
            Arc::new(EnvSecrets::new(variables, settings.text("prefix").unwrap_or_default()))
        }
        "secretstores.local.file" => {
            let path = app.file_of(component, settings.required("secretsFile")?);
            let multi_valued = settings.switch("multiValued")?.unwrap_or_default();
            let separator = settings.text("nestedSeparator").unwrap_or(":");
            let opened = FileSecrets::open(&path, separator, multi_valued);
            Arc::new(opened.map_err(|reason| unusable(component, &reason))?)
        }
        _ => return Ok(None),
    }))
}

fn durability(
    component: &Component,
    settings: &Settings<'_>,
    backend: Backend,
) -> Result<Durability, Failure> {
    let name = &component.head.name;
    let refused = |what: String, help: &str| {
        let what = format!("component {name} asks for {what}");
        Err(Failure::new("OUTR-0015", Exit::Usage, what).at(&component.origin).help(help))
    };
    let durability = match settings.text("durability").map(str::to_ascii_lowercase).as_deref() {
        Some(_) if backend == Backend::Memory => {
            let kind = &component.type_name;
            return refused(
                format!("a durability, but a store of type {kind} keeps nothing"),
                "remove the entry, or choose a type that persists data, such as state.outrigger",
            );
        }
        None | Some("flush") => Durability::Flush,
        Some("relaxed") => Durability::Relaxed,
        Some(_) => {
            let wanted = "flush (on disk before a write is answered) or relaxed";
            return Err(settings.malformed("durability", wanted).into());
        }
    };
    Ok(durability)
}

fn no_connector(component: &Component) -> Failure {
    let kind = &component.type_name;
    Failure::internal(format!("there is no connector for the type {kind}"))
}

fn unusable(component: &Component, reason: &dyn std::fmt::Display) -> Failure {
    let what = format!("component {} cannot be used", component.head.name);
    Failure::new("OUTR-0015", Exit::Usage, what).at(&component.origin).why(reason)
}

fn listens(address: &HostPort) -> bool {
    let candidates = (address.host.as_str(), address.port).to_socket_addrs().into_iter().flatten();
    candidates.into_iter().any(|at| TcpStream::connect_timeout(&at, PROBE_TIMEOUT).is_ok())
}
