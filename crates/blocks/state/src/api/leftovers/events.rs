//! Events that no outbox of the app would publish.

use crate::{
    AnyStore, ExternalStore, GetError,
    api::{
        StateComponent,
        outbox_publisher::{has_heartbeats, oldest_records, place_of, stop_counting},
        queues::{external_outbox, publishers},
    },
    tables::{OPEN_OUTBOXES, OpenOutbox},
};
use futures_util::future::join_all;
use outrigger_events::Relay;
use outrigger_kernel::{Deadline, StorageName, Wall, within};
use outrigger_keyspace::{Level, StoreFault};
use outrigger_server::{
    Adopts, Components,
    queues::{Backlog, Content, Place, Queue, Work},
    roles::Search,
};
use outrigger_work::Scan;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

/// The name and the place of an outbox in an external store.
type Address = (String, String);

pub(super) async fn embedded(search: Search<'_>) -> Result<Vec<Backlog>, StoreFault> {
    let waiting = Relay::waiting(search.space, search.app.namespace(), search.app.id()).await?;
    let mut found = Vec::new();
    for (name, work) in waiting {
        let queue = Queue { name: name.clone(), content: Content::Outbox(Place::Embedded) };
        if !search.is_served(&queue) {
            let remedy =
                Adopts { name, is_embedded: true }.advice("a state store that has an outbox");
            found.push(Backlog { queue, work, remedy });
        }
    }
    Ok(found)
}

/// Searching a store may mean reading all its keys, so only those are searched that have an outbox, or are known to have had one.
pub(super) async fn external(search: Search<'_>) -> Result<Vec<Backlog>, StoreFault> {
    let Search { space, app, components, timeout, .. } = search;
    let world = &**space.world();
    let registered = unserved_outboxes(search).await?;
    let mut stores = searchable(components);
    stores.retain(|place, _| {
        // The first read of a database can create its tables, so only an app that runs reads one that may be new.
        registered.keys().any(|(_, known)| known == place)
            || search.host.is_some()
                && publishers(components).any(|(_, publisher)| publisher.place() == *place)
    });

    // This is what is known without a search.
    let mut found = BTreeMap::new();
    for (address, row) in &registered {
        let needs_former_component = row
            .attended_until_ms
            .is_some_and(|end| end > space.now().0 || !stores.contains_key(&address.1));
        let work = if needs_former_component { Work::Unseen } else { Work::Unreachable };
        found.insert(address.clone(), work);
    }

    let deadline = Deadline::after(world, timeout);
    let searches = Vec::from_iter(
        stores.values().map(|store| within(world, deadline, unpublished(&**store, search))),
    );
    for ((place, store), result) in stores.iter().zip(join_all(searches).await) {
        let Ok(Ok((oldest, is_whole))) = result else { continue };
        if is_whole {
            found.retain(|(_, known), _| known != place);
        }
        for (name, time) in oldest {
            let asking = has_heartbeats(&**store, world, app, &name);
            let is_attended = within(world, deadline, asking).await.unwrap_or(false);
            let work = if is_attended { Work::Attended } else { Work::Due(time) };
            found.insert((name, place.clone()), work);
        }
    }

    if search.host.is_some() {
        for address in registered.keys() {
            // The app has to run to drain the events that were found, or to repeat a search that has failed.
            if !found.contains_key(address) || !stores.contains_key(&address.1) {
                let (name, place) = address.clone();
                stop_counting(space, &(app.into(), name, place), deadline).await;
            }
        }
    }

    let backlog = |(address, work): (Address, _)| {
        let topic = registered.get(&address).map_or("their topic", |row| &row.topic);
        let (name, place) = address;
        let heir =
            format!("a state store that has an outbox for {topic} and directly uses {place}");
        let queue = external_outbox(&name, &place);
        Backlog { queue, work, remedy: Adopts { name, is_embedded: false }.advice(&heir) }
    };
    Ok(found.into_iter().map(backlog).collect())
}

/// The external stores that can list their keys, by their places. A shard may have had an outbox before it became one.
fn searchable(components: &Components) -> BTreeMap<String, Arc<dyn ExternalStore>> {
    let mut stores = Vec::from_iter(
        components.of::<StateComponent>().values().map(|component| component.store.clone()),
    );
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

/// The names whose records in `store` no component publishes, and whether all of the store was searched.
async fn unpublished(
    store: &dyn ExternalStore,
    search: Search<'_>,
) -> Result<(Vec<(String, Wall)>, bool), GetError> {
    let Search { app, components, .. } = search;
    let lost = match store.shards() {
        Some(shards) => shards.unreachable().await,
        None => BTreeSet::new(),
    };
    let mut left = Vec::new();
    let (oldest, is_all) = oldest_records(store, &lost, app.namespace(), app.id()).await?;
    'names: for (name, (time, key)) in oldest {
        if search.is_served(&external_outbox(&name, &place_of(store))) {
            continue;
        }

        let namesakes = Vec::from_iter(
            publishers(components)
                .map(|(_, publisher)| publisher)
                .filter(|publisher| publisher.name() == name),
        );
        for publisher in namesakes {
            // Two addresses may lead to one store.
            if publisher.has_record(&key).await? {
                continue 'names;
            }
        }
        left.push((name, time));
    }
    Ok((left, is_all && lost.is_empty()))
}

/// The outboxes that have not ended empty, and that no component has now.
async fn unserved_outboxes(
    search: Search<'_>,
) -> Result<BTreeMap<Address, OpenOutbox>, StoreFault> {
    let snapshot = search.space.snapshot(Level::Linearizable).await?;
    let range = OPEN_OUTBOXES.range(&(StorageName::from(search.app),));
    let mut rows = Scan::new(&*snapshot, &OPEN_OUTBOXES, range);
    let mut unserved = BTreeMap::new();
    while let Some(row) = rows.next().await? {
        let (_, name, place) = row.key;
        if !search.is_served(&external_outbox(&name, &place)) {
            unserved.insert((name, place), row.value);
        }
    }
    Ok(unserved)
}
