//! Finds the outbox events and pending writes of an app that none of its components passes on.

use super::{
    StateComponent,
    outbox_publisher::{oldest_records, place_of},
    queues::{caches, publishers, relays},
};
use crate::{
    AnyStore,
    tables::{OPEN_OUTBOXES, PENDING, WRITTEN},
};
use futures_util::future::join_all;
use outrigger_events::Relay;
use outrigger_kernel::{Deadline, Wall, within};
use outrigger_keyspace::{Level, Space, StoreFault};
use outrigger_server::{Adopts, Components, Host, Leftover, Waits};
use outrigger_work::{Limit, Row, Scan};
use std::collections::BTreeMap;

const EVENTS: &str = "events of an outbox";
/// The pending writes of a cache among which the oldest is looked for.
const SAMPLE: Limit = Limit { rows: 100, bytes: 1 << 20 };

pub(crate) async fn find(
    space: Option<&Space>,
    host: &Host,
    components: &Components,
    deadline: Deadline,
) -> Result<Vec<Leftover>, StoreFault> {
    let Some(space) = space else { return Ok(Vec::new()) };
    let mut found = pending_writes(space, host, components).await?;
    found.extend(embedded_events(space, host, components).await?);
    found.extend(external_events(space, host, components, deadline).await?);
    Ok(found)
}

async fn pending_writes(
    space: &Space,
    host: &Host,
    components: &Components,
) -> Result<Vec<Leftover>, StoreFault> {
    let snapshot = space.snapshot(Level::Linearizable).await?;
    let mut owners = Scan::new(&*snapshot, &WRITTEN, WRITTEN.range(&(host.storage_name(),)));
    let mut found = Vec::new();
    while let Some(Row { key: owner, .. }) = owners.next().await? {
        if caches(components).any(|(_, cache)| cache.owner == owner) {
            continue;
        }
        let writes =
            Scan::new(&*snapshot, &PENDING, PENDING.range(&owner)).limit(SAMPLE).rows().await?;
        let (_, name) = owner;
        let oldest = writes.iter().map(|row| &row.value).min_by_key(|write| write.at_ms);
        found.extend(oldest.map(|write| Leftover {
            owner: Adopts { name, is_embedded: false },
            content: "pending writes",
            heir: format!(
                "a cache of {}",
                if write.store.is_empty() { "their store" } else { &write.store }
            ),
            waits: Waits::Since(Wall(write.at_ms)),
        }));
    }
    Ok(found)
}

async fn embedded_events(
    space: &Space,
    host: &Host,
    components: &Components,
) -> Result<Vec<Leftover>, StoreFault> {
    let mut waiting = Relay::waiting(space, &host.namespace, &host.app_id).await?;
    waiting.retain(|store, _| {
        let name = Relay::broker_name(&host.namespace, store);
        !relays(components).any(|(_, relay)| relay.name() == name && relay.is_in(space))
    });
    let leftover = |(name, waits)| Leftover {
        owner: Adopts { name, is_embedded: true },
        content: EVENTS,
        heir: "a state store with an outbox".to_owned(),
        waits,
    };
    Ok(waiting.into_iter().map(leftover).collect())
}

/// Searching a store may mean reading all its keys, so only those are searched that have an outbox, or are known to have had one.
async fn external_events(
    space: &Space,
    host: &Host,
    components: &Components,
    deadline: Deadline,
) -> Result<Vec<Leftover>, StoreFault> {
    // By name and place.
    let mut found = unserved_outboxes(space, host, components).await?;
    let mut searches = BTreeMap::new();
    for state in components.of::<StateComponent>().values() {
        let AnyStore::External(store) = &state.store else { continue };
        let place = place_of(&**store);
        if store.can_list()
            && (state.outbox.is_some() || found.keys().any(|(_, known)| *known == place))
        {
            let search = oldest_records(&state.store, &host.namespace, &host.app_id);
            searches.insert(place, within(&*host.world, deadline, search));
        }
    }
    let (places, searches): (Vec<_>, Vec<_>) = searches.into_iter().unzip();
    for (place, result) in places.into_iter().zip(join_all(searches).await) {
        let Ok(Ok(records)) = result else { continue };
        found.retain(|(name, known), _| *known != place || records.contains_key(name));
        for (name, oldest) in records {
            // Two addresses may lead to one store, so the records of a name that is served anywhere may be served.
            if !publishers(components).any(|(_, it)| it.name() == name) {
                found.insert((name, place.clone()), Waits::Since(oldest));
            }
        }
    }
    let leftover = |((name, place), waits)| Leftover {
        owner: Adopts { name, is_embedded: false },
        content: EVENTS,
        heir: format!("a state store with an outbox in {place}"),
        waits,
    };
    Ok(found.into_iter().map(leftover).collect())
}

/// The names and places of the outboxes that have not ended empty, and that no component has now.
async fn unserved_outboxes(
    space: &Space,
    host: &Host,
    components: &Components,
) -> Result<BTreeMap<(String, String), Waits>, StoreFault> {
    let snapshot = space.snapshot(Level::Linearizable).await?;
    let rows = Scan::new(&*snapshot, &OPEN_OUTBOXES, OPEN_OUTBOXES.range(&(host.storage_name(),)))
        .rows()
        .await?;
    let is_served = |name: &str, place: &str| {
        publishers(components).any(|(component, publisher)| {
            // A component that adopts its own name says that its server has only moved.
            let has_moved = components
                .of::<Adopts>()
                .get(component)
                .is_some_and(|it| !it.is_embedded && it.name == *component);
            publisher.name() == name && (has_moved || publisher.place() == place)
        })
    };
    let unserved =
        rows.into_iter().map(|row| row.key).filter(|(_, name, place)| !is_served(name, place));
    Ok(unserved.map(|(_, name, place)| ((name, place), Waits::Perhaps)).collect())
}
