//! A clock that goes back, and time that advances while the disk is stalled.

use super::{clock, key, now, open, put, put_until, text, write};
use crate::{Driver, Local, Options};
use futures_util::FutureExt;
use outrigger_kernel::{BoxFuture, Mono, TaskHandle, Wall, World};
use outrigger_keyspace::{
    Direction, KeyRange, KeySpace, Level, ReadError, Snapshot, Space, Transaction,
    conformance::Clock,
};
use outrigger_sim::{
    SimWorld,
    disk::{IoFault, Kind, SimDisk},
};
use parking_lot::{Condvar, Mutex};
use std::{sync::Arc, thread, time::Duration};

#[tokio::test]
async fn a_lifetime_counts_from_the_time_of_the_store() {
    let folder = tempfile::tempdir().unwrap();
    let world = SimWorld::new(1);
    // The machine booted with a clock that was an hour ahead, and something was written.
    world.jump_wall(3_600_000);
    let engine = Local::open(folder.path(), world.clone(), Options::default()).unwrap();
    let ahead = write(&engine, vec![put("x", "1")]).await.unwrap().time;
    engine.close().await;

    // The clock is corrected, and the machine starts again.
    world.jump_wall(-3_600_000);
    let engine = Local::open(folder.path(), world.clone(), Options::default()).unwrap();
    let space = Space::new(engine.clone(), world.clone());
    assert!(world.wall() < ahead && space.now() >= ahead);
    let until = space.now().plus(Duration::from_secs(600));
    space.write(vec![put_until("session", until)]).await.unwrap();
    assert_eq!(text(&engine, "session").await.as_deref(), Some("v"));
    engine.close().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn more_keys_expire_than_fit_the_expiry_index() {
    const KEYS: u64 = 3 * crate::expiry_lookup::EXPIRIES_MAX as u64;
    let folder = tempfile::tempdir().unwrap();
    let clock = clock();
    let mut engine = open(folder.path(), &clock);
    let first = now(&clock).0 + 10_000;
    // Expiries in scattered order; every tenth key is later put without an expiry, and every eleventh with a later
    // expiry.
    for piece in 0..KEYS / 100 {
        let numbers = (piece * 100..piece * 100 + 100).map(|n| (n, n * 7_919 % KEYS));
        let puts = numbers.map(|(n, at)| put_until(&format!("k/{n:05}"), Wall(first + at)));
        write(&engine, puts.collect()).await.unwrap();
    }

    let lives_until = |n: u64| match (n % 10, n % 11) {
        (0, _) => None,
        (_, 0) => Some(first + 2 * KEYS),
        _ => Some(first + n * 7_919 % KEYS),
    };
    let again = (0..KEYS).filter_map(|n| match (n % 10, n % 11) {
        (0, _) => Some(put(&format!("k/{n:05}"), "stays")),
        (_, 0) => Some(put_until(&format!("k/{n:05}"), Wall(first + 2 * KEYS))),
        _ => None,
    });
    write(&engine, again.collect()).await.unwrap();
    clock.advance_ms(first - now(&clock).0);
    for step in 1..=5 {
        clock.advance_ms(KEYS / 5);
        let time = now(&clock).0;
        let alive = |n: &u64| lives_until(*n).is_none_or(|until| until > time);

        // The read waits until the expiries that are not in memory have been looked up.
        let snapshot = engine.snapshot(Level::Linearizable).await.unwrap();
        let mut found = 0;
        for n in 0..KEYS {
            let is_there = snapshot.get(format!("k/{n:05}").as_bytes()).await.unwrap().is_some();
            assert_eq!(is_there, alive(&n), "{n} at {time}");
            found += u64::from(is_there);
        }
        assert_eq!(found, (0..KEYS).filter(alive).count() as u64);

        if step % 2 == 0 {
            engine.close().await;
            drop(snapshot);
            engine = open(folder.path(), &clock);
        }
    }
    engine.close().await;
}

/// A store without threads whose time has reached the horizon, and a reader that waits for the expiry lookup.
struct AtHorizon {
    clock: Arc<Clock>,
    disk: SimDisk,
    engine: Arc<Local>,
    driver: Driver,
    reading: BoxFuture<'static, Result<Arc<dyn Snapshot>, ReadError>>,
}

impl AtHorizon {
    const KEYS: u64 = 2 * crate::expiry_lookup::EXPIRIES_MAX as u64;

    /// The keys are in the index if they are `stored`, otherwise in a layer.
    fn new(stored: bool) -> Self {
        let clock = clock();
        let disk = SimDisk::new(1);
        let options = Options { log_first_bytes: 64 * 1024, ..Options::default() };
        let opened = Local::open_with_driver(Arc::new(disk.clone()), clock.clone(), options);
        let (engine, mut driver) = opened.unwrap();
        let first = now(&clock).0 + 10_000;
        for piece in 0..Self::KEYS / 1_000 {
            let numbers = piece * 1_000..piece * 1_000 + 1_000;
            let writes = numbers.map(|n| put_until(&format!("{n:05}"), Wall(first + n))).collect();
            let mut writing = engine.commit(Transaction { writes, ..Transaction::default() });
            assert!((&mut writing).now_or_never().is_none());
            while driver.turn() {}
            writing.now_or_never().unwrap().unwrap();
        }

        if stored {
            driver.seal();
            while driver.turn() || driver.checkpoint() || driver.tidy() {}
        }
        clock.advance_ms(10_000 + Self::KEYS);

        let reader = engine.clone();
        // Unconstrained: polled by the test, the future would run out of tokio's task budget.
        let reading = async move { reader.snapshot(Level::Linearizable).await };
        let reading = Box::pin(tokio::task::unconstrained(reading));
        let mut store = Self { clock, disk, engine, driver, reading };
        assert!(!store.has_read());
        while store.driver.turn() {}
        store
    }

    fn has_read(&mut self) -> bool {
        match (&mut self.reading).now_or_never() {
            Some(read) => read.map(drop).is_ok(),
            None => false,
        }
    }

    /// Drives the engine until the reader finishes, and checks that all expired keys are removed.
    fn finish(mut self) {
        let mut rounds = 0;
        while !self.has_read() {
            while self.driver.turn() || self.driver.tidy() {}
            rounds += 1;
            assert!(rounds < 100, "the reader waits in vain");
        }
        while self.driver.turn() || self.driver.tidy() {}
        let view = self.engine.current().unwrap();
        let left = view.stack.entries(&KeyRange::all(), Direction::Forward).count();
        assert_eq!(left, 0, "what is due is removed");
        self.driver.close();
    }
}

#[tokio::test(start_paused = true)]
async fn a_reader_waiting_for_a_lookup_requests_no_time_steps() {
    let mut store = AtHorizon::new(false);
    for _ in 0..5 {
        assert!(!store.has_read());
        assert!(!store.driver.turn(), "there is nothing to do but to look up");
    }
    let now = now(&store.clock);
    assert_eq!(store.engine.now(), now, "a lifetime counts from now all the same");
    store.finish();
}

#[tokio::test(start_paused = true)]
async fn a_reader_waiting_for_a_lookup_fails_when_the_store_is_closed() {
    let mut store = AtHorizon::new(false);
    assert!(!store.has_read());
    store.driver.close();
    assert!(matches!((&mut store.reading).now_or_never(), Some(Err(ReadError::Unavailable(_)))));
}

#[tokio::test(start_paused = true)]
async fn a_layer_is_written_while_expiries_are_looked_up() {
    let mut store = AtHorizon::new(false);
    store.driver.seal();
    while store.driver.turn() {}
    let before = store.engine.stats().checkpoints;
    // The lookup runs first, as when the checkpointer has started it before the layer arrives.
    assert!(store.driver.tidy());
    assert_eq!(store.engine.stats().checkpoints, before + 1);
    store.finish();
}

#[tokio::test(start_paused = true)]
async fn a_failed_expiry_lookup_is_retried() {
    let mut store = AtHorizon::new(true);
    assert!(!store.has_read());
    store.disk.plan_from(Kind::Read, 0, IoFault::Fails);
    let before = store.disk.seen(Kind::Read);
    assert!(store.driver.tidy());
    assert!(store.disk.seen(Kind::Read) > before, "it was tried");
    while store.driver.turn() {}
    assert!(!store.has_read(), "it is not known what should be gone");
    store.disk.clear_faults();
    store.finish();
}

/// A clock that blocks the committer while `shut` is set, to simulate a stalled disk.
struct BlockingClock {
    clock: Arc<Clock>,
    shut: Mutex<bool>,
    opened: Condvar,
}

impl BlockingClock {
    fn set(&self, shut: bool) {
        *self.shut.lock() = shut;
        self.opened.notify_all();
    }
}

impl World for BlockingClock {
    fn wall(&self) -> Wall {
        if thread::current().name() == Some("committer") {
            self.opened.wait_while(&mut self.shut.lock(), |shut| *shut);
        }
        self.clock.wall()
    }
    fn mono(&self) -> Mono {
        self.clock.mono()
    }
    fn random(&self) -> u64 {
        self.clock.random()
    }
    fn sleep(&self, duration: Duration) -> BoxFuture<'static, ()> {
        self.clock.sleep(duration)
    }
    fn spawn(&self, name: &'static str, task: BoxFuture<'static, ()>) -> TaskHandle {
        self.clock.spawn(name, task)
    }
}

