//! Transactional outbox for an external state store: a transaction also writes its events under a key of their own, and a
//! background task publishes them from there.
//!
//! ```text
//!   transaction: the changed state ++ events --> external store --> publisher --> topic
//!                                                      ^--- key deleted ---+
//! ```
//!
//! State and events are in one transaction of that store, so the events exist exactly when the state does, and they are
//! published at least once. If a runtime exits before it has published them, the app's next runtime finds the key.

use base64::{Engine, engine::general_purpose::STANDARD};
use bytes::Bytes;
use outrigger_events::{AnyBroker, NewMessage};
use outrigger_kernel::{Deadline, TaskHandle, Wall, World};
use outrigger_state::{Change, Delete, ExternalStore, Set};
use serde::{Deserialize, Serialize};
use std::{
    collections::BTreeMap,
    fmt,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};
use tokio::sync::mpsc;

/// Most records queued in memory; others are found by the next scan.
const WAITING_MAX: usize = 1_000;
/// Most transactions whose events are published in one batch.
const BATCH: usize = 100;
/// Timeout of a publish or a store operation.
const TIMEOUT: Duration = Duration::from_secs(30);
/// How long a scan leaves a record to the runtime that wrote it.
const GRACE: Duration = Duration::from_secs(15);
/// The pause before a scan: after a failure, and otherwise.
const PAUSES: (Duration, Duration) = (Duration::from_secs(5), Duration::from_secs(600));

/// Publishes the events of one state store, until it is dropped.
pub struct OutboxPublisher {
    prefix: String,
    world: Arc<dyn World>,
    waiting: mpsc::Sender<OutboxRecord>,
    /// Whether the queue has overflowed.
    overflowed: Arc<AtomicBool>,
    task: Option<TaskHandle>,
}

/// The events of one transaction, and the key under which they are stored.
pub(super) struct OutboxRecord {
    key: String,
    events: Vec<NewMessage>,
}

/// An event as it is written to the store.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct StoredEvent {
    data: String,
    content_type: String,
    metadata: BTreeMap<String, String>,
    #[serde(default)]
    key: String,
    /// In milliseconds since 1970.
    #[serde(default)]
    not_before: Option<u64>,
}

impl OutboxPublisher {
    /// Starts publishing to `topic` of `broker` the events of the transactions of `app` on `store`, including events
    /// that are already stored.
    #[must_use]
    pub fn start(
        store: Arc<dyn ExternalStore>,
        (broker, topic): (AnyBroker, String),
        app: &str,
        world: Arc<dyn World>,
    ) -> Self {
        // Keys of apps have at most one such separator, so they cannot collide with these.
        let prefix = format!("outbox||{app}||");
        let (waiting, records) = mpsc::channel(WAITING_MAX);
        let overflowed = Arc::<AtomicBool>::default();
        let state = PublisherTask {
            store,
            broker,
            topic,
            prefix: prefix.clone(),
            overflowed: Arc::clone(&overflowed),
            world,
        };
        let world = Arc::clone(&state.world);
        let task = Some(world.spawn("outbox publisher", Box::pin(state.run(records))));
        Self { prefix, world, waiting, overflowed, task }
    }

    /// Returns the change that stores `events`, to be committed with the rest of a transaction, and the record to
    /// [`OutboxPublisher::enqueue`] after the commit. `sibling_key` is a key of that transaction: clusters keep keys
    /// together that have the same hash tag in braces.
    pub(super) fn pack(
        &self,
        events: Vec<NewMessage>,
        sibling_key: &str,
    ) -> (Change, OutboxRecord) {
        let written = events.iter().map(|event| StoredEvent {
            data: STANDARD.encode(&event.data),
            content_type: event.content_type.clone(),
            metadata: event.metadata.clone(),
            key: event.key.clone(),
            not_before: event.not_before.map(|time| time.0),
        });
        let value = serde_json::to_vec(&written.collect::<Vec<_>>()).unwrap_or_default();
        let braced = sibling_key.split_once('{').and_then(|(_, rest)| rest.split_once('}'));
        let tag = braced.map(|(tag, _)| tag).filter(|tag| !tag.is_empty()).unwrap_or(sibling_key);
        let (time, random) = (self.world.wall().0, self.world.random());
        let key = format!("{}{time:016x}{random:016x}{{{tag}}}", self.prefix);
        let set =
            Set { content_type: Some("application/json".to_owned()), ..Set::new(&key, value) };
        (Change::Set(set), OutboxRecord { key, events })
    }

