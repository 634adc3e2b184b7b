//! Reads what a topic holds, and how far its groups have come.

use super::rules::{Load, Usage};
use crate::{
    names::TAIL_GROUP,
    tables::{
        ATTEMPTS, CURSORS, Cursor, GROUPS, Message, PARTITION, Span, Tally, TopicKeys, Trim,
        limits::{DROPS, Drops, HANDLED_LATE},
        unpack,
    },
};
use bytes::Bytes;
use outrigger_kernel::Wall;
use outrigger_keyspace::{Direction, Record, Snapshot, Stamp, StoreFault};
use outrigger_work::Scan;
use std::time::Duration;

/// One topic in a snapshot.
pub(super) struct TopicView<'a> {
    pub(super) snapshot: &'a dyn Snapshot,
    /// Those of its broker and itself.
    pub(super) names: &'a (String, String),
    pub(super) keys: &'a TopicKeys,
    pub(super) now: Wall,
    pub(super) groups: Vec<String>,
    /// The floor and the runs of each group. There are none while the topic waits for its first subscriber.
    cursors: Vec<(Stamp, Vec<Span>)>,
}

impl<'a> TopicView<'a> {
    pub(super) async fn read(
        snapshot: &'a dyn Snapshot,
        names: &'a (String, String),
        keys: &'a TopicKeys,
        now: Wall,
    ) -> Result<Self, StoreFault> {
        let rows = Scan::new(snapshot, &GROUPS, keys.groups.clone()).rows().await?;
        let groups: Vec<String> = rows.into_iter().map(|row| row.key.2).collect();

        let mut cursors = Vec::new();
        // A tail only looks. What it has seen still waits for a subscriber.
        if !groups.iter().all(|group| group.starts_with(TAIL_GROUP)) {
            let (broker, topic) = names;
            for group in &groups {
                let key = CURSORS.key(&(broker.clone(), topic.clone(), PARTITION, group.clone()));
                let cursor: Cursor = read_or_default(snapshot, &key).await?;
                let floor = Stamp::from(cursor.floor);
                cursors.push((floor, unpack(floor, &cursor.runs)?));
            }
        }
        Ok(Self { snapshot, names, keys, now, groups, cursors })
    }

    /// Every group has settled the log up to this message.
    pub(super) fn settled_to(&self) -> Stamp {
        self.cursors.iter().map(|(floor, _)| *floor).min().unwrap_or_default()
    }

    /// Whether the group with this `index` has settled this message of the log.
    pub(super) fn has_settled(&self, index: usize, stamp: Stamp) -> bool {
        let Some((floor, runs)) = self.cursors.get(index) else { return false };
        let run = runs.get(runs.partition_point(|run| run.last < stamp));
        stamp <= *floor || run.is_some_and(|run| run.first <= stamp)
    }

    /// The messages of the log above the floor of `trim`, and those that groups have parked.
    pub(super) async fn load(&self, trim: &Trim) -> Result<Load, StoreFault> {
        let Tally(published) = read_or_default(self.snapshot, &self.keys.tally).await?;
        let mut load = Load { events: published.saturating_sub(trim.count), bytes: trim.weight };

        // A consumer that fails everything empties the log, and fills these tables.
        let mut parked = Scan::new(self.snapshot, &ATTEMPTS, ATTEMPTS.range(self.names));
        while let Some(row) = parked.next().await? {
            load = load + Load::of(row.value.message_bytes);
        }
        Ok(load)
    }

    /// How long the first message above the floor of `trim` has waited that some group has not settled.
    pub(super) async fn age(&self, trim: &Trim) -> Result<Duration, StoreFault> {
        let unsettled = self.keys.between(self.settled_to().max(trim.floor.into()), None);
        let page = self.snapshot.scan(&unsettled, 1, Direction::Forward).await?;
        let published = page.entries.first().and_then(|entry| published_at(&entry.value.bytes));
        Ok(published.map_or(Duration::ZERO, |published| self.now.since(published)))
    }
}

/// What the topic with these `names` holds `now`. Its bytes are those that a monitor has last summed.
pub(crate) async fn read_usage(
    snapshot: &dyn Snapshot,
    names: &(String, String),
    now: Wall,
) -> Result<Usage, StoreFault> {
    let keys = TopicKeys::new(&names.0, &names.1);
    let topic = TopicView::read(snapshot, names, &keys, now).await?;
    let trim: Trim = read_or_default(snapshot, &keys.trim).await?;
    Ok(Usage { load: topic.load(&trim).await?, age: topic.age(&trim).await? })
}

/// What the topic with these `names` has dropped. The count leaves out the messages that were handled after all.
pub(crate) async fn read_drops(
    snapshot: &dyn Snapshot,
    names: &(String, String),
) -> Result<Drops, StoreFault> {
    let mut drops: Drops = read_or_default(snapshot, &DROPS.key(names)).await?;
    if drops.count > 0 {
        let Tally(handled) = read_or_default(snapshot, &HANDLED_LATE.key(names)).await?;
        drops.count = drops.count.saturating_sub(handled);
    }
    Ok(drops)
}

/// When a stored message was published; `None` if it was erased, or is damaged.
pub(super) fn published_at(stored: &Bytes) -> Option<Wall> {
    if stored.is_empty() {
        return None;
    }
    Message::decode_stored(stored).ok().map(|message| Wall(message.published_at_ms))
}

pub(super) async fn read_or_default<R: Record + Default>(
    snapshot: &dyn Snapshot,
    key: &[u8],
) -> Result<R, StoreFault> {
    let value = snapshot.get(key).await?;
    Ok(value.map(|value| R::decode_record(value.bytes)).transpose()?.unwrap_or_default())
}
