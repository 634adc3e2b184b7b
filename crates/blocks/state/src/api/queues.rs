//! The queues of state stores and caches: the events of an outbox, pending writes, and the locks of sagas.

use super::{CachedComponent, OutboxPublisher, StateComponent};
use crate::{
    cache::{Owner, QueueChoice},
    tables::{MARKS, PENDING, PendingWrite},
};
use outrigger_events::Relay;
use outrigger_kernel::{AppName, BoxFuture, Wall};
use outrigger_keyspace::{Level, Snapshot, Space, StoreFault};
use outrigger_server::{
    Components,
    queues::{CachedStore, Carrier, Content, OpenQueue, Place, Queue, Work},
    storage_name,
};
use outrigger_work::{Limit, Scan};
use std::sync::Arc;

/// How many marks of a store are looked at for one of the app.
const MARKS_SAMPLE: Limit = Limit { rows: 1_000, bytes: 1 << 20 };

pub(crate) fn open(
    app: AppName<'_>,
    space: Option<&Space>,
    components: &Components,
) -> Vec<OpenQueue> {
    let mut all = Vec::new();
    let mut add = |component: &str, queue, carrier: Box<dyn Carrier>| {
        all.push(OpenQueue { component: component.to_owned(), queue, carrier });
    };
    for (name, store) in components.of::<StateComponent>() {
        let outbox = store.outbox.as_ref();
        if let Some(relay) = outbox.and_then(|outbox| outbox.relay.as_ref()) {
            add(name, queue_of_relay(relay, app, space), Box::new(Relayed(Arc::clone(store))));
        }
        if let Some(publisher) = outbox.and_then(|outbox| outbox.publisher.as_ref()) {
            let queue = external_outbox(publisher.name(), &publisher.place());
            add(name, queue, Box::new(Published(Arc::clone(store))));
        }

        if let Some(space) = space {
            let locks = Locks {
                space: space.clone(),
                store: storage_name(app.namespace(), name),
                app_id: app.id().to_owned(),
            };
            add(name, Queue { name: name.clone(), content: Content::Locks }, Box::new(locks));
        }
    }

    for (name, cache) in components.of::<CachedComponent>() {
        let behind = components.of::<StateComponent>().get(&cache.settings().store);
        let Some(store) = behind.map(|behind| behind.store.as_cached(&behind.name)) else {
            continue;
        };
        let owner = cache.settings().owner.clone();
        let queue = Queue { name: owner.1.clone(), content: Content::Writes(store.clone()) };
        let choice = cache.choice.clone();
        add(
            name,
            queue,
            Box::new(PendingWrites { space: cache.space.clone(), choice, owner, store }),
        );
    }
    all
}

pub(super) fn queue_of_relay(relay: &Relay, app: AppName<'_>, space: Option<&Space>) -> Queue {
    let start = Relay::broker_name(app.namespace(), "");
    let name = relay.name().strip_prefix(&start).unwrap_or(relay.name());
    let is_embedded = space.is_some_and(|space| relay.is_in(space));
    let place = if is_embedded { Place::Embedded } else { Place::Memory };
    Queue { name: name.to_owned(), content: Content::Outbox(place) }
}

/// The queue of the outbox `name` in the external store at `place`.
pub(super) fn external_outbox(name: &str, place: &str) -> Queue {
    let content = Content::Outbox(Place::External(Some(place.to_owned())));
    Queue { name: name.to_owned(), content }
}

/// The queue that `write` is in, which is stored under `name`.
pub(super) fn queue_of_write(name: &str, write: &PendingWrite) -> Queue {
    Queue { name: name.to_owned(), content: Content::Writes(write.destination()) }
}

/// The relays of all outboxes, with the names of their components.
pub(super) fn relays(all: &Components) -> impl Iterator<Item = (&String, &Relay)> {
    let stores = all.of::<StateComponent>().iter();
    stores.filter_map(|(name, store)| Some((name, store.outbox.as_ref()?.relay.as_ref()?)))
}

