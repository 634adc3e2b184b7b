//! Rows and their versions: how they are read, and how the writes of other sites change them.

use crate::{
    Site, Vector,
    row::Row,
    site::{Step, View},
    tables::{CONFLICTS, Conflict, Content, Entry, Stored, VERSIONS, Versions},
    vector::Origin,
};
use bytes::Bytes;
use futures_util::future::try_join_all;
use outrigger_kernel::{Wall, logical::HybridStamp};
use outrigger_keyspace::{Direction, KeyRange, Record, Tx, Write};
use outrigger_server::idempotency::digest;
use outrigger_state::Item;
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

/// How long a conflict is listed at least.
pub(crate) const CONFLICTS_KEPT: Duration = Duration::from_secs(24 * 3_600);

/// The largest value that the report of a conflict has.
const REPORTED_BYTES_MAX: usize = 64 << 10;
/// More versions than a row has in practice.
const VERSIONS_PER_ROW: usize = 16;

/// One value of a row.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Version {
    /// The id of the site that wrote it, and the revision of that write.
    pub dot: (u64, u64),
    /// The name of that site.
    pub site: String,
    /// The value as it is stored. Its etag is that of all versions of the row.
    pub item: Item,
}

impl Content {
    /// Without an etag and a stamp.
    pub(crate) fn item(&self) -> Item {
        Item {
            data: self.data.clone(),
            content_type: self.content_type.clone(),
            etag: String::new(),
            expires_at: self.expires_at_ms.map(Wall),
            stamp: HybridStamp::default(),
        }
    }
}

pub(crate) fn item(Stored { origin, content }: &Stored, etag: String) -> Item {
    Item { etag, stamp: HybridStamp::from_bits(origin.stamp), ..content.item() }
}

/// It is the same at all sites that have these versions.
pub(crate) fn etag(versions: &[Stored]) -> String {
    let dots: Vec<_> = versions
        .iter()
        .flat_map(|version| [version.origin.id, version.origin.revision])
        .flat_map(u64::to_le_bytes)
        .collect();
    digest([&*dots])[..8].iter().fold(0, |number, byte| number << 8 | u64::from(*byte)).to_string()
}

/// The subtotal in a version of a counter.
pub(crate) fn subtotal(version: &Stored) -> i64 {
    serde_json::from_slice(&version.content.data).unwrap_or(0)
}

/// What one scan of a table returns.
#[derive(Default)]
pub(crate) struct RowPage {
    pub(crate) rows: Vec<Row>,
    /// The last of them, if more may follow.
    pub(crate) next: Option<Row>,
}

/// The versions of some rows at the snapshot of a transaction, by site id, with the changes that the transaction has made.
pub(crate) struct Rows<'a> {
    site: &'a Site,
    table: &'static Versions,
    versions: BTreeMap<Row, BTreeMap<u64, Stored>>,
    /// The versions to write or delete, by row and site id.
    changed: BTreeSet<(Row, u64)>,
    /// Those that the changes have brought about, and that are not stored yet.
    conflicts: Vec<Conflict>,
}

impl Site {
    pub(crate) fn key(&self, table: &Versions, row: &Row, origin: u64) -> Bytes {
        table.key(&(self.name.0.clone(), row.kind(), row.key.clone(), row.member.clone(), origin))
    }

