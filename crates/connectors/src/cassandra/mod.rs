//! State in Cassandra or ScyllaDB, in the table of Dapr, with a consistency level for each request.
//!
//! It has no etags, first-write or transactions: Dapr's writers would pass them by, and the server's conditional writes are only
//! safe if all writes are conditional.

mod cluster;

use crate::ConnectorContext;
use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use cluster::{Cluster, LEVELS, level};
use futures_util::{StreamExt, stream};
use outrigger_kernel::{BoxFuture, Deadline, logical::HybridStamp, within};
use outrigger_keyspace::StoreFault;
use outrigger_resources::{Issue, Settings};
use outrigger_state::{
    ANSWER_BYTES_MAX, ApplyError, Change, Concurrency, Consistency, Delete, ExternalStore,
    GetError, IllegalKey, Item, Listed, Listing, OPERATIONS_MAX, Refusal, Set, Ttl,
};
use scylla::{
    response::{PagingState, PagingStateResponse, query_result::QueryResult},
    statement::{Consistency as Level, prepared::PreparedStatement},
};
use std::{collections::BTreeMap, sync::Arc, time::Duration};

/// The metadata with which a request names a consistency level.
const LEVEL: &str = "consistencyLevel";
/// How many keys of one request are read or written at once.
const AT_ONCE: usize = 32;
/// The rows of the first page of a listing, the most of any, and the size that a page aims at.
const FIRST_PAGE_ROWS: usize = 8;
const PAGE_ROWS_MAX: usize = 256;
const PAGE_BYTES: usize = 4 << 20;
/// The longest key of the server.
const KEY_BYTES_MAX: usize = 65_535;

/// A state store.
pub struct CassandraStore {
    cluster: Arc<Cluster>,
    /// The level of reads.
    level: Result<Level, Refusal>,
}

impl CassandraStore {
    /// Reads the settings without connecting.
    ///
    /// # Errors
    /// If a setting is missing or invalid.
    pub fn open(settings: &Settings<'_>, context: &ConnectorContext) -> Result<Self, Issue> {
        let cluster = Arc::new(Cluster::read(settings, context)?);
        context.offer_ping(&cluster, |cluster| async move { cluster.ping().await });
        Ok(Self { level: Ok(cluster.level), cluster })
    }

    fn level_of(
        &self,
        metadata: &BTreeMap<String, String>,
        consistency: Consistency,
    ) -> Result<Level, Refusal> {
        match (metadata.iter().find(|(name, _)| name.eq_ignore_ascii_case(LEVEL)), consistency) {
            (Some((_, name)), _) => level(name).ok_or_else(|| {
                Refusal::unsupported(format!("{LEVEL} is {LEVELS}, not {name:.40?}"))
            }),
            (None, Consistency::Strong) => Ok(Level::Quorum),
            (None, Consistency::Eventual) => Ok(Level::One),
            (None, Consistency::Unspecified) => Ok(self.cluster.level),
        }
    }

    fn reading(&self, statement: &PreparedStatement) -> Result<PreparedStatement, GetError> {
        let mut statement = statement.clone();
        let level = self.level.clone().map_err(GetError::Refused)?;
        statement.set_consistency(if level == Level::Any { Level::One } else { level });
        Ok(statement)
    }

    async fn get(&self, key: &str) -> Result<Option<Item>, GetError> {
        check_key(key).map_err(GetError::Key)?;
        let open = self.cluster.open().await?;
        let result = open.session.execute_unpaged(&self.reading(&open.get)?, (key,)).await;
        let result = result.map_err(|error| self.cluster.unread(&error))?;
        Ok(self.entries(result)?.pop().map(|entry| entry.item))
    }

    fn entries(&self, result: QueryResult) -> Result<Vec<Listed>, StoreFault> {
        let unread = |error: &dyn std::fmt::Display| self.cluster.unread(error);
        let rows = result.into_rows_result().map_err(|error| unread(&error))?;
        let mut entries = Vec::new();
        for row in
            rows.rows::<(String, Option<Vec<u8>>, Option<i32>)>().map_err(|error| unread(&error))?
        {
            let (key, Some(data), ttl) = row.map_err(|error| unread(&error))? else { continue };
            let left = ttl.map(|seconds| Duration::from_secs(seconds.unsigned_abs().into()));
            let item = Item {
                data: data.into(),
                content_type: None,
                etag: String::new(),
                expires_at: left.map(|left| self.cluster.world.wall().plus(left)),
                stamp: HybridStamp::default(),
            };
            entries.push(Listed { key, item });
        }
        Ok(entries)
    }

    /// The level of a change, unless it is refused.
    fn check(&self, change: &Change) -> Result<Level, ApplyError> {
        check_key(change.key()).map_err(ApplyError::Key)?;
        if change.etag().is_some() || change.concurrency() != Concurrency::LastWrite {
            let why = "Cassandra has no etags and no first-write: the last write wins";
            return Err(ApplyError::Refused(Refusal::unsupported(why)));
        }
        let (Change::Set(Set { metadata, consistency, .. })
        | Change::Delete(Delete { metadata, consistency, .. })) = change;
        self.level_of(metadata, *consistency).map_err(ApplyError::Refused)
    }

