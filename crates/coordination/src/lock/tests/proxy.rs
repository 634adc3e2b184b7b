//! A proxy for the store, as another process sees it: it has its own clock, and records the durability of commits.

use super::Fixture;
use crate::lock::Locks;
use outrigger_kernel::{BoxFuture, Wall, World};
use outrigger_keyspace::{
    CommitError, Committed, Durability, KeyRange, KeySpace, Level, ReadError, Snapshot, Space,
    Status, Transaction, Watch,
};
use parking_lot::Mutex;
use std::{path::Path, sync::Arc, time::Duration};

pub(super) struct Proxy {
    engine: Arc<dyn KeySpace>,
    /// How far the clock is ahead.
    ahead: Duration,
    durabilities: Mutex<Vec<Durability>>,
}

impl Proxy {
    /// A proxy for the store of `fixture`, and locks that use it.
    pub(super) fn of(fixture: &Fixture, ahead: Duration) -> (Arc<Self>, Locks) {
        let engine = Arc::clone(fixture.locks.space.engine());
        let proxy = Arc::new(Self { engine, ahead, durabilities: Mutex::default() });
        let world = Arc::clone(&fixture.world) as Arc<dyn World>;
        (Arc::clone(&proxy), Locks::new(Space::new(proxy, world), "locks"))
    }

    /// The durability of the commits since the last call.
    pub(super) fn durabilities(&self) -> Vec<Durability> {
        std::mem::take(&mut self.durabilities.lock())
    }
}

impl KeySpace for Proxy {
    fn now(&self) -> Wall {
        self.engine.now().plus(self.ahead)
    }
    fn snapshot(&self, level: Level) -> BoxFuture<'_, Result<Arc<dyn Snapshot>, ReadError>> {
        self.engine.snapshot(level)
    }
    fn commit(&self, transaction: Transaction) -> BoxFuture<'_, Result<Committed, CommitError>> {
        self.durabilities.lock().push(transaction.durability);
        self.engine.commit(transaction)
    }
    fn watch(&self, range: KeyRange) -> Watch {
        self.engine.watch(range)
    }
    fn status(&self) -> Status {
        self.engine.status()
    }
    fn checkpoint<'a>(&'a self, target: &'a Path) -> BoxFuture<'a, Result<u64, ReadError>> {
        self.engine.checkpoint(target)
    }
}
