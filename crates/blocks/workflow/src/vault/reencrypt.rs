//! Rewrites the rows of an app that are not stored as a write would store them now: after encryption was switched on or off, or
//! its key has changed. Archived objects stay as they are, since each has a key of its own, which is in such a row.

use super::{
    Storage, VaultError,
    api::WorkflowReencryption,
    payload::{ENCRYPTED_TABLES, Form},
    sealing::{self, Opened, Sealer, key_id},
};
use crate::{WorkflowError, Workflows, withheld};
use bytes::Bytes;
use outrigger_kernel::Deadline;
use outrigger_keyspace::{
    Direction, Entry, KeyRange, KeyTuple, Level, StoreFault, TransactError, Tx, Write,
};
use std::time::Duration;

/// How many rows one request reads. A page of the store also ends at a few megabytes.
const PAGE_ROWS: usize = 1_000;
/// How many rows one commit rewrites. Few, since running instances change theirs meanwhile.
const COMMIT_ROWS: usize = 32;
const COMMIT_WITHIN: Duration = Duration::from_secs(10);

/// What is to happen to a row.
enum Verdict {
    Current,
    Rewrite(Bytes),
    /// It needs the key with this name.
    Unreadable(String),
}

fn judge(
    form: Form,
    stored: &Bytes,
    storage: &Storage,
    sealer: Option<&Sealer>,
) -> Result<Verdict, VaultError> {
    let plain = match sealing::needed_key(stored)? {
        None => stored.clone(),
        Some((id, _)) if sealer.is_some_and(|it| key_id(it.public_key) == id) => {
            return Ok(Verdict::Current);
        }
        Some((_, name)) => match sealing::open(form, stored, storage) {
            Ok(Opened::Whole(plain)) => plain,
            Ok(Opened::WithoutPayload(_)) | Err(VaultError::KeyMissing(_)) => {
                return Ok(Verdict::Unreadable(name));
            }
            Err(error) => return Err(error),
        },
    };
    let wanted = sealing::seal(form, &plain, sealer)?;
    Ok(if wanted == stored { Verdict::Current } else { Verdict::Rewrite(wanted) })
}

impl Workflows {
    /// Rewrites a page of the app's rows after the position `after`, or with `is_dry_run` only counts them.
    pub(crate) async fn reencrypt(
        &self,
        after: Option<&str>,
        is_dry_run: bool,
    ) -> Result<WorkflowReencryption, WorkflowError> {
        let vault = &self.0.vault;
        let parse = |text| from_hex(text).ok_or_else(|| WorkflowError::Position(text.to_owned()));
        let after = after.map(parse).transpose()?;
        if after.is_none() && !is_dry_run {
            // A runtime with the earlier settings may have been the last to announce its own.
            vault.keys.announce_again();
        }
        let sealers = vault.sealers().await?;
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
        report.next = rows.last().map(|last| to_hex(&last.key));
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
        for keys in outdated.chunks(COMMIT_ROWS) {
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
            let deadline = Deadline::after(&**self.0.world(), COMMIT_WITHIN);
            vault.stored.transact(deadline, body).await.map_err(TransactError::into_error)?;
        }
        Ok(report)
    }

    /// The next rows of the app after the key `after`, as they are stored. All are of one table. `None` at the end.
    async fn next_rows(
        &self,
        after: Option<&[u8]>,
    ) -> Result<Option<(Form, Vec<Entry>)>, StoreFault> {
        let vault = &self.0.vault;
        let mut ranges = Vec::new();
        for (table, form) in ENCRYPTED_TABLES {
            for name in self.stored_names(&vault.app) {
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

fn to_hex(bytes: &[u8]) -> String {
    let digits = bytes.iter().flat_map(|byte| [byte >> 4, byte & 0xf]);
    digits.filter_map(|digit| char::from_digit(digit.into(), 16)).collect()
}

fn from_hex(text: &str) -> Option<Vec<u8>> {
    let byte = |at: usize| u8::from_str_radix(text.get(at..at + 2)?, 16).ok();
    (0..text.len()).step_by(2).map(byte).collect()
}
