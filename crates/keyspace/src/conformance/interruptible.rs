//! [`Interruptible`]: the memory engine as the store of another host, for tests of what blocks do in an outage.

use crate::{
    CommitError, Committed, KeyRange, KeySpace, Level, ReadError, Snapshot, Space, Status,
    Transaction, Watch, memory::Memory,
};
use outrigger_kernel::{BoxFuture, Wall, World};
use std::{fmt, path::Path, sync::Arc};
use tokio::sync::watch;

/// How a store fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Interruption {
    /// Snapshots and commits wait until the interruption ends.
    Hangs,
    /// Snapshots and commits fail at once.
    Refuses,
    /// Commits are refused for lack of room.
    Full,
}

/// The memory engine behind a connection that can be interrupted.
pub struct Interruptible {
    engine: Arc<Memory>,
    world: Arc<dyn World>,
    interruption: watch::Sender<Option<Interruption>>,
    holds_commits: watch::Sender<bool>,
}

impl Interruptible {
    /// An empty store that works, and a space over it.
    #[must_use]
    pub fn open(world: Arc<dyn World>) -> (Arc<Self>, Space) {
        let engine = Memory::new(Arc::clone(&world));
        let interruption = watch::Sender::default();
        let holds_commits = watch::Sender::new(false);
        let store =
            Arc::new(Self { engine, world: Arc::clone(&world), interruption, holds_commits });
        (Arc::clone(&store), Space::new(store, world))
    }

    /// Begins an interruption, or ends it.
    pub fn interrupt(&self, how: Option<Interruption>) {
        self.interruption.send_replace(how);
    }

    /// Makes commits wait while reads go on, or ends that.
    pub fn hold_commits(&self, holds: bool) {
        self.holds_commits.send_replace(holds);
    }

    /// The same data without interruptions, as another process may reach it.
    #[must_use]
    pub fn uninterrupted(&self) -> Space {
        Space::new(Arc::clone(&self.engine) as _, Arc::clone(&self.world))
    }

    async fn reach(&self) -> Option<Interruption> {
        let mut changes = self.interruption.subscribe();
        *changes.wait_for(|how| *how != Some(Interruption::Hangs)).await.ok()?
    }
}

impl KeySpace for Interruptible {
    fn snapshot(&self, level: Level) -> BoxFuture<'_, Result<Arc<dyn Snapshot>, ReadError>> {
        Box::pin(async move {
            match self.reach().await {
                Some(Interruption::Refuses) => Err(ReadError::Unavailable("refused".to_owned())),
                _ => self.engine.snapshot(level).await,
            }
        })
    }

    fn commit(&self, transaction: Transaction) -> BoxFuture<'_, Result<Committed, CommitError>> {
        Box::pin(async move {
            drop(self.holds_commits.subscribe().wait_for(|holds| !holds).await);
            match self.reach().await {
                Some(Interruption::Full) => Err(CommitError::Full("no room".to_owned())),
                Some(_) => Err(CommitError::Unavailable("refused".to_owned())),
                None => self.engine.commit(transaction).await,
            }
        })
    }

    fn watch(&self, range: KeyRange) -> Watch {
        self.engine.watch(range)
    }

    fn now(&self) -> Wall {
        self.engine.now()
    }

    fn status(&self) -> Status {
        Status { engine: "interruptible", ..self.engine.status() }
    }

    fn checkpoint<'a>(&'a self, target: &'a Path) -> BoxFuture<'a, Result<u64, ReadError>> {
        self.engine.checkpoint(target)
    }
}

impl fmt::Debug for Interruptible {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Interruptible({:?})", *self.interruption.borrow())
    }
}
