//! [`Record`]: what matters about one component when it changes. [`Setup`]: the records of an app.
//!
//! A setup is made from the documents before anything is built, and completed once the components exist.

use outrigger_events::api::PubsubComponent;
use outrigger_keyspace::Space;
use outrigger_resources::{Body, Component, ValueSource, saga::WorkflowResource};
use outrigger_server::{
    Adopts, Components,
    queues::{OpenQueue, Place, Queue},
};
use outrigger_state::api::{StateComponent, factory::actor_store};
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

const RABBITMQ_BROKER: &str = "pubsub.rabbitmq";
const RABBITMQ_BINDING: &str = "bindings.rabbitmq";

/// The entries that define a queue of RabbitMQ. The server cannot change a queue: a reader with another definition would stop, and
/// a queue that ends with its last consumer would be deleted with its messages.
const FIXED_IN_BROKER: &[&str] = &[
    "deletedWhenUnused",
    "durable",
    "enableDeadLetter",
    "exchangeKind",
    "maxLen",
    "maxLenBytes",
    "queueType",
];
const FIXED_IN_BINDING: &[&str] =
    &["deleteWhenUnused", "durable", "exclusive", "maxPriority", "quorum", "ttl", "ttlInSeconds"];
const FIXED_IN_SUBSCRIPTION: &[&str] =
    &["maxLen", "maxLenBytes", "maxPriority", "queueType", "singleActiveConsumer"];

/// One component of an app. Its name is its id. The [ledger](crate::ledger) stores it as JSON.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Record {
    /// Its type, such as `state.redis`.
    #[serde(rename = "type")]
    pub type_name: String,
    /// Where its data is; `None` until it has been built.
    pub place: Option<Place>,
    /// The queues that it owns.
    pub queues: Vec<Queue>,
    /// Whether it is a default component, which no document declares.
    pub is_default: bool,
    /// Its outbox, if that cannot publish.
    pub idle_outbox: Option<IdleOutbox>,
    /// The values of the entries that its server cannot change while it is connected, by a description of each entry.
    pub fixed: BTreeMap<String, Option<String>>,
}

/// An outbox whose broker the app lacks. Its transactions fail, so nothing overtakes the events that it has.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct IdleOutbox {
    /// The name of the queue that it would have.
    pub name: String,
    /// The name of that broker.
    pub broker: String,
}

/// The components of an app.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Setup {
    /// The records, by the names of their components.
    pub records: BTreeMap<String, Record>,
    /// The names of the components that exist, but that the app does not get.
    pub withdrawn: BTreeSet<String>,
    /// The names that those components adopt.
    pub withdrawn_adoptions: BTreeSet<String>,
    /// The names of the default components that a declared one has replaced at some time.
    pub replaced_defaults: BTreeSet<String>,
    /// The name of the store of its actors.
    pub actor_store: Option<String>,
    /// Its sagas and workflows. The ledger does not store them.
    pub workflows: Vec<WorkflowResource>,
}

impl outrigger_server::Component for Setup {}

/// The documents from which the components of an app are built.
#[derive(Debug, Default)]
pub struct Documents<'a> {
    /// Those that apply to the app, with the default components.
    pub applying: Vec<&'a Body>,
    /// The names of the default components.
    pub defaults: Vec<&'a str>,
    /// All declared components, also those for other apps.
    pub declared: Vec<&'a Component>,
}

impl Setup {
    /// As much of a setup as `documents` tell.
    #[must_use]
    pub fn of_documents(documents: &Documents<'_>) -> Self {
        let mut records = BTreeMap::new();
        for body in &documents.applying {
            let Body::Component(component) = body else { continue };
            let name = &component.head.name;
            let record = Record {
                type_name: component.type_name.clone(),
                is_default: documents.defaults.contains(&name.as_str()),
                fixed: fixed_entries(component, documents),
                ..Record::default()
            };
            records.insert(name.clone(), record);
        }
        Self { records, ..Self::default() }
    }

