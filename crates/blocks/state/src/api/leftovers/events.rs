//! Events that no outbox of this runtime would publish.

use crate::{
    AnyStore, ExternalStore, GetError,
    api::{
        StateComponent,
        outbox_publisher::{has_heartbeats, oldest_records, place_of, stop_counting},
        queues::{publishers, relays},
    },
    tables::OPEN_OUTBOXES,
};
use futures_util::future::join_all;
use outrigger_events::{Relay, api::PubsubComponent};
use outrigger_kernel::{Deadline, Wall, within};
use outrigger_keyspace::{Level, Space, StoreFault};
use outrigger_server::{Adopts, Components, Host, Leftover, Waits};
use outrigger_work::Scan;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

pub(super) const CONTENT: &str = "events of an outbox";

/// The name and the place of an outbox in an external store.
type Address = (String, String);

pub(super) async fn embedded(
    space: &Space,
    host: &Host,
    components: &Components,
) -> Result<Vec<Leftover>, StoreFault> {
    let mut waiting = Relay::waiting(space, &host.namespace, &host.app_id).await?;
    waiting.retain(|store, _| {
        let name = Relay::broker_name(&host.namespace, store);
        !relays(components).any(|(_, relay)| relay.name() == name && relay.is_in(space))
    });
    let leftover = |(name, waits)| {
        leftover(
            components,
            Adopts { name, is_embedded: true },
            "a state store that has an outbox",
            waits,
        )
    };
    Ok(waiting.into_iter().map(leftover).collect())
}

/// Searching a store may mean reading all its keys, so only those are searched that have an outbox, or are known to have had one.
pub(super) async fn external(
    space: &Space,
    host: &Host,
    components: &Components,
    deadline: Deadline,
) -> Result<Vec<Leftover>, StoreFault> {
    let topics = unserved_outboxes(space, host, components).await?;
    let mut found =
        BTreeMap::from_iter(topics.keys().map(|address| (address.clone(), Waits::Perhaps)));
    let mut stores = searchable(components);
    stores.retain(|place, _| {
        topics.keys().any(|(_, known)| known == place)
            || publishers(components).any(|(_, it)| it.place() == *place)
    });
    let searches = Vec::from_iter(
        stores
            .values()
            .map(|store| within(&*host.world, deadline, search(&**store, host, components))),
    );
    for ((place, store), result) in stores.iter().zip(join_all(searches).await) {
        let Ok(Ok((oldest, is_whole))) = result else { continue };
        if is_whole {
            found.retain(|(_, known), _| known != place);
        }
        for (name, time) in oldest {
            let is_served = within(&*host.world, deadline, has_heartbeats(&**store, host, &name))
                .await
                .unwrap_or(false);
            found.insert(
                (name, place.clone()),
                if is_served { Waits::Elsewhere } else { Waits::Since(time) },
            );
        }
    }
    for address in topics.keys() {
        // The app has to run to drain the events that were found, or to repeat a search that has failed.
        let needs_app = match found.get(address) {
            Some(Waits::Since(_) | Waits::Elsewhere) => true,
            Some(Waits::Perhaps) => stores.contains_key(&address.1),
            _ => false,
        };
        if !needs_app {
            let (name, place) = address.clone();
            stop_counting(space, &(host.storage_name(), name, place), deadline).await;
        }
    }
    let leftover = |(address, waits): (Address, _)| {
        let topic = topics.get(&address).map_or("their topic", String::as_str);
        let (name, place) = address;
        let heir =
            format!("a state store that has an outbox for {topic} and directly uses {place}");
        leftover(components, Adopts { name, is_embedded: false }, &heir, waits)
    };
    Ok(found.into_iter().map(leftover).collect())
}

/// The external stores that can list their keys, by their places. A shard may have had an outbox before it became one.
pub(super) fn searchable(components: &Components) -> BTreeMap<String, Arc<dyn ExternalStore>> {
    let mut stores =
        Vec::from_iter(components.of::<StateComponent>().values().map(|it| it.store.clone()));
    let mut found = BTreeMap::new();
    while let Some(store) = stores.pop() {
        if let AnyStore::External(store) = store
            && store.can_list()
        {
            stores.extend(store.shards().into_iter().flat_map(|shards| shards.stores()));
            // Without a place it cannot be told from other stores.
            if store.location().is_some() || store.shards().is_some() {
                found.insert(place_of(&*store), store);
            }
        }
    }
    found
}

/// The names whose records in `store` nobody here publishes, and whether all of the store was searched.
async fn search(
    store: &dyn ExternalStore,
    host: &Host,
    components: &Components,
) -> Result<(Vec<(String, Wall)>, bool), GetError> {
    let lost = match store.shards() {
        Some(shards) => shards.unreachable().await,
        None => BTreeSet::new(),
    };
    let mut left = Vec::new();
    let (oldest, is_all) = oldest_records(store, &lost, &host.namespace, &host.app_id).await?;
    'names: for (name, (time, key)) in oldest {
        let namesakes =
            Vec::from_iter(publishers(components).map(|(_, it)| it).filter(|it| it.name() == name));
        for publisher in namesakes {
            // Two addresses may lead to one store.
            if publisher.place() == place_of(store) || publisher.has_record(&key).await? {
                continue 'names;
            }
        }
        left.push((name, time));
    }
    Ok((left, is_all && lost.is_empty()))
}

/// The outboxes that have not ended empty and that no component has now, with their topics.
async fn unserved_outboxes(
    space: &Space,
    host: &Host,
    components: &Components,
) -> Result<BTreeMap<Address, String>, StoreFault> {
    let snapshot = space.snapshot(Level::Linearizable).await?;
    let mut rows =
        Scan::new(&*snapshot, &OPEN_OUTBOXES, OPEN_OUTBOXES.range(&(host.storage_name(),)));
    let mut unserved = BTreeMap::new();
    while let Some(row) = rows.next().await? {
        let (_, name, place) = row.key;
        if !publishers(components).any(|(_, it)| it.name() == name && it.place() == place) {
            unserved.insert((name, place), row.value.topic);
        }
    }
    Ok(unserved)
}

fn leftover(components: &Components, former: Adopts, heir: &str, waits: Waits) -> Leftover {
    let queue_of =
        |store: &str| components.of::<Adopts>().get(store).map_or(store, |it| &it.name).to_owned();
    let stores = components.of::<StateComponent>().values();
    let outboxes =
        stores.filter(|it| queue_of(&it.name) == former.name).filter_map(|it| it.outbox.as_ref());
    let missing = outboxes
        .map(|it| &it.pubsub)
        .find(|name| !components.of::<PubsubComponent>().contains_key(*name));
    let (remedy, waits) = match missing {
        // Its transactions fail meanwhile, so nothing overtakes the events.
        Some(broker) => (format!("give the app the broker {broker}"), Waits::Patiently),
        None => (former.advice(heir), waits),
    };
    Leftover { name: former.name, content: CONTENT, remedy, waits }
}
