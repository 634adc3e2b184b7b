//! Locks on the memory engine, in simulated time.

mod barrier;
mod clocks;
mod external;
mod proxy;
mod revoke;
mod sessions;
mod upgrades;
mod waits;

use super::{HOLDERS_MAX, Held, LockError, LockRequest, Locks, Mode, Released};
use crate::Fence;
use outrigger_kernel::{Deadline, Wall, World};
use outrigger_keyspace::{Space, memory::Memory};
use outrigger_sim::SimWorld;
use parking_lot::Mutex;
use proptest::prelude::*;
use std::{collections::BTreeMap, sync::Arc, time::Duration};

const SECOND: Duration = Duration::from_secs(1);
const MINUTE: Duration = Duration::from_secs(60);

struct Fixture {
    world: Arc<SimWorld>,
    locks: Locks,
}

fn fixture() -> Fixture {
    let world = SimWorld::new(1);
    let space = Space::new(Memory::new(Arc::clone(&world) as _), Arc::clone(&world) as _);
    Fixture { world, locks: Locks::new(space, "locks") }
}

impl Fixture {
    fn within(&self, time: Duration) -> Deadline {
        Deadline::after(&*self.world, time)
    }

    async fn try_acquire(&self, request: &LockRequest) -> Option<Held> {
        self.locks.try_acquire(request, self.within(SECOND)).await.unwrap()
    }

    async fn acquire(&self, request: &LockRequest) -> Result<Held, LockError> {
        self.locks.acquire(request, self.within(MINUTE)).await
    }

    async fn release(&self, resource: &str, owner: &str) -> Released {
        self.locks.release(resource, owner, None, self.within(SECOND)).await.unwrap()
    }

    /// Puts `request` in the queue in the background, and waits until it is there.
    async fn wait_in_queue(
        &self,
        request: LockRequest,
    ) -> tokio::task::JoinHandle<Result<Held, LockError>> {
        let before = self.waiting(&request.resource).await.len();
        let locks = self.locks.clone();
        let deadline = self.within(MINUTE);
        let resource = request.resource.clone();
        let taking = async move { locks.acquire(&request, deadline).await };
        #[expect(clippy::disallowed_methods, reason = "a test's own task")]
        let task = tokio::spawn(taking);
        while self.waiting(&resource).await.len() == before && !task.is_finished() {
            tokio::task::yield_now().await;
        }
        task
    }

    async fn waiting(&self, resource: &str) -> Vec<String> {
        self.locks.status(resource, 100).await.unwrap().waiting
    }

    async fn holders(&self, resource: &str) -> Vec<String> {
        let status = self.locks.status(resource, 100).await.unwrap();
        status.holders.into_iter().map(|holder| holder.owner).collect()
    }
}

fn request(resource: &str, owner: &str) -> LockRequest {
    LockRequest::exclusive(resource, owner, 10 * SECOND)
}

fn shared(resource: &str, owner: &str) -> LockRequest {
    LockRequest { mode: Mode::Shared, ..request(resource, owner) }
}

#[tokio::test(start_paused = true)]
async fn one_holder_at_a_time_with_growing_tokens() {
    let f = fixture();
    let first = f.try_acquire(&request("r", "a")).await.unwrap();
    assert!(f.try_acquire(&request("r", "b")).await.is_none());
    assert!(f.try_acquire(&request("other", "b")).await.is_some());
    assert_eq!(f.release("r", "b").await, Released::HeldByOthers);
    assert_eq!(f.release("r", "a").await, Released::Free);
    assert_eq!(f.release("r", "a").await, Released::NotHeld);
    let second = f.try_acquire(&request("r", "b")).await.unwrap();
    assert!(second.token > first.token);
    assert_eq!((first.depth, second.depth), (1, 1));
}