    /// Puts the setup of `components` among them. They were built from `documents`, in a runtime whose own store is `space`.
    pub fn attach(components: &mut Components, documents: &Documents<'_>, space: Option<&Space>) {
        let mut declared = Self::of_documents(documents).records;
        let mut setup = Self { workflows: components.workflows.clone(), ..Self::default() };
        for built in &components.registered {
            let mut record = declared.remove(&built.name).unwrap_or_default();
            let state = components.of::<StateComponent>().get(&built.name);
            record.place = Some(match state {
                Some(state) => state.store.place(space),
                None if built.external => Place::External(None),
                None => Place::Embedded,
            });
            record.idle_outbox = state.and_then(|state| idle_outbox(state, components));
            if !built.external && built.type_name == RABBITMQ_BROKER {
                // The embedded store stands in for it.
                record.fixed.clear();
            }
            setup.records.insert(built.name.clone(), record);
        }

        for component in &documents.declared {
            if !setup.records.contains_key(&component.head.name) {
                setup.withdrawn.insert(component.head.name.clone());
                setup
                    .withdrawn_adoptions
                    .extend(Adopts::written_in(component).map(|adopts| adopts.name));
            }
        }

        let of_actors = actor_store::among(components);
        setup.actor_store = setup.records.contains_key(of_actors).then(|| of_actors.to_owned());
        components.insert(String::new(), Arc::new(setup));
    }

    /// The setup that was [attached](Self::attach) to `components`. It has no queues, since some of those depend on the store.
    #[must_use]
    pub fn of(components: &Components) -> Self {
        let attached = components.of::<Self>().values().next();
        attached.map(|setup| Self::clone(setup)).unwrap_or_default()
    }

    /// The same with `queues` in the records of their components.
    pub(crate) fn with_queues(mut self, queues: &[OpenQueue]) -> Self {
        for open in queues {
            let record = self.records.entry(open.component.clone()).or_default();
            record.queues.push(open.queue.clone());
        }
        self
    }

    /// The name of the component that passes on the work of `queue`.
    pub(crate) fn owner_of(&self, queue: &Queue) -> Option<&str> {
        let mut records = self.records.iter();
        let owner = records.find(|(_, record)| record.queues.iter().any(|own| own.serves(queue)));
        owner.map(|(name, _)| name.as_str())
    }
}

fn idle_outbox(state: &StateComponent, components: &Components) -> Option<IdleOutbox> {
    let broker = &state.outbox.as_ref()?.pubsub;
    if components.of::<PubsubComponent>().contains_key(broker) {
        return None;
    }
    let adopts = components.of::<Adopts>().get(&*state.name);
    let name = adopts.map_or(&*state.name, |former| &former.name);
    Some(IdleOutbox { name: name.to_owned(), broker: broker.clone() })
}

fn fixed_entries(
    component: &Component,
    documents: &Documents<'_>,
) -> BTreeMap<String, Option<String>> {
    let name = &component.head.name;
    let mut fixed = BTreeMap::new();
    let keys = match component.type_name.as_str() {
        RABBITMQ_BROKER => FIXED_IN_BROKER,
        RABBITMQ_BINDING => FIXED_IN_BINDING,
        _ => return fixed,
    };
    for key in keys {
        let entry = component.metadata.iter().rfind(|entry| entry.name.eq_ignore_ascii_case(key));
        fixed.insert(format!("{key} of {name}"), entry.map(|entry| as_written(&entry.value)));
    }

    for body in &documents.applying {
        let Body::Subscription(subscription) = body else { continue };
        if subscription.pubsub_name != *name {
            continue;
        }
        for key in FIXED_IN_SUBSCRIPTION {
            let entry =
                subscription.metadata.iter().find(|(name, _)| name.eq_ignore_ascii_case(key));
            let place = format!("{key} of the subscription to {} on {name}", subscription.topic);
            fixed.insert(place, entry.map(|(_, value)| value.clone()));
        }
    }
    fixed
}

/// A reference is not resolved, so that no secret is stored.
fn as_written(value: &ValueSource) -> String {
    match value {
        ValueSource::Literal(text) => text.clone(),
        ValueSource::Secret { name, key } => format!("the key {key} of the secret {name}"),
        ValueSource::Env(variable) => format!("the variable {variable}"),
    }
}
