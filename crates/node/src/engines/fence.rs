//! [`MoveFence`]: keeps a process out of its store once a component that it serves from there has moved to an external system.
//!
//! A move is [refused](crate::components::moves) while another runtime responds, but one that is paused or cut off would come
//! back and accept work that nobody reads. So each snapshot checks the records of the process's stand-ins, and each commit is
//! conditional on them. The fence covers the whole store, because other blocks add a component's rows to their own commits.

use arc_swap::ArcSwap;
use bytes::Bytes;
use outrigger_kernel::{BoxFuture, Wall};
use outrigger_keyspace::{
    CommitError, Commits, Committed, Direction, KeyRange, KeySpace, Level, Page, ReadError,
    Snapshot, Status, Table, Transaction, Value, Watch,
};
use std::{
    path::Path,
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
};
use tokio::sync::SetOnce;

/// By a component's name and type: whether its external system serves it. Once true, a record stays true.
pub(crate) const IS_EXTERNAL: Table<(String, String), bool> = Table::new(0x1500);

/// How often a commit without reads of its own is tried. The first attempt fails if the process has not read for a while.
const BLIND_ATTEMPTS_MAX: usize = 4;

/// A component that the embedded store serves. The fence checks its record for as long as this value lives.
#[derive(Debug)]
pub(crate) struct StandIn {
    name: String,
    /// The key of its record in the whole store.
    key: Bytes,
    /// The latest revision at which the component is known not to have moved.
    unmoved_at: AtomicU64,
}

impl outrigger_server::Component for StandIn {}

#[derive(Debug, Default)]
pub(crate) struct MoveFence {
    stand_ins: ArcSwap<Vec<Weak<StandIn>>>,
    /// Whether there has ever been a stand-in. Most processes have none, and every read and commit asks.
    is_used: AtomicBool,
    /// The name of the first stand-in that was found to have moved.
    moved: SetOnce<String>,
}

impl MoveFence {
    /// Makes all later reads and commits depend on the record at `key`.
    pub(crate) fn add(&self, name: &str, key: Bytes) -> Arc<StandIn> {
        let stand_in =
            Arc::new(StandIn { name: name.to_owned(), key, unmoved_at: AtomicU64::new(0) });
        self.is_used.store(true, Ordering::SeqCst);
        self.stand_ins.rcu(|all| {
            let in_use = all.iter().filter(|stand_in| stand_in.strong_count() > 0).cloned();
            Vec::from_iter(in_use.chain([Arc::downgrade(&stand_in)]))
        });
        stand_in
    }

    /// `engine` behind this fence.
    pub(super) fn around(self: &Arc<Self>, engine: Arc<dyn KeySpace>) -> Arc<dyn KeySpace> {
        Arc::new(Fenced { engine, fence: Arc::clone(self) })
    }

    /// Waits until a request has run into the fence, and returns the component's name. In an idle process, background work does.
    pub(crate) async fn until_moved(&self) -> &str {
        self.moved.wait().await
    }

    /// The stand-ins in use. Fails for good once one has moved.
    fn stand_ins(&self) -> Result<Vec<Arc<StandIn>>, ReadError> {
        if let Some(name) = self.moved.get() {
            return Err(refusal(name));
        }
        Ok(self.stand_ins.load().iter().filter_map(Weak::upgrade).collect())
    }

    fn is_used(&self) -> bool {
        self.is_used.load(Ordering::SeqCst)
    }
}

/// What the users of a process learn once the component `name` has moved.
pub(crate) fn has_moved(name: &str) -> String {
    format!("component {name} has moved to its external system, so this runtime ends")
}

fn refusal(name: &str) -> ReadError {
    ReadError::Unavailable(has_moved(name))
}

/// The latest revision at which none of `stand_ins` had moved, as far as is known.
fn unmoved_at(stand_ins: &[Arc<StandIn>]) -> u64 {
    stand_ins
        .iter()
        .map(|stand_in| stand_in.unmoved_at.load(Ordering::Relaxed))
        .min()
        .unwrap_or_default()
}

struct Fenced {
    engine: Arc<dyn KeySpace>,
    fence: Arc<MoveFence>,
}

impl Fenced {
    async fn fenced_snapshot(
        &self,
        level: Level,
        stand_ins: Vec<Arc<StandIn>>,
    ) -> Result<FencedSnapshot, ReadError> {
        Ok(FencedSnapshot {
            snapshot: self.engine.snapshot(level).await?,
            fence: Arc::clone(&self.fence),
            stand_ins,
            is_checked: AtomicBool::new(false),
        })
    }

    /// Commits `transaction` as if it had also read the records. A move after its read revision is then a conflict.
    async fn commit_unless_moved(
        &self,
        mut transaction: Transaction,
        stand_ins: &[Arc<StandIn>],
    ) -> Result<Committed, CommitError> {
        let is_blind = transaction.read_keys.is_empty() && transaction.read_ranges.is_empty();
        transaction.read_keys.extend(stand_ins.iter().map(|stand_in| stand_in.key.clone()));
        if is_blind {
            return self.commit_blind(transaction, stand_ins).await;
        }
        // The conflict check sees only a move after the read revision. Its snapshot has usually ruled out an earlier one.
        if transaction.read_revision > unmoved_at(stand_ins) {
            self.check(stand_ins).await?;
        }
        self.engine.commit(transaction).await
    }

