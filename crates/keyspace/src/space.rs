//! [`Space`], the handle that every block holds: a key space with a clock, and transactions that retry on conflict.
//!
//! `transact` runs a closure against one snapshot, records its reads and writes, and commits. If another transaction
//! changed what it read, it runs again on a fresh snapshot, within the caller's deadline.

mod availability;
mod hold;

pub use hold::Hold;

use crate::{
    CommitError, Committed, Corrupt, Direction, Durability, KeyRange, KeySpace, KeyTuple, Level,
    Page, ReadError, Record, Snapshot, StoreFault, Table, Transaction, Value, Watch, Write,
};
use availability::Availability;
use bytes::Bytes;
use outrigger_kernel::{Deadline, Wall, World, within};
use parking_lot::Mutex;
use std::{fmt, future::Future, sync::Arc, time::Duration};

/// An engine and its `World`. Cheap to clone.
#[derive(Clone)]
pub struct Space {
    engine: Arc<dyn KeySpace>,
    world: Arc<dyn World>,
    durability: Durability,
    availability: Arc<Availability>,
    /// Whether its commits may go to another store than the one that `availability` describes.
    is_spanning: bool,
}

/// How often a transaction is retried because the store could not be read.
const READ_RETRIES_MAX: u32 = 2;

/// Why a transaction failed.
#[derive(Debug, thiserror::Error)]
pub enum TransactError<E> {
    /// The body returned an error; nothing was written.
    #[error(transparent)]
    Refused(E),
    /// The snapshot could not be read; nothing was written.
    #[error(transparent)]
    Read(#[from] ReadError),
    /// A stored key or record is not what its table declares; nothing was written.
    #[error(transparent)]
    Corrupt(#[from] Corrupt),
    /// The commit was not accepted (or, for [`CommitError::Unknown`], perhaps was).
    #[error(transparent)]
    Commit(CommitError),
    /// Conflicts did not end before the deadline; nothing was written.
    #[error("conflicting writers kept this transaction from committing within its deadline")]
    Contended,
    /// The deadline passed while the commit was under way: the outcome is unknown.
    #[error("the deadline passed while the commit was under way")]
    Elapsed,
}

impl<E: From<StoreFault>> TransactError<E> {
    /// Converts to the error type of the block that ran the transaction: its own error, or a store fault.
    #[must_use]
    pub fn into_error(self) -> E {
        match self {
            Self::Refused(error) => error,
            Self::Read(error) => StoreFault::from(error).into(),
            Self::Corrupt(error) => StoreFault::from(error).into(),
            Self::Commit(error) => StoreFault::from(error).into(),
            Self::Contended => StoreFault::Contended.into(),
            Self::Elapsed => StoreFault::Elapsed.into(),
        }
    }
}

impl Space {
    /// A space over `engine`, timed by `world`, whose commits are on disk when they return.
    #[must_use]
    pub fn new(engine: Arc<dyn KeySpace>, world: Arc<dyn World>) -> Self {
        let availability = Arc::default();
        Self { engine, world, durability: Durability::Flush, availability, is_spanning: false }
    }

    /// The same space with `durability` for all commits. This makes a store relaxed without a change to its code.
    #[must_use]
    pub fn with_durability(self, durability: Durability) -> Self {
        Self { durability, ..self }
    }

    /// This space as `view` shows it. Both know the same about outages and holds.
    #[must_use]
    pub fn through(&self, view: Arc<dyn KeySpace>) -> Self {
        self.availability.whole.get_or_init(|| Arc::clone(&self.engine));
        Self { engine: view, ..self.clone() }
    }

    /// Like [`Space::through`], for a view that keeps some rows in other stores. Their outages must not count as those of this store,
    /// so the view [submits](Space::submit) each commit to the space that it is for.
    #[must_use]
    pub fn spanning(&self, view: Arc<dyn KeySpace>) -> Self {
        Self { is_spanning: true, ..self.through(view) }
    }

    /// Whether a key means the same row in `other`, so that one commit can serve both.
    #[must_use]
    pub fn has_same_keys(&self, other: &Self) -> bool {
        let [left, right] =
            [&self.engine, &other.engine].map(|engine| engine.beneath().unwrap_or(engine));
        Arc::ptr_eq(left, right)
    }

    /// The whole store, of which this space may be [a part](crate::Prefixed).
    #[must_use]
    pub fn whole(&self) -> Self {
        Self {
            engine: Arc::clone(self.availability.whole.get().unwrap_or(&self.engine)),
            ..self.clone()
        }
    }

    /// The durability of this space's commits.
    #[must_use]
    pub fn durability(&self) -> Durability {
        self.durability
    }

    /// The engine underneath.
    #[must_use]
    pub fn engine(&self) -> &Arc<dyn KeySpace> {
        &self.engine
    }

    /// The `World` that provides clocks, randomness and tasks.
    #[must_use]
    pub fn world(&self) -> &Arc<dyn World> {
        &self.world
    }

    /// See [`KeySpace::snapshot`].
    ///
    /// # Errors
    /// When the engine cannot be read.
    pub async fn snapshot(&self, level: Level) -> Result<Arc<dyn Snapshot>, ReadError> {
        self.engine.snapshot(level).await
    }

    /// See [`KeySpace::now`].
    #[must_use]
    pub fn now(&self) -> Wall {
        self.engine.now()
    }

    /// See [`KeySpace::watch`].
    #[must_use]
    pub fn watch(&self, range: KeyRange) -> Watch {
        self.engine.watch(range)
    }

    /// Commits writes that depend on no read (blind writes).
    ///
    /// # Errors
    /// As [`KeySpace::commit`]; never a conflict.
    pub fn write(
        &self,
        writes: Vec<Write>,
    ) -> impl Future<Output = Result<Committed, CommitError>> {
        // Not an `async fn`, which would be one more future that each poll passes through.
        self.commit(Transaction { writes, ..self.transaction() })
    }

    /// Like [`Space::write`], for writes that free space, directly or later; see [`Transaction::makes_room`].
    ///
    /// # Errors
    /// As [`KeySpace::commit`]; never a conflict.
    pub async fn write_making_room(&self, writes: Vec<Write>) -> Result<Committed, CommitError> {
        let makes_room = true;
        self.commit(Transaction { writes, makes_room, ..self.transaction() }).await
    }

    async fn commit(&self, mut transaction: Transaction) -> Result<Committed, CommitError> {
        crate::accepted::mark(&mut transaction);
        self.submit(transaction).await
    }

    /// Commits a transaction as it is, and notes whether the store has answered.
    ///
    /// # Errors
    /// As [`KeySpace::commit`].
    pub async fn submit(&self, transaction: Transaction) -> Result<Committed, CommitError> {
        if !self.is_spanning {
            self.availability.expect_answer(&*self.world);
        }
        let result = self.engine.commit(transaction).await;
        if !self.is_spanning {
            self.availability.observe(&result);
        }
        result
    }

    fn transaction(&self) -> Transaction {
        Transaction { durability: self.durability, ..Transaction::default() }
    }

    /// Runs `body` as one serializable transaction. Retries on every conflict until `deadline`, and a few times if the
    /// store could not be read. A body that wrote nothing commits nothing, and its result is consistent at the returned
    /// revision.
    ///
    /// # Errors
    /// See [`TransactError`].
    pub async fn transact<T, E, F, Fut>(
        &self,
        deadline: Deadline,
        mut body: F,
    ) -> Result<(T, Committed), TransactError<E>>
    where
        F: FnMut(Tx) -> Fut,
        Fut: Future<Output = Result<T, TransactError<E>>>,
    {
        let mut attempt = 0_u32;
        let mut read_retries = 0_u32;
        loop {
            let last_error = match within(&*self.world, deadline, self.attempt(&mut body)).await {
                Ok(Ok((output, transaction))) => {
                    match self.try_commit(deadline, transaction).await? {
                        Some(committed) => return Ok((output, committed)),
                        None => TransactError::Contended,
                    }
                }
                // A snapshot may be lost when the process that holds it ends; another process serves the next snapshot.
                Ok(Err(TransactError::Read(error @ ReadError::Unavailable(_))))
                    if read_retries < READ_RETRIES_MAX =>
                {
                    read_retries += 1;
                    error.into()
                }
                Ok(Err(error)) => return Err(error),
                // An earlier attempt has met a conflict, so that is where the time went.
                Err(_) if attempt > read_retries => return Err(TransactError::Contended),
                Err(_) => {
                    let reason = "reading took longer than the deadline allows";
                    return Err(ReadError::Unavailable(reason.to_owned()).into());
                }
            };
            attempt += 1;

            let pause = self.conflict_backoff(attempt);
            if deadline.remaining(self.world.mono()) <= pause {
                return Err(last_error);
            }
            self.world.sleep(pause).await;
        }
    }

    /// Commits the transaction that a body built; `None` if the body must run again.
    async fn try_commit<E>(
        &self,
        deadline: Deadline,
        transaction: Transaction,
    ) -> Result<Option<Committed>, TransactError<E>> {
        if transaction.writes.is_empty() {
            let read = Committed { revision: transaction.read_revision, time: self.now() };
            return Ok(Some(read));
        }
        match within(&*self.world, deadline, self.commit(transaction)).await {
            Ok(Ok(committed)) => Ok(Some(committed)),
            Ok(Err(CommitError::Conflict | CommitError::TooOld { .. })) => Ok(None),
            Ok(Err(error)) => Err(TransactError::Commit(error)),
            Err(_) => Err(TransactError::Elapsed),
        }
    }

    /// Runs `body` once on a new snapshot, without committing.
    async fn attempt<T, E, F, Fut>(
        &self,
        body: &mut F,
    ) -> Result<(T, Transaction), TransactError<E>>
    where
        F: FnMut(Tx) -> Fut,
        Fut: Future<Output = Result<T, TransactError<E>>>,
    {
        let tx = Tx::new(self.engine.snapshot(Level::Linearizable).await?, self.transaction());
        let output = body(tx.clone()).await?;
        Ok((output, tx.into_transaction()))
    }

    /// Full jitter up to 1 ms doubled per attempt, at most 64 ms: long enough for the winner to finish.
    fn conflict_backoff(&self, attempt: u32) -> Duration {
        let ceiling_us = 1_000_u64 << attempt.min(6);
        Duration::from_micros(self.world.random() % ceiling_us)
    }
}

impl fmt::Debug for Space {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Omit the engine's status: reading it may access the disk.
        f.debug_struct("Space").finish_non_exhaustive()
    }
}

/// A transaction in progress: reads come from one snapshot, writes are buffered. Clones are the same transaction.
///
/// Reads do NOT see the transaction's own writes; a block that needs both keeps them itself.
#[derive(Clone)]
pub struct Tx {
    snapshot: Arc<dyn Snapshot>,
    pending: Arc<Mutex<Transaction>>,
}

impl Tx {
    fn new(snapshot: Arc<dyn Snapshot>, empty: Transaction) -> Self {
        Self { snapshot, pending: Arc::new(Mutex::new(empty)) }
    }

