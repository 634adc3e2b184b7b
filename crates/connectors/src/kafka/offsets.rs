//! Offset tracking: which messages of each partition are in flight, and which offset may be committed.
//!
//! Kafka stores one offset for each partition and group. Messages are acknowledged in any order, so the offset to commit
//! is that of the oldest unacknowledged message.
//!
//! Each assignment of a partition has its own epoch. So a message that was fetched before a revocation is recognised, even
//! if the partition has come back since.

use std::collections::{BTreeMap, VecDeque};

/// The offsets of a reader's partitions.
#[derive(Debug, Default)]
pub(super) struct OffsetTracker {
    partitions: BTreeMap<PartitionId, Partition>,
    last_epoch: Epoch,
}

pub(super) type Epoch = u32;
pub(super) type PartitionId = i32;
type Offset = i64;

#[derive(Debug)]
struct Partition {
    epoch: Epoch,
    /// Whether the partition is being revoked.
    is_closed: bool,
    /// The delivered messages from the oldest unacknowledged one on, by offset.
    in_flight: VecDeque<Entry>,
    /// How many of them are being handled.
    begun: usize,
    /// The sum of their weights.
    weight: usize,
    /// The offset after the last delivered message.
    next: Offset,
    /// Last committed offset.
    committed: Offset,
}

#[derive(Debug)]
struct Entry {
    offset: Offset,
    weight: usize,
    stage: Stage,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Waiting,
    Begun,
    Settled,
}

impl Partition {
    /// A partition that is read from `offset` on, in the epoch after `last_epoch`.
    fn new(last_epoch: &mut Epoch, offset: Offset) -> Self {
        *last_epoch = last_epoch.wrapping_add(1);
        Self {
            epoch: *last_epoch,
            is_closed: false,
            in_flight: VecDeque::new(),
            begun: 0,
            weight: 0,
            next: offset,
            committed: offset,
        }
    }

    fn committable(&self) -> Offset {
        self.in_flight.front().map_or(self.next, |entry| entry.offset)
    }

    /// The index of the first message at or after `offset`.
    fn index_of(&self, offset: Offset) -> usize {
        // Offsets seldom have gaps.
        let guess = usize::try_from(offset - self.committable()).unwrap_or_default();
        match self.in_flight.get(guess) {
            Some(entry) if entry.offset == offset => guess,
            _ => self.in_flight.partition_point(|entry| entry.offset < offset),
        }
    }

    /// Moves a message to `stage`, unless it is settled.
    fn set(&mut self, offset: Offset, stage: Stage) {
        let index = self.index_of(offset);
        if let Some(entry) = self.in_flight.get_mut(index)
            && entry.offset == offset
            && entry.stage != Stage::Settled
        {
            self.begun += usize::from(stage == Stage::Begun);
            self.begun -= usize::from(entry.stage == Stage::Begun);
            entry.stage = stage;
        }
    }
}

impl OffsetTracker {
    /// A message was read, which takes `weight` bytes. Returns the epoch of its partition.
    pub(super) fn track(&mut self, partition: PartitionId, offset: Offset, weight: usize) -> Epoch {
        let mut begin = || Partition::new(&mut self.last_epoch, offset);
        let state = self.partitions.entry(partition).or_insert_with(&mut begin);
        if offset < state.next && offset <= state.committable() {
            // The topic was recreated, or its log was truncated: none of the unacknowledged messages is in it any more.
            *state = begin();
        }

        while let Some(truncated) = state.in_flight.pop_back_if(|entry| entry.offset >= offset) {
            state.begun -= usize::from(truncated.stage == Stage::Begun);
            state.weight -= truncated.weight;
        }
        state.in_flight.push_back(Entry { offset, weight, stage: Stage::Waiting });
        state.weight += weight;
        state.next = offset + 1;
        state.epoch
    }

    /// There is no message between those that were read and `offset`.
    pub(super) fn skip_to(&mut self, partition: PartitionId, offset: Offset) {
        let begin = || Partition::new(&mut self.last_epoch, offset - 1);
        let state = self.partitions.entry(partition).or_insert_with(begin);
        state.next = state.next.max(offset);
    }

    /// The bytes of all messages that hold an offset back, or wait behind one that does.
    pub(super) fn weight(&self) -> usize {
        self.partitions.values().map(|state| state.weight).sum()
    }

    /// The same for one partition.
    pub(super) fn weight_of(&self, partition: PartitionId) -> usize {
        self.partitions.get(&partition).map_or(0, |state| state.weight)
    }

    /// A message is about to be handled; `false` if it must not be, because its epoch is over.
    pub(super) fn begin(&mut self, partition: PartitionId, offset: Offset, epoch: Epoch) -> bool {
        let state = self.in_epoch(partition, epoch).filter(|state| !state.is_closed);
        state.map(|state| state.set(offset, Stage::Begun)).is_some()
    }

    /// The messages from `offset` on are not being handled any more.
    pub(super) fn put_off(&mut self, partition: PartitionId, offset: Offset) {
        let Some(state) = self.partitions.get_mut(&partition).filter(|state| state.begun > 0)
        else {
            return;
        };
        let later = state.in_flight.range_mut(state.index_of(offset)..);
        for entry in later.filter(|entry| entry.stage == Stage::Begun) {
            entry.stage = Stage::Waiting;
            state.begun -= 1;
        }
    }

    /// Lets no further message of a partition begin.
    pub(super) fn close(&mut self, partition: PartitionId) {
        if let Some(state) = self.partitions.get_mut(&partition) {
            state.is_closed = true;
        }
    }

