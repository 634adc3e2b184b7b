//! Keeps out of a store what a process has computed from a wrong clock, before it knew the store's time.

use super::TOLERANCE;
use crate::{
    CommitError, Commits, Committed, KeyRange, KeySpace, Level, ReadError, Snapshot, Status,
    Transaction, Watch,
};
use outrigger_kernel::{BoxFuture, Deadline, Wall, World};
use std::{
    path::Path,
    sync::{Arc, OnceLock},
    time::Duration,
};

/// How long requests fail once the clock has turned out to be wrong. That outlasts the retries of a transaction, which would bring
/// the same times again.
const DISTRUSTED_FOR: Duration = Duration::from_millis(500);
/// How long a store that answers reads may take to tell its time.
const KNOWN_WITHIN: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

pub(super) struct Gate {
    engine: Arc<dyn KeySpace>,
    world: Arc<dyn World>,
    /// Set when the time becomes known.
    opens: OnceLock<Deadline>,
}

impl Gate {
    pub(super) fn new(engine: Arc<dyn KeySpace>, world: Arc<dyn World>) -> Self {
        Self { engine, world, opens: OnceLock::new() }
    }

    fn is_open(&self) -> bool {
        self.opens.get().is_some_and(|opens| opens.expired(self.world.mono()))
    }

    async fn admit(&self) -> Result<(), ReadError> {
        let world = &*self.world;
        if !self.engine.knows_time() {
            // This waits for the store, and fails as any request would.
            self.engine.snapshot(Level::Linearizable).await?.get(b"\0").await?;
        }
        let deadline = Deadline::after(world, KNOWN_WITHIN);
        while !self.engine.knows_time() {
            if deadline.expired(world.mono()) {
                return Err(ReadError::Unavailable("its time is not known yet".to_owned()));
            }
            world.sleep(POLL_INTERVAL).await;
        }

        let is_wrong = world.host_wall().distance(self.engine.now()) > 2 * TOLERANCE;
        self.opens.get_or_init(|| {
            Deadline::after(world, if is_wrong { DISTRUSTED_FOR } else { Duration::ZERO })
        });
        if is_wrong {
            let why = "the request began before this host, whose clock is wrong, knew the store's time; send it again";
            return Err(ReadError::Unavailable(why.to_owned()));
        }
        Ok(())
    }
}

impl KeySpace for Gate {
    fn snapshot(&self, level: Level) -> BoxFuture<'_, Result<Arc<dyn Snapshot>, ReadError>> {
        if level == Level::Local || self.is_open() {
            return self.engine.snapshot(level);
        }
        Box::pin(async move {
            self.admit().await?;
            self.engine.snapshot(level).await
        })
    }

    fn commit(&self, transaction: Transaction) -> BoxFuture<'_, Result<Committed, CommitError>> {
        if self.is_open() {
            return self.engine.commit(transaction);
        }
        Box::pin(async {
            match self.admit().await {
                Ok(()) => self.engine.commit(transaction).await,
                Err(ReadError::Unavailable(why) | ReadError::Damaged(why)) => {
                    Err(CommitError::Unavailable(why))
                }
            }
        })
    }

    fn watch(&self, range: KeyRange) -> Watch {
        self.engine.watch(range)
    }

    fn now(&self) -> Wall {
        self.engine.now()
    }

    fn knows_time(&self) -> bool {
        self.engine.knows_time()
    }

    fn commits_after(&self, revision: u64) -> Option<Commits> {
        self.engine.commits_after(revision)
    }

    fn status(&self) -> Status {
        self.engine.status()
    }

    fn checkpoint<'a>(&'a self, target: &'a Path) -> BoxFuture<'a, Result<u64, ReadError>> {
        self.engine.checkpoint(target)
    }
}
