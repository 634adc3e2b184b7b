//! The messages of a consumer that this process has read and not acknowledged.
//!
//! The server takes an acknowledgement whichever connection or leader has delivered its message. So these outlast a reader.

use super::acker::Acker;
use outrigger_events::Receipt;
use outrigger_kernel::Mono;
use parking_lot::{Mutex, MutexGuard};
use std::{collections::HashMap, sync::Arc, time::Duration};

/// A message of a lost reader that was not mentioned for this long has gone to another process.
const FORGOTTEN_AFTER: Duration = Duration::from_secs(600);

struct Entry {
    /// The [`Receipt::group`]. A server that is restored from a backup gives a sequence number to a second message.
    group: u64,
    acker: Arc<Acker>,
    /// Whether this is its last delivery.
    is_last: bool,
    read_at: Mono,
    used_at: Mono,
}

/// The unsettled messages by their sequence numbers. Clones share them.
#[derive(Clone, Default)]
pub(super) struct Unsettled(Arc<Mutex<HashMap<u64, Entry>>>);

impl Unsettled {
    fn all(&self) -> MutexGuard<'_, HashMap<u64, Entry>> {
        self.0.lock()
    }

    pub(super) fn add(&self, receipt: Receipt, acker: Acker, is_last: bool, now: Mono) {
        let entry = Entry {
            group: receipt.group,
            acker: Arc::new(acker),
            is_last,
            read_at: now,
            used_at: now,
        };
        self.all().insert(receipt.number, entry);
    }

    /// The handles for acknowledging those of `receipts` that are unsettled, each with the time at which it was read.
    pub(super) fn ackers(&self, receipts: &[Receipt], now: Mono) -> Vec<(Arc<Acker>, Mono)> {
        let mut entries = self.all();
        let acker = |receipt: &Receipt| {
            let entry =
                entries.get_mut(&receipt.number).filter(|entry| entry.group == receipt.group)?;
            entry.used_at = now;
            Some((Arc::clone(&entry.acker), entry.read_at))
        };
        receipts.iter().filter_map(acker).collect()
    }

    /// Whether the server will not deliver this message again.
    pub(super) fn is_last(&self, receipt: Receipt) -> bool {
        self.all().get(&receipt.number).is_some_and(|entry| entry.is_last)
    }

    pub(super) fn remove(&self, receipts: &[Receipt]) {
        let mut entries = self.all();
        for Receipt { group, number } in receipts {
            if entries.get(number).is_some_and(|entry| entry.group == *group) {
                entries.remove(number);
            }
        }
    }

    /// Removes what lost readers have left behind.
    pub(super) fn trim(&self, now: Mono) {
        self.all().retain(|_, entry| now.since(entry.used_at) < FORGOTTEN_AFTER);
    }
}
