//! Workflow tests on the memory engine, with a simulated clock and a fake worker.
//!
//! A crash is simulated by an engine that stops responding at some commit; only committed data survives.

mod access;
mod across_stores;
mod activities;
mod archive;
mod batches;
mod check;
mod crashes;
mod deploys;
mod encryption;
mod events;
mod fake_worker;
mod family;
mod flow;
mod functions;
mod lifecycle;
mod partitions;
mod problems;
mod recorded;
mod repairable;
mod repairs;
mod restored;
mod scripted;
mod search;
mod signals;
mod stall_reasons;
mod stores;
mod stuck;
mod versions;

use crate::{Start, Until, Workflows};
use fake_worker::ActivityLog;
use outrigger_kernel::{BoxFuture, StorageName, World};
use outrigger_keyspace::{
    CommitError, Committed, KeyRange, KeySpace, Level, ReadError, Snapshot, Space, Status,
    Transaction, Watch, memory::Memory,
};
use outrigger_sim::SimWorld;
use std::{
    future::{pending, ready},
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicI64, Ordering},
    },
    time::Duration,
};

/// A simulated world with one engine, and a log of the activities that ran.
struct Setup {
    world: Arc<SimWorld>,
    engine: Arc<Memory>,
    log: Arc<ActivityLog>,
    /// Whether the engine refuses every request of every process.
    is_unreachable: Arc<AtomicBool>,
}

impl Setup {
    fn new() -> Self {
        let world = SimWorld::new(1);
        let engine = Memory::new(Arc::clone(&world) as Arc<dyn World>);
        Self { world, engine, log: Arc::default(), is_unreachable: Arc::default() }
    }

    /// A process with one worker, which crashes after this many commits.
    fn process(&self, commits: i64) -> Workflows {
        let workflows = self.without_worker(commits);
        self.add_worker(&workflows);
        workflows
    }

    fn add_worker(&self, workflows: &Workflows) {
        let world = Arc::clone(&self.world) as Arc<dyn World>;
        fake_worker::worker(workflows, &world, &self.log);
    }

    fn without_worker(&self, commits: i64) -> Workflows {
        let left = AtomicI64::new(commits);
        let engine = Arc::clone(&self.engine);
        let is_unreachable = Arc::clone(&self.is_unreachable);
        let engine = Arc::new(Crashing { engine, left, is_unreachable });
        let space = Space::new(engine, Arc::clone(&self.world) as _);
        Workflows::new(space, &StorageName::from_text("shop"))
    }

    fn engine_revision(&self) -> u64 {
        self.engine.status().revision
    }

    async fn pass(&self, seconds: u64) {
        self.world.sleep(Duration::from_secs(seconds)).await;
    }
}

fn start(id: &str, name: &str, input: &str) -> Start {
    let input = Some(input.to_owned());
    Start { id: id.to_owned(), name: name.to_owned(), input, ..Start::default() }
}

/// The status and output of an instance once it has ended.
async fn end(workflows: &Workflows, id: &str) -> (String, Option<String>) {
    let found = workflows.get(id, Until::Ended, false).await.unwrap().unwrap().instance;
    (format!("{:?}", found.status()), found.output)
}

/// A view of the memory engine that stops responding after a number of commits, as if its process had crashed.
struct Crashing {
    engine: Arc<Memory>,
    left: AtomicI64,
    is_unreachable: Arc<AtomicBool>,
}

impl Crashing {
    fn is_dead(&self) -> bool {
        self.left.load(Ordering::SeqCst) <= 0
    }
}

impl KeySpace for Crashing {
    fn snapshot(&self, level: Level) -> BoxFuture<'_, Result<Arc<dyn Snapshot>, ReadError>> {
        if self.is_unreachable.load(Ordering::SeqCst) {
            return Box::pin(ready(Err(ReadError::Unavailable(String::new()))));
        }
        if self.is_dead() { Box::pin(pending()) } else { self.engine.snapshot(level) }
    }

    fn commit(&self, transaction: Transaction) -> BoxFuture<'_, Result<Committed, CommitError>> {
        if self.is_unreachable.load(Ordering::SeqCst) {
            return Box::pin(ready(Err(CommitError::Unavailable(String::new()))));
        }
        // The last commit takes effect but gets no response.
        if self.left.fetch_sub(1, Ordering::SeqCst) > 1 {
            return self.engine.commit(transaction);
        }

        let happens = self.left.load(Ordering::SeqCst) == 0;
        Box::pin(async move {
            if happens {
                drop(self.engine.commit(transaction).await);
            }
            pending().await
        })
    }

    fn watch(&self, range: KeyRange) -> Watch {
        self.engine.watch(range)
    }

    fn status(&self) -> Status {
        self.engine.status()
    }

    fn now(&self) -> outrigger_kernel::Wall {
        self.engine.now()
    }

    fn checkpoint<'a>(&'a self, target: &'a Path) -> BoxFuture<'a, Result<u64, ReadError>> {
        self.engine.checkpoint(target)
    }
}
