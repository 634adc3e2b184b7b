//! Transactional outbox for an external state store: a transaction also writes its events as a *record* under a key of
//! its own, and a background task publishes them from there.
//!
//! ```text
//!   transaction: the changed state ++ record --> external store --> publisher --> topic
//!                                                      ^--- key deleted ---+
//! ```
//!
//! State and events are in one transaction of that store, so the events exist exactly when the state does, and they are
//! published at least once. The key of a record names the publisher that wrote it, and only that one publishes it while
//! it lives, however slow the broker is. It also names the namespace and the component, since several of them may use one
//! database and publish to different places.
//!
//! | file | what |
//! |---|---|
//! | `record.rs` | the key and value of a record |
//! | `pointers.rs` | the keys that give records their order, and make them findable |
//! | `commit.rs` | the transaction |
//! | `line.rs` | records that wait for those of other publishers |
//! | `members.rs` | which publishers live, and which one sees to the records of the others |
//! | `shards.rs` | going on while a shard is lost |
//! | `registry.rs` | where outboxes are, for a runtime with other files |
//! | `task.rs` | giving records to the relay, from memory or from a scan of the store |

mod commit;
mod line;
mod members;
mod pointers;
mod record;
mod registry;
mod shards;
mod task;
#[cfg(test)]
mod tests;

pub(super) use members::has_heartbeats;
pub(super) use record::oldest_records;
pub(crate) use registry::unattended_outboxes;
pub(super) use registry::{place_of, stop_counting};

use crate::{Encryption, ExternalStore, GetError, KeyPrefix, StoredKey};
use outrigger_events::{AnyBroker, NewMessage};
use outrigger_kernel::{Mono, Wall, World};
use outrigger_keyspace::Space;
use outrigger_work::{Limit, Streak};
use parking_lot::{Mutex, MutexGuard};
use record::Record;
use std::{
    collections::{BTreeSet, VecDeque},
    fmt,
    sync::Arc,
    time::Duration,
};
use tokio::sync::{Notify, OnceCell, SetOnce, watch};
use tokio_util::sync::CancellationToken;

/// Most records, and most bytes of them, that wait in memory; a scan finds the others.
const QUEUED_MAX: Limit = Limit { rows: 1_000, bytes: 32 * 1024 * 1024 };
/// How long a transaction may take effect after its client has gone, or its answer was lost.
const LATE_COMMIT: Duration = Duration::from_secs(5);
/// How many locks the pointers share.
const POINTER_LOCKS: usize = 1_024;
/// Timeout of a store operation.
const TIMEOUT: Duration = Duration::from_secs(30);

/// Publishes the events of one state store, until it is closed or dropped.
pub struct OutboxPublisher(Arc<Shared>);

/// What a publisher shares with its task.
struct Shared {
    store: Arc<dyn ExternalStore>,
    /// Applies to records, which hold values. The list of members stays readable for all, whatever keys they have.
    encryption: Encryption,
    world: Arc<dyn World>,
    /// The start of the keys of the app's records.
    prefix: String,
    /// The part of a key that names the namespace and the component.
    scope: String,
    namespace: String,
    app_id: String,
    component: String,
    /// The runtime's own store, once the publisher is in use.
    registry: SetOnce<Space>,
    /// What other publishers have left before this time has been published.
    drained_until: watch::Sender<Wall>,
    /// The shards of the store that are unreachable, and that listings leave out.
    lost_shards: watch::Sender<BTreeSet<String>>,
    /// The start of the keys of the component's state.
    key_prefix: String,
    backlog: Mutex<Backlog>,
    /// Locks for pointers, by a hash of the key.
    pointer_locks: Vec<tokio::sync::Mutex<()>>,
    /// Whether one transaction can change keys with different hash tags, once that has been tried.
    commits_any_keys: OnceCell<bool>,
    /// Wakes the task when the backlog has changed.
    changed: Notify,
    /// Tells the task to end.
    closing: CancellationToken,
    /// Cancelled when the task has ended.
    closed: CancellationToken,
}

