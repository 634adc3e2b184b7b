//! Builds brokers from their documents.

mod retention;
mod topic_limits;
mod unconnected;

use super::{
    PUBSUB_CAPABILITIES, PubsubComponent,
    component::ALLOWED_CONSUMER_IDS,
    leftovers,
    protections::{STORE_PROTECTIONS, StoresProtections},
    subscriber_wait,
};
use crate::{AnyBroker, Broker, External, ExternalBroker, external::prefixed::PrefixedTopics};
use outrigger_command::failure::Failure;
use outrigger_resources::{
    Component, ComponentBlock, Direction, Issue, NamedValue, Settings, ValueSource, spellings,
};
use outrigger_server::{
    factory::{Assembly, Backend, Factory, Spec, owned},
    placement::Isolation,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

/// The setting that names where large payloads are kept.
pub const CLAIM_CHECK_STORE: &str = "claimCheckStore";
/// The broker setting for how long event ids are remembered, and its default.
const DEDUPLICATION_WINDOW: &str = "deduplicationWindow";
const DEDUPLICATION_WINDOW_DEFAULT: Duration = Duration::from_secs(24 * 60 * 60);

/// The embedded brokers of a process. There is one for each name, so that all apps share its dispatchers.
pub trait Brokers: Send + Sync {
    /// The broker called `name`.
    ///
    /// # Errors
    /// If its store could not be opened.
    fn open(&self, backend: Backend, name: &str) -> Result<Arc<Broker>, Failure>;

    /// Whether it has been opened before.
    fn is_open(&self, backend: Backend, name: &str) -> bool;
}

pub(crate) struct PubsubFactory;

impl Factory for PubsubFactory {
    fn types(&self) -> &'static [&'static str] {
        &["pubsub.*"]
    }

    fn check(&self, _: &Component, settings: &Settings<'_>, is_external: bool) -> Vec<Issue> {
        let mut issues = retention::issues(settings, is_external);
        issues.extend(topic_limits::read(settings, is_external).err());
        issues.extend(subscriber_wait::delay(settings).err());
        issues
    }

    fn prepare_for_plugin(&self, settings: &mut BTreeMap<String, String>, app_id: &str) {
        // A change of these entries must not reconnect the component, which MQTT would refuse.
        for own in [subscriber_wait::WAIT_FOR_SUBSCRIBERS, ALLOWED_CONSUMER_IDS] {
            settings.retain(|name, _| !name.eq_ignore_ascii_case(own));
        }
        // As in Dapr, the consumer group defaults to the app id.
        let group = settings.entry("consumerID".to_owned()).or_default();
        if group.trim().is_empty() {
            app_id.clone_into(group);
        }
    }

    fn build(&self, assembly: &mut Assembly<'_>, spec: &Spec<'_>) -> Result<Vec<String>, Failure> {
        let Spec { name, backend, ref settings, .. } = *spec;
        let in_flight = settings.integer("maxInFlight", 1..=10_000)?;
        let in_flight = in_flight.and_then(|count| u32::try_from(count).ok());
        let window = settings.text(DEDUPLICATION_WINDOW).map(|text| {
            let wanted = "a time such as 24h or 10m";
            spellings::duration(text).map_err(|_| settings.malformed(DEDUPLICATION_WINDOW, wanted))
        });
        if backend != Backend::Engine && settings.text(CLAIM_CHECK_STORE).is_some() {
            let why = "only topics in the durable embedded store have a claim check";
            return Err(settings.unusable(CLAIM_CHECK_STORE, why).into());
        }

        let limits = topic_limits::read(settings, backend == Backend::External)?;
        let group = settings.text("consumerID").unwrap_or(assembly.app_id);
        let mut streams = BTreeSet::new();
        let (in_flight, broker) = if backend == Backend::External {
            let opened = connect(assembly, spec)?;
            let has_default = in_flight.is_none() && opened.default_in_flight().is_some();
            let named = if has_default { None } else { opened.in_flight(in_flight) };
            (named, external_broker(assembly, spec, opened, group)?)
        } else {
            note_sharing(assembly, spec)?;
            streams.extend(retention::names(settings, "streams"));
            let broker = retention::embedded_broker(assembly, spec, group)?;
            topic_limits::set_on_use(assembly, &broker, limits);
            (in_flight, broker.into())
        };

        let pubsub = PubsubComponent {
            app: assembly.storage_name(),
            name: name.into(),
            scopes: settings.topic_scopes()?,
            streams,
            broker,
            consumer_group: group.to_owned(),
            allowed_consumer_ids: retention::names(settings, ALLOWED_CONSUMER_IDS).collect(),
            outbound: assembly.policy(name, ComponentBlock::Pubsub, Direction::Outbound)?,
            inbound: assembly.runtime.policy(name, ComponentBlock::Pubsub, Direction::Inbound)?,
            policies: assembly.built.resiliencies.clone(),
            max_in_flight: in_flight.unwrap_or_default(),
            deduplication_window: window.transpose()?.unwrap_or(DEDUPLICATION_WINDOW_DEFAULT),
        };
        assembly.built.insert(name.to_owned(), Arc::new(pubsub));
        leftovers::add_adoption(assembly, spec)?;
        Ok(owned(PUBSUB_CAPABILITIES))
    }
}

