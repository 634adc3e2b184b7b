//! Offset tracking: which messages of each partition are in flight, and which offset may be committed.
//!
//! Kafka stores one offset for each partition and group. Messages are acknowledged in any order, so the offset to commit
//! is that of the oldest unacknowledged message.
//!
//! Each assignment of a partition has its own epoch. So a message that was fetched before a revocation is recognised, even
//! if the partition has come back since.

use krafka::{Offset, PartitionId};
use std::collections::{BTreeMap, BTreeSet};

/// The offsets of a reader's partitions.
#[derive(Debug, Default)]
pub(super) struct OffsetTracker {
    partitions: BTreeMap<PartitionId, Partition>,
    last_epoch: Epoch,
}

pub(super) type Epoch = u32;

#[derive(Debug)]
struct Partition {
    /// `None` while the partition is being revoked.
    epoch: Option<Epoch>,
    /// Those of `in_flight` that are being handled.
    begun: BTreeSet<Offset>,
    /// Delivered and not acknowledged.
    in_flight: BTreeSet<Offset>,
    /// The offset after the last delivered message.
    next: Offset,
    /// Last committed offset.
    committed: Offset,
}

impl Partition {
    fn committable(&self) -> Offset {
        self.in_flight.first().copied().unwrap_or(self.next)
    }
}

impl OffsetTracker {
    /// A message was read. Returns the epoch of its partition.
    pub(super) fn track(&mut self, partition: PartitionId, offset: Offset) -> Epoch {
        let mut begin = || {
            self.last_epoch = self.last_epoch.wrapping_add(1);
            Partition {
                epoch: Some(self.last_epoch),
                begun: BTreeSet::new(),
                in_flight: BTreeSet::new(),
                next: offset,
                committed: offset,
            }
        };
        let state = self.partitions.entry(partition).or_insert_with(&mut begin);
        if offset < state.committed {
            // The topic was recreated, or the offset was reset.
            *state = begin();
        }
        state.in_flight.insert(offset);
        state.next = offset + 1;
        state.epoch.unwrap_or_default()
    }

    /// Whether a message is unacknowledged and its partition still assigned.
    pub(super) fn is_in_flight(
        &self,
        partition: PartitionId,
        offset: Offset,
        epoch: Epoch,
    ) -> bool {
        let state = self.partitions.get(&partition);
        state.is_some_and(|state| state.epoch == Some(epoch) && state.in_flight.contains(&offset))
    }

    /// A message is about to be handled; `false` if it must not be, because its epoch is over.
    pub(super) fn begin(&mut self, partition: PartitionId, offset: Offset, epoch: Epoch) -> bool {
        let state = self.partitions.get_mut(&partition).filter(|state| state.epoch == Some(epoch));
        state.map(|state| state.begun.insert(offset)).is_some()
    }

    /// The messages from `offset` on are not being handled any more.
    pub(super) fn put_off(&mut self, partition: PartitionId, offset: Offset) {
        if let Some(state) = self.partitions.get_mut(&partition) {
            state.begun.retain(|begun| *begun < offset);
        }
    }

    /// No message is being handled any more.
    pub(super) fn put_off_all(&mut self) {
        self.partitions.values_mut().for_each(|state| state.begun.clear());
    }

    /// Lets no further message of a partition begin.
    pub(super) fn close(&mut self, partition: PartitionId) {
        if let Some(state) = self.partitions.get_mut(&partition) {
            state.epoch = None;
        }
    }

    /// Whether a message of a closed partition is still being handled.
    pub(super) fn is_draining(&self) -> bool {
        self.partitions.values().any(|state| state.epoch.is_none() && !state.begun.is_empty())
    }

    /// A message was acknowledged.
    pub(super) fn settle(&mut self, partition: PartitionId, offset: Offset) {
        if let Some(state) = self.partitions.get_mut(&partition) {
            state.in_flight.remove(&offset);
            state.begun.remove(&offset);
        }
    }

    /// The offsets that have advanced since the last commit.
    pub(super) fn uncommitted(&self) -> Vec<(PartitionId, Offset)> {
        let offsets = self.partitions.iter().map(|(partition, state)| (*partition, state));
        offsets
            .filter(|(_, state)| state.committable() > state.committed)
            .map(|(partition, state)| (partition, state.committable()))
            .collect()
    }

    /// These offsets were committed.
    pub(super) fn mark_committed(&mut self, offsets: &[(PartitionId, Offset)]) {
        for (partition, offset) in offsets {
            if let Some(state) = self.partitions.get_mut(partition) {
                state.committed = state.committed.max(*offset);
            }
        }
    }

    /// A partition was revoked.
    pub(super) fn revoke(&mut self, partition: PartitionId) {
        self.partitions.remove(&partition);
    }
}

#[cfg(test)]
mod tests {
    use super::OffsetTracker;

    fn tracker_with(offsets: std::ops::Range<i64>) -> OffsetTracker {
        let mut tracker = OffsetTracker::default();
        for offset in offsets {
            tracker.track(0, offset);
        }
        tracker
    }

    #[test]
    fn the_oldest_unacknowledged_offset_is_committed() {
        let mut tracker = tracker_with(5..9);
        tracker.settle(0, 6);
        tracker.settle(0, 7);
        assert_eq!(tracker.uncommitted(), []);
        tracker.settle(0, 5);
        assert_eq!(tracker.uncommitted(), [(0, 8)]);
        tracker.mark_committed(&[(0, 8)]);
        assert_eq!(tracker.uncommitted(), []);
        tracker.settle(0, 8);
        assert_eq!(tracker.uncommitted(), [(0, 9)]);
    }

    #[test]
    fn gaps_in_offsets_do_not_block_the_commit() {
        let mut tracker = OffsetTracker::default();
        tracker.track(0, 3);
        tracker.track(0, 10);
        tracker.settle(0, 3);
        assert_eq!(tracker.uncommitted(), [(0, 10)]);
    }

    #[test]
    fn a_revoked_partition_is_not_committed() {
        let mut tracker = tracker_with(0..2);
        tracker.settle(0, 0);
        tracker.revoke(0);
        assert!(!tracker.is_in_flight(0, 1, 1));
        tracker.settle(0, 1);
        assert_eq!(tracker.uncommitted(), []);
        // It is assigned again after another reader has advanced.
        tracker.track(0, 7);
        tracker.settle(0, 1);
        assert_eq!(tracker.uncommitted(), []);
    }

    #[test]
    fn a_revocation_waits_for_what_has_begun_and_lets_nothing_begin() {
        let mut tracker = tracker_with(0..4);
        assert!((0..3).all(|offset| tracker.begin(0, offset, 1)));
        tracker.close(0);
        assert!(!tracker.begin(0, 3, 1));
        tracker.put_off(0, 1);
        assert!(tracker.is_draining());
        tracker.settle(0, 0);
        assert!(!tracker.is_draining());
        assert_eq!(tracker.uncommitted(), [(0, 1)]);
        // The partition comes back: only what is fetched again counts.
        tracker.revoke(0);
        let epoch = tracker.track(0, 1);
        assert!(!tracker.is_in_flight(0, 1, 1) && !tracker.begin(0, 1, 1));
        assert!(tracker.begin(0, 1, epoch));
    }

    #[test]
    fn a_recreated_topic_starts_over() {
        let mut tracker = tracker_with(50..52);
        tracker.track(0, 0);
        tracker.settle(0, 0);
        assert_eq!(tracker.uncommitted(), [(0, 1)]);
    }
}
