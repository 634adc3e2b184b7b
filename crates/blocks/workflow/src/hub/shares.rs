//! What the runners of one store share. Each store has its own, so that instances that wait for a store hold up none of the others.

use outrigger_kernel::Mono;
use parking_lot::Mutex;
use std::{collections::BTreeMap, sync::Arc, time::Duration};
use tokio::sync::Semaphore;

/// How many instances are being woken at once, so that a backlog does not become as many runners.
const WAKING_MAX: usize = 256;
/// How many runners may hold a large history or inbox that no memory budget covers yet.
const READERS_MAX: usize = 16;
/// How often the failures of a store are logged.
const WARNING_INTERVAL: Duration = Duration::from_secs(10);

pub(crate) struct Share {
    pub(super) waking: Arc<Semaphore>,
    pub(crate) readers: Arc<Semaphore>,
    warned_at: Mutex<Option<Mono>>,
}

impl Share {
    fn new() -> Self {
        Self {
            waking: Arc::new(Semaphore::new(WAKING_MAX)),
            readers: Arc::new(Semaphore::new(READERS_MAX)),
            warned_at: Mutex::default(),
        }
    }

    /// Whether a failure at the time `now` is to be logged.
    pub(crate) fn may_warn(&self, now: Mono) -> bool {
        let mut warned_at = self.warned_at.lock();
        let is_due = warned_at.is_none_or(|last| now.since(last) >= WARNING_INTERVAL);
        if is_due {
            *warned_at = Some(now);
        }
        is_due
    }
}

/// By the number of the store.
#[derive(Default)]
pub(super) struct Shares(Mutex<BTreeMap<u32, Arc<Share>>>);

impl Shares {
    pub(super) fn of(&self, store: u32) -> Arc<Share> {
        Arc::clone(self.0.lock().entry(store).or_insert_with(|| Arc::new(Share::new())))
    }
}
