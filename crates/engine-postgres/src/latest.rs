//! The sequencer's cache of the newest state: values fetched from the database, and changes planned since.

use crate::{
    batch::in_range,
    schema::{self, Parameter, unsigned},
};
use bytes::Bytes;
use outrigger_kernel::Wall;
use outrigger_keyspace::{
    KeyRange, ReadError, Value,
    sequencer::{Latest, Plan},
};
use parking_lot::Mutex;
use std::{
    collections::{BTreeMap, HashMap},
    mem::take,
};
use tokio_postgres::{Client, Error, Row, types::Type};

/// The cached part of the newest state. The sequencer cannot wait for the database: a cache miss is recorded, and the
/// sequencer is called again once the keys have been fetched.
#[derive(Default)]
pub(crate) struct LatestCache {
    values: BTreeMap<Bytes, Option<Value>>,
    expiries: HashMap<Bytes, Option<Wall>>,
    cleared: Vec<KeyRange>,
    /// The keys whose expiry times are to be fetched.
    missing: Mutex<Vec<Bytes>>,
}

/// Decodes a value from a table row.
pub(crate) fn value(row: &Row) -> Value {
    let expires: Option<i64> = row.get(3);
    Value {
        bytes: Bytes::copy_from_slice(row.get(1)),
        revision: unsigned(row.get(2)),
        expires_at: expires.map(|at| Wall(unsigned(at))),
    }
}

impl LatestCache {
    /// Fetches the values of the `keys` that are not cached.
    pub(crate) async fn fetch(&mut self, client: &Client, keys: Vec<Bytes>) -> Result<(), Error> {
        let keys: Vec<Bytes> = keys.into_iter().filter(|key| self.find(key).is_none()).collect();
        if keys.is_empty() {
            return Ok(());
        }

        let slices: Vec<&[u8]> = keys.iter().map(|key| &key[..]).collect();
        let values: [Parameter<'_>; 1] = [(&slices, Type::BYTEA_ARRAY)];
        let rows = client.query_typed(schema::FIND, &values).await?;
        self.values.extend(keys.into_iter().map(|key| (key, None)));
        for row in &rows {
            self.values.insert(Bytes::copy_from_slice(row.get(0)), Some(value(row)));
        }
        Ok(())
    }

    /// Fetches the expiry times that were asked for in vain.
    pub(crate) async fn fetch_expiries(&mut self, client: &Client) -> Result<(), Error> {
        let keys = take(self.missing.get_mut());
        let entries = schema::entries(true);
        let sql = format!("SELECT key, expires_ms FROM {entries} WHERE key = ANY($1)");
        let slices: Vec<&[u8]> = keys.iter().map(|key| &key[..]).collect();
        let rows = client.query_typed(&sql, &[(&slices, Type::BYTEA_ARRAY)]).await?;
        self.expiries.extend(keys.into_iter().map(|key| (key, None)));
        for row in rows {
            let at = row.get::<_, Option<i64>>(1).map(|at| Wall(unsigned(at)));
            self.expiries.insert(Bytes::copy_from_slice(row.get(0)), at);
        }
        Ok(())
    }

    /// Applies the changes of `plan` to the cache.
    pub(crate) fn apply(&mut self, plan: &Plan) {
        for clear in &plan.clears {
            for key in in_range(&self.values, clear) {
                self.values.remove(&key);
            }
            self.cleared.push(clear.clone());
        }
        for change in &plan.changes {
            self.values.insert(change.key.clone(), change.value.clone());
        }
    }

    /// `None` if the cache does not know the key, and `Some(None)` if it knows that the key has no value.
    fn find(&self, key: &[u8]) -> Option<Option<Value>> {
        if let Some(value) = self.values.get(key) {
            return Some(value.clone());
        }
        self.cleared.iter().any(|range| range.contains(key)).then_some(None)
    }
}

fn not_fetched() -> ReadError {
    ReadError::Unavailable("not fetched yet".to_owned())
}

impl Latest for LatestCache {
    fn get(&self, key: &[u8]) -> Result<Option<Value>, ReadError> {
        self.find(key).ok_or_else(not_fetched)
    }

    fn expiry(&self, key: &[u8]) -> Result<Option<Wall>, ReadError> {
        match (self.find(key), self.expiries.get(key)) {
            (Some(value), _) => Ok(value.and_then(|value| value.expires_at)),
            (None, Some(at)) => Ok(*at),
            (None, None) => {
                let mut missing = self.missing.lock();
                missing.push(Bytes::copy_from_slice(key));
                Err(not_fetched())
            }
        }
    }
}