/// Simulates a stalled disk that blocks the test's thread until `World::relieve` is called.
struct BlockedCaller {
    clock: Arc<Clock>,
    thread: thread::ThreadId,
    shut: Mutex<bool>,
    opened: Condvar,
}

impl World for BlockedCaller {
    fn wall(&self) -> Wall {
        if thread::current().id() == self.thread {
            let mut shut = self.shut.lock();
            let timeout = Duration::from_secs(30);
            let waited = self.opened.wait_while_for(&mut shut, |shut| *shut, timeout);
            assert!(!waited.timed_out(), "relief was not asked for");
        }
        self.clock.wall()
    }
    fn mono(&self) -> Mono {
        self.clock.mono()
    }
    fn random(&self) -> u64 {
        self.clock.random()
    }
    fn sleep(&self, duration: Duration) -> BoxFuture<'static, ()> {
        self.clock.sleep(duration)
    }
    fn spawn(&self, name: &'static str, task: BoxFuture<'static, ()>) -> TaskHandle {
        self.clock.spawn(name, task)
    }
    fn relieve(&self) {
        *self.shut.lock() = false;
        self.opened.notify_all();
    }
}

#[tokio::test]
async fn a_slow_inline_commit_triggers_relieve() {
    let folder = tempfile::tempdir().unwrap();
    let world = Arc::new(BlockedCaller {
        clock: clock(),
        thread: thread::current().id(),
        shut: Mutex::new(false),
        opened: Condvar::new(),
    });
    let engine = Local::open(folder.path(), world.clone(), Options::default()).unwrap();

    // Commits that arrive one at a time soon run inline on their caller's thread, though not each of them.
    let mut relieved = 0;
    for _ in 0..10_000 {
        *world.shut.lock() = true;
        write(&engine, vec![put("a", "1")]).await.unwrap();
        relieved += usize::from(!*world.shut.lock());
        if relieved == 2 {
            break;
        }
    }
    assert_eq!(relieved, 2, "no caller had to wait");
    engine.close().await;
}