/// A publisher and the records that it knows of. It begins anew when the others have taken its records over.
#[derive(Default)]
struct Backlog {
    /// The random name of the publisher, which the keys of its records contain.
    id: u32,
    /// Since when it has had this name.
    started: Wall,
    /// Until when the others cannot have removed it from the list of members; `None` if it was never in there.
    member_until: Option<Mono>,
    /// Whether it is the member that publishes what others have left.
    leads: bool,
    /// That of its newest record.
    newest: KeyOrder,
    /// The keys of records that are queued, or whose transaction is under way. A scan passes over them.
    known: BTreeSet<String>,
    /// The records of committed transactions, which the task takes without reading the store.
    queue: VecDeque<Record>,
    queued_bytes: usize,
    /// Whether a record did not fit into the queue. Later ones are then left to the scan too, to keep their order.
    has_overflowed: bool,
    /// The earliest time for which a scan was requested. A scan clears it when it begins.
    scan_at: Option<Mono>,
    /// The failure for which all records wait.
    failing: Streak,
    /// Why some records are left in the store.
    left: Streak,
}

/// The parts of a record's key by which the records of one publisher are sorted.
#[derive(Clone, Copy, Default)]
struct KeyOrder {
    time_ms: u64,
    sequence: u32,
}

/// The record of a transaction that is under way. If it is dropped, the outcome is unknown, and a scan looks for it.
pub(super) struct PendingRecord<'a> {
    shared: &'a Shared,
    record: Option<Record>,
}

impl OutboxPublisher {
    /// Starts publishing to `topic` of `broker` the events of the transactions of `app` in `namespace` on `store`, which
    /// it knows as `component`. That includes events that ended publishers have left there.
    #[must_use]
    pub fn start(
        source: (Arc<dyn ExternalStore>, Encryption),
        destination: (AnyBroker, String),
        names: (&str, &str, &str),
        key_prefix: &KeyPrefix,
        world: Arc<dyn World>,
    ) -> Self {
        Self::start_when_released(None, source, destination, names, key_prefix, world)
    }

    /// The same, but it publishes nothing while the runtime's `own_store` is on hold.
    pub(super) fn start_when_released(
        own_store: Option<Space>,
        (store, encryption): (Arc<dyn ExternalStore>, Encryption),
        (broker, topic): (AnyBroker, String),
        (namespace, app_id, component): (&str, &str, &str),
        key_prefix: &KeyPrefix,
        world: Arc<dyn World>,
    ) -> Self {
        let key_prefix = key_prefix.start(app_id, namespace, component);
        let shared = Arc::new(Shared {
            store,
            encryption,
            prefix: StoredKey::Outbox { shard_prefix: None, app: app_id, name: "" }.to_string(),
            scope: record::scope(namespace, component),
            namespace: namespace.to_owned(),
            app_id: app_id.to_owned(),
            component: component.to_owned(),
            registry: SetOnce::new(),
            drained_until: watch::Sender::default(),
            lost_shards: watch::Sender::default(),
            key_prefix,
            backlog: Mutex::new(Backlog::new(&*world)),
            pointer_locks: (0..POINTER_LOCKS).map(|_| tokio::sync::Mutex::default()).collect(),
            commits_any_keys: OnceCell::new(),
            world,
            changed: Notify::new(),
            closing: CancellationToken::new(),
            closed: CancellationToken::new(),
        });

        let task = task::run(Arc::clone(&shared), broker, topic, own_store);
        drop(shared.world.spawn("outbox publisher", Box::pin(task)));
        Self(shared)
    }

    /// Whether a key of an external store belongs to a publisher, and so is no state. The value of a record is a JSON list, and any other an object.
    #[must_use]
    pub fn owns(key: &str) -> bool {
        matches!(StoredKey::parse(key), StoredKey::Outbox { shard_prefix: None, .. })
    }