    /// Reads the versions of `rows` that have one of these site ids. The commit does not depend on them.
    pub(crate) async fn rows<'a>(
        &'a self,
        tx: &Tx,
        table: &'static Versions,
        rows: BTreeSet<Row>,
        origins: &BTreeSet<u64>,
    ) -> Step<Rows<'a>> {
        let keys: Vec<_> = rows
            .iter()
            .flat_map(|row| origins.iter().map(move |id| self.key(table, row, *id)))
            .collect();
        let mut values = try_join_all(keys.iter().map(|key| tx.peek_raw(key))).await?.into_iter();

        // The values are in the order of the keys: one for each origin, row after row.
        let mut by_row = BTreeMap::new();
        for row in rows {
            let mut versions = BTreeMap::new();
            for value in values.by_ref().take(origins.len()).flatten() {
                let Stored { origin, content } = table.decode(value.bytes)?;
                versions.insert(
                    origin.id,
                    Stored { origin: origin.stored_at(value.revision), content },
                );
            }
            by_row.insert(row, versions);
        }

        Ok(Rows {
            site: self,
            table,
            versions: by_row,
            changed: BTreeSet::new(),
            conflicts: Vec::new(),
        })
    }

    /// The rows of `table` in `range`, up to about `limit`.
    pub(crate) async fn scan(
        &self,
        tx: &Tx,
        table: &Versions,
        range: &KeyRange,
        limit: usize,
    ) -> Step<RowPage> {
        let page = tx.scan(range, limit.max(VERSIONS_PER_ROW), Direction::Forward).await?;
        let mut rows = Vec::new();
        for entry in page.entries {
            let (_, kind, key, member, _) = table.decode_key(&entry.key)?;
            rows.push(Row { kind: kind.into(), key, member });
        }

        // A row has an entry for each of its versions.
        rows.dedup();
        let has_more = page.more || rows.len() > limit;
        rows.truncate(limit);
        let next = if has_more { rows.last().cloned() } else { None };
        Ok(RowPage { rows, next })
    }

    /// The part of `range` after all versions of `row`.
    pub(crate) fn after(
        &self,
        table: &Versions,
        mut range: KeyRange,
        row: Option<&Row>,
    ) -> KeyRange {
        if let Some(row) = row {
            range.start = range.after(&self.key(table, row, u64::MAX)).start.max(range.start);
        }
        range
    }

    /// The value of a version as the app has written it, if this site has its key.
    pub(crate) fn plain(&self, version: &Stored) -> Bytes {
        match self.settings.encryption.decrypt(item(version, String::new())) {
            Ok(decrypted) => decrypted.data,
            Err(_) => version.content.data.clone(),
        }
    }

    /// `versions` without those whose value an earlier one has.
    pub(crate) fn distinct(&self, mut versions: Vec<Stored>) -> Vec<Stored> {
        if versions.len() > 1 {
            let mut seen = BTreeSet::new();
            versions.retain(|version| seen.insert(self.plain(version)));
        }
        versions
    }

    /// The versions of each row, the latest first, and the context of that read.
    pub(crate) async fn read(
        &self,
        tx: Tx,
        view: View,
        rows: &[Row],
    ) -> Step<(Vec<Vec<Stored>>, Vector)> {
        let loaded =
            self.rows(&tx, &VERSIONS, rows.iter().cloned().collect(), &view.origins()).await?;
        Ok((rows.iter().map(|row| loaded.live(row)).collect(), view.client_context()))
    }

    /// The versions of a row, the latest first.
    ///
    /// # Errors
    /// When the key space fails.
    pub async fn versions(&self, row: &Row) -> Result<Vec<Version>, crate::SiteError> {
        let (mut by_row, _) =
            self.run(|tx, view| self.read(tx, view, std::slice::from_ref(row))).await?;
        let versions = by_row.pop().unwrap_or_default();

        let version = |stored: &Stored| Version {
            dot: dot(stored),
            site: stored.origin.site.clone(),
            item: item(stored, etag(&versions)),
        };
        Ok(versions.iter().map(version).collect())
    }
}

/// What identifies a write, as in [`Version::dot`].
type Dot = (u64, u64);

fn dot(version: &Stored) -> Dot {
    (version.origin.id, version.origin.revision)
}

