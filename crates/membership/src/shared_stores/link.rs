//! [`Link`]: the key space of a shared store. It calls the engine while this process holds the store, and else the holder.

use super::dial::Dialler;
use outrigger_engine_remote::{Server, Shared};
use outrigger_kernel::{BoxFuture, Wall};
use outrigger_keyspace::{
    CommitError, Committed, KeyRange, KeySpace, Level, ReadError, Snapshot, Status, Transaction,
    Watch, WatchSource,
};
use std::{path::Path, sync::Arc, time::Duration};
use tokio::sync::watch;
use tokio_util::task::TaskTracker;

pub(super) struct Link {
    pub(super) dialler: Arc<Dialler>,
    engines: watch::Sender<Engines>,
}

struct Engines {
    follower: Arc<Shared>,
    own: Option<Own>,
}

/// The engine in this process.
struct Own {
    engine: Arc<dyn KeySpace>,
    /// The commits of this process that are under way. Unlike a follower's, they are not sent again, so the engine waits for them.
    commits: TaskTracker,
}

impl Engines {
    fn current(&self) -> Arc<dyn KeySpace> {
        match &self.own {
            Some(own) => Arc::clone(&own.engine),
            None => Arc::clone(&self.follower) as _,
        }
    }
}

impl Link {
    pub(super) fn new(dialler: Arc<Dialler>) -> Arc<Self> {
        let engines = watch::Sender::new(Engines { follower: follower(&dialler), own: None });
        Arc::new(Self { dialler, engines })
    }

    /// Sends requests to `engine` from now on, and those of other processes to `server`. Returns the commits that are under way.
    pub(super) fn hold(&self, engine: Arc<dyn KeySpace>, server: Arc<Server>) -> TaskTracker {
        let commits = TaskTracker::new();
        self.dialler.set_server(Some(server));
        let own = Own { engine, commits: commits.clone() };
        self.engines.send_modify(|engines| engines.own = Some(own));
        commits
    }

    /// Has further requests wait for the next holder.
    pub(super) fn let_go(&self) {
        self.dialler.set_server(None);
        self.engines.send_modify(|engines| engines.own = None);
    }

    /// A follower gives up for good when the revisions of its store go back. Here that is no fault: after a drain, the name of a store
    /// can be given to a new database. It never returns.
    pub(super) async fn renew_after_failures(self: Arc<Self>) {
        loop {
            let failing = Arc::clone(&self.engines.borrow().follower);
            let reason = failing.failure().await;
            tracing::warn!(store = self.dialler.name, "connecting anew, since {reason}");
            // It must not dial beside its successor.
            failing.close(Duration::ZERO).await;
            self.engines.send_modify(|engines| engines.follower = follower(&self.dialler));
        }
    }

    fn engine(&self) -> Arc<dyn KeySpace> {
        self.engines.borrow().current()
    }
}

fn follower(dialler: &Arc<Dialler>) -> Arc<Shared> {
    let own = Arc::clone(dialler);
    Shared::dialling(dialler.board.main.world(), move || Box::pin(Arc::clone(&own).dial()))
}

impl Drop for Link {
    fn drop(&mut self) {
        self.dialler.hang_up();
    }
}

impl KeySpace for Link {
    fn snapshot(&self, level: Level) -> BoxFuture<'_, Result<Arc<dyn Snapshot>, ReadError>> {
        Box::pin(async move { self.engine().snapshot(level).await })
    }

    fn commit(&self, transaction: Transaction) -> BoxFuture<'_, Result<Committed, CommitError>> {
        Box::pin(async move {
            let (engine, _under_way) = {
                let engines = self.engines.borrow();
                (engines.current(), engines.own.as_ref().map(|own| own.commits.token()))
            };
            engine.commit(transaction).await
        })
    }

    fn watch(&self, range: KeyRange) -> Watch {
        let mut engines = self.engines.subscribe();
        let engine = engines.borrow_and_update().current();
        let watch = engine.watch(range.clone());
        Watch::new(0, Box::new(LinkWatch { range, engines, watch }))
    }

    /// The time of this store's server, by which a recovery to a point in time goes.
    fn now(&self) -> Wall {
        self.engine().now()
    }

    fn knows_time(&self) -> bool {
        self.engine().knows_time()
    }

    fn status(&self) -> Status {
        self.engine().status()
    }

    fn checkpoint<'a>(&'a self, target: &'a Path) -> BoxFuture<'a, Result<u64, ReadError>> {
        Box::pin(async move { self.engine().checkpoint(target).await })
    }
}

/// Follows its range from engine to engine, and reports each switch as a change.
struct LinkWatch {
    range: KeyRange,
    engines: watch::Receiver<Engines>,
    watch: Watch,
}

impl WatchSource for LinkWatch {
    fn newer_than(&mut self, seen: u64) -> BoxFuture<'_, u64> {
        Box::pin(async move {
            tokio::select! {
                biased;
                Ok(()) = self.engines.changed() => {}
                revision = self.watch.changed() => return revision.max(seen + 1),
            }
            let engine = self.engines.borrow_and_update().current();
            self.watch = engine.watch(self.range.clone());
            seen + 1
        })
    }
}