    /// Queues the events of a committed transaction for publishing.
    pub(super) fn enqueue(&self, record: OutboxRecord) {
        if self.waiting.try_send(record).is_err() {
            self.overflowed.store(true, Ordering::Relaxed);
        }
    }
}

impl Drop for OutboxPublisher {
    fn drop(&mut self) {
        self.task.take().into_iter().for_each(TaskHandle::abort);
    }
}

impl fmt::Debug for OutboxPublisher {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "OutboxPublisher({})", self.prefix)
    }
}

/// The state of the publisher's background task.
struct PublisherTask {
    store: Arc<dyn ExternalStore>,
    broker: AnyBroker,
    topic: String,
    prefix: String,
    overflowed: Arc<AtomicBool>,
    world: Arc<dyn World>,
}

impl PublisherTask {
    async fn run(self, mut records: mpsc::Receiver<OutboxRecord>) {
        let (soon, later) = PAUSES;
        // Scan at once for records left by an earlier runtime.
        let mut scan = self.world.sleep(Duration::ZERO);
        let mut is_unavailable = false;
        loop {
            if self.overflowed.swap(false, Ordering::Relaxed) {
                scan = self.world.sleep(GRACE);
            }
            let mut batch = Vec::new();
            let done = tokio::select! {
                () = &mut scan => {
                    let done = self.scan().await;
                    let pause = if matches!(done, Ok(false)) { later } else { soon };
                    scan = self.world.sleep(pause);
                    done.map(drop)
                }
                count = records.recv_many(&mut batch, BATCH) => {
                    if count == 0 {
                        return;
                    }
                    // While the broker is unavailable, records stay in the store for the next scan.
                    if is_unavailable { continue }
                    let done = self.deliver(batch).await;
                    if done.is_err() {
                        scan = self.world.sleep(soon);
                    }
                    done
                }
            };
            match done {
                Ok(()) => is_unavailable = false,
                Err(why) if !is_unavailable => {
                    is_unavailable = true;
                    let topic = &self.topic;
                    tracing::warn!(%topic, why, "events of transactions wait: they could not be published yet");
                }
                Err(_) => {}
            }
        }
    }

    /// Publishes the records in the store. Returns whether any was skipped as still within its grace period.
    async fn scan(&self) -> Result<bool, String> {
        let now = self.world.wall();
        let (mut after, mut skipped) = (None, false);
        loop {
            let page = self.store.list(&self.prefix, after.as_deref(), BATCH).await;
            let page = page.map_err(|error| error.to_string())?;
            let mut batch = Vec::new();
            for entry in page.entries {
                let time = entry.key.strip_prefix(&self.prefix).and_then(|rest| rest.get(..16));
                let time = time.and_then(|time| u64::from_str_radix(time, 16).ok());
                let Some(time) = time else { continue };
                if now.since(Wall(time)) < GRACE {
                    skipped = true;
                } else if let Some(events) = unpack(&entry.item.data) {
                    batch.push(OutboxRecord { key: entry.key, events });
                }
            }
            if !batch.is_empty() {
                self.deliver(batch).await?;
            }
            after = page.next;
            if after.is_none() {
                return Ok(skipped);
            }
        }
    }

    async fn deliver(&self, batch: Vec<OutboxRecord>) -> Result<(), String> {
        let deadline = || Deadline::after(&*self.world, TIMEOUT);
        let (keys, events): (Vec<_>, Vec<_>) =
            batch.into_iter().map(|record| (record.key, record.events)).unzip();
        let events = events.into_iter().flatten().collect();
        self.broker
            .publish(&self.topic, events, deadline())
            .await
            .map_err(|error| error.to_string())?;
        let deleted = keys
            .into_iter()
            .map(|key| self.store.apply(vec![Change::Delete(Delete::new(key))], deadline()));
        // A record that is not deleted is published again.
        let deleted = futures_util::future::join_all(deleted).await;
        deleted.into_iter().collect::<Result<(), _>>().map_err(|error| error.to_string())
    }
}

fn unpack(value: &Bytes) -> Option<Vec<NewMessage>> {
    let written: Vec<StoredEvent> = serde_json::from_slice(value).ok()?;
    let message = |written: StoredEvent| {
        let StoredEvent { data, content_type, metadata, key, not_before } = written;
        let data = STANDARD.decode(data).ok()?.into();
        let not_before = not_before.map(Wall);
        Some(NewMessage { data, content_type, metadata, key, not_before, ..NewMessage::default() })
    };
    written.into_iter().map(message).collect()
}
