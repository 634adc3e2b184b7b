//! Rewrites the rows of an app that are not stored as a write would store them now: after encryption was switched on or off, or
//! its key has changed. Archived objects stay as they are, since each has a key of its own, which is in such a row.

use crate::{
    error::WorkflowError,
    transaction::transact,
    vault::{ENCRYPTED_TABLES, Form, VaultError, Verdict, judge},
    withheld,
    workflows::Workflows,
};
use outrigger_cipher::hex;
use outrigger_keyspace::{
    Direction, Entry, KeyRange, KeyTuple, Level, StoreFault, TransactError, Tx, Write,
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// How many rows one request reads. A page of the store also ends at a few megabytes.
const PAGE_ROWS: usize = 1_000;
/// How many rows one commit rewrites. Few, since running instances change theirs meanwhile.
const COMMIT_ROWS: usize = 32;

impl Workflows {
    /// Rewrites a page of the app's rows after the position `after`, or with `is_dry_run` only counts them.
    pub(crate) async fn reencrypt(
        &self,
        after: Option<&str>,
        is_dry_run: bool,
    ) -> Result<WorkflowReencryption, WorkflowError> {
        let vault = &self.hub().vault;
        let parse =
            |text| hex::decode(text).ok_or_else(|| WorkflowError::Position(text.to_owned()));
        let after = after.map(parse).transpose()?;
        if after.is_none() && !is_dry_run {
            // A runtime with the earlier settings may have been the last to announce its own.
            vault.keys.announce_again();
        }

        let sealers = vault.keys.sealers().await?;
        let sealer = sealers.get(&vault.app);
        if let Some(sealer) = sealer.filter(|sealer| sealer.key.is_none()) {
            return Err(VaultError::KeyMissing(sealer.name.clone()).into());
        }

        let storage = vault.storage();
        let mut report = WorkflowReencryption {
            key: sealer.map(|sealer| sealer.name.clone()),
            ..WorkflowReencryption::default()
        };
        let Some((form, rows)) = self.next_rows(after.as_deref()).await? else {
            report.withheld = withheld::count(&vault.stored, &vault.app).await?;
            return Ok(report);
        };
        report.rows = rows.len() as u64;
        report.next = rows.last().map(|last| hex::encode(&last.key));

        let mut outdated = Vec::new();
        for Entry { key, value } in rows {
            match judge(form, &value.bytes, &storage, sealer)? {
                Verdict::Current => {}
                Verdict::Rewrite(_) => outdated.push(key),
                Verdict::Unreadable(name) => *report.unreadable.entry(name).or_default() += 1,
            }
        }
        report.outdated = outdated.len() as u64;
        if is_dry_run {
            return Ok(report);
        }

        let mut commits = Vec::new();
        for keys in vault.directory.split(&outdated, |key| key) {
            commits.extend(keys.chunks(COMMIT_ROWS));
        }
        for keys in commits {
            let body = async |tx: Tx| {
                for key in keys {
                    let Some(stored) = tx.get_raw(key).await? else { continue };
                    let verdict = judge(form, &stored.bytes, &storage, sealer)
                        .map_err(|error| TransactError::Refused(StoreFault::from(error)))?;
                    if let Verdict::Rewrite(value) = verdict {
                        let expires_at = stored.expires_at;
                        tx.write(Write::Put { key: key.clone(), value, expires_at });
                    }
                }
                Ok::<_, TransactError<StoreFault>>(())
            };
            transact(&vault.stored, body).await?;
        }
        Ok(report)
    }

    /// The next rows of the app after the key `after`, as they are stored. All are of one table. `None` at the end.
    async fn next_rows(
        &self,
        after: Option<&[u8]>,
    ) -> Result<Option<(Form, Vec<Entry>)>, StoreFault> {
        let vault = &self.hub().vault;
        let mut ranges = Vec::new();
        for (table, form) in ENCRYPTED_TABLES {
            for name in self.engine_names(&vault.app) {
                let mut prefix = table.to_be_bytes().to_vec();
                (name,).write(&mut prefix);
                ranges.push((KeyRange::prefix(prefix), *form));
            }
        }
        ranges.sort_by(|a, b| a.0.cmp(&b.0));

        let snapshot = vault.stored.snapshot(Level::Linearizable).await?;
        for (mut range, form) in ranges {
            if let Some(after) = after.filter(|after| **after >= range.start[..]) {
                range = range.after(after);
            }
            if range.is_empty() {
                continue;
            }
            let rows = snapshot.scan(&range, PAGE_ROWS, Direction::Forward).await?.entries;
            if !rows.is_empty() {
                return Ok(Some((form, rows)));
            }
        }
        Ok(None)
    }
}

/// What a page of the stored data of workflows needed.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct WorkflowReencryption {
    /// The name of the key in use; null if encryption is off.
    pub key: Option<String>,
    /// How many rows were read.
    pub rows: u64,
    /// How many of them were not stored with that key. They have been rewritten, unless it was a dry run.
    pub outdated: u64,
    /// How many could not be decrypted, by the name of the key that they need.
    pub unreadable: BTreeMap<String, u64>,
    /// On the last page, how many requests to the app a restore holds back. They keep their key until an operator has decided on them.
    pub withheld: u64,
    /// The parameter `after` for the next page; null on the last one.
    pub next: Option<String>,
}
