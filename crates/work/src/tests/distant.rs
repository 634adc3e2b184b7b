//! Slots on a store to which each read and commit is a long round trip.

use super::SECOND;
use crate::Slots;
use bytes::Bytes;
use outrigger_kernel::{BoxFuture, Deadline, Wall, World};
use outrigger_keyspace::{
    CommitError, Committed, Direction, KeyRange, KeySpace, Level, Page, ReadError, Snapshot, Space,
    Status, TransactError, Transaction, Tx, Value, Watch, Write, memory::Memory,
};
use outrigger_sim::SimWorld;
use parking_lot::Mutex;
use std::{future::pending, path::Path, sync::Arc, time::Duration};

struct Distant<T>(T, Arc<SimWorld>);

impl<T: Sync> Distant<T> {
    fn trip<'a, R: Send>(&'a self, work: impl Future<Output = R> + Send + 'a) -> BoxFuture<'a, R> {
        let way = || self.1.sleep(Duration::from_millis(175));
        Box::pin(async move {
            way().await;
            let result = work.await;
            way().await;
            result
        })
    }
}

impl KeySpace for Distant<Arc<Memory>> {
    fn snapshot(&self, level: Level) -> BoxFuture<'_, Result<Arc<dyn Snapshot>, ReadError>> {
        let distant = |snapshot| Arc::new(Distant(snapshot, Arc::clone(&self.1))) as _;
        Box::pin(async move { self.0.snapshot(level).await.map(distant) })
    }

    fn commit(&self, transaction: Transaction) -> BoxFuture<'_, Result<Committed, CommitError>> {
        self.trip(async { self.0.commit(transaction).await })
    }

    fn watch(&self, range: KeyRange) -> Watch {
        self.0.watch(range)
    }

    fn now(&self) -> Wall {
        self.0.now()
    }

    fn status(&self) -> Status {
        self.0.status()
    }

    fn checkpoint<'a>(&'a self, target: &'a Path) -> BoxFuture<'a, Result<u64, ReadError>> {
        self.0.checkpoint(target)
    }
}

impl Snapshot for Distant<Arc<dyn Snapshot>> {
    fn revision(&self) -> u64 {
        self.0.revision()
    }

    fn get<'a>(&'a self, key: &'a [u8]) -> BoxFuture<'a, Result<Option<Value>, ReadError>> {
        self.trip(self.0.get(key))
    }

    fn get_many<'a>(
        &'a self,
        keys: &'a [Bytes],
    ) -> BoxFuture<'a, Result<Vec<Option<Value>>, ReadError>> {
        self.trip(self.0.get_many(keys))
    }

    fn scan<'a>(
        &'a self,
        range: &'a KeyRange,
        limit: usize,
        direction: Direction,
    ) -> BoxFuture<'a, Result<Page, ReadError>> {
        self.trip(self.0.scan(range, limit, direction))
    }
}

#[tokio::test(start_paused = true)]
async fn ten_members_get_and_keep_all_slots_at_a_round_trip_of_350_ms() {
    let world = SimWorld::new(1);
    let engine = Arc::new(Distant(Memory::new(Arc::clone(&world) as _), Arc::clone(&world)));
    let tasks = Arc::new(Mutex::new(Vec::new()));
    for _ in 0..10 {
        let space = Space::new(Arc::clone(&engine) as _, Arc::clone(&world) as _);
        let slots = Slots::new(&space, "store", "app", 64);
        let tasks = Arc::clone(&tasks);
        let task = move |slot: crate::Slot| {
            tasks.lock().push(slot.clone());
            slot.draining.cancelled_owned()
        };
        drop(world.spawn("member", Box::pin(async move { slots.run(pending(), task).await })));
    }

    world.sleep(60 * SECOND).await;
    tasks.lock().retain(|slot| !slot.draining.is_cancelled());
    world.sleep(60 * SECOND).await;

    let tasks = tasks.lock().clone();
    // This transaction lasts longer than the time between two renewals.
    let slow = async |tx: Tx| {
        assert!(tasks[0].fence.holds(&tx).await?);
        world.sleep(3 * SECOND).await;
        tx.write(Write::Delete { key: Bytes::from_static(b"any") });
        Ok::<_, TransactError<()>>(())
    };

    let space = Space::new(engine, Arc::clone(&world) as _);
    space.transact(Deadline::after(&*world, 30 * SECOND), slow).await.unwrap();
    assert_eq!(
        (tasks.len(), tasks.iter().filter(|it| it.draining.is_cancelled()).count()),
        (64, 0)
    );
}
