//! Sessions on the memory engine, in simulated time.

mod suspicion;

use super::{
    SessionError, SessionRenewer, Sessions,
    lease::{Alive, Lease},
};
use bytes::Bytes;
use outrigger_kernel::{BoxFuture, Deadline, Mono, Wall, World};
use outrigger_keyspace::{
    CommitError, Committed, Durability, KeyRange, KeySpace, Level, ReadError, Snapshot, Space,
    Status, Transaction, Tx, Watch, Write, memory::Memory,
};
use outrigger_sim::SimWorld;
use parking_lot::Mutex;
use std::{
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
    time::Duration,
};

const SECOND: Duration = Duration::from_secs(1);

/// A store that can be made unavailable, and records the durability and size of its commits.
struct Remote {
    inner: Arc<Memory>,
    unavailable: AtomicBool,
    commits: Mutex<Vec<(Durability, usize)>>,
}

impl KeySpace for Remote {
    fn snapshot(&self, level: Level) -> BoxFuture<'_, Result<Arc<dyn Snapshot>, ReadError>> {
        self.inner.snapshot(level)
    }

    fn commit(&self, transaction: Transaction) -> BoxFuture<'_, Result<Committed, CommitError>> {
        if self.unavailable.load(SeqCst) {
            return Box::pin(std::future::pending());
        }
        self.commits.lock().push((transaction.durability, transaction.writes.len()));
        self.inner.commit(transaction)
    }

    fn watch(&self, range: KeyRange) -> Watch {
        self.inner.watch(range)
    }

    fn now(&self) -> Wall {
        self.inner.now()
    }

    fn status(&self) -> Status {
        self.inner.status()
    }

    fn checkpoint<'a>(&'a self, target: &'a Path) -> BoxFuture<'a, Result<u64, ReadError>> {
        self.inner.checkpoint(target)
    }
}

struct Fixture {
    world: Arc<SimWorld>,
    store: Arc<Remote>,
    sessions: Sessions,
}

fn fixture() -> Fixture {
    let world = SimWorld::new(1);
    let inner = Memory::new(Arc::clone(&world) as _);
    let store =
        Arc::new(Remote { inner, unavailable: AtomicBool::new(false), commits: Mutex::default() });
    let space = Space::new(Arc::clone(&store) as _, Arc::clone(&world) as _);
    Fixture { world, store, sessions: Sessions::new(space, "s") }
}

impl Fixture {
    fn within(&self, time: Duration) -> Deadline {
        Deadline::after(&*self.world, time)
    }

    async fn is_alive(&self, id: &str) -> bool {
        self.sessions.status(id, self.within(SECOND)).await.unwrap().is_some()
    }

    /// Commits a write that depends on the session. Returns whether it was written.
    async fn write_under(&self, id: &str) -> bool {
        let body = async |tx: Tx| {
            let alive = self.sessions.read(&tx, id).await?.is_some();
            if alive {
                let key = Bytes::from_static(b"\xff work");
                let value = Bytes::from_static(b"done");
                tx.write(Write::Put { key, value, expires_at: None });
            }
            Ok(alive)
        };
        let space = self.sessions.space();
        space.transact::<_, SessionError, _, _>(self.within(SECOND), body).await.unwrap().0
    }
}

#[tokio::test(start_paused = true)]
async fn a_session_lives_as_long_as_it_is_renewed_and_never_comes_back() {
    let f = fixture();
    let one = f.sessions.open("worker", 10 * SECOND, f.within(SECOND)).await.unwrap();
    let two = f.sessions.open("worker", 10 * SECOND, f.within(SECOND)).await.unwrap();
    assert!(two.token > one.token && two.id != one.id);
    f.world.sleep(9 * SECOND).await;
    let renewed = f.sessions.renew(&one.id, f.within(SECOND)).await.unwrap();
    let expires_at = Wall(one.expires_at.0 + 9_000);
    assert_eq!(renewed, Alive { token: one.token, expires_at });

    f.world.sleep(SECOND).await;
    assert!(f.write_under(&one.id).await);
    assert!(!f.write_under(&two.id).await);
    assert_eq!(f.sessions.renew(&two.id, f.within(SECOND)).await, Err(SessionError::Gone));
    let status = f.sessions.status(&one.id, f.within(SECOND)).await.unwrap().unwrap();
    assert_eq!((&*status.name, status.ttl, status.alive), ("worker", 10 * SECOND, renewed));

    assert!(f.sessions.close(&one.id, f.within(SECOND)).await.unwrap());
    assert!(!f.sessions.close(&one.id, f.within(SECOND)).await.unwrap());
    let both = f.sessions.renew_many(&[&one.id, &two.id], f.within(SECOND)).await.unwrap();
    assert_eq!(both, [None, None]);
    assert!(!f.write_under(&one.id).await);
}

#[tokio::test(start_paused = true)]
async fn session_that_expires_before_the_commit_aborts_it() {
    let f = fixture();
    let session = f.sessions.open("worker", SECOND, f.within(SECOND)).await.unwrap();
    let mut seen = Vec::new();
    let body = |tx: Tx| {
        let attempt = seen.len();
        seen.push(());
        let f = &f;
        let id = &session.id;
        async move {
            let alive = f.sessions.read(&tx, id).await?.is_some();
            if attempt == 0 {
                // The session is read while it is alive, and expires before the commit.
                f.world.sleep(2 * SECOND).await;
            }
            let key = Bytes::from_static(b"\xff work");
            let value = Bytes::from_static(b"done");
            tx.write(Write::Put { key, value, expires_at: None });
            Ok(alive)
        }
    };

    let space = f.sessions.space();
    let done = space.transact::<_, SessionError, _, _>(f.within(10 * SECOND), body).await;
    assert!(!done.unwrap().0);
    assert_eq!(seen.len(), 2);
}

