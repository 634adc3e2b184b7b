//! A batch: the combined writes of several commits, applied in one SQL transaction.

use crate::{
    holder::{commit_id_cutoff, encode_commit_id},
    schema::{self, INDEXED_BYTES_MAX, Parameter, TypedSql, ms, signed},
    session::Session,
};
use bytes::Bytes;
use futures_util::future::{BoxFuture, join_all};
use outrigger_keyspace::{Committed, KeyRange, Value, sequencer::Plan};
use std::{collections::BTreeMap, ops::Bound};
use tokio_postgres::{
    Client, Error,
    types::{ToSql, Type},
};

/// The ranges to clear, and then the new value of each key (`None` deletes it).
pub(crate) struct Batch {
    clears: Vec<KeyRange>,
    rows: BTreeMap<Bytes, Option<Value>>,
    commit_ids: Vec<u8>,
    /// The last commit before the batch, and the last commit in it.
    pub(crate) before: Committed,
    pub(crate) last: Committed,
}

/// The keys of `rows` in `range`.
pub(crate) fn in_range<T>(rows: &BTreeMap<Bytes, T>, range: &KeyRange) -> Vec<Bytes> {
    if range.is_empty() {
        return Vec::new();
    }
    let end = range.end.as_ref().map_or(Bound::Unbounded, |end| Bound::Excluded(&end[..]));
    let keys = rows.range::<[u8], _>((Bound::Included(&range.start[..]), end));
    keys.map(|(key, _)| key.clone()).collect()
}

impl Batch {
    pub(crate) fn after(before: Committed) -> Self {
        let clears = Vec::new();
        let rows = BTreeMap::new();
        let commit_ids = Vec::new();
        Self { clears, rows, commit_ids, before, last: before }
    }

    pub(crate) fn add(&mut self, plan: &Plan) {
        for clear in &plan.clears {
            for key in in_range(&self.rows, clear) {
                self.rows.remove(&key);
            }
            self.clears.push(clear.clone());
        }

        for change in &plan.changes {
            self.rows.insert(change.key.clone(), change.value.clone());
        }
        if let Some(id) = plan.id {
            self.commit_ids.extend(encode_commit_id(id, plan.committed));
        }
        self.last = plan.committed;
    }

    /// Whether the batch writes keys that are too long for the index.
    pub(crate) fn has_long(&self) -> bool {
        self.rows.iter().any(|(key, value)| key.len() > INDEXED_BYTES_MAX && value.is_some())
    }

    /// Writes the batch atomically, fenced by `epoch`. `has_long` says whether the database has long keys, or will
    /// have.
    pub(crate) async fn write(
        &self,
        client: &Session,
        epoch: i64,
        has_long: bool,
    ) -> Result<(), Error> {
        let tables = Rows::by_table(self.rows.iter().map(|(key, value)| (key, value.as_ref())));
        let revision = signed(self.last.revision);
        let time = ms(self.last.time);
        let before = signed(self.before.revision);
        let head: [&(dyn ToSql + Sync); 4] = [&revision, &time, &epoch, &before];

        // Pipelined: one round trip. A failed statement rolls the whole transaction back.
        let mut steps: Vec<BoxFuture<'_, Result<(), Error>>> = vec![
            Box::pin(client.batch_execute("BEGIN")),
            Box::pin(async { client.run(&schema::ADVANCE_HEAD, &head).await.map(drop) }),
        ];
        for clear in &self.clears {
            steps.push(Box::pin(delete_range(client, "outrigger_entry", clear)));
            if has_long {
                steps.push(Box::pin(delete_range(client, "outrigger_long_entry", clear)));
            }
        }
        steps.extend(tables.iter().flat_map(|table| table.steps(client)));

        let cutoff = commit_id_cutoff(self.last.time);
        if !self.commit_ids.is_empty() {
            let commit_ids = [
                (&revision as _, Type::INT8),
                (&time as _, Type::INT8),
                (&self.commit_ids as _, Type::BYTEA),
            ];
            steps.push(Box::pin(async move {
                client.execute_typed(schema::INSERT_COMMIT_IDS, &commit_ids).await.map(drop)
            }));

            // Pruning rarely is enough: ids older than a minute are ignored anyway.
            if self.last.revision % 256 < self.last.revision - self.before.revision {
                steps.push(Box::pin(async move {
                    client
                        .execute_typed(schema::PRUNE_COMMIT_IDS, &[(&cutoff, Type::INT8)])
                        .await
                        .map(drop)
                }));
            }
        }

        steps.push(Box::pin(client.batch_execute("COMMIT")));
        // The first error in order is the cause; later ones only say that the transaction is aborted.
        join_all(steps).await.into_iter().collect()
    }
}

async fn delete_range(client: &Client, table: &str, range: &KeyRange) -> Result<(), Error> {
    let start = &range.start[..];
    match &range.end {
        Some(end) => {
            let sql = format!("DELETE FROM {table} WHERE key >= $1 AND key < $2");
            let values: [Parameter<'_>; 2] = [(&start, Type::BYTEA), (&&end[..], Type::BYTEA)];
            client.execute_typed(&sql, &values).await.map(drop)
        }
        None => {
            let sql = format!("DELETE FROM {table} WHERE key >= $1");
            client.execute_typed(&sql, &[(&start, Type::BYTEA)]).await.map(drop)
        }
    }
}

/// The changes to one table, column by column.
pub(crate) struct Rows<'a> {
    delete: &'static str,
    put: &'static TypedSql,
    deleted: Vec<&'a [u8]>,
    keys: Vec<&'a [u8]>,
    values: Vec<&'a [u8]>,
    revisions: Vec<i64>,
    expiries: Vec<Option<i64>>,
}

impl<'a> Rows<'a> {
    fn new(delete: &'static str, put: &'static TypedSql) -> Self {
        Self {
            delete,
            put,
            deleted: Vec::new(),
            keys: Vec::new(),
            values: Vec::new(),
            revisions: Vec::new(),
            expiries: Vec::new(),
        }
    }

    pub(crate) fn by_table(
        rows: impl Iterator<Item = (&'a Bytes, Option<&'a Value>)>,
    ) -> [Self; 2] {
        let mut tables = [
            Self::new(schema::DELETE, &schema::PUT),
            Self::new(schema::DELETE_LONG, &schema::PUT_LONG),
        ];
        for (key, value) in rows {
            let is_long = key.len() > INDEXED_BYTES_MAX;
            let table = &mut tables[usize::from(is_long)];
            // Long keys have no unique index for an upsert, so the old row is deleted first.
            if value.is_none() || is_long {
                table.deleted.push(key);
            }
            if let Some(value) = value {
                table.keys.push(key);
                table.values.push(&value.bytes);
                table.revisions.push(signed(value.revision));
                table.expiries.push(value.expires_at.map(ms));
            }
        }
        tables
    }

    pub(crate) fn steps<'b>(
        &'b self,
        client: &'b Session,
    ) -> Vec<BoxFuture<'b, Result<(), Error>>> {
        let mut steps: Vec<BoxFuture<'_, _>> = Vec::new();
        if !self.deleted.is_empty() {
            steps.push(Box::pin(async move {
                let deleted: [Parameter<'_>; 1] = [(&self.deleted, Type::BYTEA_ARRAY)];
                client.execute_typed(self.delete, &deleted).await.map(drop)
            }));
        }

        if !self.keys.is_empty() {
            steps.push(Box::pin(async move {
                let Self { keys, values, revisions, expiries, .. } = self;
                client.run(self.put, &[keys, values, revisions, expiries]).await.map(drop)
            }));
        }
        steps
    }
}