/// The same for publishers.
pub(crate) fn publishers(all: &Components) -> impl Iterator<Item = (&String, &OutboxPublisher)> {
    let stores = all.of::<StateComponent>().iter();
    stores.filter_map(|(name, store)| Some((name, store.outbox.as_ref()?.publisher.as_ref()?)))
}

/// The locks in the store with the storage name `store`. They are `own` if a saga of the app `app_id` holds one.
pub(super) async fn locks_in(
    snapshot: &dyn Snapshot,
    store: &str,
    app_id: &str,
    own: Work,
) -> Result<Work, StoreFault> {
    let range = MARKS.range(&(store.to_owned(),));
    let marks = Scan::new(snapshot, &MARKS, range).limit(MARKS_SAMPLE).rows().await?;
    Ok(if marks.iter().any(|row| row.value.app_id == app_id) {
        own
    } else if marks.is_empty() {
        Work::Empty
    } else {
        Work::OfOtherApps
    })
}

/// A store whose outbox has a relay.
struct Relayed(Arc<StateComponent>);

impl Carrier for Relayed {
    fn work_from(&self, time: Wall) -> BoxFuture<'_, Work> {
        Box::pin(async move {
            let relay = self.0.outbox.as_ref().and_then(|outbox| outbox.relay.as_ref());
            let Some(relay) = relay else { return Work::Empty };
            Work::of_carrier(relay.has_messages_from(time).await)
        })
    }
}

/// A store whose outbox has a publisher.
struct Published(Arc<StateComponent>);

impl Carrier for Published {
    fn work_from(&self, time: Wall) -> BoxFuture<'_, Work> {
        Box::pin(async move {
            let publisher = self.0.outbox.as_ref().and_then(|outbox| outbox.publisher.as_ref());
            let Some(publisher) = publisher else { return Work::Empty };
            Work::of_carrier(publisher.has_records_from(time).await)
        })
    }
}

/// It does not keep its cache, which flushes once more when it is dropped.
struct PendingWrites {
    space: Space,
    choice: Option<QueueChoice>,
    /// The queue that its settings name, which it has if there is no `choice`.
    owner: Owner,
    store: CachedStore,
}

impl PendingWrites {
    async fn owner(&self, snapshot: &dyn Snapshot) -> Result<Owner, StoreFault> {
        match &self.choice {
            Some(choice) => choice.peek(snapshot).await,
            None => Ok(self.owner.clone()),
        }
    }

    async fn has_any(&self) -> Result<bool, StoreFault> {
        let snapshot = self.space.snapshot(Level::Linearizable).await?;
        let owner = self.owner(&*snapshot).await?;
        let mut rows = Scan::new(&*snapshot, &PENDING, PENDING.range(&owner));
        while let Some(row) = rows.next().await? {
            // The rows may also have writes for a store that the cache has named before.
            if !row.value.is_set_aside && self.store.takes_writes_for(&row.value.destination()) {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

impl Carrier for PendingWrites {
    /// Later writes count too: their flush would replace what the app writes without the cache.
    fn work_from(&self, _: Wall) -> BoxFuture<'_, Work> {
        Box::pin(async { Work::of_carrier(self.has_any().await) })
    }

    fn stored_name(&self) -> BoxFuture<'_, Result<Option<String>, StoreFault>> {
        Box::pin(async {
            let snapshot = self.space.snapshot(Level::Linearizable).await?;
            let (_, name) = self.owner(&*snapshot).await?;
            Ok(Some(name))
        })
    }
}

struct Locks {
    space: Space,
    /// The storage name of the state store.
    store: String,
    app_id: String,
}

impl Carrier for Locks {
    fn work_from(&self, _: Wall) -> BoxFuture<'_, Work> {
        Box::pin(async {
            let Ok(snapshot) = self.space.snapshot(Level::Linearizable).await else {
                return Work::Unreachable;
            };
            let found = locks_in(&*snapshot, &self.store, &self.app_id, Work::Attended).await;
            found.unwrap_or(Work::Unreachable)
        })
    }
}
