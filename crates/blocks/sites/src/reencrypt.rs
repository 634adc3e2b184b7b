//! Changing the encryption key. Values are replaced in place and keep their dots, since a write would conflict with those of apps
//! at other sites, and would replace siblings.

use crate::{
    Row, Site, SiteError,
    announce::is_own,
    site::{Step, abort, rest_after},
    tables::{CONFLICTS, Content, LOG, STAGED, VERSIONS},
};
use bytes::Bytes;
use outrigger_keyspace::{Direction, Entry, Record, Write};
use outrigger_state::{Change, Item, Set};

/// The most rows of one transaction.
const PAGE: usize = 100;

/// Given a row of one of the tables, it calls the second argument with each value in it, and returns the row as that has left them.
type Visit<'a> = &'a (dyn Fn(&Entry, &mut dyn FnMut(&Row, &mut Content)) -> Step<Bytes> + Sync);

/// How many values were seen, and how many of them needed the new key.
#[derive(Default)]
struct Counts {
    read: usize,
    written: usize,
}

impl Site {
    /// Returns how many values under `prefix` it has seen in versions, the log and conflicts, and how many needed it.
    pub(crate) async fn reencrypt(
        &self,
        prefix: &str,
        is_dry_run: bool,
    ) -> Result<(usize, usize), SiteError> {
        let version = |table: &crate::tables::Versions,
                       scanned: &Entry,
                       visit_value: &mut dyn FnMut(&Row, &mut Content)| {
            let (_, kind, key, member, _) = table.decode_key(&scanned.key)?;
            let mut stored = table.decode(scanned.value.bytes.clone())?;
            stored.origin = stored.origin.stored_at(scanned.value.revision);
            visit_value(&Row { kind: kind.into(), key, member }, &mut stored.content);
            Ok(stored.encode_record())
        };

        // Staged versions become versions, and those become conflicts.
        let tables: [(_, Visit<'_>); 4] = [
            (STAGED.range(&self.name), &|scanned, visit_value| {
                version(&STAGED, scanned, visit_value)
            }),
            (VERSIONS.range(&self.name), &|scanned, visit_value| {
                version(&VERSIONS, scanned, visit_value)
            }),
            (LOG.range(&self.name), &|scanned, visit_value| {
                let mut entry = LOG.decode(scanned.value.bytes.clone())?;
                entry.changes.iter_mut().for_each(|change| {
                    change.content.iter_mut().for_each(|content| visit_value(&change.row, content))
                });
                Ok(entry.encode_record())
            }),
            (CONFLICTS.range(&self.name), &|scanned, visit_value| {
                let mut conflict = CONFLICTS.decode(scanned.value.bytes.clone())?;
                conflict
                    .versions
                    .iter_mut()
                    .for_each(|version| visit_value(&conflict.row, &mut version.content));
                Ok(conflict.encode_record())
            }),
        ];

        let mut total = Counts::default();
        for (range, visit) in tables {
            let mut rest = Some(range);
            while let Some(range) = &rest {
                let page = self
                    .run(|tx, _| async move { Ok(tx.scan(range, PAGE, Direction::Forward).await?) })
                    .await?;
                rest = rest_after(range, &page);
                let counts = self.reencrypt_rows(&page.entries, visit, prefix, is_dry_run).await?;
                total.read += counts.read;
                total.written += counts.written;
            }
        }
        Ok((total.read, total.written))
    }

    async fn reencrypt_rows(
        &self,
        rows: &[Entry],
        visit: Visit<'_>,
        prefix: &str,
        is_dry_run: bool,
    ) -> Result<Counts, SiteError> {
        self.run(|tx, _| async move {
            let mut read = 0;
            let mut written = 0;
            for Entry { key, .. } in rows {
                let Some(value) = tx.peek_raw(key).await? else { continue };
                let scanned = Entry { key: key.clone(), value };
                let before = written;
                let mut failure = None;
                let value = visit(&scanned, &mut |row, content| {
                    if [Row::STATE, Row::MAP].contains(&row.kind()) && is_own(&row.key, prefix) {
                        read += 1;
                        match self.renew(content) {
                            Ok(is_changed) => written += usize::from(is_changed),
                            Err(why) => {
                                failure = Some(format!("the value of {:?}: {why}", row.key))
                            }
                        }
                    }
                })?;

                if let Some(why) = failure {
                    return abort(SiteError::Link(why));
                } else if written > before && !is_dry_run {
                    tx.get_raw(key).await?;
                    tx.write(Write::Put {
                        key: scanned.key,
                        value,
                        expires_at: scanned.value.expires_at,
                    });
                }
            }
            Ok(Counts { read, written })
        })
        .await
    }

    /// Returns whether it needed that.
    fn renew(&self, content: &mut Content) -> Result<bool, outrigger_state::EncryptionError> {
        let encryption = &self.settings.encryption;
        let old = content.item();
        if encryption.is_current(&old) || old.data.is_empty() {
            return Ok(false);
        }

        let Item { data, content_type, .. } = encryption.decrypt(old)?;
        let mut changes = [Change::Set(Set { content_type, ..Set::new("", data) })];
        encryption.encrypt(&mut changes)?;
        if let [Change::Set(new)] = changes {
            content.data = new.data;
            content.content_type = new.content_type;
        }
        Ok(true)
    }
}
