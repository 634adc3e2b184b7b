//! [`Prefixed`]: the keys under one prefix, as a key space of their own. Revisions and time are those of the whole.

use crate::{
    CommitError, Committed, Direction, KeyRange, KeySpace, Level, Page, ReadError, Snapshot, Space,
    Status, Transaction, Value, Watch, WatchSource, Write,
};
use bytes::Bytes;
use outrigger_kernel::{BoxFuture, Deadline, Wall, within};
use std::{
    path::Path,
    sync::{Arc, OnceLock},
    time::Duration,
};
use tokio::sync::SetOnce;

/// How long a request waits for the prefix once the store answers.
const PREFIX_WITHIN: Duration = Duration::from_secs(5);

/// A view of a key space that puts a prefix before every key, and shows no key without it.
#[derive(Debug)]
pub struct Prefixed {
    whole: Space,
    prefix: Arc<SetOnce<Bytes>>,
    /// Why the view is no longer valid.
    closed: OnceLock<String>,
}

impl Prefixed {
    /// A view whose requests wait for [`Self::set_prefix`]: a process may start before it can read which prefix it has.
    #[must_use]
    pub fn pending(whole: &Space) -> Arc<Self> {
        Arc::new(Self { whole: whole.clone(), prefix: Arc::default(), closed: OnceLock::new() })
    }

    /// Sets the prefix, which may be empty. Only the first call counts.
    pub fn set_prefix(&self, prefix: Bytes) {
        drop(self.prefix.set(prefix));
    }

    /// Makes all later requests fail with `reason`.
    pub fn close(&self, reason: String) {
        drop(self.closed.set(reason));
    }

    /// The view as a [`Space`].
    #[must_use]
    pub fn space(self: &Arc<Self>) -> Space {
        self.whole.through(Arc::clone(self) as _)
    }

    fn known_prefix(&self) -> Option<&Bytes> {
        if self.closed.get().is_some() {
            return None;
        }
        self.prefix.get()
    }

    async fn wait_for_prefix(&self) -> Result<(), ReadError> {
        if let Some(reason) = self.closed.get() {
            return Err(ReadError::Unavailable(reason.clone()));
        }
        // This waits for the store, and fails as any request would.
        self.whole.ping().await?;
        let world = &**self.whole.world();
        let waited = within(world, Deadline::after(world, PREFIX_WITHIN), self.prefix.wait()).await;
        waited.map(drop).map_err(|_| {
            ReadError::Unavailable("this runtime has not read its namespace yet".to_owned())
        })
    }
}

impl Space {
    /// The keys under `prefix`, as a space of their own.
    #[must_use]
    pub fn under(&self, prefix: Bytes) -> Self {
        let view = Prefixed::pending(self);
        view.set_prefix(prefix);
        view.space()
    }
}

impl KeyRange {
    /// The same range with `prefix` before each key.
    #[must_use]
    pub fn under(&self, prefix: &Bytes) -> Self {
        let end = match &self.end {
            Some(end) => Some(joined(prefix, end)),
            None => Self::prefix(prefix.clone()).end,
        };
        Self { start: joined(prefix, &self.start), end }
    }
}

fn joined(prefix: &[u8], key: &[u8]) -> Bytes {
    [prefix, key].concat().into()
}

fn add_prefix(transaction: &mut Transaction, prefix: &Bytes) {
    for key in &mut transaction.read_keys {
        *key = joined(prefix, key);
    }
    for range in &mut transaction.read_ranges {
        *range = range.under(prefix);
    }
    for write in &mut transaction.writes {
        write.add_prefix(prefix);
    }
}

impl Write {
    /// Puts `prefix` before its keys.
    pub fn add_prefix(&mut self, prefix: &Bytes) {
        match self {
            Self::Put { key, .. }
            | Self::Delete { key }
            | Self::Add { key, .. }
            | Self::PutStamped { prefix: key, .. } => *key = joined(prefix, key),
            Self::DeleteRange { range } => *range = range.under(prefix),
        }
    }

    /// Its key, or where its keys begin.
    #[must_use]
    pub fn start(&self) -> &Bytes {
        match self {
            Self::Put { key, .. }
            | Self::Delete { key }
            | Self::Add { key, .. }
            | Self::PutStamped { prefix: key, .. } => key,
            Self::DeleteRange { range } => &range.start,
        }
    }
}

