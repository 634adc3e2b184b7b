//! Statistics of topics and consumer groups (size, lag), and deleting a group.

use crate::{
    broker::Shared,
    error::StoreError,
    sweep::COMMIT_WITHIN,
    tables::{
        ATTEMPTS, CURSORS, Cursor, GROUPS, GroupKeys, PARTITION, TOPICS, Tally, TopicKeys, Trim,
    },
};
use bytes::Bytes;
use outrigger_kernel::Deadline;
use outrigger_keyspace::{KeyRange, Level, Record, Snapshot, TransactError, Tx, Write};
use outrigger_work::{Row, Scan};
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

/// The statistics of a topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TopicStats {
    /// The topic.
    pub topic: String,
    /// How many messages were ever published to it, dead letters included.
    pub published: u64,
    /// How many of them are still stored.
    pub stored: u64,
    /// Its groups, with or without consumers.
    pub groups: Vec<GroupStats>,
}

/// The statistics of a group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GroupStats {
    /// The group.
    pub group: String,
    /// Unsettled messages: unread, waiting, in flight, or failed and waiting for a retry.
    pub lag: u64,
    /// How many of them failed and wait for a retry.
    pub failed: u64,
    /// Whether it is paused; see [`crate::Broker::set_paused`].
    pub paused: bool,
    /// The statistics of its dispatcher; all zero if it has no consumers in this process.
    pub dispatch: DispatchStats,
}

/// The current state of a dispatcher, and its counts since it started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DispatchStats {
    /// Consumers subscribed.
    pub consumers: usize,
    /// Messages in memory that are not in flight.
    pub waiting: usize,
    /// Messages in flight.
    pub in_flight: usize,
    /// Messages that failed and are to be tried again.
    pub parked: usize,
    /// Deliveries of messages, counting every attempt.
    pub delivered: u64,
    /// Messages acknowledged.
    pub acked: u64,
    /// Failed attempts for which a retry was scheduled.
    pub retried: u64,
    /// Messages given up and published to a dead-letter topic.
    pub dead_lettered: u64,
    /// Messages given up and lost, because there is no dead-letter topic.
    pub dropped: u64,
    /// Expired messages; they also count as dead-lettered or dropped.
    pub expired: u64,
}

/// The live counters behind [`DispatchStats`].
#[derive(Debug, Default)]
pub(crate) struct Counters {
    pub(crate) consumers: AtomicUsize,
    pub(crate) waiting: AtomicUsize,
    pub(crate) in_flight: AtomicUsize,
    pub(crate) parked: AtomicUsize,
    pub(crate) spilled: AtomicUsize,
    pub(crate) delivered: AtomicU64,
    pub(crate) acked: AtomicU64,
    pub(crate) retried: AtomicU64,
    pub(crate) dead_lettered: AtomicU64,
    pub(crate) dropped: AtomicU64,
    pub(crate) expired: AtomicU64,
    /// How many messages of the log the group has settled.
    pub(crate) settled: AtomicU64,
}

impl Counters {
    pub(crate) fn read(&self) -> DispatchStats {
        DispatchStats {
            consumers: self.consumers.load(Ordering::Relaxed),
            waiting: self.waiting.load(Ordering::Relaxed),
            in_flight: self.in_flight.load(Ordering::Relaxed),
            parked: self.parked.load(Ordering::Relaxed),
            delivered: self.delivered.load(Ordering::Relaxed),
            acked: self.acked.load(Ordering::Relaxed),
            retried: self.retried.load(Ordering::Relaxed),
            dead_lettered: self.dead_lettered.load(Ordering::Relaxed),
            dropped: self.dropped.load(Ordering::Relaxed),
            expired: self.expired.load(Ordering::Relaxed),
        }
    }
}

/// The topics whose keys are in `range`, with their groups.
pub(crate) async fn topics(
    shared: &Shared,
    range: KeyRange,
) -> Result<Vec<TopicStats>, StoreError> {
    let snapshot = shared.space.snapshot(Level::Linearizable).await?;
    let broker = shared.name.to_string();
    let mut topics = Vec::new();
    let mut scan = Scan::new(&*snapshot, &TOPICS, range);
    while let Some(Row { key: (_, topic), .. }) = scan.next().await? {
        let of_topic = TopicKeys::new(&broker, &topic);
        let published = read::<Tally>(&*snapshot, &of_topic.tally).await?.unwrap_or_default().0;
        let trim = read::<Trim>(&*snapshot, &of_topic.trim).await?.unwrap_or_default();
        let mut groups = Vec::new();
        let mut scan = Scan::new(&*snapshot, &GROUPS, of_topic.groups.clone());
        while let Some(Row { key: (_, _, group), value, .. }) = scan.next().await? {
            let stats = self::group(shared, &*snapshot, &topic, group, published).await?;
            groups.push(GroupStats { paused: value.paused, ..stats });
        }
        let stored = published.saturating_sub(trim.start().1);
        topics.push(TopicStats { topic, published, stored, groups });
    }
    Ok(topics)
}

