//! Processes whose clocks differ: one that finds a lock expired removes its holder, so that only one fence holds at a
//! time.

use super::{MINUTE, SECOND, fixture, proxy::Proxy, request};
use crate::{Fence, lock::Locks};
use outrigger_kernel::Deadline;
use outrigger_keyspace::{TransactError, Tx};
use std::convert::Infallible;

async fn may_write(locks: &Locks, token: u64) -> bool {
    let fence = Fence::lock(locks.clone(), "r", token);
    let deadline = Deadline::after(&**locks.space.world(), SECOND);
    let body = async |tx: Tx| fence.holds::<Infallible>(&tx).await;
    let result: Result<_, TransactError<Infallible>> = locks.space.transact(deadline, body).await;
    result.unwrap().0
}

#[tokio::test(start_paused = true)]
async fn taking_over_an_expired_lock_ends_its_fence() {
    let f = fixture();
    // A process whose clock is a minute fast.
    let (_, fast) = Proxy::of(&f, MINUTE);
    let first = f.try_acquire(&request("r", "a")).await.unwrap();
    assert!(may_write(&f.locks, first.token).await);
    let second = fast.try_acquire(&request("r", "b"), f.within(SECOND)).await.unwrap().unwrap();
    assert!(second.token > first.token);
    assert!(!may_write(&f.locks, first.token).await);
    assert!(may_write(&f.locks, second.token).await && may_write(&fast, second.token).await);
}