#[tokio::test(start_paused = true)]
async fn renewer_renews_all_sessions_in_one_relaxed_commit() {
    let f = fixture();
    let renewer = SessionRenewer::new(f.sessions.clone());
    let mut kept = Vec::new();
    for _ in 0..50 {
        kept.push(renewer.open("worker", 3 * SECOND, f.within(SECOND)).await.unwrap());
        f.world.sleep(Duration::from_millis(5)).await;
    }
    f.store.commits.lock().clear();
    f.world.sleep(60 * SECOND).await;
    assert!(kept.iter().all(super::RenewedSession::is_alive));

    let commits = std::mem::take(&mut *f.store.commits.lock());
    assert!((55..=65).contains(&commits.len()), "{}", commits.len());
    assert!(commits.iter().all(|commit| *commit == (Durability::Relaxed, 50)), "{commits:?}");

    // A session with a shorter lifetime is renewed in time, although the renewer had planned to sleep longer.
    let short = renewer.open("short", SECOND / 2, f.within(SECOND)).await.unwrap();
    f.world.sleep(5 * SECOND).await;
    assert!(short.is_alive() && f.is_alive(short.id()).await);

    let id = kept[0].id().to_owned();
    drop(kept);
    f.world.sleep(SECOND / 10).await;
    assert!(!f.is_alive(&id).await);
    assert!(short.close(f.within(SECOND)).await.unwrap());
    f.world.sleep(5 * SECOND).await;
    f.store.commits.lock().clear();
    f.world.sleep(60 * SECOND).await;
    assert!(f.store.commits.lock().is_empty());
}

#[tokio::test(start_paused = true)]
async fn an_owner_whose_heartbeats_do_not_get_through_knows_before_others_do() {
    let f = fixture();
    let renewer = SessionRenewer::new(f.sessions.clone());
    let kept = renewer.open("worker", 3 * SECOND, f.within(SECOND)).await.unwrap();
    f.world.sleep(10 * SECOND).await;
    f.store.unavailable.store(true, SeqCst);
    kept.lost().await;
    assert!(!kept.is_alive());
    assert!(f.is_alive(kept.id()).await, "others could have taken over");

    // The store is available again, but the owner has stopped; the session is no longer renewed.
    f.store.unavailable.store(false, SeqCst);
    f.world.sleep(SECOND).await;
    assert!(!kept.is_alive());
    assert!(!f.is_alive(kept.id()).await);
}

#[tokio::test(start_paused = true)]
async fn an_owner_whose_session_is_closed_by_others_is_told_at_once() {
    let f = fixture();
    let renewer = SessionRenewer::new(f.sessions.clone());
    let kept = renewer.open("worker", 60 * SECOND, f.within(SECOND)).await.unwrap();
    let began = f.world.mono();
    let closing = async {
        f.world.sleep(SECOND).await;
        f.sessions.close(kept.id(), f.within(SECOND)).await.unwrap()
    };
    assert!(tokio::join!(kept.lost(), closing).1);
    assert_eq!(f.world.mono().since(began).as_secs(), 1);
    assert!(!kept.is_alive());
}

#[test]
fn lease_ends_early_by_either_clock_and_stays_lost() {
    let second = |n: u64| Mono(n * 1_000_000_000);
    let alive = |at| Some(Alive { token: 1, expires_at: Wall(at) });
    let fresh = Lease::new(10 * SECOND, second(100), Wall(10_000));
    let mut lease = fresh;
    assert!(lease.holds(second(108), Wall(8_000)));
    // Paused, and resumed a second before the expiry.
    assert!(!lease.holds(second(109), Wall(9_000)));
    lease.renewed(second(109), alive(19_000));
    assert!(!lease.holds(second(109), Wall(9_000)));

    // The machine slept: the monotonic clock may not have noticed.
    let mut lease = fresh;
    assert!(!lease.holds(second(101), Wall(10_000)));

    // The lease counts from when the renewal was sent, however late the response.
    let mut lease = fresh;
    lease.renewed(second(103), alive(15_000));
    assert!(lease.holds(second(111), Wall(13_000)));
    assert!(!lease.holds(second(112), Wall(13_000)));
    let mut lease = fresh;
    lease.renewed(second(103), None);
    assert!(!lease.holds(second(103), Wall(3_000)));
}

#[tokio::test(start_paused = true)]
async fn invalid_requests_change_nothing() {
    let f = fixture();
    let long = "x".repeat(513);
    let ms = Duration::from_millis;
    let day = 24 * 60 * 60 * SECOND;
    let cases = [
        ("", SECOND, SessionError::Name(0)),
        (&*long, SECOND, SessionError::Name(513)),
        ("w", ms(499), SessionError::Ttl(ms(499))),
        ("w", day + ms(1), SessionError::Ttl(day + ms(1))),
    ];
    for (name, ttl, error) in cases {
        assert_eq!(f.sessions.open(name, ttl, f.within(SECOND)).await, Err(error));
    }

    for id in ["", "unknown", &long, &"0".repeat(32)] {
        assert_eq!(f.sessions.renew(id, f.within(SECOND)).await, Err(SessionError::Gone));
        assert!(!f.sessions.close(id, f.within(SECOND)).await.unwrap());
    }
    assert!(f.store.commits.lock().is_empty());
}
