//! Reads an index of the embedded store, with its entries, from one snapshot.

use super::rows::{ENTRIES_PER_FETCH, Rows};
use crate::{
    error::GetError,
    indexed::{Index, IndexPage, IndexPosition, IndexScan, IndexView},
    item::Listed,
    store::Store,
    tables::{INDEX_BUILDS, INDEX_DEFINITIONS, INDEX_ROWS, IndexDefinitions, IndexPhase, Tail},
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
    definitions: IndexDefinitions,
}

pub(super) async fn open(
    store: &Store,
    prefix: &str,
    index: &Index,
) -> Result<Option<Box<dyn IndexView>>, GetError> {
    let snapshot = store.space().snapshot(Level::Linearizable).await?;
    let Some(definitions) = definitions_if_complete(store, &*snapshot, prefix, index).await? else {
        return Ok(None);
    };
    let rows = Rows::new(store, prefix, index.clone());
    let view =
        View { store: store.clone(), snapshot, prefix: prefix.to_owned(), rows, definitions };
    Ok(Some(Box::new(view)))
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
    let View { store, snapshot, prefix, rows, definitions } = view;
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
            // A key that has become contended, or a command of an earlier release, can leave a row behind. Its entry would be found
            // twice, or end a page too far on.
            let current = rows.current_row(definitions, &key[prefix.len()..], &value.bytes);
            if current.key == *row_key
                && let Some(item) = store.item(value)?
            {
                page.entries.push((term.to_vec(), Listed { key, item }));
            }
        }
    }

    if !found.more {
        page.last = None;
    }
    Ok(page)
}

/// The definitions, if the build of `index` has ended, and no runtime of an earlier release has started since it began.
async fn definitions_if_complete(
    store: &Store,
    snapshot: &dyn Snapshot,
    prefix: &str,
    index: &Index,
) -> Result<Option<IndexDefinitions>, StoreFault> {
    let key = store.index_key(prefix);
    let keys = [INDEX_BUILDS.key(&key), INDEX_DEFINITIONS.key(&key)];
    let values = snapshot.get_many(&keys).await?;
    let [Some(builds), Some(definitions)] = values.as_slice() else { return Ok(None) };

    let builds = INDEX_BUILDS.decode(builds.bytes.clone())?;
    let Some(build) = builds.by_name.get(index.name()) else { return Ok(None) };
    if build.phase() != IndexPhase::Ready
        || build.upgraded_since != Registry::upgraded_since(snapshot).await?
    {
        return Ok(None);
    }
    Ok(Some(INDEX_DEFINITIONS.decode(definitions.bytes.clone())?))
}
