//! Contended keys: how the writers of one key stop conflicting.
//!
//! To delete the row of the old value, a write must know that value, so concurrent writes of one key conflict. The writer that is
//! nearest to the store can win every time. So one that keeps losing lists the key in the definitions, in a commit that does not depend
//! on the entry. The row of a listed key is [unordered](Index::UNORDERED): it is the same for every value, and every query examines
//! its entry. Once the key is quiet, it gets its ordered row back.

use super::rows::Rows;
use crate::{
    indexed::Index,
    store::Store,
    tables::{Entry, INDEX_DEFINITIONS, IndexDefinitions},
};
use bytes::Bytes;
use outrigger_kernel::{Deadline, logical::HybridStamp};
use outrigger_keyspace::{StoreFault, TransactError, Tx, Value};
use parking_lot::Mutex;
use std::{
    collections::BTreeMap,
    sync::atomic::{AtomicU32, Ordering},
    time::Duration,
};

/// The most keys that are listed. Each of them costs every query one more entry.
pub(super) const KEYS_MAX: usize = 100;
/// A write lists a key whose entry has changed so often between its repeated attempts.
const CHANGES_TO_LIST: u32 = 2;
/// A key that has not been written for this time is taken off the list.
const QUIET: Duration = Duration::from_secs(1);
const TIMEOUT: Duration = Duration::from_secs(5);

type ListError = TransactError<StoreFault>;

/// What the attempts of one write have seen of its entries. A conflict does not say which key has caused it.
#[derive(Debug, Default)]
pub(crate) struct Conflicts {
    attempts: AtomicU32,
    by_stored_key: Mutex<BTreeMap<Bytes, Seen>>,
}

#[derive(Debug)]
struct Seen {
    /// `None` if the entry was absent.
    revision: Option<u64>,
    changes: u32,
}

impl Conflicts {
    pub(crate) fn begin_attempt(&self) {
        self.attempts.fetch_add(1, Ordering::Relaxed);
    }

    /// Notes that this attempt has found `value` at `stored_key`, and returns whether others keep changing it.
    pub(super) fn keeps_changing(&self, stored_key: &Bytes, value: Option<&Value>) -> bool {
        // Nearly all writes have only one attempt, which keeps no notes.
        if self.attempts.load(Ordering::Relaxed) <= 1 {
            return false;
        }

        let revision = value.map(|value| value.revision);
        let mut by_stored_key = self.by_stored_key.lock();
        let seen = by_stored_key.entry(stored_key.clone()).or_insert(Seen { revision, changes: 0 });
        if seen.revision != revision {
            seen.revision = revision;
            seen.changes += 1;
        }
        seen.changes >= CHANGES_TO_LIST
    }
}

/// Whether `key` is not listed yet, and there is room for it.
pub(super) fn can_list(definitions: &IndexDefinitions, key: &str) -> bool {
    definitions.contended_keys.len() < KEYS_MAX && !definitions.is_contended(key)
}

/// Lists `keys` as contended. A failure is not that of the write, whose next attempt asks again.
pub(super) async fn list(store: &Store, prefix: &str, keys: &[String]) {
    let space = store.space();
    let deadline = Deadline::after(&**space.world(), TIMEOUT);
    if let Err(error) = space.transact(deadline, |tx| list_in(tx, store, prefix, keys)).await {
        tracing::debug!(%error, "the contended keys of an indexed store cannot be listed now");
    }
}

async fn list_in(tx: Tx, store: &Store, prefix: &str, keys: &[String]) -> Result<(), ListError> {
    let definitions_key = store.index_key(prefix);
    let Some((mut definitions, _)) = tx.get(&INDEX_DEFINITIONS, &definitions_key).await? else {
        return Ok(());
    };

    let indexes = rows_of_all(store, prefix, &definitions);
    let listed_before = definitions.contended_keys.len();
    for key in keys {
        if can_list(&definitions, key) {
            definitions.contended_keys.push(key.clone());
            // The entry is not read, so its next write sets the expiry of these rows.
            for rows in &indexes {
                tx.write(rows.unordered_row(key).put(None));
            }
        }
    }
    if definitions.contended_keys.len() > listed_before {
        tx.put(&INDEX_DEFINITIONS, &definitions_key, &definitions, None);
    }
    Ok(())
}

/// Takes the keys that have become quiet off the list, and gives them their ordered rows.
pub(super) async fn release_quiet(store: &Store, prefix: &str) -> Result<(), StoreFault> {
    let space = store.space();
    let deadline = Deadline::after(&**space.world(), TIMEOUT);
    let mut attempt = 0;
    let releasing = space.transact(deadline, |tx| {
        attempt += 1;
        release_in(tx, store, prefix, attempt)
    });
    releasing.await.map(drop).map_err(TransactError::into_error)
}

async fn release_in(tx: Tx, store: &Store, prefix: &str, attempt: u64) -> Result<(), ListError> {
    let definitions_key = store.index_key(prefix);
    let Some((mut definitions, _)) = tx.get(&INDEX_DEFINITIONS, &definitions_key).await? else {
        return Ok(());
    };

    let indexes = rows_of_all(store, prefix, &definitions);
    let listed = std::mem::take(&mut definitions.contended_keys);
    for key in &listed {
        let stored_key = store.region().key(&format!("{prefix}{key}"));
        let value = tx.peek_raw(&stored_key).await?;
        let is_quiet = match &value {
            Some(value) => age(store, value) >= QUIET,
            // A deletion leaves no time behind. A conflict shows that some such keys are busy, so each attempt picks fewer of them.
            None => store.space().world().random().is_multiple_of(attempt),
        };
        if !is_quiet {
            definitions.contended_keys.push(key.clone());
            continue;
        }

        tx.depend_on(stored_key);
        for rows in &indexes {
            tx.write(rows.unordered_row(key).delete());
            if let Some(value) = &value {
                tx.write(rows.row(key, &value.bytes).put(value.expires_at));
            }
        }
    }

    if definitions.contended_keys.len() < listed.len() {
        // A full store must still forget the keys of deleted entries.
        tx.making_room();
        tx.put(&INDEX_DEFINITIONS, &definitions_key, &definitions, None);
    }
    Ok(())
}

/// The time since `value` was written. A time in the future counts too, so that nothing waits for a clock that was set back.
fn age(store: &Store, value: &Value) -> Duration {
    let entry = Entry::from_stored(value.bytes.clone()).unwrap_or_default();
    store.space().now().distance(HybridStamp::from_bits(entry.stamp).wall())
}

fn rows_of_all(store: &Store, prefix: &str, definitions: &IndexDefinitions) -> Vec<Rows> {
    let names = definitions.names.iter();
    names.map(|name| Rows::new(store, prefix, Index::named(name.clone()))).collect()
}
