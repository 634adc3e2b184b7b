//! Statistics of topics and consumer groups: size and lag.

use crate::{
    counters::DispatchStats,
    dispatchers::Dispatchers,
    error::StoreError,
    tables::{ATTEMPTS, CURSORS, Cursor, GROUPS, PARTITION, TOPICS, Tally, TopicKeys, Trim},
    topic_limits::read_drops,
};
use outrigger_keyspace::{KeyRange, Level, Record, Snapshot, Space};
use outrigger_work::{Row, Scan};
use std::sync::atomic::Ordering;

/// The statistics of a topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TopicStats {
    /// The topic.
    pub topic: String,
    /// How many messages were ever published to it, dead letters included.
    pub published: u64,
    /// How many of them are still stored.
    pub stored: u64,
    /// How many it has dropped at its limit, once for each group that has missed them.
    pub dropped: u64,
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

/// The topics whose keys are in `range`, with their groups.
pub(crate) async fn topics(
    space: &Space,
    broker: &str,
    dispatchers: &Dispatchers,
    range: KeyRange,
) -> Result<Vec<TopicStats>, StoreError> {
    let snapshot = space.snapshot(Level::Linearizable).await?;

    let mut topics = Vec::new();
    let mut scan = Scan::new(&*snapshot, &TOPICS, range);
    while let Some(Row { key: (_, topic), .. }) = scan.next().await? {
        let of_topic = TopicKeys::new(broker, &topic);
        let published = read::<Tally>(&*snapshot, &of_topic.tally).await?.unwrap_or_default().0;
        let trim = read::<Trim>(&*snapshot, &of_topic.trim).await?.unwrap_or_default();
        let stored = published.saturating_sub(trim.start().deleted);
        let dropped = read_drops(&*snapshot, &(broker.to_owned(), topic.clone())).await?.count;

        let mut groups = Vec::new();
        let mut scan = Scan::new(&*snapshot, &GROUPS, of_topic.groups.clone());
        while let Some(Row { key: (_, _, group), value, .. }) = scan.next().await? {
            let stats =
                self::group(dispatchers, &*snapshot, broker, &topic, group, published, stored)
                    .await?;
            groups.push(GroupStats { paused: value.paused, ..stats });
        }
        topics.push(TopicStats { topic, published, stored, dropped, groups });
    }
    Ok(topics)
}

/// Topic and name of the groups whose names begin with `prefix` and that have no consumers in this process.
pub(crate) async fn without_consumers(
    space: &Space,
    broker: &str,
    dispatchers: &Dispatchers,
    prefix: &str,
) -> Result<Vec<(String, String)>, StoreError> {
    let snapshot = space.snapshot(Level::Linearizable).await?;
    let mut all_stats = Vec::new();
    let mut scan = Scan::new(&*snapshot, &GROUPS, GROUPS.range(&(broker.to_owned(),)));
    while let Some(Row { key: (_, topic, group), .. }) = scan.next().await? {
        if !group.starts_with(prefix) {
            continue;
        }
        let counters = dispatchers.counters(&topic, &group);
        if counters.is_none_or(|counters| counters.read().consumers == 0) {
            all_stats.push((topic, group));
        }
    }
    Ok(all_stats)
}

/// A group does not count dropped messages as settled at once, so its lag in the log is capped by what is `stored`.
async fn group(
    dispatchers: &Dispatchers,
    snapshot: &dyn Snapshot,
    broker: &str,
    topic: &str,
    group: String,
    published: u64,
    stored: u64,
) -> Result<GroupStats, StoreError> {
    // A dispatcher without consumers may not have published its counters yet.
    if let Some(counters) = dispatchers.counters(topic, &group)
        && let dispatch = counters.read()
        && dispatch.consumers > 0
    {
        let settled = counters.settled.load(Ordering::Relaxed);
        let failed = as_u64(dispatch.parked);
        let spilled = as_u64(counters.spilled.load(Ordering::Relaxed));
        let lag = published.saturating_sub(settled).min(stored) + failed + spilled;
        return Ok(GroupStats { group, lag, failed, dispatch, ..GroupStats::default() });
    }

    let name = (broker.to_owned(), topic.to_owned(), PARTITION, group);
    let cursor = read::<Cursor>(snapshot, &CURSORS.key(&name)).await?.unwrap_or_default();
    let mut parked = Scan::new(snapshot, &ATTEMPTS, ATTEMPTS.range(&name));
    let mut failed = 0;
    let mut lag = published.saturating_sub(cursor.settled).min(stored);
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