    fn into_transaction(self) -> Transaction {
        let mut pending = self.pending.lock();
        // Read the revision last: a remote snapshot may learn its revision with the first read.
        pending.read_revision = self.snapshot.revision();
        std::mem::take(&mut *pending)
    }

    fn update(&self, change: impl FnOnce(&mut Transaction)) {
        change(&mut self.pending.lock());
    }

    /// The revision this transaction reads at; call it after a read, see [`Snapshot::revision`].
    #[must_use]
    pub fn read_revision(&self) -> u64 {
        self.snapshot.revision()
    }

    /// How many times [`REVISIONS_SKIPPED`](crate::limits::REVISIONS_SKIPPED) lies between `revision` and this transaction; call it
    /// after a read. Unless that is 0, commits may have been lost, and with them numbers that a block had already given out.
    #[must_use]
    pub fn gaps_since(&self, revision: u64) -> u64 {
        self.read_revision().saturating_sub(revision) / crate::limits::REVISIONS_SKIPPED
    }

    /// Reads `key`; the commit fails if it changes meanwhile.
    ///
    /// # Errors
    /// When the engine cannot be read.
    pub async fn get_raw(&self, key: &Bytes) -> Result<Option<Value>, ReadError> {
        self.update(|transaction| transaction.read_keys.push(key.clone()));
        self.snapshot.get(key).await
    }

