//! The records that a member has fetched and its reader has not taken, and how its partitions share memory. Pure.
//!
//! There is a pool that any partition may fill, and a second one of which each has an equal share. A partition that has
//! used up both is paused alone, so its backlog leaves the others their shares. The same rule applies once more to the
//! messages that the reader has taken and not settled.

use super::{
    offsets::{Epoch, OffsetTracker, PartitionId},
    record::FetchedRecord,
};
use std::collections::{BTreeMap, VecDeque};

/// The size of each pool, in bytes.
const POOL: usize = 12 * 1024 * 1024;
/// A partition may exceed its share by a message. This bounds the sum, however many partitions there are.
const TOTAL_MAX: usize = 32 * 1024 * 1024;
/// What a taken message is counted as at least: the pools then hold 8,192, which is less than a subscription may have.
const TAKEN_WEIGHT_MIN: usize = 3 * 1024;

/// The records of the assigned partitions.
#[derive(Default)]
pub(super) struct Backlog {
    queues: BTreeMap<PartitionId, Queue>,
    weight: usize,
    /// The partition whose turn it is to be taken from.
    turn: PartitionId,
}

#[derive(Default)]
struct Queue {
    records: VecDeque<FetchedRecord>,
    weight: usize,
    is_paused: bool,
    /// The offset after the last record that was fetched.
    next: i64,
}

impl Backlog {
    /// Accepts the records of a partition from now on.
    pub(super) fn assign(&mut self, partition: PartitionId) {
        self.queues.entry(partition).or_default();
    }

    /// Drops the records of a partition, and accepts no more.
    pub(super) fn revoke(&mut self, partition: PartitionId) {
        self.weight -= self.queues.remove(&partition).map_or(0, |queue| queue.weight);
    }

    pub(super) fn push(&mut self, record: FetchedRecord) {
        if let Some(queue) = self.queues.get_mut(&record.partition) {
            self.weight += record.weight;
            queue.weight += record.weight;
            queue.next = record.offset + 1;
            queue.records.push_back(record);
        }
    }

    /// Whether `record` is the first that its partition ever had, or comes before one that was pushed.
    pub(super) fn starts_over(&self, record: &FetchedRecord) -> bool {
        record.offset == 0
            || self.queues.get(&record.partition).is_some_and(|queue| record.offset < queue.next)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.weight == 0
    }

    /// Whether `partition` is assigned, and the reader has taken all its records.
    pub(super) fn is_taken(&self, partition: PartitionId) -> bool {
        self.queues.get(&partition).is_some_and(|queue| queue.records.is_empty())
    }

    pub(super) fn weight_of(&self, partition: PartitionId) -> usize {
        self.queues.get(&partition).map_or(0, |queue| queue.weight)
    }

    /// The bytes that are reserved for each partition.
    pub(super) fn share(&self) -> usize {
        POOL.div_ceil(self.queues.len().max(1))
    }

    /// A partition that is full and not paused yet.
    pub(super) fn overflowing(&self) -> Option<PartitionId> {
        let is_full = |queue: &Queue| is_full(queue.weight, self.weight, self.share());
        let full = self.queues.iter().find(|(_, queue)| !queue.is_paused && is_full(queue));
        full.map(|(partition, _)| *partition)
    }

    /// Counts the full partitions as paused, and returns those that were not.
    pub(super) fn pause(&mut self) -> Vec<PartitionId> {
        let total = self.weight;
        let share = self.share();
        self.switch(true, |weight| is_full(weight, total, share))
    }

    /// Counts the partitions that have half of their room again as resumed, and returns those that were paused.
    pub(super) fn resume(&mut self) -> Vec<PartitionId> {
        let total = self.weight;
        let share = self.share();
        self.switch(false, |weight| total < TOTAL_MAX && (total < POOL / 2 || weight <= share / 2))
    }

    /// The same for all partitions.
    pub(super) fn resume_all(&mut self) -> Vec<PartitionId> {
        self.switch(false, |_| true)
    }

    fn switch(&mut self, is_paused: bool, is_due: impl Fn(usize) -> bool) -> Vec<PartitionId> {
        let queues = self.queues.iter_mut();
        let due = queues.filter(|(_, queue)| queue.is_paused != is_paused && is_due(queue.weight));
        due.map(|(partition, queue)| {
            queue.is_paused = is_paused;
            *partition
        })
        .collect()
    }

