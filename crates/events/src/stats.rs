//! Statistics of topics and consumer groups (size, lag), and deleting a group.

use crate::{
    broker::Shared,
    error::StoreError,
    sweep::{COMMIT_WITHIN, keys},
    tables::{
        CURSORS, Cursor, GROUPS, Group, GroupKeys, PARTITION, TOPICS, Tally, TopicKeys, Trim,
    },
};
use bytes::Bytes;
use outrigger_kernel::Deadline;
use outrigger_keyspace::{KeyRange, Level, Record, Snapshot, TransactError, Tx, Write};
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
    /// Its groups, whether it has consumers or not.
    pub groups: Vec<GroupStats>,
}

/// The statistics of a group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GroupStats {
    /// The group.
    pub group: String,
    /// Messages it is not done with: unread, waiting, being handled, or failed and to be tried again.
    pub lag: u64,
    /// Those of them that failed and are to be tried again.
    pub failed: u64,
    /// Whether it is paused; see [`crate::Broker::set_paused`].
    pub paused: bool,
    /// What its dispatcher does; all zero when it has no consumers here.
    pub dispatch: DispatchStats,
}

/// What a dispatcher does, and did since it started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DispatchStats {
    /// Consumers subscribed.
    pub consumers: usize,
    /// Messages in memory, not handed out.
    pub waiting: usize,
    /// Messages handed out, not judged.
    pub in_flight: usize,
    /// Messages that failed and are to be tried again.
    pub parked: usize,
    /// Messages handed to consumers, every attempt counted.
    pub delivered: u64,
    /// Messages acknowledged.
    pub acked: u64,
    /// Attempts that failed and are to be followed by another.
    pub retried: u64,
    /// Messages given up and published to a dead-letter topic.
    pub dead_lettered: u64,
    /// Messages given up for good, because there is no dead-letter topic.
    pub dropped: u64,
    /// Messages given up because their time ran out; these are dead-lettered or dropped besides.
    pub expired: u64,
}

