//! What a runtime that starts beside others can know about the components that its app has used, without having them.
//!
//! The store shows which queues of the app have work. The [`History`] says which of them a runtime has left on purpose.

pub use crate::tables::History;

use super::{
    events::{self, searchable},
    writes::{self, sample, would_flush},
};
use crate::{
    AnyStore,
    api::{
        CachedComponent, StateComponent,
        queues::{publishers, relays},
    },
    tables::{HISTORIES, OPEN_OUTBOXES, PendingWrite, WRITTEN},
};
use outrigger_events::Relay;
use outrigger_kernel::{BoxFuture, Deadline};
use outrigger_keyspace::{Level, Snapshot, Space, StoreFault, TransactError, Tx};
use outrigger_server::{Components, Waits, storage_name};
use outrigger_work::{Row, Scan};
use std::collections::{BTreeMap, BTreeSet};

/// How many released queues of an app are remembered.
const RELEASED_MAX: usize = 128;

impl History {
    /// Changes the history of the app with this storage name, and returns it. Without a change, nothing is written.
    pub fn update<'a>(
        space: &'a Space,
        app: &'a str,
        deadline: Deadline,
        change: &'a (dyn Fn(&mut Self) + Sync),
    ) -> BoxFuture<'a, Result<Self, StoreFault>> {
        Box::pin(async move {
            let key = &(app.to_owned(),);
            let update = |tx: Tx| async move {
                let before = tx.get(&HISTORIES, key).await?.map(|(it, _)| it).unwrap_or_default();
                let mut after = before.clone();
                change(&mut after);
                if after != before {
                    tx.put(&HISTORIES, key, &after, None);
                    tx.making_room();
                }
                Ok::<_, TransactError<StoreFault>>(after)
            };
            Ok(space.transact(deadline, update).await.map_err(TransactError::into_error)?.0)
        })
    }

    /// Notes that the app goes on without the queue `id`.
    pub fn release(&mut self, id: &str) {
        self.released.retain(|it| it != id);
        self.released.push(id.to_owned());
        if self.released.len() > RELEASED_MAX {
            self.released.remove(0);
        }
    }
}

/// A queue that has, or may have, acknowledged work.
#[derive(Debug)]
#[non_exhaustive]
pub struct UnservedQueue {
    /// See [`queues`].
    pub id: String,
    /// The name of the component that has accepted the work.
    pub name: String,
    /// The work, in words.
    pub content: &'static str,
}

/// The ids of the outboxes and write queues of `components`. An id can contain the address of a server, but no password.
#[must_use]
pub fn queues(space: &Space, components: &Components) -> BTreeSet<String> {
    let embedded = relays(components).filter(|(_, it)| it.is_in(space));
    let mut ids = BTreeSet::from_iter(embedded.map(|(_, it)| relay_id(it.name())));
    ids.extend(publishers(components).map(|(_, it)| outbox_id(it.name(), &it.place())));
    let caches = components.of::<CachedComponent>().values();
    ids.extend(caches.map(|it| writes_id(&it.settings().store)));
    ids
}

/// The queues of an app whose work `components` would not pass on. It asks no external system.
pub fn unserved_queues<'a>(
    space: &'a Space,
    namespace: &'a str,
    app_id: &'a str,
    components: &'a Components,
) -> BoxFuture<'a, Result<Vec<UnservedQueue>, StoreFault>> {
    Box::pin(async move {
        let app = storage_name(namespace, app_id);
        let mut found = Vec::new();
        for (name, waits) in Relay::waiting(space, namespace, app_id).await? {
            if matches!(waits, Waits::Since(_)) {
                let id = relay_id(&Relay::broker_name(namespace, &name));
                found.push(UnservedQueue { id, name, content: events::CONTENT });
            }
        }
        let snapshot = space.snapshot(Level::Linearizable).await?;
        let range = OPEN_OUTBOXES.range(&(app.clone(),));
        let outboxes = Scan::new(&*snapshot, &OPEN_OUTBOXES, range).rows().await?;
        let reachable = searchable(components);
        for Row { key: (_, name, place), value, .. } in outboxes {
            // Once its publishers have ended, the search for leftovers can tell what a reachable store really has.
            let may_have_events = value
                .attended_until_ms
                .is_some_and(|end| end > space.now().0 || !reachable.contains_key(&place));
            if may_have_events {
                let id = outbox_id(&name, &place);
                found.push(UnservedQueue { id, name, content: events::CONTENT });
            }
        }
        let served = queues(space, components);
        found.retain(|it| !served.contains(&it.id));
        found.extend(unserved_writes(&*snapshot, app, components).await?);
        Ok(found)
    })
}

async fn unserved_writes(
    snapshot: &dyn Snapshot,
    app: String,
    components: &Components,
) -> Result<Vec<UnservedQueue>, StoreFault> {
    let mut caches = BTreeMap::new();
    for cache in components.of::<CachedComponent>().values() {
        caches.insert(cache.queue(snapshot).await?, cache);
    }
    let owners = Scan::new(snapshot, &WRITTEN, WRITTEN.range(&(app,))).rows().await?;
    let mut found = Vec::new();
    for Row { key: owner, .. } in owners {
        let pending = sample(snapshot, &owner).await?;
        let cache = caches.get(&owner);
        let is_left = |it: &&PendingWrite| cache.is_none_or(|own| !serves(own, it, components));
        if let Some(write) = pending.iter().find(is_left) {
            let id = writes_id(&write.store);
            found.push(UnservedQueue { id, name: owner.1, content: writes::CONTENT });
        }
    }
    Ok(found)
}

/// A write follows its store to another address, but not between the embedded store and an external system.
fn serves(cache: &CachedComponent, write: &PendingWrite, components: &Components) -> bool {
    let settings = cache.settings();
    let has_place = components.of::<StateComponent>().get(&settings.store).is_some_and(
        |it| matches!(&it.store, AnyStore::External(store) if store.location().is_some()),
    );
    would_flush(settings, write, components) && has_place == write.place.is_some()
}

fn relay_id(broker: &str) -> String {
    format!("relay/{broker}")
}

fn outbox_id(name: &str, place: &str) -> String {
    format!("outbox/{name}/{place}")
}

/// It names the store, since a cache inherits the queue of an earlier cache of that store.
fn writes_id(store: &str) -> String {
    format!("writes/{store}")
}
