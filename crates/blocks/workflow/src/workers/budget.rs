//! [`Budget`]: a limit on the memory that work takes.

use std::sync::Arc;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// A share of a memory budget, returned on drop.
pub(crate) type Memory = OwnedSemaphorePermit;

/// A memory budget. No holder counts as more than a quarter of it, so that none blocks all others.
pub(crate) struct Budget {
    free: Arc<Semaphore>,
    share_max: usize,
}

impl Budget {
    pub(crate) fn new(bytes: usize) -> Self {
        Self { free: Arc::new(Semaphore::new(bytes)), share_max: bytes / 4 }
    }

    pub(crate) fn try_take(&self, bytes: usize) -> Option<Memory> {
        Arc::clone(&self.free).try_acquire_many_owned(bytes.min(self.share_max) as u32).ok()
    }

    pub(super) async fn take(&self, bytes: usize) -> Option<Memory> {
        Arc::clone(&self.free).acquire_many_owned(bytes.min(self.share_max) as u32).await.ok()
    }
}