/// The same while it is counted.
#[derive(Debug, Default)]
pub(crate) struct Counters {
    pub(crate) consumers: AtomicUsize,
    pub(crate) waiting: AtomicUsize,
    pub(crate) in_flight: AtomicUsize,
    pub(crate) parked: AtomicUsize,
    pub(crate) delivered: AtomicU64,
    pub(crate) acked: AtomicU64,
    pub(crate) retried: AtomicU64,
    pub(crate) dead_lettered: AtomicU64,
    pub(crate) dropped: AtomicU64,
    pub(crate) expired: AtomicU64,
    /// How many messages of the log the group is done with, as far as the dispatcher knows.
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

/// Most keys deleted in one commit.
const PIECE: usize = 1_000;

/// The topics whose keys are in `range`, with their groups.
pub(crate) async fn topics(
    shared: &Shared,
    range: KeyRange,
) -> Result<Vec<TopicStats>, StoreError> {
    let snapshot = shared.space.snapshot(Level::Linearizable).await?;
    let broker = shared.name.to_string();
    let mut topics = Vec::new();
    for key in keys(&*snapshot, range).await? {
        let (_, topic) = TOPICS.decode_key(&key)?;
        let of_topic = TopicKeys::new(&broker, &topic);
        let published = read::<Tally>(&*snapshot, &of_topic.tally).await?.unwrap_or_default().0;
        let trim = read::<Trim>(&*snapshot, &of_topic.trim).await?.unwrap_or_default();
        let mut groups = Vec::new();
        for key in keys(&*snapshot, of_topic.groups.clone()).await? {
            let paused = read::<Group>(&*snapshot, &key).await?.is_some_and(|group| group.paused);
            let (_, _, group) = GROUPS.decode_key(&key)?;
            let stats = self::group(shared, &*snapshot, &topic, group, published).await?;
            groups.push(GroupStats { paused, ..stats });
        }
        let stored = published.saturating_sub(trim.start().1);
        topics.push(TopicStats { topic, published, stored, groups });
    }
    Ok(topics)
}

/// The groups whose names begin with `prefix`, each with its topic, but for those with consumers here.
pub(crate) async fn without_consumers(
    shared: &Shared,
    prefix: &str,
) -> Result<Vec<(String, String)>, StoreError> {
    let snapshot = shared.space.snapshot(Level::Linearizable).await?;
    let mut found = Vec::new();
    for key in keys(&*snapshot, GROUPS.range(&(shared.name.to_string(),))).await? {
        let (_, topic, group) = GROUPS.decode_key(&key)?;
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
    // A dispatcher without consumers may not know yet what the group is done with.
    if let Some(counters) = shared.counters(topic, &group)
        && let dispatch = counters.read()
        && dispatch.consumers > 0
    {
        let settled = counters.settled.load(Ordering::Relaxed);
        let failed = wide(dispatch.parked);
        let lag = published.saturating_sub(settled).saturating_add(failed);
        return Ok(GroupStats { group, lag, failed, dispatch, ..GroupStats::default() });
    }
    let name = (shared.name.to_string(), topic.to_owned(), PARTITION, group);
    let cursor = read::<Cursor>(snapshot, &CURSORS.key(&name)).await?.unwrap_or_default();
    let of_group = GroupKeys::new(&name.0, &name.1, &name.3);
    let failed = wide(keys(snapshot, KeyRange::prefix(of_group.attempts)).await?.len());
    let lag = published.saturating_sub(cursor.settled).saturating_add(failed);
    Ok(GroupStats { group: name.3, lag, failed, ..GroupStats::default() })
}

fn wide(count: usize) -> u64 {
    u64::try_from(count).unwrap_or(u64::MAX)
}

async fn read<R: Record>(snapshot: &dyn Snapshot, key: &[u8]) -> Result<Option<R>, StoreError> {
    let value = snapshot.get(key).await?;
    Ok(value.map(|value| R::decode_record(value.bytes)).transpose()?)
}

/// Deletes everything that is kept for a group: the claim first, which stops its dispatcher, then the failed messages in
/// bounded pieces, and the group itself at the end, so that a deletion cut short can be asked for again.
///
/// Every step but the first rests on there being no claim. A subscriber that comes meanwhile writes one, and keeps the
/// group from then on.
pub(crate) async fn forget(shared: &Shared, topic: &str, group: &str) -> Result<(), StoreError> {
    let of_group = GroupKeys::new(&shared.name, topic, group);
    let delete = |key: &Bytes| Write::Delete { key: key.clone() };
    shared.space.write_making_room(vec![delete(&of_group.claim)]).await?;
    for prefix in [&of_group.attempts, &of_group.parked, &of_group.notices] {
        let snapshot = shared.space.snapshot(Level::Linearizable).await?;
        for piece in keys(&*snapshot, KeyRange::prefix(prefix.clone())).await?.chunks(PIECE) {
            if !unclaimed(shared, &of_group, piece.iter().map(delete).collect()).await? {
                return Ok(());
            }
        }
    }
    unclaimed(shared, &of_group, vec![delete(&of_group.cursor), delete(&of_group.group)]).await?;
    shared.sweep.request(&topic.into());
    Ok(())
}

/// Commits `writes` unless the group was claimed. Answers whether it did.
async fn unclaimed(
    shared: &Shared,
    group: &GroupKeys,
    writes: Vec<Write>,
) -> Result<bool, StoreError> {
    let deadline = Deadline::after(&**shared.space.world(), COMMIT_WITHIN);
    let body = async |tx: Tx| {
        let claimed = tx.get_raw(&group.claim).await?.is_some();
        if !claimed {
            tx.making_room();
            writes.iter().for_each(|write| tx.write(write.clone()));
        }
        Ok::<bool, TransactError<StoreError>>(!claimed)
    };
    Ok(shared.space.transact(deadline, body).await?.0)
}