    /// Whether the store still has a record of this component from `time` or earlier.
    pub(super) async fn has_records_from(&self, time: Wall) -> Result<bool, GetError> {
        let shared = &self.0;
        let mut after = None;
        loop {
            let page = shared.list(after.as_deref(), shards::PAGE).await?;
            let mut origins = page.entries.iter().filter_map(|entry| shared.origin(&entry.key));
            if origins.any(|origin| origin.time <= time) {
                return Ok(true);
            }
            after = page.next;
            if after.is_none() {
                break;
            }
        }

        // A lost shard may have some.
        if shared.lost_shards.borrow().is_empty() { Ok(false) } else { Err(shards::lost().into()) }
    }

    /// Since when and why events are not published, if there are such.
    pub(super) fn trouble(&self) -> Option<(Wall, String)> {
        let backlog = self.0.backlog();
        let now = self.0.world.wall();
        let (since, cause) = backlog.failing.lasting(now).or(backlog.left.lasting(now))?;
        Some((since, cause.to_owned()))
    }

    /// Publishes the events in memory, unless that fails, and leaves the rest to the app's other publishers.
    pub async fn close(&self) {
        self.0.closing.cancel();
        self.0.closed.cancelled().await;
    }
}

impl PendingRecord<'_> {
    /// Queues the record of a transaction that was committed.
    pub(super) fn committed(mut self) {
        let Some(record) = self.record.take() else { return };
        let mut backlog = self.shared.backlog();
        backlog.has_overflowed |=
            backlog.queue.len() >= QUEUED_MAX.rows || backlog.queued_bytes >= QUEUED_MAX.bytes;

        if backlog.has_overflowed {
            backlog.known.remove(&record.key);
            // `scan_within` takes this lock too.
            drop(backlog);
            self.shared.scan_within(Duration::ZERO);
        } else {
            backlog.queued_bytes += record.bytes();
            backlog.queue.push_back(record);
            self.shared.changed.notify_one();
        }
    }

    /// Forgets the record of a transaction that certainly had no effect.
    pub(super) fn refused(mut self) {
        if let Some(record) = self.record.take() {
            self.shared.backlog().known.remove(&record.key);
        }
    }
}

impl Drop for PendingRecord<'_> {
    fn drop(&mut self) {
        if let Some(record) = self.record.take() {
            self.shared.backlog().known.remove(&record.key);
            self.shared.scan_within(LATE_COMMIT);
        }
    }
}

impl Backlog {
    fn new(world: &dyn World) -> Self {
        let id = u32::try_from(world.random() >> 32).unwrap_or_default();
        let started = world.wall();
        Self {
            id,
            started,
            newest: KeyOrder { time_ms: started.0, sequence: 0 },
            ..Self::default()
        }
    }
}

impl Shared {
    /// The record of a transaction that is about to begin, and of which `sibling_key` is a key.
    fn new_record(&self, events: Vec<NewMessage>, sibling_key: &str) -> Record {
        let mut backlog = self.backlog();
        backlog.newest = KeyOrder {
            // If the clock is set back, the keys must still ascend.
            time_ms: backlog.newest.time_ms.max(self.world.wall().0),
            sequence: backlog.newest.sequence.wrapping_add(1),
        };

        let key = self.record_key(backlog.id, backlog.newest, sibling_key);
        backlog.known.insert(key.clone());
        Record { key, events, links: record::Links::default() }
    }

    fn id(&self) -> u32 {
        self.backlog().id
    }

    fn backlog(&self) -> MutexGuard<'_, Backlog> {
        self.backlog.lock()
    }

    /// Has the store scanned after `delay` at the latest.
    fn scan_within(&self, delay: Duration) {
        let mut backlog = self.backlog();
        let at = self.world.mono().plus(delay);
        backlog.scan_at = Some(backlog.scan_at.map_or(at, |earlier| earlier.min(at)));
        self.changed.notify_one();
    }
}

impl Drop for OutboxPublisher {
    fn drop(&mut self) {
        self.0.closing.cancel();
    }
}

impl fmt::Debug for OutboxPublisher {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "OutboxPublisher({})", self.0.prefix)
    }
}