    /// Takes up to `max` records, in turns from the partitions that have room in `offsets`, and tracks them there. A record
    /// will need `growth` times its size.
    pub(super) fn take(
        &mut self,
        max: usize,
        growth: usize,
        offsets: &mut OffsetTracker,
    ) -> Vec<(FetchedRecord, Epoch)> {
        let mut taken = Vec::new();
        let mut total = offsets.weight();
        let share = self.share();
        let waiting = self.queues.iter_mut().filter(|(_, queue)| queue.weight > 0);
        let mut turns: VecDeque<_> = waiting.collect();
        turns.rotate_left(turns.partition_point(|(partition, _)| **partition < self.turn));
        while taken.len() < max
            && let Some((partition, queue)) = turns.pop_front()
        {
            if !is_full(offsets.weight_of(*partition), total, share)
                && let Some(record) = queue.records.pop_front()
            {
                queue.weight -= record.weight;
                self.weight -= record.weight;
                self.turn = partition + 1;
                let weight = (record.weight * growth).max(TAKEN_WEIGHT_MIN);
                total += weight;

                let epoch = offsets.track(*partition, record.offset, weight);
                taken.push((record, epoch));
                if queue.records.is_empty() {
                    // Each partition in turn may have had the whole pool.
                    queue.records.shrink_to(16);
                } else {
                    turns.push_back((partition, queue));
                }
            }
        }
        taken
    }
}

/// Whether a partition that has `weight` of `total` bytes may have no more.
fn is_full(weight: usize, total: usize, share: usize) -> bool {
    total >= TOTAL_MAX || (total >= POOL && weight >= share)
}

#[cfg(test)]
mod tests {
    use super::{Backlog, FetchedRecord, OffsetTracker, TOTAL_MAX};
    use std::collections::BTreeSet;

    fn backlog_of(partitions: i32) -> Backlog {
        let mut backlog = Backlog::default();
        (0..partitions).for_each(|partition| backlog.assign(partition));
        backlog
    }

    /// Pushes records of an endless partition until it is paused.
    fn fill(backlog: &mut Backlog, partition: i32, weight: usize) {
        while !backlog.queues[&partition].is_paused {
            let offset = backlog.queues[&partition].next;
            backlog.push(FetchedRecord::empty(partition, offset, weight));
            backlog.pause();
        }
    }

    #[test]
    fn partitions_that_are_stuck_leave_the_last_one_its_share() {
        for (count, weight) in [(2, 1_000), (6, 1_000), (6, 1_000_000), (200, 20_000)] {
            let mut backlog = backlog_of(count);
            let mut offsets = OffsetTracker::default();
            let mut held = 0;
            for stuck in 0..count - 1 {
                fill(&mut backlog, stuck, weight);
                held += backlog.take(usize::MAX, 1, &mut offsets).len();
                backlog.resume();
                fill(&mut backlog, stuck, weight);
            }
            assert!(held < 10_000 && held * weight < TOTAL_MAX);

            let last = count - 1;
            let mut handled = 0;
            for _ in 0..3 {
                assert!(!backlog.queues[&last].is_paused);
                fill(&mut backlog, last, weight);
                while backlog.weight_of(last) > 0 {
                    let taken = backlog.take(100, 1, &mut offsets);
                    assert!(!taken.is_empty());
                    for (record, epoch) in taken {
                        assert_eq!((record.partition, record.offset), (last, handled));
                        offsets.settle(last, handled, epoch);
                        handled += 1;
                    }
                }
                assert_eq!(backlog.resume(), [last]);
            }
        }
    }

    #[test]
    fn partitions_are_taken_from_in_turns() {
        let mut backlog = backlog_of(6);
        let mut offsets = OffsetTracker::default();
        (0..6).for_each(|partition| fill(&mut backlog, partition, 100_000));
        let taken = (0..3).flat_map(|_| backlog.take(2, 1, &mut offsets));
        assert_eq!(taken.map(|(record, _)| record.partition).collect::<BTreeSet<_>>().len(), 6);
    }

    #[test]
    fn memory_is_bounded_however_many_partitions_there_are() {
        let mut backlog = backlog_of(500);
        let mut offsets = OffsetTracker::default();
        for _ in 0..3 {
            (0..500).for_each(|partition| fill(&mut backlog, partition, 1_000_000));
            assert!(backlog.weight < TOTAL_MAX + 1_000_000);
            backlog.take(usize::MAX, 1, &mut offsets);
            assert!(offsets.weight() < TOTAL_MAX + 1_000_000);
            backlog.resume();
        }
    }
}