    /// The caller of a blind write expects no conflict, so this retries in its place.
    async fn commit_blind(
        &self,
        mut transaction: Transaction,
        stand_ins: &[Arc<StandIn>],
    ) -> Result<Committed, CommitError> {
        transaction.read_revision = unmoved_at(stand_ins);
        for _ in 0..BLIND_ATTEMPTS_MAX {
            match self.engine.commit(transaction.clone()).await {
                Err(CommitError::Conflict | CommitError::TooOld { .. }) => {
                    transaction.read_revision = self.check(stand_ins).await?;
                }
                outcome => return outcome,
            }
        }
        Err(CommitError::Unavailable(
            "it is too slow to confirm that no component has moved".into(),
        ))
    }

    /// Reads the records afresh, and returns the revision of that read.
    async fn check(&self, stand_ins: &[Arc<StandIn>]) -> Result<u64, CommitError> {
        let checking = async {
            let snapshot = self.fenced_snapshot(Level::Linearizable, stand_ins.to_vec()).await?;
            snapshot.check().await?;
            Ok(snapshot.revision())
        };
        checking.await.map_err(CommitError::unreadable)
    }
}

impl KeySpace for Fenced {
    fn snapshot(&self, level: Level) -> BoxFuture<'_, Result<Arc<dyn Snapshot>, ReadError>> {
        if !self.fence.is_used() {
            return self.engine.snapshot(level);
        }
        match self.fence.stand_ins() {
            Ok(stand_ins) if stand_ins.is_empty() => self.engine.snapshot(level),
            found => {
                Box::pin(
                    async move { Ok(Arc::new(self.fenced_snapshot(level, found?).await?) as _) },
                )
            }
        }
    }

    fn commit(&self, transaction: Transaction) -> BoxFuture<'_, Result<Committed, CommitError>> {
        if !self.fence.is_used() {
            return self.engine.commit(transaction);
        }
        match self.fence.stand_ins() {
            Ok(stand_ins) if stand_ins.is_empty() => self.engine.commit(transaction),
            found => Box::pin(async move {
                let stand_ins = found.map_err(CommitError::unreadable)?;
                self.commit_unless_moved(transaction, &stand_ins).await
            }),
        }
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

/// Checks the records at its first read. A `get` takes their keys along, which saves a round trip to the process that holds the store.
struct FencedSnapshot {
    snapshot: Arc<dyn Snapshot>,
    fence: Arc<MoveFence>,
    stand_ins: Vec<Arc<StandIn>>,
    is_checked: AtomicBool,
}

impl FencedSnapshot {
    async fn check(&self) -> Result<(), ReadError> {
        self.get_and_check(&[]).await.map(drop)
    }

    async fn get_and_check(&self, keys: &[Bytes]) -> Result<Vec<Option<Value>>, ReadError> {
        let record_keys = self.stand_ins.iter().map(|stand_in| &stand_in.key);
        let all_keys = Vec::from_iter(keys.iter().chain(record_keys).cloned());
        let mut values = self.snapshot.get_many(&all_keys).await?;
        for (stand_in, record) in self.stand_ins.iter().zip(values.split_off(keys.len())) {
            let is_external = record.map(|value| IS_EXTERNAL.decode(value.bytes)).transpose();
            if is_external.map_err(|error| ReadError::Damaged(error.to_string()))? == Some(true) {
                drop(self.fence.moved.set(stand_in.name.clone()));
                return Err(refusal(&stand_in.name));
            }
            stand_in.unmoved_at.fetch_max(self.snapshot.revision(), Ordering::Relaxed);
        }
        self.is_checked.store(true, Ordering::Relaxed);
        Ok(values)
    }

    fn is_checked(&self) -> bool {
        self.is_checked.load(Ordering::Relaxed)
    }
}

impl Snapshot for FencedSnapshot {
    fn revision(&self) -> u64 {
        self.snapshot.revision()
    }

    fn get<'a>(&'a self, key: &'a [u8]) -> BoxFuture<'a, Result<Option<Value>, ReadError>> {
        if self.is_checked() {
            return self.snapshot.get(key);
        }
        Box::pin(async {
            Ok(self.get_and_check(&[Bytes::copy_from_slice(key)]).await?.pop().flatten())
        })
    }

    fn get_many<'a>(
        &'a self,
        keys: &'a [Bytes],
    ) -> BoxFuture<'a, Result<Vec<Option<Value>>, ReadError>> {
        if self.is_checked() {
            return self.snapshot.get_many(keys);
        }
        Box::pin(self.get_and_check(keys))
    }

    fn scan<'a>(
        &'a self,
        range: &'a KeyRange,
        limit: usize,
        direction: Direction,
    ) -> BoxFuture<'a, Result<Page, ReadError>> {
        Box::pin(async move {
            if !self.is_checked() {
                self.check().await?;
            }
            self.snapshot.scan(range, limit, direction).await
        })
    }
}

#[cfg(test)]
mod tests;
