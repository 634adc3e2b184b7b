//! Reloads messages for redelivery: failed ones whose backoff is over, and those whose key is unblocked.
//! Also reads those that are to be spilled.

use super::{COMMIT_INTERVAL, Dispatcher, Loaded, READ_PAUSE};
use crate::{error::StoreError, tables::stamped};
use bytes::Bytes;
use outrigger_kernel::Mono;
use outrigger_keyspace::{Level, Space, Stamp};

/// Most messages loaded at once.
pub(super) const LOAD_MAX: usize = 256;
/// After a load of fewer messages, the next load waits for [`COMMIT_INTERVAL`] to form a larger batch.
const SMALL_LOAD: usize = 32;

impl Dispatcher {
    fn may_load(&self) -> bool {
        let (messages, bytes) = self.ledger.due();
        self.loading.is_none()
            && messages < LOAD_MAX
            && bytes < self.start.shared.settings.window_bytes
            && self.machine.consumers.any_active()
    }

    /// When to load the next messages, the first of which is due at `due`; `None` while no load may start.
    pub(super) fn load_time(&self, due: Mono) -> Option<Mono> {
        // `Mono(0)` marks messages whose key was unblocked: they are loaded at once.
        self.may_load().then(|| if due == Mono(0) { due } else { due.max(self.next_load_at) })
    }

    pub(super) fn start_load(&mut self, due: Mono) {
        let now = self.now();
        if self.load_time(due).is_none_or(|at| at > now) {
            return;
        }
        let room = self.start.shared.settings.window_bytes - self.ledger.due().1;
        let stamps = self.ledger.take_due(now, LOAD_MAX, room);
        if !stamps.is_empty() {
            self.next_load_at =
                if stamps.len() < SMALL_LOAD { now.plus(COMMIT_INTERVAL) } else { now };
            self.load(stamps);
        }
    }

    pub(super) fn load(&mut self, stamps: Vec<Stamp>) {
        let key = |&stamp| {
            let is_in_log = self.ledger.is_in_log(stamp);
            let keys = (&self.topic_keys.messages, &self.group_keys.parked);
            stamped(if is_in_log { keys.0 } else { keys.1 }, stamp)
        };
        let keys = stamps.iter().map(key).collect();
        let space = self.start.shared.space.clone();
        self.loading = Some(Box::pin(load(space, keys, stamps, self.seen)));
    }

    pub(super) fn start_spill(&mut self) {
        let must_wait =
            self.full_until.is_some() || self.retry_read_at.is_some() || self.adoption.is_pending();
        if must_wait || !self.machine.consumers.any_active() {
            return;
        }
        let stamps = self.ledger.begin_spill(self.held_max(), self.overfull);
        if !stamps.is_empty() {
            let keys =
                stamps.iter().map(|stamp| stamped(&self.topic_keys.messages, *stamp)).collect();
            self.spilling =
                Some(Box::pin(load(self.start.shared.space.clone(), keys, stamps, self.seen)));
        }
    }

    pub(super) fn on_read_for_spill(&mut self, values: Result<Vec<Option<Bytes>>, StoreError>) {
        if let Err(error) = &values {
            tracing::warn!(topic = %self.start.topic, %error, "messages could not be read");
            self.retry_read_at = Some(self.now().plus(READ_PAUSE));
        }
        self.ledger.spill(values.unwrap_or_default());
    }

    pub(super) fn on_loaded(&mut self, (stamps, values): Loaded) {
        let now = self.now();
        match values {
            Ok(values) => {
                for (&stamp, value) in stamps.iter().zip(values) {
                    self.ledger.load(stamp, value, now);
                }
            }
            Err(error) => {
                tracing::warn!(topic = %self.start.topic, %error, "messages could not be read");
                self.retry_read_at = Some(now.plus(READ_PAUSE));
                for &stamp in &stamps {
                    self.ledger.due_again(stamp, now.plus(READ_PAUSE));
                }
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
