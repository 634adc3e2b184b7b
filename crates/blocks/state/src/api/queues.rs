//! The events of an outbox and the pending writes of a cache, as [`Queue`]s that a reload must not leave behind.

use super::{CachedComponent, StateComponent};
use crate::{AnyStore, tables::PENDING};
use outrigger_kernel::{BoxFuture, Wall};
use outrigger_keyspace::{Level, Space};
use outrigger_server::{Components, Queue};
use outrigger_work::Scan;
use std::{mem::discriminant, sync::Arc};

pub(crate) fn abandoned(old: &Components, new: &Components) -> Vec<Box<dyn Queue>> {
    let mut queues = Vec::<Box<dyn Queue>>::new();
    for (name, store) in old.of::<StateComponent>() {
        let successor = new.of::<StateComponent>().get(name);
        let is_taken_over =
            successor.is_some_and(|it| stores_events(it) && may_be_same(&it.store, &store.store));
        if stores_events(store) && !is_taken_over {
            queues.push(Box::new(OutboxEvents(Arc::clone(store))));
        }
    }
    for (name, cache) in old.of::<CachedComponent>() {
        // The address is no part of it: a server that has moved must get the writes that have waited for it.
        let destination = |all: &Components| {
            let store = all
                .of::<StateComponent>()
                .get(&all.of::<CachedComponent>().get(name)?.settings().store)?;
            Some((Arc::clone(&store.name), discriminant(&store.store), store.prefix.clone()))
        };
        if destination(old) != destination(new) {
            queues.push(Box::new(PendingWrites {
                space: cache.space.clone(),
                owner: cache.settings().owner.clone(),
                new_store: destination(new)
                    .map(|(store, ..)| store)
                    .filter(|it| **it != cache.settings().store),
            }));
        }
    }
    queues
}

/// Whether the events of its transactions wait in the store before they reach their topic.
fn stores_events(store: &StateComponent) -> bool {
    store.outbox.as_ref().is_some_and(|it| it.relay.is_some() || it.publisher.is_some())
}

fn may_be_same(one: &AnyStore, other: &AnyStore) -> bool {
    match (one, other) {
        (AnyStore::External(one), AnyStore::External(other)) => {
            one.location() == other.location() && one.key_prefix() == other.key_prefix()
        }
        _ => one.is_same_place(other),
    }
}

struct OutboxEvents(Arc<StateComponent>);

impl Queue for OutboxEvents {
    fn component(&self) -> &str {
        &self.0.name
    }

    fn content(&self) -> &'static str {
        "events of the outbox"
    }

    fn is_ordered(&self) -> bool {
        true
    }

    fn remedy(&self) -> &'static str {
        "let its broker take them; `outrigger doctor` tells why it does not"
    }

    fn has_work_from(&self, time: Wall) -> BoxFuture<'_, Option<bool>> {
        Box::pin(async move {
            let outbox = self.0.outbox.as_ref()?;
            match &outbox.relay {
                Some(relay) => relay.has_messages_from(time).await.ok(),
                None => outbox.publisher.as_ref()?.has_records_from(time).await.ok(),
            }
        })
    }
}

/// It does not keep its cache, which flushes once more when it is dropped.
struct PendingWrites {
    space: Space,
    /// The app, and the name of the cache.
    owner: (String, String),
    /// The other store that the cache names from now on. Writes that were made for it are not left behind.
    new_store: Option<Arc<str>>,
}

impl Queue for PendingWrites {
    fn component(&self) -> &str {
        &self.owner.1
    }

    fn content(&self) -> &'static str {
        "pending writes"
    }

    fn is_ordered(&self) -> bool {
        true
    }

    fn remedy(&self) -> &'static str {
        "first change only its entry writes to through, in all runtimes, and let its store take them"
    }

    /// Later writes count too: their flush would replace what the app writes after the reload.
    fn has_work_from(&self, _: Wall) -> BoxFuture<'_, Option<bool>> {
        Box::pin(async {
            let snapshot = self.space.snapshot(Level::Linearizable).await.ok()?;
            let mut rows = Scan::new(&*snapshot, &PENDING, PENDING.range(&self.owner));
            while let Some(row) = rows.next().await.ok()? {
                if self.new_store.as_deref() != Some(&row.value.store) {
                    return Some(true);
                }
            }
            Some(false)
        })
    }
}
