//! Long waits, and queue entries that are lost.

use super::{MINUTE, SECOND, fixture, proxy::Proxy, request};
use crate::lock::{Held, LockError, LockRequest, Locks, pending::PendingRequest};
use outrigger_kernel::{Deadline, World};
use outrigger_keyspace::Durability::{Flush, Relaxed};
use std::time::Duration;

#[tokio::test(start_paused = true)]
async fn request_that_lost_its_lock_unnoticed_waits_again() {
    let f = fixture();
    let began = f.world.mono();
    f.try_acquire(&LockRequest { ttl: 60 * MINUTE, ..request("r", "a") }).await.unwrap();
    let b = f.wait_in_queue(request("r", "b")).await;
    let c = f.wait_in_queue(request("r", "c")).await;

    // The lock is granted to b and forcibly released before b has run.
    f.release("r", "a").await;
    f.locks.force("r", f.within(SECOND)).await.unwrap();
    assert_eq!(f.holders("r").await, ["c"]);
    c.await.unwrap().unwrap();
    f.release("r", "c").await;
    let held: Held = b.await.unwrap().unwrap();
    assert!(held.token > 0 && f.world.mono().since(began) < SECOND);
}

#[tokio::test(start_paused = true)]
async fn queue_entry_is_renewed_or_expires_after_a_minute() {
    let f = fixture();
    let hours = |hours: u32| Deadline::after(&*f.world, hours * 60 * MINUTE);
    f.try_acquire(&LockRequest { ttl: 2 * 60 * MINUTE, ..request("r", "a") }).await.unwrap();

    // A queue entry of a process that was killed.
    let dead = Locks::new(f.locks.space.clone(), "locks");
    let pending = PendingRequest::new(&dead, &request("r", "dead"));
    let until = dead.entry_expiry(hours(3));
    assert!(
        dead.submit(&request("r", "dead"), &pending, Some(until), hours(3))
            .await
            .unwrap()
            .is_none()
    );

    pending.disarm();
    let locks = f.locks.clone();
    let deadline = hours(3);
    #[expect(clippy::disallowed_methods, reason = "a test's own task")]
    let still_waiting =
        tokio::spawn(async move { locks.acquire(&request("r", "b"), deadline).await });
    while f.waiting("r").await != ["dead", "b"] {
        tokio::task::yield_now().await;
    }
    f.world.sleep(90 * SECOND).await;

    let c = f.wait_in_queue(request("r", "c")).await;
    assert_eq!(f.waiting("r").await, ["b", "c"]);
    assert_eq!(c.await.unwrap(), Err(LockError::TimedOut));

    f.world.sleep(60 * MINUTE).await;
    assert_eq!(f.waiting("r").await, ["b"]);
    still_waiting.await.unwrap().unwrap();
}

/// The holder must still have the lock after a power cut; the queue is gone then.
#[tokio::test(start_paused = true)]
async fn a_lock_waits_for_the_disk_and_an_entry_in_the_queue_does_not() {
    let mut f = fixture();
    let (proxy, locks) = Proxy::of(&f, Duration::ZERO);
    f.locks = locks;
    f.try_acquire(&request("r", "a")).await.unwrap();
    assert_eq!(proxy.durabilities(), [Flush]);
    let b = f.wait_in_queue(request("r", "b")).await;
    assert_eq!(proxy.durabilities(), [Relaxed]);
    f.release("r", "a").await;
    b.await.unwrap().unwrap();
    assert_eq!(proxy.durabilities(), [Flush]);
}