impl Rows<'_> {
    /// All versions of a row, also those that have just expired.
    pub(crate) fn of(&self, row: &Row) -> impl Iterator<Item = &Stored> {
        self.versions.get(row).into_iter().flat_map(BTreeMap::values)
    }

    /// The versions that have not expired, the latest first.
    pub(crate) fn live(&self, row: &Row) -> Vec<Stored> {
        let is_live = |version: &&Stored| {
            version.content.expires_at_ms.is_none_or(|at| at > self.site.space.now().0)
        };
        let mut versions: Vec<_> = self.of(row).filter(is_live).cloned().collect();
        versions
            .sort_by_key(|version| std::cmp::Reverse((version.origin.stamp, version.origin.id)));
        versions
    }

    pub(crate) fn remove(&mut self, row: &Row, id: u64) {
        if self.versions.get_mut(row).and_then(|versions| versions.remove(&id)).is_some() {
            self.changed.insert((row.clone(), id));
        }
    }

    pub(crate) fn insert(&mut self, row: &Row, origin: Origin, content: Content) {
        self.changed.insert((row.clone(), origin.id));
        self.versions.entry(row.clone()).or_default().insert(origin.id, Stored { origin, content });
    }

    /// Notes a conflict if the row has different values now, for [`Rows::write_conflicts`].
    pub(crate) fn note_conflict(&mut self, row: &Row) {
        if !self.has_several_versions(row)
            || row.is_counter()
            || ![Row::STATE, Row::MAP].contains(&row.kind())
        {
            return;
        }

        let mut versions = self.site.distinct(self.live(row));
        if versions.len() > 1 {
            for version in &mut versions {
                if version.content.data.len() > REPORTED_BYTES_MAX {
                    version.content = Content::default();
                }
            }
            self.conflicts.push(Conflict {
                row: row.clone(),
                versions,
                at_ms: self.site.space.now().0,
            });
        }
    }

    fn has_several_versions(&self, row: &Row) -> bool {
        self.of(row).nth(1).is_some()
    }

    /// The versions whose value differs from that of the latest, one for each value.
    fn losers(&self, row: &Row) -> BTreeSet<Dot> {
        // Most rows have one version, and are spared the copying.
        if !self.has_several_versions(row) {
            return BTreeSet::new();
        }
        self.site.distinct(self.live(row)).iter().skip(1).map(dot).collect()
    }

    /// Applies a write of another site. Its rows have been read.
    pub(crate) fn apply(&mut self, Entry { origin, changes, .. }: &Entry) {
        for change in changes {
            let losers_before = self.losers(&change.row);

            // A write replaces the versions that it has seen, and the one of its own site.
            let replaced = self
                .of(&change.row)
                .filter(|version| change.replaced.covers(&version.origin))
                .map(|version| version.origin.id);
            let replaced_ids: Vec<_> = replaced.chain([origin.id]).collect();
            for id in replaced_ids {
                self.remove(&change.row, id);
            }
            if let Some(content) = &change.content {
                self.insert(&change.row, origin.clone(), content.clone());
            }

            // A site that writes a key again and again has one conflict with each value that it has not seen.
            let kept: Vec<_> = self.of(&change.row).map(dot).collect();
            let is_outdated = |conflict: &mut Conflict| {
                conflict.row == change.row
                    && conflict.versions.iter().all(|version| {
                        version.origin.id == origin.id || kept.contains(&dot(version))
                    })
            };

            let had_outdated = self.conflicts.extract_if(.., is_outdated).count() > 0;
            if had_outdated
                || change.content.is_some() && !self.losers(&change.row).is_subset(&losers_before)
            {
                self.note_conflict(&change.row);
            }
        }
    }

    /// Adds the changes to the transaction. A version of the site id `own_id` is deleted only if no write has replaced it meanwhile.
    pub(crate) async fn write(&self, tx: &Tx, own_id: Option<u64>) -> Step<()> {
        for (row, id) in &self.changed {
            let key = self.site.key(self.table, row, *id);
            // Unlike the read in `Site::rows`, this one is a condition of the commit.
            if Some(*id) == own_id {
                tx.get_raw(&key).await?;
            }
            tx.write(match self.versions.get(row).and_then(|versions| versions.get(id)) {
                Some(version) => Write::Put {
                    key,
                    value: version.encode_record(),
                    expires_at: version.content.expires_at_ms.map(Wall),
                },
                None => Write::Delete { key },
            });
        }
        Ok(())
    }

    /// Adds the conflicts to the transaction, and returns their number.
    pub(crate) fn write_conflicts(&self, tx: &Tx) -> u64 {
        let prefix = CONFLICTS.start_with(&self.site.name);
        let expires_at =
            Some(self.site.space.now().plus(self.site.settings.keep_log.max(CONFLICTS_KEPT)));
        for conflict in &self.conflicts {
            tx.write(Write::PutStamped {
                prefix: prefix.clone(),
                suffix: Bytes::new(),
                value: conflict.encode_record(),
                expires_at,
            });
        }
        self.conflicts.len() as u64
    }
}
