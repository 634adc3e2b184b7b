//! Reloads messages for redelivery: failed ones whose backoff is over, and those whose key is unblocked.

use super::{Dispatcher, GATHERS, Loaded, READ_PAUSE, store};
use crate::tables::stamped;
use outrigger_kernel::Mono;

/// Most messages loaded at once.
const LOAD_MAX: usize = 256;
/// After fewer than this, others that are due within [`GATHERS`] are loaded together.
const MANY: usize = 32;

impl Dispatcher {
    fn may_load(&self) -> bool {
        let (messages, bytes) = self.ledger.due();
        self.loading.is_none()
            && messages < LOAD_MAX
            && bytes < self.start.shared.settings.window_bytes
            && self.consumers.any_active()
    }

    /// When the next messages are to be loaded.
    pub(super) fn next_load(&self) -> Option<Mono> {
        let due = self.ledger.next_due().filter(|_| self.may_load())?;
        // What others of its key waited for is over: these wait no longer.
        Some(if due == Mono(0) { due } else { due.max(self.loads_from) })
    }

    pub(super) fn start_load(&mut self) {
        let now = self.now();
        if self.next_load().is_none_or(|due| due > now) {
            return;
        }
        let room = self.start.shared.settings.window_bytes - self.ledger.due().1;
        let stamps = self.ledger.take_due(now, LOAD_MAX, room);
        if !stamps.is_empty() {
            self.loads_from = if stamps.len() < MANY { now.plus(GATHERS) } else { now };
            let key = |&stamp| {
                let is_in_log = self.ledger.is_in_log(stamp);
                let keys = (&self.topic_keys.messages, &self.group_keys.parked);
                stamped(if is_in_log { keys.0 } else { keys.1 }, stamp)
            };
            let keys = stamps.iter().map(key).collect();
            let space = self.start.shared.space.clone();
            self.loading = Some(Box::pin(store::load(space, keys, stamps, self.seen)));
        }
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
                for &stamp in &stamps {
                    self.ledger.due_again(stamp, now.plus(READ_PAUSE));
                }
            }
        }
    }
}