    /// Whether a message of a closed partition is still being handled.
    pub(super) fn is_draining(&self) -> bool {
        self.partitions.values().any(|state| state.is_closed && state.begun > 0)
    }

    /// Whether any message is unacknowledged.
    pub(super) fn has_in_flight(&self) -> bool {
        self.partitions.values().any(|state| !state.in_flight.is_empty())
    }

    /// A message was acknowledged. In another epoch its offset may be that of another message.
    pub(super) fn settle(&mut self, partition: PartitionId, offset: Offset, epoch: Epoch) {
        if let Some(state) = self.in_epoch(partition, epoch) {
            state.set(offset, Stage::Settled);
            while let Some(entry) =
                state.in_flight.pop_front_if(|entry| entry.stage == Stage::Settled)
            {
                state.weight -= entry.weight;
            }
            if state.in_flight.is_empty() {
                state.in_flight.shrink_to(64);
            }
        }
    }

    /// The offsets that have advanced since the last commit.
    pub(super) fn uncommitted(&self) -> Vec<(PartitionId, Offset, Epoch)> {
        let advanced =
            self.partitions.iter().filter(|(_, state)| state.committable() > state.committed);
        advanced.map(|(partition, state)| (*partition, state.committable(), state.epoch)).collect()
    }

    /// These offsets were committed.
    pub(super) fn mark_committed(&mut self, offsets: &[(PartitionId, Offset, Epoch)]) {
        for (partition, offset, epoch) in offsets {
            if let Some(state) = self.in_epoch(*partition, *epoch) {
                state.committed = state.committed.max(*offset);
            }
        }
    }

    /// A partition was revoked.
    pub(super) fn revoke(&mut self, partition: PartitionId) {
        self.partitions.remove(&partition);
    }

    fn in_epoch(&mut self, partition: PartitionId, epoch: Epoch) -> Option<&mut Partition> {
        self.partitions.get_mut(&partition).filter(|state| state.epoch == epoch)
    }
}

#[cfg(test)]
mod tests {
    use super::OffsetTracker;

    fn tracker_with(offsets: std::ops::Range<i64>) -> OffsetTracker {
        let mut tracker = OffsetTracker::default();
        for offset in offsets {
            tracker.track(0, offset, 1);
        }
        tracker
    }

    #[test]
    fn the_oldest_unacknowledged_offset_is_committed() {
        let mut tracker = tracker_with(5..9);
        tracker.settle(0, 6, 1);
        tracker.settle(0, 7, 1);
        assert_eq!(tracker.uncommitted(), []);
        tracker.settle(0, 5, 1);
        assert_eq!(tracker.uncommitted(), [(0, 8, 1)]);
        tracker.mark_committed(&[(0, 8, 1)]);
        assert_eq!(tracker.uncommitted(), []);
        tracker.settle(0, 8, 1);
        assert_eq!(tracker.uncommitted(), [(0, 9, 1)]);
    }

    #[test]
    fn gaps_in_offsets_do_not_block_the_commit() {
        let mut tracker = OffsetTracker::default();
        tracker.track(0, 3, 1);
        tracker.track(0, 10, 1);
        tracker.settle(0, 3, 1);
        assert_eq!(tracker.uncommitted(), [(0, 10, 1)]);
    }

    #[test]
    fn markers_are_skipped_once_the_messages_before_them_are_acknowledged() {
        let mut tracker = tracker_with(4..5);
        tracker.skip_to(0, 6);
        assert_eq!(tracker.uncommitted(), []);
        tracker.settle(0, 4, 1);
        tracker.skip_to(1, 3);
        assert_eq!(tracker.uncommitted(), [(0, 6, 1), (1, 3, 2)]);
        assert_eq!(tracker.track(0, 6, 1), 1);
    }

    #[test]
    fn a_revoked_partition_is_not_committed() {
        let mut tracker = tracker_with(0..2);
        tracker.settle(0, 0, 1);
        tracker.revoke(0);
        assert!(!tracker.begin(0, 1, 1));
        tracker.settle(0, 1, 1);
        assert_eq!(tracker.uncommitted(), []);
        // It is assigned again after another reader has advanced.
        tracker.track(0, 7, 1);
        tracker.settle(0, 1, 1);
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
        tracker.settle(0, 0, 1);
        assert!(!tracker.is_draining());
        assert_eq!(tracker.uncommitted(), [(0, 1, 1)]);

        // The partition comes back: only what is fetched again counts.
        tracker.revoke(0);
        let epoch = tracker.track(0, 1, 1);
        assert!(!tracker.begin(0, 1, 1));
        assert!(tracker.begin(0, 1, epoch));
    }

    #[test]
    fn a_recreated_topic_starts_over() {
        for old in [0..2, 50..52] {
            let mut tracker = tracker_with(old);
            let epoch = tracker.track(0, 0, 1);
            // Neither an acknowledgement nor a commit of the old topic counts for the new one.
            tracker.settle(0, 0, 1);
            tracker.mark_committed(&[(0, 51, 1)]);
            assert_eq!(tracker.uncommitted(), []);
            tracker.settle(0, 0, epoch);
            assert_eq!(tracker.uncommitted(), [(0, 1, epoch)]);
        }
    }

    #[test]
    fn a_truncation_keeps_the_unacknowledged_messages_before_it() {
        let mut tracker = tracker_with(5..9);
        assert_eq!(tracker.track(0, 7, 1), 1);
        assert!(tracker.begin(0, 5, 1));
        (5..8).for_each(|offset| tracker.settle(0, offset, 1));
        assert_eq!((tracker.uncommitted(), tracker.weight()), (vec![(0, 8, 1)], 0));
    }
}