    async fn write(&self, change: &Change, level: Level) -> Result<(), ApplyError> {
        let open = self.cluster.open().await?;
        let writing = |statement: &PreparedStatement| {
            let mut statement = statement.clone();
            statement.set_consistency(level);
            // With its own timestamp a write can be sent twice.
            statement.set_timestamp(Some(self.cluster.timestamp()));
            statement
        };

        let written = match change {
            Change::Delete(Delete { key, .. }) => {
                open.session.execute_unpaged(&writing(&open.delete), (key,)).await
            }
            Change::Set(Set { key, data, ttl: Ttl::After(ttl), .. }) => {
                let values = (
                    key,
                    &data[..],
                    i32::try_from(ttl.as_millis().div_ceil(1_000)).unwrap_or(i32::MAX),
                );
                open.session.execute_unpaged(&writing(&open.set_expiring), values).await
            }
            // Only who asks for no expiry overrides the default of the table.
            Change::Set(Set { key, data, metadata, .. })
                if metadata.keys().any(|name| name.eq_ignore_ascii_case("ttlInSeconds")) =>
            {
                open.session
                    .execute_unpaged(&writing(&open.set_expiring), (key, &data[..], 0))
                    .await
            }
            Change::Set(Set { key, data, .. }) => {
                open.session.execute_unpaged(&writing(&open.set), (key, &data[..])).await
            }
        };
        written.map(drop).map_err(|error| self.cluster.unwritten(&error))
    }

    async fn write_all(&self, changes: &[Change]) -> Result<(), ApplyError> {
        if changes.len() > OPERATIONS_MAX {
            return Err(ApplyError::TooManyOperations { count: changes.len() });
        } else if let [change] = changes {
            return self.write(change, self.check(change)?).await;
        }
        // The writes run concurrently, so only the last change of each key is made.
        let mut by_key = BTreeMap::new();
        for change in changes {
            by_key.insert(change.key(), (change, self.check(change)?));
        }

        let last: Vec<_> = by_key.into_values().collect();
        self.cluster.open().await?;
        let mut writes = stream::iter(0..last.len())
            .map(|at| {
                let (change, level) = last[at];
                self.write(change, level)
            })
            .buffer_unordered(AT_ONCE);
        while let Some(written) = writes.next().await {
            written.map_err(ApplyError::in_part)?;
        }
        Ok(())
    }
}

fn check_key(key: &str) -> Result<(), IllegalKey> {
    match key.len() {
        0 => Err(IllegalKey::Empty),
        bytes if bytes > KEY_BYTES_MAX => Err(IllegalKey::TooLong { bytes, max: KEY_BYTES_MAX }),
        _ => Ok(()),
    }
}

impl ExternalStore for CassandraStore {
    fn get_many<'a>(
        &'a self,
        keys: &'a [String],
    ) -> BoxFuture<'a, Result<Vec<Option<Item>>, GetError>> {
        Box::pin(async move {
            if let [key] = keys {
                return Ok(vec![self.get(key).await?]);
            }

            let mut reads =
                stream::iter(0..keys.len()).map(|at| self.get(&keys[at])).buffered(AT_ONCE);
            let mut items = Vec::new();
            let mut bytes = 0;
            while let Some(item) = reads.next().await.transpose()? {
                bytes += item.as_ref().map_or(0, |item| item.data.len());
                if bytes > ANSWER_BYTES_MAX {
                    return Err(GetError::AnswerTooLarge);
                }
                items.push(item);
            }
            Ok(items)
        })
    }

    fn apply(&self, changes: Vec<Change>, due: Deadline) -> BoxFuture<'_, Result<(), ApplyError>> {
        Box::pin(async move {
            let written = within(&*self.cluster.world, due, self.write_all(&changes)).await;
            written.unwrap_or(Err(StoreFault::Elapsed.into()))
        })
    }

    fn list<'a>(
        &'a self,
        prefix: &'a str,
        after: Option<&'a str>,
        limit: usize,
    ) -> BoxFuture<'a, Result<Listing, GetError>> {
        Box::pin(async move {
            let open = self.cluster.open().await?;
            let mut statement = self.reading(&open.list)?;
            // The server builds a page in memory, so the size of each follows the values of the one before.
            let (rows, after) = after
                .and_then(|token| token.split_once(' '))
                .map_or((FIRST_PAGE_ROWS, None), |(rows, after)| {
                    (rows.parse().unwrap_or(1), URL_SAFE_NO_PAD.decode(after).ok())
                });
            statement
                .set_page_size(i32::try_from(limit.min(rows).clamp(1, PAGE_ROWS_MAX)).unwrap_or(1));

            let after = after.map_or_else(PagingState::start, PagingState::new_from_raw_bytes);
            let result = open.session.execute_single_page(&statement, (), after).await;
            let (result, next) = result.map_err(|error| self.cluster.unread(&error))?;
            let mut entries = self.entries(result)?;
            let largest = entries.iter().map(|entry| entry.item.data.len()).max().unwrap_or(0);
            let rows =
                (PAGE_BYTES / largest.max(1)).min(rows.saturating_mul(2)).clamp(1, PAGE_ROWS_MAX);
            let next = match next {
                PagingStateResponse::HasMorePages { state } => state
                    .as_bytes_slice()
                    .map(|paging_state| format!("{rows} {}", URL_SAFE_NO_PAD.encode(paging_state))),
                PagingStateResponse::NoMorePages => None,
            };
            entries.retain(|entry| entry.key.starts_with(prefix));
            Ok(Listing { entries, next })
        })
    }

    fn for_request(
        &self,
        metadata: &BTreeMap<String, String>,
        consistency: Consistency,
    ) -> Option<Arc<dyn ExternalStore>> {
        Some(Arc::new(Self {
            cluster: Arc::clone(&self.cluster),
            level: self.level_of(metadata, consistency),
        }))
    }

    fn location(&self) -> Option<&str> {
        Some(&self.cluster.location)
    }

    fn capabilities(&self) -> &'static [&'static str] {
        crate::capabilities::CASSANDRA
    }
}
