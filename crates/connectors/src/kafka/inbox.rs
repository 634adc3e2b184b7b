//! What a reader shares with the threads of its member: the records that wait for the app, and their offsets.

use super::{
    backlog::Backlog,
    client::TICK,
    fault::KafkaFault,
    offsets::{Epoch, OffsetTracker, PartitionId},
    record::FetchedRecord,
};
use outrigger_events::{Receipt, Streak};
use parking_lot::{Condvar, Mutex, MutexGuard};
use std::time::Duration;
use tokio::sync::Notify;

/// A reader that takes this many bytes of a partition within a [`TICK`] is worth waiting for.
const STEP: usize = 256 * 1024;

#[derive(Default)]
pub(super) struct Inbox {
    state: Mutex<State>,
    /// Wakes the reader: there are records that it may take, or the member has joined or failed.
    pub(super) changed: Notify,
    /// Wakes the polling thread: there is room, a message has been handled during a revocation, or the reader has stopped.
    progress: Condvar,
    /// Wakes the other threads.
    ending: Condvar,
}

#[derive(Default)]
pub(super) struct State {
    pub(super) backlog: Backlog,
    /// The messages that the reader has taken.
    pub(super) offsets: OffsetTracker,
    /// The polling thread waits for this partition to fall to this weight.
    awaited: Option<(PartitionId, usize)>,
    /// Whether the group has offsets for the topic, or is busy with a rebalance.
    pub(super) is_ready: bool,
    pub(super) is_stopped: bool,
    pub(super) fault: Option<KafkaFault>,
    /// The failures that the member or its reader waits out.
    pub(super) stall: Streak,
}

impl State {
    /// Whether the member is to leave its group.
    pub(super) fn is_over(&self) -> bool {
        self.is_stopped || self.fault.is_some()
    }
}

impl Inbox {
    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    /// Changes the state, and wakes all who wait for that.
    pub(super) fn update(&self, change: impl FnOnce(&mut State)) {
        change(&mut self.state());
        self.progress.notify_all();
        self.ending.notify_all();
        self.changed.notify_one();
    }

    /// Changes the offsets, and wakes a revocation or a reader that waits for that.
    pub(super) fn handled(&self, change: impl FnOnce(&mut OffsetTracker)) {
        let mut state = self.state();
        let was_draining = state.offsets.is_draining();
        change(&mut state.offsets);
        if was_draining {
            self.progress.notify_all();
        }
        if !state.backlog.is_empty() {
            self.changed.notify_one();
        }
    }

    /// Blocks while `holds`, but for one [`TICK`] at most. Returns whether it still holds.
    pub(super) fn wait_while(&self, holds: impl Fn(&State) -> bool) -> bool {
        let mut state = self.state();
        self.progress.wait_while_for(&mut state, |state| holds(state), TICK);
        holds(&state)
    }

    /// If a partition has become full, blocks until the reader has taken a [`STEP`] of it. Returns `false` if it is too slow.
    pub(super) fn wait_for_room(&self) -> bool {
        let mut state = self.state();
        let Some(partition) = state.backlog.overflowing() else { return true };
        state.awaited = Some((partition, state.backlog.weight_of(partition).saturating_sub(STEP)));
        drop(state);
        !self.wait_while(|state| state.awaited.is_some() && !state.is_over())
    }

    /// Blocks for `time`. Returns `false`, at once, if the member is over.
    pub(super) fn sleep(&self, time: Duration) -> bool {
        let mut state = self.state();
        self.ending.wait_while_for(&mut state, |state| !state.is_over(), time);
        !state.is_over()
    }

    /// Adds records, and wakes the reader.
    pub(super) fn push(&self, records: Vec<FetchedRecord>) {
        let mut state = self.state();
        records.into_iter().for_each(|record| state.backlog.push(record));
        drop(state);
        self.changed.notify_one();
    }

    /// See [`Backlog::take`].
    ///
    /// # Errors
    /// Why the member has failed.
    pub(super) fn take(
        &self,
        max: usize,
        growth: usize,
    ) -> Result<Vec<(FetchedRecord, Epoch)>, KafkaFault> {
        let state = &mut *self.state();
        if state.is_over() {
            return Err(state.fault.clone().unwrap_or_else(KafkaFault::ended));
        }

        let taken = state.backlog.take(max, growth, &mut state.offsets);
        if state
            .awaited
            .take_if(|(partition, goal)| state.backlog.weight_of(*partition) <= *goal)
            .is_some()
        {
            self.progress.notify_all();
        }
        Ok(taken)
    }
}

/// The receipt of a record. Its group has the epoch in the upper half, and the partition in the lower.
pub(super) fn receipt(record: &FetchedRecord, epoch: Epoch) -> Receipt {
    let group = u64::from(epoch) << Epoch::BITS | u64::from(record.partition.unsigned_abs());
    Receipt { group, number: record.offset.unsigned_abs() }
}

/// What a receipt stands for.
pub(super) fn position(Receipt { group, number }: Receipt) -> (PartitionId, i64, Epoch) {
    ((group as u32).cast_signed(), number.cast_signed(), (group >> Epoch::BITS) as Epoch)
}
