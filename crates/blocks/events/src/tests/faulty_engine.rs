//! The memory engine, with faults.

use super::Setup;
use outrigger_kernel::{BoxFuture, World};
use outrigger_keyspace::{
    CommitError, Committed, KeyRange, KeySpace, Level, ReadError, Snapshot, Space, Status,
    Transaction, Watch,
};
use outrigger_sim::SimWorld;
use parking_lot::Mutex;
use std::{path::Path, sync::Arc, time::Duration};

/// The fault that the engine injects.
#[derive(Clone, Debug)]
pub(super) enum Fault {
    None,
    /// Commits are refused.
    Refusing(CommitError),
    /// Commits are applied, but their outcome is reported as unknown.
    Unanswered,
    /// The store is full: only commits that free space are accepted.
    NoRoom,
    /// Nothing can be read.
    Unreadable,
    /// Commits take a while.
    Slow(Duration),
    /// Reads wait until then.
    Stalled(outrigger_kernel::Mono),
}

/// The memory engine, with faults.
pub(super) struct FaultyEngine {
    engine: Arc<dyn KeySpace>,
    world: Arc<SimWorld>,
    fault: Mutex<Fault>,
}

impl FaultyEngine {
    pub(super) fn over(setup: &Setup) -> Arc<Self> {
        Self::new(Arc::clone(&setup.engine) as _, Arc::clone(&setup.world))
    }

    pub(super) fn new(engine: Arc<dyn KeySpace>, world: Arc<SimWorld>) -> Arc<Self> {
        Arc::new(Self { engine, world, fault: Mutex::new(Fault::None) })
    }

    pub(super) fn space(self: &Arc<Self>, setup: &Setup) -> Space {
        Space::new(Arc::clone(self) as _, Arc::clone(&setup.world) as _)
    }

    pub(super) fn set(&self, fault: Fault) {
        *self.fault.lock() = fault;
    }

    pub(super) fn is_full(&self) -> bool {
        matches!(self.fault(), Fault::NoRoom)
    }

    fn fault(&self) -> Fault {
        self.fault.lock().clone()
    }
}

impl KeySpace for FaultyEngine {
    fn snapshot(&self, level: Level) -> BoxFuture<'_, Result<Arc<dyn Snapshot>, ReadError>> {
        match self.fault() {
            Fault::Unreadable => {
                Box::pin(async { Err(ReadError::Unavailable("unreadable".to_owned())) })
            }
            Fault::Stalled(until) => Box::pin(async move {
                self.world.sleep(until.since(self.world.mono())).await;
                self.engine.snapshot(level).await
            }),
            _ => self.engine.snapshot(level),
        }
    }

    fn commit(&self, transaction: Transaction) -> BoxFuture<'_, Result<Committed, CommitError>> {
        match self.fault() {
            Fault::Refusing(error) => Box::pin(async { Err(error) }),
            Fault::Unanswered => Box::pin(async {
                drop(self.engine.commit(transaction).await);
                Err(CommitError::Unknown("lost".to_owned()))
            }),
            Fault::NoRoom if !transaction.makes_room => {
                Box::pin(async { Err(CommitError::Full("disk".to_owned())) })
            }
            Fault::Slow(time) => Box::pin(async move {
                self.world.sleep(time).await;
                self.engine.commit(transaction).await
            }),
            Fault::None | Fault::NoRoom | Fault::Unreadable | Fault::Stalled(_) => {
                self.engine.commit(transaction)
            }
        }
    }

    fn watch(&self, range: KeyRange) -> Watch {
        self.engine.watch(range)
    }

    fn status(&self) -> Status {
        // It stands for a disk.
        Status { durable: true, ..self.engine.status() }
    }

    fn now(&self) -> outrigger_kernel::Wall {
        self.engine.now()
    }

    fn checkpoint<'a>(&'a self, target: &'a Path) -> BoxFuture<'a, Result<u64, ReadError>> {
        self.engine.checkpoint(target)
    }
}
