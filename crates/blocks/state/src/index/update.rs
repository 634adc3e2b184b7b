//! Changes the rows of the indexes in the commit that changes their entries.

use super::{
    contention::{self, Conflicts},
    rows::{ENTRIES_PER_FETCH, Rows},
};
use crate::{error::ApplyError, indexed::Index, store::Store, tables::INDEX_DEFINITIONS};
use bytes::Bytes;
use outrigger_kernel::Wall;
use outrigger_keyspace::{TransactError, Tx, Value, Write};
use std::collections::BTreeMap;

/// What a commit makes of one entry.
struct Outcome<'a> {
    stored_key: &'a Bytes,
    /// The key without its prefix.
    key: &'a str,
    /// `None` if the entry is deleted.
    value: Option<&'a Bytes>,
    expires_at: Option<Wall>,
}

impl Store {
    /// Whether one of `writes` changes a value with one of these `prefixes`.
    pub(crate) fn changes_indexed_keys(&self, prefixes: &[String], writes: &[Write]) -> bool {
        prefixes
            .iter()
            .any(|prefix| writes.iter().any(|write| self.outcome(prefix, write).is_some()))
    }

    /// Adds to `tx` what its `writes` mean for the indexes of the keys with `prefix`.
    pub(crate) async fn update_indexes(
        &self,
        tx: &Tx,
        prefix: &str,
        writes: &[Write],
        conflicts: &Conflicts,
    ) -> Result<(), TransactError<ApplyError>> {
        // Of several writes of one key, the last counts.
        let mut by_key = BTreeMap::new();
        for outcome in writes.iter().filter_map(|write| self.outcome(prefix, write)) {
            by_key.insert(outcome.key, outcome);
        }
        let outcomes: Vec<_> = by_key.into_values().collect();

        let mut newly_contended = Vec::new();
        for chunk in outcomes.chunks(ENTRIES_PER_FETCH) {
            // The definitions are fetched with the entries, which saves a round trip to the process that holds the store.
            let definitions_key = INDEX_DEFINITIONS.key(&self.index_key(prefix));
            let mut keys: Vec<_> = chunk.iter().map(|outcome| outcome.stored_key.clone()).collect();
            keys.push(definitions_key.clone());
            let mut values = tx.snapshot().get_many(&keys).await?;
            tx.depend_on(definitions_key);
            let Some(definitions) = values.pop().flatten() else { return Ok(()) };
            let definitions = INDEX_DEFINITIONS.decode(definitions.bytes)?;

            for name in &definitions.names {
                let rows = Rows::new(self, prefix, Index::named(name.clone()));
                for (outcome, before) in chunk.iter().zip(&values) {
                    if definitions.is_contended(outcome.key) {
                        update_contended_row(tx, &rows, outcome, before.as_ref());
                    } else {
                        update_row(tx, &rows, outcome, before.as_ref());
                    }
                }
            }

            for (outcome, before) in chunk.iter().zip(&values) {
                if conflicts.keeps_changing(outcome.stored_key, before.as_ref())
                    && contention::can_list(&definitions, outcome.key)
                {
                    newly_contended.push(outcome.key.to_owned());
                }
            }
        }

        if !newly_contended.is_empty() {
            // That changes the definitions, so `tx` runs once more. Boxed, since it is rare and its future is large.
            Box::pin(contention::list(self, prefix, &newly_contended)).await;
        }
        Ok(())
    }

    fn outcome<'a>(&self, prefix: &str, write: &'a Write) -> Option<Outcome<'a>> {
        let (stored_key, value, expires_at) = match write {
            Write::Put { key, value, expires_at } => (key, Some(value), *expires_at),
            Write::Delete { key } => (key, None, None),
            Write::DeleteRange { .. } | Write::Add { .. } | Write::PutStamped { .. } => {
                return None;
            }
        };
        Some(Outcome { stored_key, key: self.indexed_key(prefix, stored_key)?, value, expires_at })
    }
}

/// `before` is what the snapshot has under the entry's key.
fn update_row(tx: &Tx, rows: &Rows, outcome: &Outcome<'_>, before: Option<&Value>) {
    let new_row = outcome.value.map(|value| rows.row(outcome.key, value));
    if let Some(before) = before {
        let old_row = rows.row(outcome.key, &before.bytes);
        tx.depend_on(old_row.key.clone());
        if new_row.as_ref() != Some(&old_row) {
            tx.write(old_row.delete());
        } else if before.expires_at == outcome.expires_at {
            return;
        }
    } else {
        tx.depend_on(outcome.stored_key.clone());
    }

    if let Some(row) = new_row {
        tx.write(row.put(outcome.expires_at));
    }
}

/// The same for a contended key. It depends on nothing, so `before` may be outdated by the commit.
fn update_contended_row(tx: &Tx, rows: &Rows, outcome: &Outcome<'_>, before: Option<&Value>) {
    // The first write after the key was listed has seen the last value that got an ordered row. Later ones delete nothing here.
    if let Some(before) = before {
        tx.write(rows.row(outcome.key, &before.bytes).delete());
    }

    let row = rows.unordered_row(outcome.key);
    tx.write(if outcome.value.is_some() { row.put(outcome.expires_at) } else { row.delete() });
}
