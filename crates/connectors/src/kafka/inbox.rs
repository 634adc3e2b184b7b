//! What a reader shares with the threads of its member: the messages that wait for the app, and their offsets.

use super::{
    client::{TICK, lock},
    fault::KafkaFault,
    offsets::{Epoch, OffsetTracker, PartitionId},
};
use outrigger_events::{Receipt, Received};
use std::{
    collections::VecDeque,
    sync::{Condvar, Mutex, MutexGuard},
};
use tokio::sync::Notify;

/// The inbox is full at this weight: about 2,000 small messages.
const WEIGHT_FULL: usize = 2 * 1024 * 1024;
/// What a message is taken to need beside its data and metadata.
const MESSAGE_OVERHEAD: usize = 768;

#[derive(Default)]
pub(super) struct Inbox {
    state: Mutex<State>,
    /// Wakes the reader: there are messages, or the member has joined or failed.
    pub(super) changed: Notify,
    /// Wakes the polling thread: there is room, a message has been handled during a revocation, or the reader has stopped.
    progress: Condvar,
    /// Wakes the committing thread.
    ending: Condvar,
}

#[derive(Default)]
pub(super) struct State {
    pub(super) offsets: OffsetTracker,
    /// Messages with their weights.
    waiting: VecDeque<(Received, usize)>,
    weight: usize,
    /// Whether the group has offsets for the topic, or is busy with a rebalance.
    pub(super) is_ready: bool,
    pub(super) is_stopped: bool,
    pub(super) fault: Option<KafkaFault>,
}

impl State {
    pub(super) fn is_full(&self) -> bool {
        self.weight >= WEIGHT_FULL
    }

    pub(super) fn is_overfull(&self) -> bool {
        self.weight >= 2 * WEIGHT_FULL
    }

    /// Whether the member is to leave its group.
    pub(super) fn is_over(&self) -> bool {
        self.is_stopped || self.fault.is_some()
    }
}

impl Inbox {
    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        lock(&self.state)
    }

    /// Changes the state, and wakes all who wait for that.
    pub(super) fn update(&self, change: impl FnOnce(&mut State)) {
        change(&mut self.state());
        self.progress.notify_all();
        self.ending.notify_all();
        self.changed.notify_one();
    }

    /// Changes the offsets, and wakes a revocation that waits for that.
    pub(super) fn handled(&self, change: impl FnOnce(&mut OffsetTracker)) {
        let mut state = self.state();
        let was_draining = state.offsets.is_draining();
        change(&mut state.offsets);
        if was_draining {
            self.progress.notify_all();
        }
    }

    /// Blocks while `holds`, but for one [`TICK`] at most. Returns whether it still holds.
    pub(super) fn wait_while(&self, holds: impl Fn(&State) -> bool) -> bool {
        let waited = self.progress.wait_timeout_while(self.state(), TICK, |state| holds(state));
        waited.is_ok_and(|(_, result)| result.timed_out())
    }

    /// Blocks for one [`TICK`]. Returns `false`, at once, if the member is over.
    pub(super) fn sleep(&self) -> bool {
        let slept = self.ending.wait_timeout_while(self.state(), TICK, |state| !state.is_over());
        slept.is_ok_and(|(_, result)| result.timed_out())
    }

    /// Adds a message, without waking the reader. Returns whether there is room for more.
    pub(super) fn push(&self, partition: PartitionId, offset: i64, mut message: Received) -> bool {
        let metadata = message.metadata.iter().map(|(name, value)| name.len() + value.len());
        let weight = message.data.len() + metadata.sum::<usize>() + MESSAGE_OVERHEAD;
        let mut state = self.state();
        let epoch = state.offsets.track(partition, offset);
        let group = u64::from(epoch) << Epoch::BITS | u64::from(partition.unsigned_abs());
        message.receipt = Receipt { group, number: offset.unsigned_abs() };
        state.weight += weight;
        state.waiting.push_back((message, weight));
        !state.is_full()
    }

    /// Takes up to `max` messages, and drops those of revoked partitions.
    ///
    /// # Errors
    /// Why the member has failed.
    pub(super) fn take(&self, max: usize) -> Result<Vec<Received>, KafkaFault> {
        let mut state = self.state();
        if state.is_over() {
            return Err(state.fault.clone().unwrap_or_else(KafkaFault::ended));
        }
        let was_full = state.is_full();
        let mut taken = Vec::with_capacity(max.min(state.waiting.len()));
        while taken.len() < max
            && let Some((message, weight)) = state.waiting.pop_front()
        {
            state.weight -= weight;
            let (partition, _, epoch) = position(message.receipt);
            if state.offsets.is_current(partition, epoch) {
                taken.push(message);
            }
        }
        if was_full && !state.is_full() {
            self.progress.notify_all();
        }
        Ok(taken)
    }
}

/// What a receipt stands for. Its group has the epoch in the upper half, and the partition in the lower.
pub(super) fn position(Receipt { group, number }: Receipt) -> (PartitionId, i64, Epoch) {
    ((group as u32).cast_signed(), number.cast_signed(), (group >> Epoch::BITS) as Epoch)
}
