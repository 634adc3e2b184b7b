//! How engine errors are mapped, and which calls a store makes to its engine.

use super::{set, soon};
use crate::{ApplyError, Change, GetError, Set, Store};
use bytes::Bytes;
use outrigger_kernel::{BoxFuture, Deadline, Wall, World};
use outrigger_keyspace::{
    CommitError, Committed, KeyRange, KeySpace, Level, ReadError, Snapshot, Space, Status,
    StoreFault, Transaction, Watch, Write, memory::Memory,
};
use outrigger_sim::SimWorld;
use std::{
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

/// The behaviour of the engine.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Behaviour {
    Healthy,
    FailsCommits(CommitError),
    Hangs,
    FailsReads(ReadError),
}

/// The memory engine with injected faults; counts snapshots and commits.
struct FaultyEngine {
    inner: Arc<Memory>,
    behaviour: Behaviour,
    snapshots: AtomicUsize,
    commits: AtomicUsize,
}

impl KeySpace for FaultyEngine {
    fn snapshot(&self, level: Level) -> BoxFuture<'_, Result<Arc<dyn Snapshot>, ReadError>> {
        self.snapshots.fetch_add(1, Ordering::SeqCst);
        match &self.behaviour {
            Behaviour::FailsReads(error) => Box::pin(std::future::ready(Err(error.clone()))),
            _ => self.inner.snapshot(level),
        }
    }
    fn commit(&self, transaction: Transaction) -> BoxFuture<'_, Result<Committed, CommitError>> {
        self.commits.fetch_add(1, Ordering::SeqCst);
        match &self.behaviour {
            Behaviour::FailsCommits(error) => Box::pin(std::future::ready(Err(error.clone()))),
            Behaviour::Hangs => Box::pin(std::future::pending()),
            _ => self.inner.commit(transaction),
        }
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

fn store_with(behaviour: Behaviour) -> (Arc<FaultyEngine>, Store) {
    let world: Arc<dyn World> = SimWorld::new(1);
    let engine = Arc::new(FaultyEngine {
        inner: Memory::new(Arc::clone(&world)),
        behaviour,
        snapshots: AtomicUsize::new(0),
        commits: AtomicUsize::new(0),
    });
    (Arc::clone(&engine), Store::new(Space::new(engine, world), "test"))
}

#[tokio::test(start_paused = true)]
async fn a_get_is_one_snapshot_and_a_plain_set_is_one_commit() {
    let (engine, store) = store_with(Behaviour::Healthy);
    let calls =
        || (engine.snapshots.swap(0, Ordering::SeqCst), engine.commits.swap(0, Ordering::SeqCst));
    // The first write in ten seconds looks for indexes.
    set(&store, Set::new("k", "u")).await.unwrap();
    assert_eq!(calls(), (1, 1));
    set(&store, Set::new("k", "v")).await.unwrap();
    assert_eq!(calls(), (0, 1));
    let item = store.get("k").await.unwrap().unwrap();
    assert_eq!(calls(), (1, 0));

    let keys: Vec<String> = (0..1_000).map(|n| n.to_string()).collect();
    store.get_many(&keys).await.unwrap();
    assert_eq!(calls(), (1, 0));
    set(&store, Set::new("k", "w").if_match(item.etag)).await.unwrap();
    assert_eq!(calls(), (1, 1));
    store
        .apply(vec![Change::Set(Set::new("k", "x").first_write())], soon(&store))
        .await
        .unwrap_err();
    assert_eq!(calls(), (1, 0));
}

#[tokio::test(start_paused = true)]
async fn commit_errors_keep_their_meaning() {
    let cases = [
        (CommitError::Full("disk".to_owned()), StoreFault::Full("disk".to_owned()).into()),
        (CommitError::Unavailable("x".to_owned()), StoreFault::Unavailable("x".to_owned()).into()),
        (CommitError::Unknown("x".to_owned()), StoreFault::Unknown("x".to_owned()).into()),
        (CommitError::TransactionTooLarge { bytes: 9 }, ApplyError::TooLarge { bytes: 9 }),
        (CommitError::NotACounter, CommitError::NotACounter.into()),
    ];
    for (refusal, expected) in cases {
        let (_engine, store) = store_with(Behaviour::FailsCommits(refusal));
        assert_eq!(set(&store, Set::new("k", "v")).await, Err(expected.clone()));
        assert_eq!(set(&store, Set::new("k", "v").first_write()).await, Err(expected));
    }
}

#[tokio::test(start_paused = true)]
async fn endless_conflicts_end_at_the_deadline() {
    let (engine, store) = store_with(Behaviour::FailsCommits(CommitError::Conflict));
    let refused = set(&store, Set::new("k", "v").first_write()).await;
    assert_eq!(refused, Err(StoreFault::Contended.into()));
    assert!(engine.commits.load(Ordering::SeqCst) > 10);
}

#[tokio::test(start_paused = true)]
async fn a_hanging_commit_is_an_unknown_outcome_at_the_deadline() {
    let (_engine, store) = store_with(Behaviour::Hangs);
    assert_eq!(set(&store, Set::new("k", "v")).await, Err(StoreFault::Elapsed.into()));
    assert_eq!(
        set(&store, Set::new("k", "v").first_write()).await,
        Err(StoreFault::Elapsed.into())
    );
    let waited = store.space().world().mono();
    assert!(waited.0 >= Duration::from_secs(10).as_nanos() as u64);
}

#[tokio::test(start_paused = true)]
async fn a_passed_deadline_asks_the_engine_for_nothing() {
    let (engine, store) = store_with(Behaviour::Healthy);
    let passed = Deadline(store.space().world().mono());
    let changes = vec![Change::Set(Set::new("k", "v"))];
    assert_eq!(store.apply(changes, passed).await, Err(ApplyError::TooLate));
    assert_eq!(engine.commits.load(Ordering::SeqCst), 0);
}

#[tokio::test(start_paused = true)]
async fn read_errors_keep_their_meaning() {
    let cases = [
        (ReadError::Damaged("x".to_owned()), StoreFault::Damaged("x".to_owned())),
        (ReadError::Unavailable("x".to_owned()), StoreFault::Unavailable("x".to_owned())),
    ];
    for (error, fault) in cases {
        let (_engine, store) = store_with(Behaviour::FailsReads(error));
        let read = GetError::from(fault.clone());
        let applied = ApplyError::from(fault);
        assert_eq!(store.get("k").await, Err(read.clone()));
        assert_eq!(store.get_many(&["k".to_owned()]).await, Err(read.clone()));
        assert_eq!(store.list("", None, 1).await, Err(read));
        assert_eq!(set(&store, Set::new("k", "v").first_write()).await, Err(applied));
    }
}

#[tokio::test(start_paused = true)]
async fn damaged_records_are_reported_not_guessed() {
    let (_engine, store) = store_with(Behaviour::Healthy);
    let key = store.region().key("k");
    let put = Write::Put { key, value: Bytes::from_static(b"\xff\xff"), expires_at: None };
    store.apply_with(Vec::new(), Vec::new(), vec![put], soon(&store)).await.unwrap();
    assert!(matches!(store.get("k").await, Err(GetError::Store(StoreFault::Damaged(_)))));
    assert!(matches!(store.list("", None, 1).await, Err(GetError::Store(StoreFault::Damaged(_)))));
    // A damaged record can still be overwritten.
    set(&store, Set::new("k", "v")).await.unwrap();
    assert!(store.get("k").await.unwrap().is_some());
}
