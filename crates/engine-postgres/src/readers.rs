//! Snapshots: each is pinned to a read-only transaction by its first read.

use crate::{
    connection::RETRY_DELAY,
    error::ReadFailure,
    latest::value,
    pool::{Pinned, Pool, Query},
    schema::{self, Parameter, unsigned},
};
use bytes::Bytes;
use outrigger_kernel::{BoxFuture, Deadline, within};
use outrigger_keyspace::{
    Direction, Entry, KeyRange, Page, ReadError, Snapshot, Value,
    limits::{PAGE_BYTES_MAX, PAGE_ENTRIES_MAX},
};
use std::{collections::HashMap, sync::Arc, time::Duration};
use tokio::sync::OnceCell;
use tokio_postgres::{Row, types::Type};

/// A consistent snapshot.
pub(crate) struct View {
    pool: Arc<Pool>,
    /// The minimum revision that the snapshot must see.
    floor: u64,
    /// How long the first read is retried.
    timeout: Duration,
    pinned: OnceCell<Arc<Pinned>>,
}

impl View {
    pub(crate) fn new(pool: Arc<Pool>, timeout: Duration) -> Self {
        Self { floor: pool.floor(), timeout, pool, pinned: OnceCell::new() }
    }

    async fn rows(&self, query: Query<'_>) -> Result<Vec<Row>, ReadError> {
        let mut first_rows = None;
        let pin = async {
            let (pinned, rows) = self.pin(query).await?;
            first_rows = Some(rows);
            Ok::<_, ReadFailure>(pinned)
        };
        let pinned = self.pinned.get_or_try_init(|| pin).await?;
        match first_rows {
            Some(rows) => Ok(rows),
            None => Ok(pinned.rows(query).await?),
        }
    }

    /// The first read. Nothing was seen yet, so it can be retried in another transaction.
    async fn pin(&self, query: Query<'_>) -> Result<(Arc<Pinned>, Vec<Row>), ReadFailure> {
        let world = self.pool.world();
        let deadline = Deadline::after(world, self.timeout);
        let mut last_failure = ReadFailure::TimedOut;
        while !deadline.expired(world.mono()) {
            let read = async {
                tokio::select! {
                    biased;
                    read = Box::pin(self.pool.read(self.floor, query)) => read,
                    () = self.pool.abandoned.notified() => Err(ReadFailure::Ended),
                }
            };

            match within(world, deadline, read).await {
                Ok(Err(failed)) if failed.is_transient() => last_failure = failed,
                Ok(read) => return read,
                Err(_) => break,
            }
            world.sleep(RETRY_DELAY).await;
        }
        Err(last_failure)
    }
}

impl Snapshot for View {
    fn revision(&self) -> u64 {
        self.pinned.get().map_or(self.floor, |pinned| pinned.revision)
    }

    fn get<'a>(&'a self, key: &'a [u8]) -> BoxFuture<'a, Result<Option<Value>, ReadError>> {
        Box::pin(async move {
            let rows = self.rows(Query::Keys(&[Bytes::copy_from_slice(key)])).await?;
            Ok(rows.first().map(value))
        })
    }

    fn get_many<'a>(
        &'a self,
        keys: &'a [Bytes],
    ) -> BoxFuture<'a, Result<Vec<Option<Value>>, ReadError>> {
        Box::pin(async move {
            let rows = self.rows(Query::Keys(keys)).await?;
            let by_key: HashMap<&[u8], &Row> = rows.iter().map(|row| (row.get(0), row)).collect();
            Ok(keys.iter().map(|key| by_key.get(&key[..]).map(|row| value(row))).collect())
        })
    }

    fn scan<'a>(
        &'a self,
        range: &'a KeyRange,
        limit: usize,
        direction: Direction,
    ) -> BoxFuture<'a, Result<Page, ReadError>> {
        Box::pin(async move {
            if range.is_empty() {
                return Ok(Page::default());
            }

            let limit = limit.min(PAGE_ENTRIES_MAX);
            let order = match direction {
                Direction::Forward => "key",
                Direction::Backward => "key DESC",
            };
            let end = if range.end.is_some() { "AND key < $2" } else { "" };

            // A page ends with the entry that exceeds its size limit; one extra row shows whether there are more.
            let sql = |has_long| {
                let entries = schema::entries(has_long);
                format!(
                    "SELECT key, value, revision, expires_ms, total FROM \
                 (SELECT *, count(*) OVER () AS total, sum(size) OVER (ORDER BY {order} ROWS UNBOUNDED PRECEDING) - size AS before \
                 FROM (SELECT *, octet_length(key) + octet_length(value) AS size FROM {entries} \
                 WHERE key >= $1 {end} ORDER BY {order} LIMIT {}) AS page) AS page \
                 WHERE before <= {PAGE_BYTES_MAX} ORDER BY {order}",
                    limit + 1
                )
            };

            let start = &range.start[..];
            let end = range.end.as_deref();
            let values: [Parameter<'_>; 2] = [(&start, Type::BYTEA), (&end, Type::BYTEA)];
            let rows =
                self.rows(Query::Sql(&sql, &values[..1 + usize::from(end.is_some())])).await?;
            let total = rows.first().map_or(0, |row| unsigned(row.get(4)));
            let entry =
                |row: &Row| Entry { key: Bytes::copy_from_slice(row.get(0)), value: value(row) };
            let entries: Vec<Entry> = rows.iter().take(limit).map(entry).collect();
            let more = u64::try_from(entries.len()).is_ok_and(|count| count < total);
            Ok(Page { entries, more })
        })
    }
}
