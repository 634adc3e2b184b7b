//! [`ReadOnly`]: the store as a dry run sees it.

use outrigger_kernel::{BoxFuture, Wall};
use outrigger_keyspace::{
    CommitError, Committed, KeyRange, KeySpace, Level, ReadError, Snapshot, Status, Transaction,
    Watch,
};
use std::{future::ready, path::Path, sync::Arc};

/// Refuses every commit, so that no background work gets a slot, and no choice is recorded.
pub(super) struct ReadOnly(pub(super) Arc<dyn KeySpace>);

impl KeySpace for ReadOnly {
    fn snapshot(&self, level: Level) -> BoxFuture<'_, Result<Arc<dyn Snapshot>, ReadError>> {
        self.0.snapshot(level)
    }

    /// It says that it is full, because whatever a start needs goes on without its write in a full store.
    fn commit(&self, _: Transaction) -> BoxFuture<'_, Result<Committed, CommitError>> {
        Box::pin(ready(Err(CommitError::Full("a dry run writes nothing".to_owned()))))
    }

    fn watch(&self, range: KeyRange) -> Watch {
        self.0.watch(range)
    }

    fn now(&self) -> Wall {
        self.0.now()
    }

    fn knows_time(&self) -> bool {
        self.0.knows_time()
    }

    fn status(&self) -> Status {
        self.0.status()
    }

    fn checkpoint<'a>(&'a self, target: &'a Path) -> BoxFuture<'a, Result<u64, ReadError>> {
        self.0.checkpoint(target)
    }
}
