//! The transaction that measures a bounded topic. First it deletes retained messages that are in the way, and then, if that was chosen,
//! it drops the oldest.
//!
//! Like a commit of the sweeper, it conflicts with changes of the trim record and of the list of groups. So any number of processes can
//! run it, and no message is counted twice.

use super::{
    oldest::{self, Dropped},
    rules::{Load, Usage},
    usage::{TopicView, published_at, read_or_default},
};
use crate::{
    dead_letter::was_given_up,
    error::StoreError,
    groups::notice,
    names::TAIL_GROUP,
    patterns::Sweep,
    sweep::{DELETE_BATCH, Sweeper, delete_front, size, weigh},
    tables::{
        GroupKeys, RETENTIONS, TopicKeys, Trim,
        limits::{DROPS, Drops, TopicLimit},
    },
};
use outrigger_keyspace::{
    Direction, Entry, Hold, Level, Record, Space, Stamp, TransactError, Tx, Write,
};
use outrigger_work::Scan;
use std::{collections::BTreeSet, sync::Arc};

/// No message has a later stamp.
const END: Stamp = Stamp { revision: u64::MAX, index: u16::MAX };

/// A topic with its limit.
pub(super) struct BoundedTopic {
    pub(super) space: Space,
    /// Those of its broker and itself.
    pub(super) names: (String, String),
    pub(super) keys: TopicKeys,
    pub(super) limit: TopicLimit,
    /// It knows which topics the apps of this process compact.
    pub(super) sweeper: Arc<Sweeper>,
}

/// What one commit changes.
struct Changes {
    trim: Trim,
    drops: Drops,
    writes: Vec<Write>,
}

impl BoundedTopic {
    /// Deletes one batch. Returns what the topic holds then; `None` if that takes another commit.
    pub(super) async fn step(&self, tx: Tx) -> Result<Option<Usage>, TransactError<StoreError>> {
        if tx.get_raw(&self.keys.kept).await?.is_some() {
            // The topic holds streams, which no limit applies to.
            return Ok(Some(Usage::default()));
        }
        let groups = tx.scan(&self.keys.groups, usize::MAX, Direction::Forward).await?;
        let trim = tx.get_raw(&self.keys.trim).await?;
        let trim = trim.map(|value| Trim::decode_record(value.bytes)).transpose()?;
        let trim = trim.unwrap_or_default();
        let now = self.space.world().wall();
        let sweep =
            Sweep { tx: &tx, keys: &self.keys, names: &self.names, start: trim.start(), now };
        let Some(of_patterns) = sweep.pattern_groups(&groups.entries).await? else {
            return Ok(None);
        };

        let drops_key = DROPS.key(&self.names);
        let drops = tx.get_raw(&drops_key).await?;
        let drops = drops.map(|value| Drops::decode_record(value.bytes)).transpose()?;
        let drops = drops.unwrap_or_default();

        let mut changes = Changes { trim, drops, writes: Vec::new() };
        let usage = self.plan(tx.read_revision(), &of_patterns, &mut changes).await;
        let usage = usage.map_err(TransactError::Refused)?;

        if changes.trim != trim {
            let value = changes.trim.encode_record();
            tx.write(Write::Put { key: self.keys.trim.clone(), value, expires_at: None });
        }
        if changes.drops != drops {
            tx.put(&DROPS, &self.names, &changes.drops, None);
        }
        changes.writes.into_iter().for_each(|write| tx.write(write));
        tx.making_room();
        // What a power failure undoes is done again, so publishers need not wait behind this for the disk.
        tx.relaxed();
        Ok(usage)
    }

    /// `of_patterns` are the groups that read the topic by a pattern.
    async fn plan(
        &self,
        revision: u64,
        of_patterns: &BTreeSet<String>,
        changes: &mut Changes,
    ) -> Result<Option<Usage>, StoreError> {
        // Outside the transaction, which would conflict with every publish and every verdict.
        let snapshot = self.space.snapshot(Level::AtLeast(revision)).await?;
        let snapshot = &*snapshot;
        if read_or_default::<Trim>(snapshot, &self.keys.trim).await? != changes.trim {
            // Another commit has deleted meanwhile. A transaction without writes would not notice that.
            return Ok(None);
        }
        if self.limit.bytes_max.is_some()
            && weigh(snapshot, &self.keys, END, &mut changes.trim).await?
        {
            return Ok(None);
        }

        let now = self.space.world().wall();
        let topic = TopicView::read(snapshot, &self.names, &self.keys, now).await?;
        let mut load = topic.load(&changes.trim).await?;

        // The sweeper has to end a compaction that was turned off before the floor may move.
        let is_compacted = self.is_compacted(&topic).await?;
        let is_compaction_ending = changes.trim.newest > 0 && !is_compacted;
        if self.space.hold() == Hold::Released && !is_compaction_ending {
            if self.delete_retained(&topic, of_patterns, is_compacted, &mut load, changes).await? {
                return Ok(None);
            }
            // A compacted topic would lose the newest message of a key.
            let drops = self.limit.drops() && !is_compacted;
            if drops && self.drop_oldest(&topic, &mut load, changes).await? {
                return Ok(None);
            }
        }
        Ok(Some(Usage { load, age: topic.age(&changes.trim).await? }))
    }

