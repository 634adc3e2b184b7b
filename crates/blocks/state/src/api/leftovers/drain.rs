//! Publishes the events of an outbox that no runtime has any more, as after a rolling rename during an outage of the broker.
//!
//! Each outbox records its destination. So any runtime of the app can drain it that still has that broker, and the database with the events.

use crate::{
    AnyStore,
    api::{
        OutboxPublisher, StateComponent,
        outbox_cipher::OutboxCipher,
        outbox_publisher::place_of,
        queues::{publishers, queue_of_relay, relays},
    },
    tables::{DESTINATIONS, Destination},
};
use outrigger_events::{
    AnyBroker, Relay,
    api::{PubsubComponent, factory::Brokers},
};
use outrigger_kernel::{AppName, Deadline, Wall, World, within};
use outrigger_keyspace::{Level, Record, Space, StoreFault, Write};
use outrigger_server::{Component, Components, Host, factory::Backend};
use outrigger_work::{Row, Scan, until_done};
use std::{fmt, sync::Arc, time::Duration};

/// The place of an outbox in the runtime's own store.
const EMBEDDED: &str = "";
/// How long one attempt lasts. What is left then is found by the next search.
const ATTEMPT: Duration = Duration::from_secs(60);
const CHECK_INTERVAL: Duration = Duration::from_secs(2);
const EVER: Wall = Wall(u64::MAX);

/// Opens the brokers in which the events of embedded outboxes wait.
pub(crate) struct RelayBrokers(pub(crate) Arc<dyn Brokers>);

impl Component for RelayBrokers {}

impl fmt::Debug for RelayBrokers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("RelayBrokers")
    }
}

/// The name and the place of each outbox, after the name of its component.
fn outboxes<'a>(
    space: &Space,
    host: &Host,
    components: &'a Components,
) -> Vec<(&'a String, String, String)> {
    let app = AppName::new(&host.namespace, &host.app_id);
    let embedded = relays(components).filter(|(_, relay)| relay.is_in(space));
    let embedded = embedded.map(|(component, relay)| {
        (component, queue_of_relay(relay, app, Some(space)).name, EMBEDDED.to_owned())
    });
    embedded
        .chain(publishers(components).map(|(component, publisher)| {
            (component, publisher.name().to_owned(), publisher.place())
        }))
        .collect()
}

/// Stores the destinations of the outboxes of `components`, in the background.
pub(crate) fn record_destinations(space: &Space, host: &Host, components: &Components) {
    let write = |(component, name, place): (&String, _, _)| {
        let outbox = components.of::<StateComponent>().get(component)?.outbox.as_ref()?;
        let value = Destination { pubsub: outbox.pubsub.clone(), topic: outbox.topic.clone() }
            .encode_record();
        Some(Write::Put {
            key: DESTINATIONS.key(&(host.storage_name(), name, place)),
            value,
            expires_at: None,
        })
    };

    let writes = Vec::from_iter(outboxes(space, host, components).into_iter().filter_map(write));
    if !writes.is_empty() {
        let space = space.clone();
        let recording = async move {
            until_done(&**space.world(), "outbox registry", || space.write(writes.clone())).await;
        };
        drop(host.world.spawn("outbox destinations", Box::pin(recording)));
    }
}

/// Makes one attempt at the outboxes of this `name` that `components` do not have.
pub(crate) async fn drain(
    space: &Space,
    host: &Host,
    components: &Components,
    name: &str,
) -> Result<(), StoreFault> {
    space.until_released().await;
    let range = DESTINATIONS.range(&(host.storage_name(), name.to_owned()));
    let rows = Scan::new(&*space.snapshot(Level::Linearizable).await?, &DESTINATIONS, range)
        .rows()
        .await?;
    let own = outboxes(space, host, components);
    for Row { key: (.., place), value: destination, .. } in rows {
        let Some(broker) = broker_of(&destination, components) else { continue };
        if own.iter().any(|(_, own_name, own_place)| own_name == name && *own_place == place) {
            continue;
        }

        if place == EMBEDDED {
            if let Some(relay) = relay(host, components, name, broker, &destination.topic) {
                attempt(&*host.world, || relay.has_messages_from(EVER)).await;
            }
        } else if let Some(publisher) =
            publisher(host, components, (name, &place), broker, destination.topic)
        {
            attempt(&*host.world, || publisher.has_records_from(EVER)).await;
            publisher.close().await;
        }
    }
    Ok(())
}

async fn attempt<E, F: Future<Output = Result<bool, E>>>(
    world: &dyn World,
    has_events: impl Fn() -> F,
) {
    let draining = async {
        while has_events().await.unwrap_or(true) {
            world.sleep(CHECK_INTERVAL).await;
        }
    };
    within(world, Deadline::after(world, ATTEMPT), draining).await.unwrap_or_default();
}

/// The broker of that name, unless it would lose the events.
fn broker_of(destination: &Destination, components: &Components) -> Option<AnyBroker> {
    let name = &destination.pubsub;
    components
        .registered
        .iter()
        .find(|built| built.name == *name && built.type_name != "pubsub.in-memory")?;
    Some(components.of::<PubsubComponent>().get(name)?.broker.clone())
}

fn relay(
    host: &Host,
    components: &Components,
    name: &str,
    to: AnyBroker,
    topic: &str,
) -> Option<Relay> {
    let RelayBrokers(brokers) = &**components.of::<RelayBrokers>().values().next()?;
    let here = brokers.open(Backend::Engine, &Relay::broker_name(&host.namespace, name)).ok()?;
    let store = likeliest(components.of::<StateComponent>().values(), topic);
    let cipher = store.map(|store| {
        Arc::new(OutboxCipher { keys: store.encryption.clone(), encrypts: false }) as _
    });
    Relay::start_with_cipher(here, (&host.app_id, topic), to, cipher).ok()
}

fn publisher(
    host: &Host,
    components: &Components,
    (name, place): (&str, &str),
    to: AnyBroker,
    topic: String,
) -> Option<OutboxPublisher> {
    let is_there = |component: &&Arc<StateComponent>| matches!(&component.store, AnyStore::External(store) if place_of(&**store) == place);
    let component = likeliest(components.of::<StateComponent>().values().filter(is_there), &topic)?;
    let AnyStore::External(store) = &component.store else { return None };
    Some(OutboxPublisher::start(
        (Arc::clone(store), component.encryption.clone()),
        (to, topic),
        (&host.namespace, &host.app_id, name),
        &component.prefix,
        Arc::clone(&host.world),
    ))
}

/// The store that most likely has the keys of the events. With other keys, encrypted events stay where they are.
fn likeliest<'a>(
    stores: impl Iterator<Item = &'a Arc<StateComponent>>,
    topic: &str,
) -> Option<&'a Arc<StateComponent>> {
    stores.max_by_key(|store| {
        (
            store.outbox.as_ref().is_some_and(|outbox| outbox.topic == topic),
            store.encryption.primary.is_some(),
        )
    })
}
