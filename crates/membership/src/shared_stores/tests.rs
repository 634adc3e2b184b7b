//! The life of a store in one process. The end-to-end tests have several, and PostgreSQL.

use super::{Database, SharedStores};
use bytes::Bytes;
use outrigger_engine_remote::{BoxError, Opened, Refused};
use outrigger_kernel::{BoxFuture, StorageName, TokioWorld, World};
use outrigger_keyspace::{KeyRange, Level, Space, Write, memory::Memory};
use parking_lot::Mutex;
use std::{
    future::{pending, ready},
    sync::Arc,
    time::Duration,
};

const KEY: &[u8] = b"key";

struct Fake {
    fingerprint: u64,
    engine: Arc<Memory>,
    failure: Mutex<Option<&'static str>>,
    is_claimed: Arc<Mutex<bool>>,
}

impl Database for Fake {
    fn place(&self) -> &str {
        "memory"
    }

    fn fingerprint(&self) -> u64 {
        self.fingerprint
    }

    fn check(&self) -> BoxFuture<'_, Result<(), BoxError>> {
        let failure = *self.failure.lock();
        Box::pin(ready(failure.map_or(Ok(()), |why| Err(why.into()))))
    }

    fn claim(&self) -> BoxFuture<'_, Result<Opened, Refused>> {
        *self.is_claimed.lock() = true;
        let is_claimed = Arc::clone(&self.is_claimed);
        Box::pin(ready(Ok(Opened {
            engine: self.engine.clone(),
            failure: Box::pin(pending()),
            close: Box::new(move || Box::pin(async move { *is_claimed.lock() = false })),
        })))
    }

    fn is_wanted(&self) -> BoxFuture<'_, bool> {
        Box::pin(ready(false))
    }
}

struct Process {
    world: Arc<dyn World>,
    stores: SharedStores,
    app: StorageName,
}

impl Process {
    fn new() -> Self {
        let world: Arc<dyn World> = TokioWorld::new();
        let main = Space::new(Memory::new(Arc::clone(&world)), Arc::clone(&world));
        Self { world, stores: SharedStores::new(main, 1, None), app: StorageName::new("", "shop") }
    }

    /// Gives the store `a` a new address, which leads to `engine`.
    fn address(&self, engine: &Arc<Memory>, failure: Option<&'static str>) -> Arc<Fake> {
        let database = Arc::new(Fake {
            fingerprint: self.world.random(),
            engine: Arc::clone(engine),
            failure: Mutex::new(failure),
            is_claimed: Arc::default(),
        });
        let named = ("a".to_owned(), Arc::clone(&database) as Arc<dyn Database>);
        self.stores.set_databases(&self.app, [named].into());
        database
    }

    async fn until(&self, condition: impl AsyncFn() -> bool) {
        while !condition().await {
            self.world.sleep(Duration::from_millis(10)).await;
        }
    }
}

fn put() -> Vec<Write> {
    vec![Write::Put { key: Bytes::from_static(KEY), value: Bytes::new(), expires_at: None }]
}

#[tokio::test]
async fn a_database_that_fails_its_check_is_not_claimed_until_it_passes() {
    let process = Process::new();
    let database = process.address(&Memory::new(Arc::clone(&process.world)), Some("it is foreign"));
    let store = process.stores.store(&process.app, "a");

    let error = store.write(put()).await.unwrap_err();
    assert!(error.to_string().contains("it is foreign"), "{error}");
    assert!(!*database.is_claimed.lock());

    *database.failure.lock() = None;
    process.until(async || store.write(put()).await.is_ok()).await;
    process.stores.close(Duration::from_secs(60)).await;
    assert!(!*database.is_claimed.lock());
}

#[tokio::test]
async fn a_space_and_its_watches_outlast_a_change_of_address() {
    let process = Process::new();
    let engine = Memory::new(Arc::clone(&process.world));
    let old = process.address(&engine, None);
    let store = process.stores.store(&process.app, "a");
    let mut watch = store.watch(KeyRange::all());
    store.write(put()).await.unwrap();

    let new = process.address(&engine, None);
    process.until(async || *new.is_claimed.lock()).await;
    assert!(!*old.is_claimed.lock());
    let snapshot = store.snapshot(Level::Linearizable).await.unwrap();
    assert!(snapshot.get(KEY).await.unwrap().is_some());

    // The first change is the switch of engines, after which the watch is at the new one.
    watch.changed().await;
    store.write(put()).await.unwrap();
    watch.changed().await;
}