impl KeySpace for Prefixed {
    fn snapshot(&self, level: Level) -> BoxFuture<'_, Result<Arc<dyn Snapshot>, ReadError>> {
        match self.known_prefix() {
            Some(prefix) if prefix.is_empty() => self.whole.engine().snapshot(level),
            Some(prefix) => Box::pin(async move {
                let whole = self.whole.engine().snapshot(level).await?;
                Ok(Arc::new(PrefixedSnapshot { whole, prefix: prefix.clone() }) as _)
            }),
            None => Box::pin(async move {
                self.wait_for_prefix().await?;
                self.snapshot(level).await
            }),
        }
    }

    fn commit(
        &self,
        mut transaction: Transaction,
    ) -> BoxFuture<'_, Result<Committed, CommitError>> {
        let Some(prefix) = self.known_prefix() else {
            return Box::pin(async {
                self.wait_for_prefix().await.map_err(CommitError::unreadable)?;
                self.commit(transaction).await
            });
        };
        if !prefix.is_empty() {
            add_prefix(&mut transaction, prefix);
        }
        self.whole.engine().commit(transaction)
    }

    fn watch(&self, range: KeyRange) -> Watch {
        if let Some(prefix) = self.prefix.get() {
            return self.whole.watch(range.under(prefix));
        }
        Watch::new(
            0,
            Box::new(PendingWatch {
                whole: self.whole.clone(),
                prefix: Arc::clone(&self.prefix),
                range,
                begun: None,
            }),
        )
    }

    fn now(&self) -> Wall {
        self.whole.now()
    }

    fn knows_time(&self) -> bool {
        self.whole.engine().knows_time()
    }

    fn status(&self) -> Status {
        self.whole.engine().status()
    }

    fn checkpoint<'a>(&'a self, _: &'a Path) -> BoxFuture<'a, Result<u64, ReadError>> {
        Box::pin(async { Err(ReadError::Unavailable("only a whole store has backups".to_owned())) })
    }
}

struct PrefixedSnapshot {
    whole: Arc<dyn Snapshot>,
    prefix: Bytes,
}

impl Snapshot for PrefixedSnapshot {
    fn revision(&self) -> u64 {
        self.whole.revision()
    }

    fn get<'a>(&'a self, key: &'a [u8]) -> BoxFuture<'a, Result<Option<Value>, ReadError>> {
        Box::pin(async { self.whole.get(&joined(&self.prefix, key)).await })
    }

    fn get_many<'a>(
        &'a self,
        keys: &'a [Bytes],
    ) -> BoxFuture<'a, Result<Vec<Option<Value>>, ReadError>> {
        let keys = Vec::from_iter(keys.iter().map(|key| joined(&self.prefix, key)));
        Box::pin(async move { self.whole.get_many(&keys).await })
    }

    fn scan<'a>(
        &'a self,
        range: &'a KeyRange,
        limit: usize,
        direction: Direction,
    ) -> BoxFuture<'a, Result<Page, ReadError>> {
        Box::pin(async move {
            let mut page = self.whole.scan(&range.under(&self.prefix), limit, direction).await?;
            for entry in &mut page.entries {
                bytes::Buf::advance(&mut entry.key, self.prefix.len());
            }
            Ok(page)
        })
    }
}

/// A watch that was made before the prefix was known.
struct PendingWatch {
    whole: Space,
    prefix: Arc<SetOnce<Bytes>>,
    range: KeyRange,
    begun: Option<Watch>,
}

impl WatchSource for PendingWatch {
    fn newer_than(&mut self, seen: u64) -> BoxFuture<'_, u64> {
        Box::pin(async move {
            if let Some(watch) = &mut self.begun {
                return watch.changed().await.max(seen);
            }
            let watch = self.whole.watch(self.range.under(self.prefix.wait().await));
            // The range may have changed before this watch began, so the current revision is reported.
            loop {
                if let Ok(revision) = self.whole.latest_revision().await {
                    self.begun = Some(watch);
                    return revision;
                }
                self.whole.world().sleep(PREFIX_WITHIN).await;
            }
        })
    }
}