    /// Reads a record and the value it was stored in.
    ///
    /// # Errors
    /// When the engine cannot be read or the record is damaged.
    pub async fn get<K: KeyTuple, V: Record, E>(
        &self,
        table: &Table<K, V>,
        key: &K,
    ) -> Result<Option<(V, Value)>, TransactError<E>> {
        match self.get_raw(&table.key(key)).await? {
            Some(value) => Ok(Some((table.decode(value.bytes.clone())?, value))),
            None => Ok(None),
        }
    }

    /// Reads a record as [`Tx::get`] does, but without a conflict check: the record may have changed by the commit.
    ///
    /// # Errors
    /// When the engine cannot be read or the record is damaged.
    pub async fn peek<K: KeyTuple, V: Record, E>(
        &self,
        table: &Table<K, V>,
        key: &K,
    ) -> Result<Option<V>, TransactError<E>> {
        let stored = self.snapshot.get(&table.key(key)).await?;
        Ok(stored.map(|value| table.decode(value.bytes)).transpose()?)
    }

    /// Reads a key as [`Tx::get_raw`] does, but without a conflict check.
    ///
    /// # Errors
    /// When the engine cannot be read.
    pub async fn peek_raw(&self, key: &[u8]) -> Result<Option<Value>, ReadError> {
        self.snapshot.get(key).await
    }

