//! The node that holds the key space, and the data that survives its end.
//!
//! ```text
//!   memory:  treated as durable; its holder may die, and nothing is lost
//!   disk:    the engine of the binary on a simulated disk --kill--> everything written is there
//!                                                         --power cut--> what was not flushed may be gone, or torn
//! ```
//!
//! The durable engine has no threads here. A task of the holder drives it batch by batch, with delays between
//! sequencing, writing and responding, so that a process may end in between.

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

/// The duration of sequencing a batch, and of writing it.
const PACE: Duration = Duration::from_micros(200);
/// After this long without a commit, written data is flushed.
const REST_AFTER: Duration = Duration::from_millis(50);

/// The engine, and the node that holds it. Requests wait while no node holds it.
pub(crate) struct Holder {
    pub(crate) node: Node,
    /// `None` if the key space is in memory.
    disk: Option<Mutex<SimDisk>>,
    /// `None` while no node holds it.
    engine: watch::Sender<Option<Arc<dyn KeySpace>>>,
}

/// How a process ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum End {
    Kill,
    /// The machine loses power; the seed decides which data survives on the disk.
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

    /// The disk, if there is one.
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
        let opened = Local::open_with_driver(Arc::new(disk), world, options);
        let (engine, driver) = opened.unwrap_or_else(|error| panic!("cannot be opened: {error}"));
        let wake = Arc::new(Notify::new());
        let work = serve(Arc::clone(process), driver, Arc::clone(&wake));
        drop(process.spawn("driver", Box::pin(work)));
        self.engine.send_replace(Some(Arc::new(DrivenEngine { engine, wake })));
    }

    /// Calls the engine, and retries on the next engine if it ends before it responds.
    async fn call<'a, T>(&self, request: impl Fn(Arc<dyn KeySpace>) -> BoxFuture<'a, T>) -> T {
        let mut engines = self.engine.subscribe();
        loop {
            let engine = engines.borrow_and_update().clone();
            let result = async {
                match engine {
                    Some(engine) => request(engine).await,
                    None => std::future::pending().await,
                }
            };

            tokio::select! {
                biased;
                result = result => return result,
                // Cannot fail: `self` owns the sender.
                _ = engines.changed() => {}
            }
        }
    }
}

impl KeySpace for Holder {
    fn snapshot(&self, level: Level) -> BoxFuture<'_, Result<Arc<dyn Snapshot>, ReadError>> {
        Box::pin(self.call(move |engine| Box::pin(async move { engine.snapshot(level).await })))
    }

    fn commit(
        &self,
        mut transaction: Transaction,
    ) -> BoxFuture<'_, Result<Committed, CommitError>> {
        transaction.id.get_or_insert_with(|| CommitId::random(&*self.node.process()));
        Box::pin(self.call(move |engine| {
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
        Box::pin(self.call(move |engine| Box::pin(async move { engine.checkpoint(target).await })))
    }
}

/// A watch that continues on the next engine, and then reports a possible change.
struct Following {
    engines: watch::Receiver<Option<Arc<dyn KeySpace>>>,
    range: KeyRange,
    watch: Option<Watch>,
}

impl WatchSource for Following {
    fn newer_than(&mut self, seen: u64) -> BoxFuture<'_, u64> {
        Box::pin(async move {
            loop {
                let changed = async {
                    match &mut self.watch {
                        Some(watch) => watch.changed().await,
                        None => std::future::pending().await,
                    }
                };
                tokio::select! {
                    biased;
                    revision = changed => if revision > seen { return revision },
                    _ = self.engines.changed() => {
                        let engine = self.engines.borrow_and_update().clone();
                        self.watch = engine.map(|engine| engine.watch(self.range.clone()));
                        if self.watch.is_some() {
                            // Smaller than any future revision: a reopened engine skips some.
                            return seen + 1;
                        }
                    }
                }
            }
        })
    }
}

/// The durable engine, which wakes its driver whenever a call is pending.
struct DrivenEngine {
    engine: Arc<Local>,
    wake: Arc<Notify>,
}

impl DrivenEngine {
    async fn drive<T>(&self, work: impl Future<Output = T>) -> T {
        let mut work = pin!(work);
        poll_fn(|context| {
            let result = work.as_mut().poll(context);
            if result.is_pending() {
                self.wake.notify_one();
            }
            result
        })
        .await
    }
}

impl KeySpace for DrivenEngine {
    fn snapshot(&self, level: Level) -> BoxFuture<'_, Result<Arc<dyn Snapshot>, ReadError>> {
        Box::pin(self.drive(self.engine.snapshot(level)))
    }

    fn commit(&self, transaction: Transaction) -> BoxFuture<'_, Result<Committed, CommitError>> {
        Box::pin(self.drive(self.engine.commit(transaction)))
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
        Box::pin(self.drive(self.engine.checkpoint(target)))
    }
}

/// Does the work of the engine's threads in the binary.
async fn serve(process: Arc<Process>, mut driver: Driver, wake: Arc<Notify>) {
    let mut is_idle = false;
    loop {
        let Some(mut batch) = driver.sequence() else {
            let rest = Deadline::after(&*process, REST_AFTER);
            if is_idle {
                wake.notified().await;
                is_idle = false;
            } else if within(&*process, rest, wake.notified()).await.is_err() {
                driver.rest();
                is_idle = true;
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
