//! The view of the key space in which the rows of all partitions appear as those of one store.

use super::{
    commit::commit,
    directory::Directory,
    layout::is_partitioned,
    snapshot::{RoutedSnapshot, Skipped},
    watch::RoutedWatch,
};
use outrigger_kernel::{BoxFuture, Wall};
use outrigger_keyspace::{
    CommitError, Committed, KeyRange, KeySpace, Level, ReadError, Snapshot, Space, Status,
    Transaction, Watch,
};
use std::{path::Path, sync::Arc};

struct View {
    directory: Arc<Directory>,
    skipped: Option<Arc<Skipped>>,
}

impl Directory {
    /// The rows of all stores.
    pub(crate) fn space(self: &Arc<Self>) -> Space {
        self.main().spanning(Arc::new(View { directory: Arc::clone(self), skipped: None }))
    }

    /// The same, but a scan across partitions leaves out the stores that cannot be read, and adds them to `skipped`.
    pub(crate) fn space_skipping(self: &Arc<Self>, skipped: Arc<Skipped>) -> Space {
        self.main().spanning(Arc::new(View { directory: Arc::clone(self), skipped: Some(skipped) }))
    }
}

impl KeySpace for View {
    fn snapshot(&self, level: Level) -> BoxFuture<'_, Result<Arc<dyn Snapshot>, ReadError>> {
        let directory = &self.directory;
        if directory.is_unused() {
            return directory.main().engine().snapshot(level);
        }
        Box::pin(async move {
            if directory.maps().is_empty() {
                directory.ensure_fresh().await?;
            }
            if directory.maps().is_empty() {
                return directory.main().snapshot(level).await;
            }
            Ok(Arc::new(RoutedSnapshot::new(Arc::clone(directory), self.skipped.clone())) as _)
        })
    }

    fn commit(&self, transaction: Transaction) -> BoxFuture<'_, Result<Committed, CommitError>> {
        let has_read = !transaction.read_keys.is_empty() || !transaction.read_ranges.is_empty();
        if has_read && self.directory.is_unused() {
            return Box::pin(self.directory.main().submit(transaction));
        }
        Box::pin(commit(&self.directory, transaction))
    }

    fn watch(&self, range: KeyRange) -> Watch {
        if !is_partitioned(&range.start) {
            return self.directory.main().watch(range);
        }
        Watch::new(0, Box::new(RoutedWatch::new(Arc::clone(&self.directory), range)))
    }

    fn now(&self) -> Wall {
        self.directory.main().now()
    }

    fn knows_time(&self) -> bool {
        self.directory.main().engine().knows_time()
    }

    /// The main store, which has the same keys for the apps without a map.
    fn beneath(&self) -> Option<&Arc<dyn KeySpace>> {
        let main = self.directory.main().engine();
        Some(main.beneath().unwrap_or(main))
    }

    fn status(&self) -> Status {
        self.directory.main().engine().status()
    }

    fn checkpoint<'a>(&'a self, target: &'a Path) -> BoxFuture<'a, Result<u64, ReadError>> {
        self.directory.main().engine().checkpoint(target)
    }
}
