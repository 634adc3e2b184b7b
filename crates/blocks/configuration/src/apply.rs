//! Writes to a configuration store: a list of changes is applied as one atomic commit.

use crate::{
    Action, ApplyError, Change, Signature, Store, Version,
    limits::{
        CHANGES_BYTES_MAX, CHANGES_KEPT, CHANGES_MAX, HISTORY_MAX, NOTE_BYTES_MAX, VALUE_BYTES_MAX,
    },
    tables::{CHANGED, CURRENT, HISTORY, VersionRow},
};
use bytes::Bytes;
use outrigger_kernel::{Deadline, logical};
use outrigger_keyspace::{KeyRange, TransactError, Tx, Write};
use std::collections::{BTreeMap, BTreeSet};

type Refused = TransactError<ApplyError>;

impl Store {
    /// Applies all of `changes` in one commit, or none of them. Returns the current version of each of their keys,
    /// deletions included; a key that was forgotten, or never had a value, is left out.
    ///
    /// # Errors
    /// See [`ApplyError`].
    pub async fn apply(
        &self,
        changes: &[Change],
        signature: &Signature,
        deadline: Deadline,
    ) -> Result<BTreeMap<String, Version>, ApplyError> {
        self.check(changes, signature)?;
        if deadline.expired(self.space().world().mono()) {
            return Err(ApplyError::TooLate);
        }
        self.space().check_outage()?;

        let body = |tx: Tx| async move {
            let mut current = BTreeMap::new();
            for change in changes {
                if let Some(row) = self.change(&tx, change, signature).await? {
                    current.insert(change.key.clone(), row.into());
                }
            }
            Ok(current)
        };
        let done = self.space().transact::<_, ApplyError, _, _>(deadline, body).await;
        let (current, _) = done.map_err(TransactError::into_error)?;
        Ok(current)
    }

    /// Deletes the versions of `key` before `oldest_kept`. The current version always stays.
    pub(crate) async fn trim_history(
        &self,
        key: &str,
        oldest_kept: u64,
        deadline: Deadline,
    ) -> Result<(), ApplyError> {
        let row_key = &self.current_key(key)?;
        let body = |tx: Tx| async move {
            if let Some((current, _)) = tx.get(&CURRENT, row_key).await? {
                let (store, section) = self.section();
                let end = (store, section, key.to_owned(), oldest_kept.min(current.number));
                let range = KeyRange::new(self.history_range(key).start, HISTORY.key(&end));
                tx.write(Write::DeleteRange { range });
                tx.making_room();
            }
            Ok::<_, Refused>(())
        };
        self.space().transact(deadline, body).await.map(drop).map_err(TransactError::into_error)
    }

    fn check(&self, changes: &[Change], signature: &Signature) -> Result<(), ApplyError> {
        if changes.len() > CHANGES_MAX {
            return Err(ApplyError::TooMany { count: changes.len() });
        }
        if signature.author.len().max(signature.note.len()) > NOTE_BYTES_MAX {
            return Err(ApplyError::NoteTooLong);
        }

        let mut seen = BTreeSet::new();
        let mut sum = 0;
        for Change { key, action, .. } in changes {
            self.current_key(key)?;
            if !seen.insert(key) {
                return Err(ApplyError::Twice { key: key.clone() });
            }

            if let Action::Set { value, metadata } = action {
                let metadata_bytes: usize =
                    metadata.iter().map(|(name, text)| name.len() + text.len()).sum();
                let bytes = value.len() + metadata_bytes;
                if bytes > VALUE_BYTES_MAX {
                    return Err(ApplyError::ValueTooLarge { key: key.clone(), bytes });
                }
                sum += bytes;
            }
        }
        if sum > CHANGES_BYTES_MAX { Err(ApplyError::TooLarge { bytes: sum }) } else { Ok(()) }
    }

    /// Adds the writes of one change to `tx`. Returns the key's resulting version.
    async fn change(
        &self,
        tx: &Tx,
        change: &Change,
        signature: &Signature,
    ) -> Result<Option<VersionRow>, Refused> {
        let Change { key, expected, action } = change;
        let refused = TransactError::Refused;
        let row_key = self.current_key(key).map_err(|error| refused(error.into()))?;
        let history_key = |number: u64| {
            let (store, section, key) = row_key.clone();
            (store, section, key, number)
        };
        let (current, stored) = tx.get(&CURRENT, &row_key).await?.unzip();
        let found = current.as_ref().filter(|row| row.value.is_some()).map_or(0, |row| row.number);
        if let Some(expected) = *expected
            && expected != found
        {
            return Err(refused(ApplyError::Version { key: key.clone(), expected, found }));
        }

        let number = current.as_ref().map_or(0, |row| row.number);
        let (value, metadata) = match action {
            Action::Set { value, metadata } => (Some(value.clone()), metadata.clone()),
            Action::Delete => (None, BTreeMap::new()),
            Action::Restore { version } => {
                let past = tx.get(&HISTORY, &history_key(*version)).await?.map(|(row, _)| row);
                let past = past.filter(|row| row.value.is_some());
                let past = past.ok_or_else(|| {
                    refused(ApplyError::NoSuchVersion { key: key.clone(), version: *version })
                })?;
                (past.value, past.metadata)
            }
            Action::Forget => {
                tx.delete(&CURRENT, &row_key);
                tx.write(Write::DeleteRange { range: self.history_range(key) });
                self.record_change(tx, key);
                return Ok(None);
            }
        };

        let unchanged = match &current {
            Some(row) => row.value == value && row.metadata == metadata,
            None => value.is_none(),
        };
        if unchanged {
            return Ok(current);
        }

        let Signature { author, note } = signature.clone();
        let now = self.space().now();
        let stamp = logical::stamp(&**self.space().world(), now).to_bits();
        // No version is above the revision of its commit, so this passes all that may have been lost.
        let may_have_lost = tx.gaps_since(stored.map_or(0, |stored| stored.revision)) > 0;
        let number = if may_have_lost { tx.read_revision() } else { number } + 1;
        let row = VersionRow { number, value, metadata, at: now.0, author, note, stamp };

        tx.put(&CURRENT, &row_key, &row, None);
        tx.put(&HISTORY, &history_key(row.number), &row, None);
        if let Some(oldest) = row.number.checked_sub(HISTORY_MAX).filter(|number| *number > 0) {
            tx.delete(&HISTORY, &history_key(oldest));
        }
        self.record_change(tx, key);
        Ok(Some(row))
    }

    fn record_change(&self, tx: &Tx, key: &str) {
        tx.write(Write::PutStamped {
            prefix: CHANGED.start_with(&self.section()),
            suffix: Bytes::new(),
            value: Bytes::copy_from_slice(key.as_bytes()),
            expires_at: Some(self.space().now().plus(CHANGES_KEPT)),
        });
    }
}
