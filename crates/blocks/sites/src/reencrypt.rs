//! Changing the encryption key. Values are replaced in place and keep their dots, since a write would conflict with those of apps
//! at other sites, and would replace siblings.

use crate::{
    Row, Site, SiteError,
    announce::is_own,
    site::{Step, abort},
    tables::{CONFLICTS, Content, LOG, STAGED, VERSIONS},
};
use bytes::Bytes;
use outrigger_keyspace::{Direction, Entry, Record, Write};
use outrigger_state::{Change, Item, Set};

/// The most rows of one transaction.
const PAGE: usize = 100;

/// Given a row of one of the tables, it calls the second argument with each value in it, and returns the row as that has left them.
type Visit<'a> = &'a (dyn Fn(&Entry, &mut dyn FnMut(&Row, &mut Content)) -> Step<Bytes> + Sync);

impl Site {
    /// Returns how many values under `prefix` it has seen in versions, the log and conflicts, and how many needed it.
    pub(crate) async fn reencrypt(
        &self,
        prefix: &str,
        is_dry_run: bool,
    ) -> Result<(usize, usize), SiteError> {
        let version = |table: &crate::tables::Versions,
                       found: &Entry,
                       each: &mut dyn FnMut(&Row, &mut Content)| {
            let (_, kind, key, member, _) = table.decode_key(&found.key)?;
            let mut stored = table.decode(found.value.bytes.clone())?;
            stored.origin = stored.origin.stored_at(found.value.revision);
            each(&Row { kind: kind.into(), key, member }, &mut stored.content);
            Ok(stored.encode_record())
        };
        // Staged versions become versions, and those become conflicts.
        let tables: [(_, Visit<'_>); 4] = [
            (STAGED.range(&self.name), &|found, each| version(&STAGED, found, each)),
            (VERSIONS.range(&self.name), &|found, each| version(&VERSIONS, found, each)),
            (LOG.range(&self.name), &|found, each| {
                let mut entry = LOG.decode(found.value.bytes.clone())?;
                entry.changes.iter_mut().for_each(|change| {
                    change.content.iter_mut().for_each(|content| each(&change.row, content))
                });
                Ok(entry.encode_record())
            }),
            (CONFLICTS.range(&self.name), &|found, each| {
                let mut conflict = CONFLICTS.decode(found.value.bytes.clone())?;
                conflict.versions.iter_mut().for_each(|version| each(&conflict.row, &mut version.content));
                Ok(conflict.encode_record())
            }),
        ];
        let mut all = (0, 0);
        for (range, visit) in tables {
            let mut rest = Some(range);
            while let Some(range) = &rest {
                let page = self
                    .run(|tx, _| async move { Ok(tx.scan(range, PAGE, Direction::Forward).await?) })
                    .await?;
                rest = page.entries.last().filter(|_| page.more).map(|last| range.after(&last.key));
                let (read, written) =
                    self.reencrypt_rows(&page.entries, visit, (prefix, is_dry_run)).await?;
                all = (all.0 + read, all.1 + written);
            }
        }
        Ok(all)
    }

    async fn reencrypt_rows(
        &self,
        rows: &[Entry],
        visit: Visit<'_>,
        (prefix, is_dry_run): (&str, bool),
    ) -> Result<(usize, usize), SiteError> {
        self.run(|tx, _| async move {
            let mut read = 0;
            let mut written = 0;
            for Entry { key, .. } in rows {
                let Some(value) = tx.peek_raw(key).await? else { continue };
                let found = Entry { key: key.clone(), value };
                let before = written;
                let mut failure = None;
                let value = visit(&found, &mut |row, content| {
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
                        key: found.key,
                        value,
                        expires_at: found.value.expires_at,
                    });
                }
            }
            Ok((read, written))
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
            (content.data, content.content_type) = (new.data, new.content_type);
        }
        Ok(true)
    }
}
