//! Offset tracking: which messages of each partition are in flight, and which offset may be committed.
//!
//! Kafka stores one offset for each partition and group. Messages are acknowledged in any order, so the offset to commit
//! is that of the oldest unacknowledged message.

use krafka::{Offset, PartitionId};
use std::collections::{BTreeMap, BTreeSet};

/// The offsets of a reader's partitions.
#[derive(Debug, Default)]
pub(super) struct OffsetTracker {
    partitions: BTreeMap<PartitionId, Partition>,
}

#[derive(Debug)]
struct Partition {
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
    /// A message was read.
    pub(super) fn track(&mut self, partition: PartitionId, offset: Offset) {
        let begin = || Partition { in_flight: BTreeSet::new(), next: offset, committed: offset };
        let state = self.partitions.entry(partition).or_insert_with(begin);
        if offset < state.committed {
            // The topic was recreated, or the offset was reset.
            *state = begin();
        }
        state.in_flight.insert(offset);
        state.next = offset + 1;
    }

    /// Whether a message is unacknowledged and its partition still assigned.
    pub(super) fn is_in_flight(&self, partition: PartitionId, offset: Offset) -> bool {
        self.partitions.get(&partition).is_some_and(|state| state.in_flight.contains(&offset))
    }

    /// A message was acknowledged.
    pub(super) fn settle(&mut self, partition: PartitionId, offset: Offset) {
        if let Some(state) = self.partitions.get_mut(&partition) {
            state.in_flight.remove(&offset);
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
        offsets.for_each(|offset| tracker.track(0, offset));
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
        assert!(!tracker.is_in_flight(0, 1));
        tracker.settle(0, 1);
        assert_eq!(tracker.uncommitted(), []);
        // It is assigned again after another reader has advanced.
        tracker.track(0, 7);
        tracker.settle(0, 1);
        assert_eq!(tracker.uncommitted(), []);
    }

    #[test]
    fn a_recreated_topic_starts_over() {
        let mut tracker = tracker_with(50..52);
        tracker.track(0, 0);
        tracker.settle(0, 0);
        assert_eq!(tracker.uncommitted(), [(0, 1)]);
    }
}
