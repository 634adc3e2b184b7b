//! [`Confined`]: the store as a host sees it whose certificate is bound to a namespace. Nothing that the host sends is trusted.

use crate::{
    CatalogFollower, NamespaceError,
    follower::CatalogIndex,
    tables::{COMMON, NAMESPACES, USAGE, keys_of, prefix_of},
};
use arc_swap::ArcSwapOption;
use bytes::Bytes;
use outrigger_coordination::Registry;
use outrigger_identity::Revocations;
use outrigger_kernel::{BoxFuture, Wall};
use outrigger_keyspace::{
    CommitError, Committed, Direction, KeyRange, KeySpace, Level, Page, ReadError, Snapshot,
    Status, Transaction, Value, Watch, WatchSource, Write,
};
use outrigger_server::Blocks;
use std::{path::Path, sync::Arc};

/// What the keys begin with that are read only to see whether the store answers. They never have a value.
const PROBES: &[u8] = b"\0";

/// What a bound host may do under one version of the catalog.
#[derive(Debug)]
struct Rights {
    index: Arc<CatalogIndex>,
    namespace: String,
    /// The range that it may read and write; none once the namespace is deleted.
    own: Option<KeyRange>,
    read_only: Vec<KeyRange>,
}

fn covers(outer: &KeyRange, inner: &KeyRange) -> bool {
    inner.start >= outer.start && inner.end.is_some() && inner.end <= outer.end
}

impl Rights {
    fn new(index: Arc<CatalogIndex>, namespace: &str, blocks: &Blocks) -> Self {
        let mut read_only =
            vec![KeyRange::prefix(PROBES), NAMESPACES.range(&(namespace.to_owned(),))];
        read_only.extend(Revocations::ranges());
        read_only.extend(blocks.storage().flat_map(|block| block.read_by_all()));

        let row = index.catalog.get(namespace).filter(|row| row.range != COMMON);
        if let Some(row) = row {
            read_only.push(USAGE.range(&(row.range,)));
            for grant in
                row.grants.iter().filter(|grant| grant.to == namespace && grant.calls().is_some())
            {
                let ranges = blocks.storage().flat_map(|block| block.read_by_callers(&grant.from));
                read_only.extend(
                    ranges
                        .chain([Registry::range()])
                        .map(|range| range.under(&prefix_of(grant.from_range))),
                );
            }

            for grant in row.grants.iter().filter(|grant| grant.to == namespace) {
                let steps = grant.bare_topic().map(outrigger_schemas::read_by_receivers);
                read_only.extend(steps.map(|range| range.under(&prefix_of(grant.from_range))));
            }
        }

        Self {
            own: row.map(|row| keys_of(row.range)),
            read_only,
            index,
            namespace: namespace.to_owned(),
        }
    }

    fn readable(&self) -> impl Iterator<Item = &KeyRange> {
        self.own.iter().chain(&self.read_only)
    }

    fn may_get(&self, key: &[u8]) -> bool {
        self.readable().any(|range| range.contains(key))
    }

    fn may_scan(&self, range: &KeyRange) -> bool {
        range.is_empty() || self.readable().any(|readable| covers(readable, range))
    }

    fn may_write(&self, write: &Write) -> bool {
        self.own.as_ref().is_some_and(|own_range| match write {
            Write::DeleteRange { range } => {
                range.start.starts_with(&own_range.start) && covers(own_range, range)
            }
            write => write.start().starts_with(&own_range.start),
        })
    }

    /// Its reads count too, since a conflict would tell that a key has changed.
    fn may_commit(&self, transaction: &Transaction) -> bool {
        transaction.writes.iter().all(|write| self.may_write(write))
            && transaction.read_keys.iter().all(|key| self.may_get(key))
            && transaction.read_ranges.iter().all(|range| self.may_scan(range))
    }

    fn check(&self, is_allowed: bool) -> Result<(), ReadError> {
        if is_allowed { Ok(()) } else { Err(refusal(&self.namespace)) }
    }
}

/// The request may be right a moment later, when this node has heard of a new grant.
fn refusal(namespace: &str) -> ReadError {
    ReadError::Unavailable(NamespaceError::Bound(namespace.to_owned()).to_string())
}

/// A store that refuses all that a host of one namespace has no right to.
#[derive(Clone, Debug)]
pub struct Confined {
    catalog: Arc<CatalogFollower>,
    blocks: &'static Blocks,
    namespace: Arc<str>,
    rights: Arc<ArcSwapOption<Rights>>,
}

