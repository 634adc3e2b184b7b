//! The node that holds the key space, and what its end leaves of it.
//!
//! ```text
//!   memory:  taken for durable; its holder may die, and nothing is lost
//!   disk:    the engine of the binary on a simulated disk --kill--> everything written is there
//!                                                         --power cut--> what was not flushed may be gone, or torn
//! ```
//!
//! The durable engine has no threads here. A task of the holder does the work of its driver, batch by batch, and takes its time
//! between deciding, writing and answering: a process may end in between.

use crate::cluster::locked;
use outrigger_engine_local::{Driver, Local, Options};
use outrigger_kernel::{BoxFuture, Deadline, Wall, World, within};
use outrigger_keyspace::{
    CommitError, CommitId, Committed, KeyRange, KeySpace, Level, ReadError, Snapshot, Status,
    Transaction, Watch, WatchSource, memory::Memory,
};
use outrigger_sim::{
    disk::{SimDisk, Survivors},
    simulation::{Node, Process},
};
use std::{
    future::poll_fn,
    path::Path,
    pin::pin,
    sync::{Arc, Mutex},
    time::Duration,
};
use tokio::sync::{Notify, watch};

/// What deciding on a batch and writing it take, each.
const PACE: Duration = Duration::from_micros(200);
/// After so long without a commit, what is written is flushed.
const REST_AFTER: Duration = Duration::from_millis(50);

/// The engine, and the node that holds it. Requests wait while no node holds it.
pub(crate) struct Holder {
    pub(crate) node: Node,
    /// `None` where the key space is in memory.
    disk: Option<Mutex<SimDisk>>,
    /// `None` while no node holds it.
    engine: watch::Sender<Option<Arc<dyn KeySpace>>>,
}

/// How a process ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum End {
    Kill,
    /// With the machine; the seed says what is left on the disk.
    PowerCut(u64),
}

impl Holder {
    /// The holder of a new key space; on a disk, or in memory.
    pub(crate) fn new(node: Node, disk: Option<SimDisk>) -> Arc<Self> {
        let holder = Self { disk: disk.map(Mutex::new), engine: watch::channel(None).0, node };
        if holder.disk.is_some() {
            holder.open(&holder.node.process());
        } else {
            let memory: Arc<dyn KeySpace> = Memory::new(holder.node.process());
            holder.engine.send_replace(Some(memory));
        }
        Arc::new(holder)
    }

    /// The disk, where there is one.
    pub(crate) fn disk(&self) -> Option<SimDisk> {
        self.disk.as_ref().map(|disk| locked(disk).clone())
    }

    pub(crate) fn end(&self, how: End) {
        self.node.kill();
        let Some(disk) = &self.disk else { return };
        self.engine.send_replace(None);
        let mut disk = locked(disk);
        let left = match how {
            End::Kill => disk.kill(),
            End::PowerCut(seed) => disk.crash(Survivors::Random { seed }),
        };
        *disk = left;
    }

    /// Starts a new process that holds the key space as it was left.
    pub(crate) fn start(&self) {
        if self.node.is_up() {
            self.end(End::Kill);
        }
        let process = self.node.start();
        if self.disk.is_some() {
            self.open(&process);
        }
    }

    fn open(&self, process: &Arc<Process>) {
        let Some(disk) = self.disk() else { return };
        // Small, so that segments end, layers are sealed and files are merged within seconds.
        let options = Options {
            log_first_bytes: 16 * 1024,
            log_max_bytes: 64 * 1024,
            log_bytes_kept: 0,
            cache_bytes: 64 * 1024,
            layer_bytes_max: 16 * 1024,
            layer_bytes_bound: 1024 * 1024,
            reserve_bytes: Some(16 * 1024),
            ..Options::default()
        };
        let world: Arc<dyn World> = Arc::clone(process) as _;
        let opened = Local::open_by_hand(Arc::new(disk), world, options);
        let (engine, driver) = opened.unwrap_or_else(|error| panic!("cannot be opened: {error}"));
        let wake = Arc::new(Notify::new());
        let work = serve(Arc::clone(process), driver, Arc::clone(&wake));
        drop(process.spawn("driver", Box::pin(work)));
        self.engine.send_replace(Some(Arc::new(Served { engine, wake })));
    }

    /// Asks the engine; again, when it ended before it answered.
    async fn ask<'a, T>(&self, question: impl Fn(Arc<dyn KeySpace>) -> BoxFuture<'a, T>) -> T {
        let mut engines = self.engine.subscribe();
        loop {
            let engine = engines.borrow_and_update().clone();
            let answer = async {
                match engine {
                    Some(engine) => question(engine).await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                biased;
                answer = answer => return answer,
                // The sender is part of this.
                _ = engines.changed() => {}
            }
        }
    }
}