/// As in Dapr, `{namespace}` in any entry asks for topics of the namespace's own.
fn names_namespace(spec: &Spec<'_>) -> bool {
    spec.component.metadata.iter().any(|entry| has_placeholder(entry, "{namespace}"))
}

fn connect(
    assembly: &mut Assembly<'_>,
    spec: &Spec<'_>,
) -> Result<Arc<dyn ExternalBroker>, Failure> {
    let broker: Arc<dyn ExternalBroker> =
        if assembly.is_dry_run { Arc::new(unconnected::Unconnected) } else { spec.connect()? };
    let Some(scoping) = assembly.add_scoping(spec, "topics", names_namespace(spec))? else {
        return Ok(broker);
    };
    Ok(Arc::new(PrefixedTopics { broker, prefix: assembly.namespace.to_owned(), scoping }))
}

/// Reads what an embedded broker is to keep from other apps, and says where it does not.
fn note_sharing(assembly: &mut Assembly<'_>, spec: &Spec<'_>) -> Result<(), Failure> {
    let name = spec.name;
    let is_shared = assembly.isolation() == Isolation::Shared;
    if is_shared && names_namespace(spec) {
        let warning = format!(
            "{name} has {{namespace}} in its metadata, but its topics are shared by all namespaces until `outrigger namespace create`"
        );
        assembly.warnings.push((outrigger_server::placement::Placement::NEEDED, warning));
    }

    match spec.settings.switch(STORE_PROTECTIONS)? {
        Some(stores) => assembly.built.insert(name.to_owned(), Arc::new(StoresProtections(stores))),
        None if is_shared
            && spec.backend == Backend::Engine
            && spec.settings.text("protectedTopics").is_some() =>
        {
            assembly.notices.push(format!("the protectedTopics of {name} bind only the apps that have this file. With {STORE_PROTECTIONS}: true they bind all apps"));
        }
        None => {}
    }
    Ok(())
}

fn external_broker(
    assembly: &mut Assembly<'_>,
    spec: &Spec<'_>,
    opened: Arc<dyn ExternalBroker>,
    group: &str,
) -> Result<AnyBroker, Failure> {
    let whole = format!("{}\n{}", assembly.namespace, spec.settings.whole());
    let gate = subscriber_wait::gate(&*opened, subscriber_wait::delay(&spec.settings)?);
    let mut broker =
        External::new(opened, assembly.world(), &whole).with_group(group).with_gate(gate);
    if let Ok(space) = assembly.runtime.space(Backend::Engine) {
        // Prefixed with the app id, since other apps may use this name for another system.
        let name = format!("{}/{}", assembly.app_id, spec.name);
        broker = broker.with_store_in(space, assembly.own_namespace(), &name);
    }

    let running = assembly.runtime.running().and_then(|components| {
        Some(components.of::<PubsubComponent>().get(spec.name)?.broker.clone())
    });
    let broker = broker.or_same(running);
    retention::keep_copies(assembly, &broker, &spec.settings)?;
    Ok(broker)
}

fn has_placeholder(entry: &NamedValue, placeholder: &str) -> bool {
    matches!(&entry.value, ValueSource::Literal(text) if text.contains(placeholder))
}