impl Confined {
    /// The store of `catalog`, for a host of `namespace`.
    #[must_use]
    pub fn new(catalog: Arc<CatalogFollower>, blocks: &'static Blocks, namespace: &str) -> Self {
        Self { catalog, blocks, namespace: namespace.into(), rights: Arc::default() }
    }

    async fn rights(&self) -> Result<Arc<Rights>, ReadError> {
        let index = self.catalog.get(|_| true).await?;
        if let Some(rights) =
            self.rights.load_full().filter(|rights| Arc::ptr_eq(&rights.index, &index))
        {
            return Ok(rights);
        }
        let rights = Arc::new(Rights::new(index, &self.namespace, self.blocks));
        self.rights.store(Some(Arc::clone(&rights)));
        Ok(rights)
    }

    fn engine(&self) -> &dyn KeySpace {
        &**self.catalog.store.engine()
    }
}

impl KeySpace for Confined {
    fn snapshot(&self, level: Level) -> BoxFuture<'_, Result<Arc<dyn Snapshot>, ReadError>> {
        Box::pin(async move {
            let whole = self.engine().snapshot(level).await?;
            // The server of the store's protocol needs the revision, which the engine of another process tells only after a read.
            if whole.revision() == 0 {
                whole.get(PROBES).await?;
            }
            Ok(Arc::new(ConfinedSnapshot { whole, store: self.clone() }) as _)
        })
    }

    fn commit(&self, transaction: Transaction) -> BoxFuture<'_, Result<Committed, CommitError>> {
        Box::pin(async {
            let checked = self
                .rights()
                .await
                .and_then(|rights| rights.check(rights.may_commit(&transaction)));
            checked.map_err(CommitError::unreadable)?;
            self.engine().commit(transaction).await
        })
    }

    fn watch(&self, range: KeyRange) -> Watch {
        Watch::new(
            0,
            Box::new(ConfinedWatch {
                whole: self.engine().watch(range.clone()),
                range,
                store: self.clone(),
                unreported: None,
            }),
        )
    }

    fn now(&self) -> Wall {
        self.engine().now()
    }

    fn knows_time(&self) -> bool {
        self.engine().knows_time()
    }

    fn status(&self) -> Status {
        self.engine().status()
    }

    fn checkpoint<'a>(&'a self, _: &'a Path) -> BoxFuture<'a, Result<u64, ReadError>> {
        Box::pin(async { Err(refusal(&self.namespace)) })
    }
}

struct ConfinedSnapshot {
    whole: Arc<dyn Snapshot>,
    store: Confined,
}

impl Snapshot for ConfinedSnapshot {
    fn revision(&self) -> u64 {
        self.whole.revision()
    }

    fn get<'a>(&'a self, key: &'a [u8]) -> BoxFuture<'a, Result<Option<Value>, ReadError>> {
        Box::pin(async {
            let rights = self.store.rights().await?;
            rights.check(rights.may_get(key))?;
            self.whole.get(key).await
        })
    }

    fn get_many<'a>(
        &'a self,
        keys: &'a [Bytes],
    ) -> BoxFuture<'a, Result<Vec<Option<Value>>, ReadError>> {
        Box::pin(async {
            let rights = self.store.rights().await?;
            rights.check(keys.iter().all(|key| rights.may_get(key)))?;
            self.whole.get_many(keys).await
        })
    }

    fn scan<'a>(
        &'a self,
        range: &'a KeyRange,
        limit: usize,
        direction: Direction,
    ) -> BoxFuture<'a, Result<Page, ReadError>> {
        Box::pin(async move {
            let rights = self.store.rights().await?;
            rights.check(rights.may_scan(range))?;
            self.whole.scan(range, limit, direction).await
        })
    }
}

/// Reports a change only if the host may read the range at that time. The protocol has no way to refuse a watch.
struct ConfinedWatch {
    whole: Watch,
    range: KeyRange,
    store: Confined,
    /// Keeps a change if the wait for the rights is cancelled.
    unreported: Option<u64>,
}

impl WatchSource for ConfinedWatch {
    fn newer_than(&mut self, _: u64) -> BoxFuture<'_, u64> {
        Box::pin(async {
            loop {
                if self.unreported.is_none() {
                    self.unreported = Some(self.whole.changed().await);
                }

                let store = &self.store;
                let rights = outrigger_work::until_done(
                    &**store.catalog.store.world(),
                    "namespaces",
                    || store.rights(),
                )
                .await;
                if let Some(revision) = self.unreported.take()
                    && rights.may_scan(&self.range)
                {
                    return revision;
                }
            }
        })
    }
}
