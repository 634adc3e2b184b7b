//! Reloads messages for redelivery: failed ones whose backoff is over, and those whose key is unblocked.
//! Also reads those that are to be spilled.

use super::{
    assignment::Assignment,
    commits::COMMIT_INTERVAL,
    reads::{READ_PAUSE, Reads},
};
use crate::{
    delivery::Consumers, error::StoreError, ledger::Ledger, running::Running, tables::stamped,
    volume::Volume,
};
use bytes::Bytes;
use outrigger_kernel::Mono;
use outrigger_keyspace::{Level, Space, Stamp};

/// Most messages loaded at once.
pub(super) const LOAD_MAX: usize = 256;
/// After a load of fewer messages, the next load waits for [`COMMIT_INTERVAL`] to form a larger batch.
const SMALL_LOAD: usize = 32;

/// The messages that were asked for, and the value of each.
type Loaded = (Vec<Stamp>, Result<Vec<Option<Bytes>>, StoreError>);

pub(super) struct Loader {
    pub(super) loading: Running<Loaded>,
    /// The read of the messages that are being spilled.
    pub(super) spilling: Running<Loaded>,
    /// The earliest time of the next batched load.
    next_at: Mono,
}

impl Loader {
    pub(super) fn new() -> Self {
        Self { loading: None, spilling: None, next_at: Mono(0) }
    }

    pub(super) fn is_loading(&self) -> bool {
        self.loading.is_some()
    }

    /// When to load the next messages; `None` if there are none, or no load may start.
    pub(super) fn next_due(
        &self,
        assignment: &Assignment,
        ledger: &Ledger,
        consumers: &Consumers,
    ) -> Option<Mono> {
        let due = ledger.next_due()?;
        let Volume { count: messages, bytes } = ledger.due();
        let may_load = self.loading.is_none()
            && messages < LOAD_MAX
            && bytes < assignment.settings().window_bytes
            && consumers.any_active();
        if !may_load {
            return None;
        }
        // `Mono(0)` marks messages whose key was unblocked: they are loaded at once.
        Some(if due == Mono(0) { due } else { due.max(self.next_at) })
    }

    /// Starts loading the messages that are due.
    pub(super) fn load_due(
        &mut self,
        assignment: &Assignment,
        reads: &Reads,
        ledger: &mut Ledger,
        consumers: &Consumers,
    ) {
        let Some(due) = self.next_due(assignment, ledger, consumers) else { return };
        let now = assignment.now();
        if due > now {
            return;
        }
        let room = assignment.settings().window_bytes - ledger.due().bytes;
        let stamps = ledger.take_due(now, LOAD_MAX, room);
        if !stamps.is_empty() {
            self.next_at = if stamps.len() < SMALL_LOAD { now.plus(COMMIT_INTERVAL) } else { now };
            self.load(assignment, reads, ledger, stamps);
        }
    }

    pub(super) fn load(
        &mut self,
        assignment: &Assignment,
        reads: &Reads,
        ledger: &Ledger,
        stamps: Vec<Stamp>,
    ) {
        let key = |&stamp| {
            let Assignment { topic_keys, group_keys, .. } = assignment;
            let prefix =
                if ledger.is_in_log(stamp) { &topic_keys.messages } else { &group_keys.parked };
            stamped(prefix, stamp)
        };
        let keys = stamps.iter().map(key).collect();
        let space = assignment.space().clone();
        self.loading = Some(Box::pin(load(space, keys, stamps, reads.seen())));
    }

    /// Starts reading the messages that the ledger wants to spill. `is_overfull` says that they keep the group from reading on.
    pub(super) fn start_spill(
        &mut self,
        assignment: &Assignment,
        reads: &Reads,
        ledger: &mut Ledger,
        is_overfull: bool,
    ) {
        let stamps = ledger.begin_spill(assignment.held_max(), is_overfull);
        if !stamps.is_empty() {
            let log = &assignment.topic_keys.messages;
            let keys = stamps.iter().map(|stamp| stamped(log, *stamp)).collect();
            let space = assignment.space().clone();
            self.spilling = Some(Box::pin(load(space, keys, stamps, reads.seen())));
        }
    }
}

/// Gives the ledger the messages that were read to be spilled.
pub(super) fn on_read_for_spill(
    assignment: &Assignment,
    reads: &mut Reads,
    ledger: &mut Ledger,
    (_, values): Loaded,
) {
    if let Err(error) = &values {
        tracing::warn!(topic = %assignment.topic, %error, "messages could not be read");
        reads.back_off(assignment.now());
    }
    ledger.spill(values.unwrap_or_default());
}

/// Gives the ledger the messages that were read to be delivered.
pub(super) fn on_loaded(
    assignment: &Assignment,
    reads: &mut Reads,
    ledger: &mut Ledger,
    (stamps, values): Loaded,
) {
    let now = assignment.now();
    match values {
        Ok(values) => {
            for (&stamp, value) in stamps.iter().zip(values) {
                ledger.load(stamp, value, now);
            }
        }
        Err(error) => {
            tracing::warn!(topic = %assignment.topic, %error, "messages could not be read");
            reads.back_off(now);
            for &stamp in &stamps {
                ledger.due_again(stamp, now.plus(READ_PAUSE));
            }
        }
    }
}

/// Reads the messages `stamps`, which are stored at `keys`, in the same order.
async fn load(space: Space, keys: Vec<Bytes>, stamps: Vec<Stamp>, revision: u64) -> Loaded {
    let values = async {
        let snapshot = space.snapshot(Level::AtLeast(revision)).await?;
        let values = snapshot.get_many(&keys).await?;
        Ok(values.into_iter().map(|value| value.map(|value| value.bytes)).collect())
    };
    let values = values.await;
    (stamps, values)
}