#[tokio::test(start_paused = true)]
async fn shared_holder_over_the_limit_is_rejected() {
    let f = fixture();
    let sharer = |n| LockRequest { ttl: MINUTE, ..shared("r", &format!("o{n}")) };
    for n in 0..HOLDERS_MAX {
        f.try_acquire(&sharer(n)).await.unwrap();
    }
    let one_more = f.locks.try_acquire(&sharer(HOLDERS_MAX), f.within(SECOND)).await;
    assert!(matches!(one_more, Err(LockError::TooManySharing)), "{one_more:?}");
    f.release("r", "o0").await;
    f.try_acquire(&sharer(HOLDERS_MAX)).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_lifetime_ends_and_is_renewed() {
    let f = fixture();
    let first = f.try_acquire(&request("r", "a")).await.unwrap();
    f.world.sleep(9 * SECOND).await;
    let renewed = f.locks.renew("r", "a", Some(first.token), 10 * SECOND, f.within(SECOND)).await;
    let renewed = renewed.unwrap().unwrap();
    assert_eq!(renewed.token, first.token);
    assert_eq!(renewed.expires_at, Wall(first.expires_at.0 + 9_000));
    f.world.sleep(9 * SECOND).await;
    assert!(f.try_acquire(&request("r", "b")).await.is_none());
    f.world.sleep(SECOND).await;
    let second = f.try_acquire(&request("r", "b")).await.unwrap();
    assert!(second.token > first.token);

    // The expired holder can neither renew nor release, and its token is stale.
    let late = f.locks.renew("r", "a", None, SECOND, f.within(SECOND)).await.unwrap();
    assert_eq!(late, None);
    assert_eq!(f.release("r", "a").await, Released::HeldByOthers);
    let stale = f.locks.release("r", "b", Some(first.token), f.within(SECOND)).await.unwrap();
    assert_eq!(stale, Released::HeldByOthers);
    assert_eq!(f.holders("r").await, ["b"]);
}

#[tokio::test(start_paused = true)]
async fn the_queue_is_served_in_order_by_the_commit_that_releases() {
    let f = fixture();
    f.try_acquire(&request("r", "a")).await.unwrap();
    let b = f.wait_in_queue(request("r", "b")).await;
    let c = f.wait_in_queue(request("r", "c")).await;
    assert_eq!(f.waiting("r").await, ["b", "c"]);

    // No request overtakes the queue, not even when the lock is free for a moment.
    assert!(f.try_acquire(&request("r", "d")).await.is_none());
    let before = f.locks.space.engine().status().revision;
    assert_eq!(f.release("r", "a").await, Released::Free);
    assert_eq!(f.holders("r").await, ["b"]);
    assert_eq!(f.locks.space.engine().status().revision, before + 1);
    let b = b.await.unwrap().unwrap();
    assert_eq!(b.token, before + 1);
    assert_eq!(f.release("r", "b").await, Released::Free);
    assert!(c.await.unwrap().unwrap().token > b.token);
    assert_eq!(f.release("r", "c").await, Released::Free);
    assert!(f.try_acquire(&request("r", "d")).await.is_some());
}

#[tokio::test(start_paused = true)]
async fn the_end_of_a_lifetime_passes_the_lock_on() {
    let f = fixture();
    f.try_acquire(&request("r", "a")).await.unwrap();
    let began = f.world.mono();
    let held = f.acquire(&request("r", "b")).await.unwrap();
    let waited = f.world.mono().since(began);
    assert!(waited >= 10 * SECOND && waited < 11 * SECOND, "{waited:?}");
    assert_eq!(f.holders("r").await, ["b"]);
    assert!(held.expires_at >= f.locks.space.now().plus(9 * SECOND));
}

#[tokio::test(start_paused = true)]
async fn a_wait_that_fails_or_is_dropped_leaves_nothing_behind() {
    let f = fixture();
    f.try_acquire(&LockRequest { ttl: MINUTE, ..request("r", "a") }).await.unwrap();
    let timed_out = f.locks.acquire(&request("r", "b"), f.within(SECOND)).await;
    assert_eq!(timed_out, Err(LockError::TimedOut));
    assert!(f.waiting("r").await.is_empty());

    let cancelled = f.wait_in_queue(request("r", "c")).await;
    let next = f.wait_in_queue(request("r", "d")).await;
    cancelled.abort();
    let _aborted = cancelled.await;
    while f.waiting("r").await != ["d"] {
        tokio::task::yield_now().await;
    }
    assert_eq!(f.release("r", "a").await, Released::Free);
    assert_eq!(f.holders("r").await, ["d"]);
    next.await.unwrap().unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_lock_granted_to_a_dropped_request_is_released() {
    let f = fixture();
    f.try_acquire(&request("r", "a")).await.unwrap();
    let gone = f.wait_in_queue(LockRequest { ttl: MINUTE, ..request("r", "b") }).await;
    // Granted by the release, and aborted before it could notice.
    assert_eq!(f.release("r", "a").await, Released::Free);
    gone.abort();
    let _aborted = gone.await;
    let began = f.world.mono();
    f.acquire(&request("r", "c")).await.unwrap();
    assert!(f.world.mono().since(began) < 2 * SECOND);
}

#[tokio::test(start_paused = true)]
async fn readers_share_and_do_not_starve_a_writer() {
    let f = fixture();
    let one = f.try_acquire(&shared("r", "a")).await.unwrap();
    let two = f.try_acquire(&shared("r", "b")).await.unwrap();
    assert!(two.token > one.token);
    let writer = f.wait_in_queue(request("r", "w")).await;
    let late = [f.wait_in_queue(shared("r", "c")).await, f.wait_in_queue(shared("r", "d")).await];
    f.release("r", "a").await;
    assert_eq!(f.holders("r").await, ["b"]);

    f.release("r", "b").await;
    assert_eq!(f.holders("r").await, ["w"]);
    writer.await.unwrap().unwrap();
    f.release("r", "w").await;
    assert_eq!(f.holders("r").await.len(), 2);
    for reader in late {
        reader.await.unwrap().unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn cancelled_writer_unblocks_the_readers_behind_it() {
    let f = fixture();
    f.try_acquire(&shared("r", "a")).await.unwrap();
    let writer = f.wait_in_queue(request("r", "w")).await;
    let reader = f.wait_in_queue(shared("r", "b")).await;
    writer.abort();
    reader.await.unwrap().unwrap();
    let mut holders = f.holders("r").await;
    holders.sort();
    assert_eq!(holders, ["a", "b"]);
}

#[tokio::test(start_paused = true)]
async fn an_observer_sees_every_new_holder() {
    let f = fixture();
    let observe =
        async |seen: u64| f.locks.observe("leader", seen, 10, f.within(MINUTE)).await.unwrap();
    let one = f.try_acquire(&request("leader", "a")).await.unwrap();
    assert_eq!(observe(0).await.token(), one.token);
    let began = f.world.mono();
    // The queue is empty and nothing is committed, but the expiry is noticed.
    assert_eq!(observe(one.token).await.holders, []);
    let waited = f.world.mono().since(began);
    assert!(waited >= 10 * SECOND && waited < 11 * SECOND, "{waited:?}");

    let two = f.try_acquire(&request("leader", "a")).await.unwrap();
    let next = f.wait_in_queue(request("leader", "b")).await;
    let (changed, _) = tokio::join!(observe(two.token), f.release("leader", "a"));
    assert_eq!(changed.holders[0].owner, "b");
    let three = next.await.unwrap().unwrap();
    // A renewal is not a change of holder.
    let (same, _) = tokio::join!(
        f.locks.observe("leader", three.token, 10, f.within(5 * SECOND)),
        f.locks.renew("leader", "b", None, MINUTE, f.within(SECOND)),
    );
    assert_eq!(same.unwrap().token(), three.token);
}

#[tokio::test(start_paused = true)]
async fn semaphore_grants_only_its_permits() {
    let f = fixture();
    let permit =
        |owner: &str| LockRequest { mode: Mode::Permit { of: 2 }, ..request("pool", owner) };
    f.try_acquire(&permit("a")).await.unwrap();
    f.try_acquire(&permit("b")).await.unwrap();
    assert!(f.try_acquire(&permit("c")).await.is_none());
    assert!(f.try_acquire(&request("pool", "c")).await.is_none());
    let c = f.wait_in_queue(permit("c")).await;
    f.release("pool", "a").await;
    c.await.unwrap().unwrap();
    assert_eq!(f.holders("pool").await, ["b", "c"]);
}

#[tokio::test(start_paused = true)]
async fn reentrant_request_acquires_again() {
    let f = fixture();
    let again = LockRequest { reentrant: true, ..request("r", "a") };
    let first = f.try_acquire(&again).await.unwrap();
    assert!(f.try_acquire(&request("r", "a")).await.is_none());
    let second = f.try_acquire(&again).await.unwrap();
    assert_eq!((second.token, second.depth), (first.token, 2));
    assert_eq!(f.release("r", "a").await, Released::Still { depth: 1 });
    assert!(f.try_acquire(&request("r", "b")).await.is_none());
    assert_eq!(f.release("r", "a").await, Released::Free);
    assert!(f.try_acquire(&request("r", "b")).await.is_some());
}

#[tokio::test(start_paused = true)]
async fn deadlock_is_rejected_with_its_cycle() {
    let f = fixture();
    for (resource, owner) in [("r1", "a"), ("r2", "b"), ("r3", "c")] {
        f.try_acquire(&LockRequest { ttl: MINUTE, ..request(resource, owner) }).await.unwrap();
    }

    let _b = f.wait_in_queue(request("r3", "b")).await;
    let _a = f.wait_in_queue(request("r2", "a")).await;
    let refused = f.acquire(&request("r1", "c")).await;
    let Err(LockError::Deadlock(steps)) = refused else { panic!("{refused:?}") };
    let expected = ["a holds r1 and waits for r2", "b holds r2 and waits for r3", "c holds r3"];
    assert_eq!(steps, expected);
    assert!(f.waiting("r1").await.is_empty());
    // A request that does not wait is no deadlock, and neither is an owner that waits for its own lock.
    assert!(f.try_acquire(&request("r1", "c")).await.is_none());
    let own = f.locks.acquire(&request("r1", "a"), f.within(SECOND)).await;
    assert_eq!(own, Err(LockError::TimedOut));
}

#[tokio::test(start_paused = true)]
async fn a_semaphore_that_will_be_released_is_no_deadlock() {
    let f = fixture();
    let permit = |owner: &str| LockRequest {
        mode: Mode::Permit { of: 2 },
        ttl: MINUTE,
        ..request("pool", owner)
    };
    f.try_acquire(&permit("b")).await.unwrap();
    f.try_acquire(&permit("c")).await.unwrap();
    f.try_acquire(&LockRequest { ttl: MINUTE, ..request("x", "a") }).await.unwrap();

    let _b = f.wait_in_queue(request("x", "b")).await;
    let a = f.wait_in_queue(permit("a")).await;
    assert_eq!(f.waiting("pool").await, ["a"]);
    f.release("pool", "c").await;
    a.await.unwrap().unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_queue_without_a_task_is_served_by_the_next_request() {
    let f = fixture();
    f.try_acquire(&request("r", "a")).await.unwrap();
    // A queue entry of a process that was killed.
    let dead = Locks::new(f.locks.space.clone(), "locks");
    let deadline = f.within(MINUTE);
    let pending = super::pending::PendingRequest::new(&dead, &request("r", "dead"));
    let until = f.locks.space.now().plus(MINUTE);
    assert!(
        dead.submit(&request("r", "dead"), &pending, Some(until), deadline)
            .await
            .unwrap()
            .is_none()
    );
    pending.disarm();
    f.world.sleep(11 * SECOND).await;

    // The lock is granted to the dead waiter; the next request waits for that waiter's lifetime, not for its deadline.
    assert!(f.try_acquire(&request("r", "b")).await.is_none());
    assert_eq!(f.holders("r").await, ["dead"]);
    f.world.sleep(10 * SECOND).await;
    assert!(f.try_acquire(&request("r", "b")).await.is_some());
}

#[tokio::test(start_paused = true)]
async fn request_cancelled_at_any_moment_keeps_no_lock() {
    let f = fixture();
    for polls in 1..12 {
        let request = LockRequest { ttl: MINUTE, ..request("r", "a") };
        let mut taking = Box::pin(f.locks.acquire(&request, f.within(MINUTE)));
        let mut left = polls;
        let ended = std::future::poll_fn(|cx| {
            left -= 1;
            match taking.as_mut().poll(cx) {
                std::task::Poll::Ready(held) => std::task::Poll::Ready(Some(held)),
                std::task::Poll::Pending if left == 0 => std::task::Poll::Ready(None),
                std::task::Poll::Pending => {
                    cx.waker().wake_by_ref();
                    std::task::Poll::Pending
                }
            }
        });

        let ended = ended.await;
        drop(taking);
        if ended.is_some() {
            f.release("r", "a").await;
        }
        f.world.sleep(2 * SECOND).await;
        assert!(f.holders("r").await.is_empty(), "kept after {polls} polls");
    }
}

#[tokio::test(start_paused = true)]
async fn an_operator_takes_a_lock_from_its_holders() {
    let f = fixture();
    for resource in ["r1", "r2"] {
        f.try_acquire(&request(resource, "a")).await.unwrap();
    }
    let next = f.wait_in_queue(request("r2", "b")).await;
    assert_eq!(f.locks.force("r1", f.within(SECOND)).await.unwrap(), 1);
    assert_eq!(f.locks.force("r1", f.within(SECOND)).await.unwrap(), 0);
    assert_eq!(f.locks.force("r2", f.within(SECOND)).await.unwrap(), 1);
    next.await.unwrap().unwrap();
    assert_eq!(f.holders("r2").await, ["b"]);
}

#[tokio::test(start_paused = true)]
async fn work_done_under_a_token_happens_only_while_it_is_held() {
    let f = fixture();
    let held = f.try_acquire(&request("r", "a")).await.unwrap();
    let key = bytes::Bytes::from_static(b"\xff work");
    let work = async |token: u64| {
        let body = async |tx: outrigger_keyspace::Tx| {
            let fence = Fence::lock(f.locks.clone(), "r", token);
            if !fence.holds(&tx).await? {
                return Ok(false);
            }
            let value = bytes::Bytes::from_static(b"done");
            tx.write(outrigger_keyspace::Write::Put { key: key.clone(), value, expires_at: None });
            Ok(true)
        };
        f.locks.space.transact::<_, LockError, _, _>(f.within(SECOND), body).await.unwrap().0
    };
    assert!(work(held.token).await);
    assert!(!work(held.token + 1).await);
    f.world.sleep(10 * SECOND).await;
    assert!(!work(held.token).await);
}

#[tokio::test(start_paused = true)]
async fn invalid_requests_change_nothing() {
    let f = fixture();
    let before = f.locks.space.engine().status().revision;
    let long = "x".repeat(1_025);
    let cases = [
        (request("", "a"), LockError::Resource(0)),
        (request(&long, "a"), LockError::Resource(1_025)),
        (request("r", ""), LockError::Owner(0)),
        (request("r", &long), LockError::Owner(1_025)),
        (LockRequest { ttl: Duration::ZERO, ..request("r", "a") }, LockError::Ttl(Duration::ZERO)),
        (LockRequest { ttl: Duration::MAX, ..request("r", "a") }, LockError::Ttl(Duration::MAX)),
        (LockRequest { mode: Mode::Permit { of: 0 }, ..request("r", "a") }, LockError::Permits(0)),
        (
            LockRequest { mode: Mode::Permit { of: 1_001 }, ..request("r", "a") },
            LockError::Permits(1_001),
        ),
    ];

    for (request, error) in cases {
        assert_eq!(f.locks.try_acquire(&request, f.within(SECOND)).await, Err(error.clone()));
        assert_eq!(f.locks.acquire(&request, f.within(SECOND)).await, Err(error));
    }

    let zero = f.locks.renew("r", "a", None, Duration::ZERO, f.within(SECOND)).await;
    assert_eq!(zero, Err(LockError::Ttl(Duration::ZERO)));
    assert_eq!(f.locks.space.engine().status().revision, before);
}

/// A random use of a lock. With many of them: one holder at a time, later tokens are greater, and each owner gets its
/// turn.
#[derive(Clone, Debug)]
struct LockUse {
    owner: u8,
    resource: u8,
    begins_ms: u64,
    works_ms: u64,
    /// If the work takes longer than this, the lock is lost meanwhile.
    ttl_ms: u64,
    cancels_after_ms: Option<u64>,
}

fn uses() -> impl Strategy<Value = Vec<LockUse>> {
    let usage = (
        0_u8..6,
        0_u8..2,
        0_u64..200,
        0_u64..60,
        20_u64..80,
        prop::option::weighted(0.2, 0_u64..150),
    );

    let usage =
        usage.prop_map(|(owner, resource, begins_ms, works_ms, ttl_ms, cancels_after_ms)| {
            LockUse { owner, resource, begins_ms, works_ms, ttl_ms, cancels_after_ms }
        });
    prop::collection::vec(usage, 1..25)
}

/// The holds of each lock: token, start and end.
type Turns = Arc<Mutex<BTreeMap<u8, Vec<(u64, u64, u64)>>>>;

async fn run_use(world: Arc<SimWorld>, locks: Locks, usage: LockUse, turns: Turns) {
    let ms = Duration::from_millis;
    world.sleep(ms(usage.begins_ms)).await;
    let request = LockRequest::exclusive(
        &format!("r{}", usage.resource),
        &format!("o{} at r{}", usage.owner, usage.resource),
        ms(usage.ttl_ms),
    );
    let wait = usage.cancels_after_ms.map_or(MINUTE, ms);
    let waiting = locks.acquire(&request, Deadline::after(&*world, MINUTE));
    let given = outrigger_kernel::within(&*world, Deadline::after(&*world, wait), waiting).await;
    let Ok(given) = given else { return };
    let held = given.unwrap();
    let from = locks.space.now().0;
    world.sleep(ms(usage.works_ms)).await;

    let until = locks.space.now().0.min(held.expires_at.0);
    turns.lock().entry(usage.resource).or_default().push((held.token, from, until));
    let deadline = Deadline::after(&*world, SECOND);
    let _released =
        locks.release(&request.resource, &request.owner, Some(held.token), deadline).await.unwrap();
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]
    #[test]
    fn holders_do_not_overlap_and_none_waits_for_ever(uses in uses()) {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_time()
            .start_paused(true)
            .build()
            .unwrap();
        runtime.block_on(async {
            let f = fixture();
            let turns = Turns::default();
            let mut tasks = Vec::new();
            let staying = uses.iter().filter(|usage| usage.cancels_after_ms.is_none()).count();
            for usage in uses {
                let world = Arc::clone(&f.world);
                let locks = f.locks.clone();
                let turns = Arc::clone(&turns);
                #[expect(clippy::disallowed_methods, reason = "a test's own task")]
                tasks.push(tokio::spawn(run_use(world, locks, usage, turns)));
            }
            for task in tasks {
                task.await.unwrap();
            }
            let mut served = 0;
            for turns in turns.lock().values_mut() {
                turns.sort_unstable();
                served += turns.len();
                for pair in turns.windows(2) {
                    let [(token, _, until), (next, from, _)] = [pair[0], pair[1]];
                    assert!(token < next && until <= from, "{turns:?}");
                }
            }
            assert!(served >= staying);
            // In the end, no holder or waiter is left.
            for resource in ["r0", "r1"] {
                f.world.sleep(2 * SECOND).await;
                let status = f.locks.status(resource, 10).await.unwrap();
                assert!(status.holders.is_empty() && status.waiting.is_empty(), "{status:?}");
            }
        });
    }
}