    /// The snapshot that it reads, for reads without a conflict check.
    #[must_use]
    pub fn snapshot(&self) -> &dyn Snapshot {
        &*self.snapshot
    }

    /// Makes the commit fail if `key` is written or deleted meanwhile, as if it had been read. The transaction must read something.
    pub fn depend_on(&self, key: Bytes) {
        self.update(|transaction| transaction.read_keys.push(key));
    }

    /// Reads a page of `range`; the commit fails if anything in the part of the range covered by the page changes.
    ///
    /// # Errors
    /// When the engine cannot be read.
    pub async fn scan(
        &self,
        range: &KeyRange,
        limit: usize,
        direction: Direction,
    ) -> Result<Page, ReadError> {
        let page = self.snapshot.scan(range, limit, direction).await?;
        let covered = match page.entries.last() {
            Some(last) if page.more && direction == Direction::Forward => {
                KeyRange { start: range.start.clone(), end: Some(range.after(&last.key).start) }
            }
            Some(last) if page.more => KeyRange { start: last.key.clone(), end: range.end.clone() },
            _ => range.clone(),
        };
        self.update(|transaction| transaction.read_ranges.push(covered));
        Ok(page)
    }

    /// Adds a raw write to the transaction.
    pub fn write(&self, write: Write) {
        self.update(|transaction| transaction.writes.push(write));
    }

    /// Declares that this transaction frees space, directly or later; see [`Transaction::makes_room`].
    pub fn making_room(&self) {
        self.update(|transaction| transaction.makes_room = true);
    }

    /// Makes this transaction [`Durability::Relaxed`], whatever the durability of the space.
    pub fn relaxed(&self) {
        self.update(|transaction| transaction.durability = Durability::Relaxed);
    }

    /// Sets a record.
    pub fn put<K: KeyTuple, V: Record>(
        &self,
        table: &Table<K, V>,
        key: &K,
        record: &V,
        expires_at: Option<Wall>,
    ) {
        self.write(Write::Put { key: table.key(key), value: record.encode_record(), expires_at });
    }

    /// Removes a record.
    pub fn delete<K: KeyTuple, V: Record>(&self, table: &Table<K, V>, key: &K) {
        self.write(Write::Delete { key: table.key(key) });
    }
}

impl fmt::Debug for Tx {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Tx(at {})", self.read_revision())
    }
}

#[cfg(test)]
mod tests;