#[tokio::test]
async fn a_reader_does_not_wait_for_a_stalled_disk() {
    let folder = tempfile::tempdir().unwrap();
    let shut = Mutex::new(false);
    let opened = Condvar::new();
    let world = Arc::new(BlockingClock { clock: clock(), shut, opened });
    let engine = Local::open(folder.path(), world.clone(), Options::default()).unwrap();
    let due = world.clock.wall().plus(Duration::from_millis(10));
    let first = write(&engine, vec![put("stays", "1"), put_until("due", due)]).await.unwrap();
    let read = engine.snapshot(Level::Linearizable).await.unwrap();

    world.set(true);
    let transaction = Transaction { writes: vec![put("late", "1")], ..Transaction::default() };
    let writing = engine.commit(transaction);
    tokio::pin!(writing);
    assert!(futures_util::poll!(&mut writing).is_pending());
    world.clock.advance_ms(10);
    for _ in 0..20 {
        assert_eq!(text(&engine, "due").await, None);
        assert_eq!(text(&engine, "stays").await.as_deref(), Some("1"));
    }

    // A reader that saw the key expired never sees it again, whatever the clock and the level.
    world.clock.jump_wall_ms(-10);
    for level in [Level::Linearizable, Level::AtLeast(first.revision), Level::Local] {
        let snapshot = engine.snapshot(level).await.unwrap();
        assert_eq!(snapshot.get(b"due").await, Ok(None), "{level:?}");
    }
    assert!(engine.now() >= due);

    world.set(false);
    assert!(writing.await.unwrap().time >= due, "the writer follows the readers");
    let stale = Transaction {
        read_revision: read.revision(),
        read_keys: vec![key("due")],
        writes: vec![put("x", "1")],
        ..Transaction::default()
    };
    engine.commit(stale).await.unwrap_err();
    assert_eq!(text(&engine, "due").await, None);
    drop(read);
    engine.close().await;
}