    async fn is_compacted(&self, topic: &TopicView<'_>) -> Result<bool, StoreError> {
        let (broker, name) = &self.names;
        let range = RETENTIONS.range(&(broker.clone(),));
        let retentions = Scan::new(topic.snapshot, &RETENTIONS, range).rows().await?;
        Ok(self.sweeper.is_compacted(name) || retentions.iter().any(|row| row.value.compacts(name)))
    }

    /// Deletes messages that every group has settled, while they are too old or `load` is near the limit. Returns whether more may
    /// have to go.
    async fn delete_retained(
        &self,
        topic: &TopicView<'_>,
        of_patterns: &BTreeSet<String>,
        is_compacted: bool,
        load: &mut Load,
        changes: &mut Changes,
    ) -> Result<bool, StoreError> {
        let floor = Stamp::from(changes.trim.floor);
        if topic.settled_to() <= floor {
            return Ok(false);
        }
        let range = self.keys.through(floor, topic.settled_to());

        // A pattern passes over dead letters, and a tail only looks. That must not count as handling them.
        let is_subscriber =
            |group: &String| !group.starts_with(TAIL_GROUP) && !of_patterns.contains(group);
        let has_subscriber = topic.groups.iter().any(is_subscriber);
        let must_go = |entry: &Entry, load: Load| {
            if !has_subscriber && was_given_up(&entry.value.bytes) {
                return false;
            }
            let published = published_at(&entry.value.bytes).unwrap_or_default();
            self.limit.is_nearly_reached_by(load) || self.limit.is_too_old(published, topic.now)
        };

        // Usually there is nothing to delete, and only this one row is read.
        let first = topic.snapshot.scan(&range, 1, Direction::Forward).await?;
        if !first.entries.iter().any(|entry| must_go(entry, *load)) {
            return Ok(false);
        }

        let page = topic.snapshot.scan(&range, DELETE_BATCH, Direction::Forward).await?;
        let mut count = 0;
        for entry in &page.entries {
            if !must_go(entry, *load) {
                break;
            }
            *load = *load - Load::of(size(entry));
            count += 1;
        }

        let leaving = &page.entries[..count];
        let Changes { trim, writes, .. } = changes;
        writes.extend(self.remove_front(topic, is_compacted, leaving, trim).await?);
        Ok(page.more && count == page.entries.len())
    }

    /// Moves `trim` past `leaving`, the front of the log, and returns the writes that delete it.
    async fn remove_front(
        &self,
        topic: &TopicView<'_>,
        is_compacted: bool,
        leaving: &[Entry],
        trim: &mut Trim,
    ) -> Result<Vec<Write>, StoreError> {
        let writes =
            delete_front(topic.snapshot, &self.keys, &self.names, is_compacted, leaving, trim)
                .await?;
        // A test of an app asks for all events that were published. Below the floor they neither count nor are delivered, unless the
        // topic is compacted.
        let keeps_rows = self.space.world().sandbox().is_some() && !is_compacted;
        Ok(if keeps_rows { Vec::new() } else { writes })
    }

    /// Drops messages while they are too old or `load` is above the limit. Returns whether more may have to go.
    async fn drop_oldest(
        &self,
        topic: &TopicView<'_>,
        load: &mut Load,
        changes: &mut Changes,
    ) -> Result<bool, StoreError> {
        let Changes { trim, drops, writes } = changes;
        let dropped_to = Stamp::from(drops.through);
        let Dropped { from_log, unparking, through, count, load: freed, has_more } =
            oldest::choose(topic, &self.limit, *load, trim.floor.into(), dropped_to).await?;
        // The record is written before the first drop, so that dispatchers note what they handle by then.
        let is_announced = drops.counted_at_revision > 0;
        if through.is_none() && is_announced {
            return Ok(false);
        }

        *load = *load - freed;
        writes.extend(unparking);
        writes.extend(self.remove_front(topic, false, &from_log, trim).await?);

        drops.through = through.unwrap_or_default().max(dropped_to).into();
        drops.counted_at_revision = topic.snapshot.revision();
        if count > 0 {
            drops.count += count;
            drops.last_at_ms = topic.now.0;
        }

        // Dispatchers may have read the messages already.
        let (broker, name) = &self.names;
        for group in &topic.groups {
            writes.push(notice::wake_up(&GroupKeys::new(broker, name, group)));
        }
        Ok(has_more)
    }
}
