//! Reads a page of an index of the embedded store, with its entries, from one snapshot.

use super::rows::{ENTRIES_PER_FETCH, Rows};
use crate::{
    error::GetError,
    indexed::{IndexPage, IndexPosition, IndexScan},
    item::Listed,
    store::Store,
    tables::{INDEX_BUILDS, INDEX_ROWS, IndexPhase, Tail},
};
use outrigger_coordination::Registry;
use outrigger_keyspace::{Direction, KeyRange, Level, Snapshot, StoreFault, limits};

pub(super) async fn page(
    store: &Store,
    scan: &IndexScan<'_>,
) -> Result<Option<IndexPage>, GetError> {
    let snapshot = store.space().snapshot(Level::Linearizable).await?;
    if !is_complete(store, &*snapshot, scan).await? {
        return Ok(None);
    }

    let prefix = scan.prefix;
    let rows = Rows::new(store, prefix, scan.index.clone());
    let after = rows.stored_key(
        scan.after.term.clone(),
        scan.after.key.strip_prefix(prefix).unwrap_or_default(),
    );
    let range =
        KeyRange::new(after.clone(), rows.stored_key(scan.before.clone(), "")).after(&after);
    let direction = if scan.is_backward { Direction::Backward } else { Direction::Forward };
    let found = snapshot.scan(&range, scan.limit, direction).await?;

    let mut page = IndexPage::default();
    let mut bytes = 0;
    for chunk in found.entries.chunks(ENTRIES_PER_FETCH) {
        if bytes > limits::PAGE_BYTES_MAX {
            return Ok(Some(page));
        }

        let mut listed = Vec::with_capacity(chunk.len());
        for row in chunk {
            let (_, _, _, term, Tail(tail)) = INDEX_ROWS.decode_key(&row.key)?;
            page.last = Some(IndexPosition { term: term.to_vec(), key: format!("{prefix}{tail}") });
            let key = INDEX_ROWS.decode(row.value.bytes.clone())?.long_key.unwrap_or(tail);
            listed.push((&row.key, term, format!("{prefix}{key}")));
        }

        let stored_keys: Vec<_> =
            listed.iter().map(|(_, _, key)| store.region().key(key)).collect();
        let values = snapshot.get_many(&stored_keys).await?;
        for ((row_key, term, key), value) in listed.into_iter().zip(values) {
            let Some(value) = value else { continue };
            bytes += value.bytes.len();
            // A command of an earlier release can leave a row behind. Its entry would end a page too far on, and others be skipped.
            let is_current = rows.row(&key[prefix.len()..], &value.bytes).key == *row_key;
            if is_current && let Some(item) = store.item(value)? {
                page.entries.push((term.to_vec(), Listed { key, item }));
            }
        }
    }

    if !found.more {
        page.last = None;
    }
    Ok(Some(page))
}

/// Whether the build has ended, and no runtime of an earlier release has started since it began.
async fn is_complete(
    store: &Store,
    snapshot: &dyn Snapshot,
    scan: &IndexScan<'_>,
) -> Result<bool, StoreFault> {
    let Some(stored) = snapshot.get(&INDEX_BUILDS.key(&store.index_key(scan.prefix))).await? else {
        return Ok(false);
    };
    match INDEX_BUILDS.decode(stored.bytes)?.by_name.get(scan.index.name()) {
        Some(build) if build.phase() == IndexPhase::Ready => {
            Ok(build.upgraded_since == Registry::upgraded_since(snapshot).await?)
        }
        _ => Ok(false),
    }
}
