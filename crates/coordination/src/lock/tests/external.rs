//! Waiting for a lock of an external system that is slow to respond.

use super::{SECOND, fixture, request};
use crate::{AnyLocks, ExternalLocks, LockError, Released};
use outrigger_kernel::{BoxFuture, World};
use std::{sync::Arc, time::Duration};

/// Responds after a second. Only the lock `free` can be taken.
struct SlowLocks(Arc<dyn World>);

impl ExternalLocks for SlowLocks {
    fn try_acquire<'a>(
        &'a self,
        resource: &'a str,
        _: &'a str,
        _: Duration,
    ) -> BoxFuture<'a, Result<bool, LockError>> {
        Box::pin(async move {
            self.0.sleep(SECOND).await;
            Ok(resource == "free")
        })
    }

    fn renew<'a>(
        &'a self,
        _: &'a str,
        _: &'a str,
        _: Duration,
    ) -> BoxFuture<'a, Result<bool, LockError>> {
        Box::pin(async { Ok(false) })
    }

    fn release<'a>(&'a self, _: &'a str, _: &'a str) -> BoxFuture<'a, Result<Released, LockError>> {
        Box::pin(async { Ok(Released::NotHeld) })
    }

    fn capabilities(&self) -> &'static [&'static str] {
        &[]
    }
}

#[tokio::test(start_paused = true)]
async fn the_last_attempt_of_a_wait_gets_its_response() {
    let f = fixture();
    let slow = SlowLocks(Arc::clone(&f.world) as _);
    let locks = AnyLocks::External { locks: Arc::new(slow), world: Arc::clone(&f.world) as _ };

    let taken = locks.acquire(&request("taken", "a"), f.within(SECOND / 2)).await;
    assert_eq!(taken, Err(LockError::TimedOut));
    let free = locks.acquire(&request("free", "a"), f.within(SECOND / 2)).await;
    assert!(free.is_ok(), "{free:?}");
}