/// Topic and name of the groups whose names begin with `prefix` and that have no consumers in this process.
pub(crate) async fn without_consumers(
    shared: &Shared,
    prefix: &str,
) -> Result<Vec<(String, String)>, StoreError> {
    let snapshot = shared.space.snapshot(Level::Linearizable).await?;
    let mut found = Vec::new();
    let mut scan = Scan::new(&*snapshot, &GROUPS, GROUPS.range(&(shared.name.to_string(),)));
    while let Some(Row { key: (_, topic, group), .. }) = scan.next().await? {
        if !group.starts_with(prefix) {
            continue;
        }
        let counters = shared.counters(&topic, &group);
        if counters.is_none_or(|counters| counters.read().consumers == 0) {
            found.push((topic, group));
        }
    }
    Ok(found)
}

async fn group(
    shared: &Shared,
    snapshot: &dyn Snapshot,
    topic: &str,
    group: String,
    published: u64,
) -> Result<GroupStats, StoreError> {
    // A dispatcher without consumers may not have published its counters yet.
    if let Some(counters) = shared.counters(topic, &group)
        && let dispatch = counters.read()
        && dispatch.consumers > 0
    {
        let settled = counters.settled.load(Ordering::Relaxed);
        let failed = as_u64(dispatch.parked);
        let spilled = as_u64(counters.spilled.load(Ordering::Relaxed));
        let lag = published.saturating_sub(settled) + failed + spilled;
        return Ok(GroupStats { group, lag, failed, dispatch, ..GroupStats::default() });
    }
    let name = (shared.name.to_string(), topic.to_owned(), PARTITION, group);
    let cursor = read::<Cursor>(snapshot, &CURSORS.key(&name)).await?.unwrap_or_default();
    let mut parked = Scan::new(snapshot, &ATTEMPTS, ATTEMPTS.range(&name));
    let mut failed = 0;
    let mut lag = published.saturating_sub(cursor.settled);
    while let Some(row) = parked.next().await? {
        failed += u64::from(!row.value.is_spilled());
        lag += 1;
    }
    Ok(GroupStats { group: name.3, lag, failed, ..GroupStats::default() })
}

fn as_u64(count: usize) -> u64 {
    u64::try_from(count).unwrap_or(u64::MAX)
}

async fn read<R: Record>(snapshot: &dyn Snapshot, key: &[u8]) -> Result<Option<R>, StoreError> {
    let value = snapshot.get(key).await?;
    Ok(value.map(|value| R::decode_record(value.bytes)).transpose()?)
}

/// Deletes a group's records: first the claim, which stops its dispatcher, and then the rest, unless there is a claim
/// again. A new subscriber writes one, which keeps the group.
pub(crate) async fn forget(shared: &Shared, topic: &str, group: &str) -> Result<(), StoreError> {
    let keys = GroupKeys::new(&shared.name, topic, group);
    let delete = |key: &Bytes| Write::Delete { key: key.clone() };
    shared.space.write_making_room(vec![delete(&keys.claim)]).await?;
    let body = async |tx: Tx| {
        if tx.get_raw(&keys.claim).await?.is_none() {
            tx.making_room();
            for prefix in [&keys.attempts, &keys.parked, &keys.notices] {
                tx.write(Write::DeleteRange { range: KeyRange::prefix(prefix.clone()) });
            }
            tx.write(delete(&keys.members));
            tx.write(delete(&keys.ended_claim));
            tx.write(delete(&keys.cursor));
            tx.write(delete(&keys.group));
        }
        Ok::<_, TransactError<StoreError>>(())
    };
    let deadline = Deadline::after(&**shared.space.world(), COMMIT_WITHIN);
    shared.space.transact(deadline, body).await?;
    shared.to_sweep.send_if_modified(|topics| topics.insert(topic.into()));
    Ok(())
}