impl KeySpace for Holder {
    fn snapshot(&self, level: Level) -> BoxFuture<'_, Result<Arc<dyn Snapshot>, ReadError>> {
        Box::pin(self.ask(move |engine| Box::pin(async move { engine.snapshot(level).await })))
    }

    fn commit(
        &self,
        mut transaction: Transaction,
    ) -> BoxFuture<'_, Result<Committed, CommitError>> {
        transaction.id.get_or_insert_with(|| CommitId::random(&*self.node.process()));
        Box::pin(self.ask(move |engine| {
            let transaction = transaction.clone();
            Box::pin(async move { engine.commit(transaction).await })
        }))
    }

    fn watch(&self, range: KeyRange) -> Watch {
        let mut engines = self.engine.subscribe();
        let engine = engines.borrow_and_update().clone();
        let watch = engine.map(|engine| engine.watch(range.clone()));
        Watch::new(0, Box::new(Following { engines, range, watch }))
    }

    fn now(&self) -> Wall {
        let engine = self.engine.borrow().clone();
        engine.map_or_else(|| self.node.process().wall(), |engine| engine.now())
    }

    fn status(&self) -> Status {
        let down =
            || Status { engine: "", revision: 0, durable: true, disk_bytes: 0, failed: None };
        let engine = self.engine.borrow().clone();
        engine.map_or_else(down, |engine| engine.status())
    }

    fn checkpoint<'a>(&'a self, target: &'a Path) -> BoxFuture<'a, Result<u64, ReadError>> {
        Box::pin(self.ask(move |engine| Box::pin(async move { engine.checkpoint(target).await })))
    }
}

/// A watch that goes on with the next engine, and tells that something may have changed meanwhile.
struct Following {
    engines: watch::Receiver<Option<Arc<dyn KeySpace>>>,
    range: KeyRange,
    watch: Option<Watch>,
}

impl WatchSource for Following {
    fn newer_than(&mut self, seen: u64) -> BoxFuture<'_, u64> {
        Box::pin(async move {
            loop {
                let told = async {
                    match &mut self.watch {
                        Some(watch) => watch.changed().await,
                        None => std::future::pending().await,
                    }
                };
                tokio::select! {
                    biased;
                    revision = told => if revision > seen { return revision },
                    _ = self.engines.changed() => {
                        let engine = self.engines.borrow_and_update().clone();
                        self.watch = engine.map(|engine| engine.watch(self.range.clone()));
                        if self.watch.is_some() {
                            // Smaller than any revision to come: an engine that is opened skips some.
                            return seen + 1;
                        }
                    }
                }
            }
        })
    }
}

/// The durable engine, whose driver is called whenever asking alone does not get any further.
struct Served {
    engine: Arc<Local>,
    wake: Arc<Notify>,
}

impl Served {
    async fn carried<T>(&self, work: impl Future<Output = T>) -> T {
        let mut work = pin!(work);
        poll_fn(|context| {
            let answer = work.as_mut().poll(context);
            if answer.is_pending() {
                self.wake.notify_one();
            }
            answer
        })
        .await
    }
}

impl KeySpace for Served {
    fn snapshot(&self, level: Level) -> BoxFuture<'_, Result<Arc<dyn Snapshot>, ReadError>> {
        Box::pin(self.carried(self.engine.snapshot(level)))
    }

    fn commit(&self, transaction: Transaction) -> BoxFuture<'_, Result<Committed, CommitError>> {
        Box::pin(self.carried(self.engine.commit(transaction)))
    }

    fn watch(&self, range: KeyRange) -> Watch {
        self.engine.watch(range)
    }

    fn now(&self) -> Wall {
        self.engine.now()
    }

    fn status(&self) -> Status {
        self.engine.status()
    }

    fn checkpoint<'a>(&'a self, target: &'a Path) -> BoxFuture<'a, Result<u64, ReadError>> {
        Box::pin(self.carried(self.engine.checkpoint(target)))
    }
}

/// What the engine's threads do in the binary.
async fn serve(process: Arc<Process>, mut driver: Driver, wake: Arc<Notify>) {
    let mut rests = false;
    loop {
        let Some(mut batch) = driver.sequence() else {
            let rest = Deadline::after(&*process, REST_AFTER);
            if rests {
                wake.notified().await;
                rests = false;
            } else if within(&*process, rest, wake.notified()).await.is_err() {
                driver.rest();
                rests = true;
            }
            continue;
        };
        process.sleep(PACE).await;
        batch.write();
        process.sleep(PACE).await;
        batch.publish();
        while driver.checkpoint() || driver.tidy() {}
    }
}
