//! Upgrades from a shared to an exclusive hold.

use super::{MINUTE, SECOND, fixture, request, shared};
use crate::lock::{LockError, LockRequest, Released};
use outrigger_kernel::World;

/// A reentrant exclusive request of `owner`.
fn upgrade(owner: &str) -> LockRequest {
    LockRequest { reentrant: true, ..request("r", owner) }
}

#[tokio::test(start_paused = true)]
async fn sole_shared_holder_upgrades_at_once() {
    let f = fixture();
    let first = f.try_acquire(&shared("r", "a")).await.unwrap();
    let writer = f.wait_in_queue(request("r", "w")).await;
    // The waiter waits for this owner anyway.
    let second = f.try_acquire(&upgrade("a")).await.unwrap();
    assert_eq!(second.depth, 2);

    // Other holders may have had the first token, too.
    assert!(second.token > first.token);
    assert!(f.try_acquire(&shared("r", "b")).await.is_none());
    let late = f.locks.renew("r", "a", Some(first.token), SECOND, f.within(SECOND)).await;
    assert_eq!(late, Ok(None));
    assert_eq!(f.release("r", "a").await, Released::Still { depth: 1 });
    assert!(f.try_acquire(&shared("r", "b")).await.is_none());
    assert_eq!(f.release("r", "a").await, Released::Free);
    assert!(writer.await.unwrap().unwrap().token > second.token);
}

#[tokio::test(start_paused = true)]
async fn an_upgrade_comes_before_the_queue() {
    let f = fixture();
    f.try_acquire(&shared("r", "a")).await.unwrap();
    let other = f.try_acquire(&shared("r", "b")).await.unwrap();
    let writer = f.wait_in_queue(request("r", "w")).await;
    assert!(f.try_acquire(&upgrade("a")).await.is_none());

    let upgraded = f.wait_in_queue(upgrade("a")).await;
    assert_eq!(f.waiting("r").await, ["a", "w"]);
    assert_eq!(f.release("r", "b").await, Released::Free);
    let upgraded = upgraded.await.unwrap().unwrap();
    assert!(upgraded.token > other.token && upgraded.depth == 2);
    assert_eq!((f.holders("r").await, f.waiting("r").await), (vec!["a".into()], vec!["w".into()]));
    f.release("r", "a").await;
    f.release("r", "a").await;
    writer.await.unwrap().unwrap();
}

#[tokio::test(start_paused = true)]
async fn two_upgrades_are_a_deadlock() {
    let f = fixture();
    // Whether or not the requests are reentrant.
    for wanted in [upgrade, |owner: &str| request("r", owner)] {
        f.try_acquire(&LockRequest { ttl: MINUTE, ..shared("r", "a") }).await.unwrap();
        f.try_acquire(&LockRequest { ttl: MINUTE, ..shared("r", "b") }).await.unwrap();
        let first = f.wait_in_queue(wanted("a")).await;
        let refused = f.acquire(&wanted("b")).await;
        let steps = ["a holds r and waits for r", "b holds r"].map(ToOwned::to_owned);
        assert_eq!(refused, Err(LockError::Deadlock(steps.to_vec())));
        first.abort();
        f.locks.force("r", f.within(SECOND)).await.unwrap();
        f.world.sleep(2 * SECOND).await;
        f.locks.force("r", f.within(SECOND)).await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn an_upgrade_that_is_dropped_leaves_the_shared_lock() {
    let f = fixture();
    f.try_acquire(&shared("r", "a")).await.unwrap();
    f.try_acquire(&shared("r", "b")).await.unwrap();
    let gone = f.wait_in_queue(upgrade("a")).await;
    // Granted by the release, and aborted before it could notice.
    f.release("r", "b").await;
    gone.abort();
    let _aborted = gone.await;
    f.world.sleep(SECOND).await;
    assert_eq!(f.holders("r").await, ["a"]);
    assert_eq!(f.release("r", "a").await, Released::Free);
}
