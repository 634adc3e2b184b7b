//! Locks held under sessions.

use super::{Fixture, MINUTE, SECOND, fixture, request};
use crate::{
    Fence, Session,
    lock::{LockError, LockRequest, Released, tables::SESSION_LOCKS},
};
use outrigger_kernel::World;
use outrigger_keyspace::{Direction, Level};

fn under(session: &Session, resource: &str, owner: &str) -> LockRequest {
    LockRequest { session: Some(session.id.clone()), ..request(resource, owner) }
}

impl Fixture {
    async fn session(&self) -> Session {
        self.locks.open_session("worker", 10 * SECOND, self.within(SECOND)).await.unwrap()
    }

    async fn renew(&self, session: &Session) -> bool {
        self.locks.sessions().renew(&session.id, self.within(SECOND)).await.is_ok()
    }

    async fn rows_under_sessions(&self) -> usize {
        let snapshot = self.locks.space.snapshot(Level::Linearizable).await.unwrap();
        let all = SESSION_LOCKS.range(&("locks".to_owned(),));
        snapshot.scan(&all, 1_000, Direction::Forward).await.unwrap().entries.len()
    }
}

#[tokio::test(start_paused = true)]
async fn a_lock_is_held_as_long_as_its_session_lives() {
    let f = fixture();
    let session = f.session().await;
    let held = f.try_acquire(&under(&session, "r", "a")).await.unwrap();
    for _ in 0..5 {
        f.world.sleep(9 * SECOND).await;
        assert!(f.renew(&session).await);
        assert!(f.try_acquire(&request("r", "b")).await.is_none());
    }

    // Renewing the lock itself has no effect.
    let renewed = f.locks.renew("r", "a", None, SECOND, f.within(SECOND)).await.unwrap().unwrap();
    assert_eq!(renewed.token, held.token);
    f.world.sleep(9 * SECOND).await;
    assert_eq!(f.holders("r").await, ["a"]);

    // A waiter gets the lock when the session expires, and the old fence fails from the same moment.
    let body = async |tx: outrigger_keyspace::Tx| {
        Fence::lock(f.locks.clone(), "r", held.token).holds::<LockError>(&tx).await
    };
    assert!(f.locks.transact(f.within(SECOND), body).await.unwrap());

    let began = f.world.mono();
    let next = f.acquire(&request("r", "b")).await.unwrap();
    assert!(f.world.mono().since(began) <= 2 * SECOND);
    assert!(next.token > held.token);
    assert!(!f.locks.transact(f.within(SECOND), body).await.unwrap());
    assert_eq!(f.release("r", "a").await, Released::HeldByOthers);
    assert_eq!(f.rows_under_sessions().await, 0);
    let late = f.locks.try_acquire(&under(&session, "r2", "a"), f.within(SECOND)).await;
    assert_eq!(late, Err(LockError::SessionGone));
}

#[tokio::test(start_paused = true)]
async fn closing_a_session_moves_all_its_queues_at_once() {
    let f = fixture();
    let session = f.session().await;
    let other = f.session().await;
    for resource in ["r1", "r2", "r3"] {
        f.try_acquire(&under(&session, resource, "a")).await.unwrap();
    }
    assert_eq!(f.release("r3", "a").await, Released::Free);

    let one = f.wait_in_queue(under(&other, "r1", "b")).await;
    let two = f.wait_in_queue(request("r2", "b")).await;
    let began = f.world.mono();
    assert!(f.locks.close_session(&session.id, f.within(SECOND)).await.unwrap());
    one.await.unwrap().unwrap();
    two.await.unwrap().unwrap();
    assert!(f.world.mono().since(began) < SECOND);
    assert!(!f.locks.close_session(&session.id, f.within(SECOND)).await.unwrap());
    assert_eq!(f.rows_under_sessions().await, 1);
}

#[tokio::test(start_paused = true)]
async fn waiter_whose_session_ends_is_skipped_and_fails() {
    let f = fixture();
    f.try_acquire(&LockRequest { ttl: MINUTE, ..request("r", "a") }).await.unwrap();
    let session = f.session().await;
    let ended = f.wait_in_queue(under(&session, "r", "b")).await;
    let next = f.wait_in_queue(request("r", "c")).await;
    f.locks.sessions().close(&session.id, f.within(SECOND)).await.unwrap();
    assert_eq!(f.release("r", "a").await, Released::Free);
    assert_eq!(f.holders("r").await, ["c"]);
    next.await.unwrap().unwrap();
    let began = f.world.mono();
    assert_eq!(ended.await.unwrap(), Err(LockError::SessionGone));
    assert!(f.world.mono().since(began) <= 10 * SECOND);
}

#[tokio::test(start_paused = true)]
async fn rows_of_dead_sessions_are_removed_and_block_no_request() {
    let f = fixture();
    for n in 0..40 {
        let session = f.session().await;
        f.try_acquire(&under(&session, &format!("r{n}"), "a")).await.unwrap();
        f.world.sleep(20 * SECOND).await;
    }
    assert!(f.rows_under_sessions().await < 16, "{}", f.rows_under_sessions().await);
    // The locks of "a" do not block other owners.
    let last = f.try_acquire(&LockRequest { ttl: MINUTE, ..request("r39", "b") }).await.unwrap();
    assert!(last.token > 0);
}
