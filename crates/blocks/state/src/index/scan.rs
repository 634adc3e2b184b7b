//! Reads an index of the embedded store, with its entries, from one snapshot.

use super::rows::{ENTRIES_PER_FETCH, Rows};
use crate::{
    error::GetError,
    indexed::{Index, IndexPage, IndexPosition, IndexScan, IndexView},
    item::Listed,
    store::Store,
    tables::{INDEX_BUILDS, INDEX_ROWS, IndexPhase, Tail},
};
use outrigger_coordination::Registry;
use outrigger_kernel::BoxFuture;
use outrigger_keyspace::{Direction, KeyRange, Level, Snapshot, StoreFault, limits};
use std::{future::ready, sync::Arc};

struct View {
    store: Store,
    snapshot: Arc<dyn Snapshot>,
    prefix: String,
    rows: Rows,
}

pub(super) async fn open(
    store: &Store,
    prefix: &str,
    index: &Index,
) -> Result<Option<Box<dyn IndexView>>, GetError> {
    let snapshot = store.space().snapshot(Level::Linearizable).await?;
    if !is_complete(store, &*snapshot, prefix, index).await? {
        return Ok(None);
    }
    let rows = Rows::new(store, prefix, index.clone());
    Ok(Some(Box::new(View { store: store.clone(), snapshot, prefix: prefix.to_owned(), rows })))
}

impl IndexView for View {
    fn scan<'a>(&'a mut self, scan: &'a IndexScan) -> BoxFuture<'a, Result<IndexPage, GetError>> {
        Box::pin(page(self, scan))
    }

    fn close(self: Box<Self>) -> BoxFuture<'static, ()> {
        Box::pin(ready(()))
    }
}

async fn page(view: &View, scan: &IndexScan) -> Result<IndexPage, GetError> {
    let View { store, snapshot, prefix, rows } = view;
    let after = rows.stored_key(
        scan.after.term.clone(),
        scan.after.key.strip_prefix(prefix.as_str()).unwrap_or_default(),
    );
    let range =
        KeyRange::new(after.clone(), rows.stored_key(scan.before.clone(), "")).after(&after);
    let direction = if scan.is_backward { Direction::Backward } else { Direction::Forward };
    let found = snapshot.scan(&range, scan.limit, direction).await?;

    let mut page = IndexPage::default();
    let mut bytes = 0;
    for chunk in found.entries.chunks(ENTRIES_PER_FETCH) {
        if bytes > limits::PAGE_BYTES_MAX {
            return Ok(page);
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
    Ok(page)
}

/// Whether the build has ended, and no runtime of an earlier release has started since it began.
async fn is_complete(
    store: &Store,
    snapshot: &dyn Snapshot,
    prefix: &str,
    index: &Index,
) -> Result<bool, StoreFault> {
    let Some(stored) = snapshot.get(&INDEX_BUILDS.key(&store.index_key(prefix))).await? else {
        return Ok(false);
    };
    match INDEX_BUILDS.decode(stored.bytes)?.by_name.get(index.name()) {
        Some(build) if build.phase() == IndexPhase::Ready => {
            Ok(build.upgraded_since == Registry::upgraded_since(snapshot).await?)
        }
        _ => Ok(false),
    }
}
