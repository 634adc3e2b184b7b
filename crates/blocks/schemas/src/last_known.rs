//! A copy in memory of the schema tables of a store that can be unavailable, so that events are checked during an outage too.
//!
//! The copy has the stored bytes: a schema is parsed only when its topic is used. Rows of these tables are never deleted,
//! and a schema that a version has never changes, so an update reads the new schemas and the small rows of the versions.

use crate::{
    Registry,
    tables::{SCHEMAS, VERSIONS},
};
use outrigger_kernel::TaskHandle;
use outrigger_keyspace::{
    Direction, Entry, KeyRange, Level, Snapshot, Space, StoreFault, Write,
    limits::REVISIONS_SKIPPED, memory::Memory,
};
use outrigger_work::until_done;
use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering::SeqCst},
};

/// The size limit of the copy.
const BYTES_MAX: usize = 64 * 1024 * 1024;
/// The rows that are copied at once.
const PAGE_ROWS: usize = 1_000;

/// The copy, and the task that keeps it current.
pub(crate) struct LastKnown {
    pub(crate) registry: Registry,
    is_complete: Arc<AtomicBool>,
    task: Option<TaskHandle>,
}

impl LastKnown {
    pub(crate) fn of(store: &Space) -> Self {
        let world = store.world();
        let copy = Space::new(Memory::bounded(Arc::clone(world), BYTES_MAX), Arc::clone(world));
        let is_complete = Arc::<AtomicBool>::default();
        let following = follow(store.clone(), copy.clone(), Arc::clone(&is_complete));
        let task = Some(world.spawn("last known schemas", Box::pin(following)));
        Self { registry: Registry::new(copy), is_complete, task }
    }

    /// Whether the store has been read, so that a subject which the copy lacks did not exist.
    pub(crate) fn is_complete(&self) -> bool {
        self.is_complete.load(SeqCst)
    }
}

impl Drop for LastKnown {
    fn drop(&mut self) {
        if let Some(task) = self.task.take() {
            task.abort();
        }
    }
}

/// Keeps `copy` current, until it is full.
async fn follow(store: Space, copy: Space, is_complete: Arc<AtomicBool>) {
    let mut changes = store.watch(VERSIONS.range(&()));
    let mut new_schemas = SCHEMAS.range(&());
    let mut revision = 0;
    loop {
        let update = || async {
            let snapshot = store.snapshot(Level::Linearizable).await?;
            // Schemas come first, since versions refer to them.
            let rest = copy_rows(&*snapshot, new_schemas.clone(), 0, &copy).await?;
            let versions = copy_rows(&*snapshot, VERSIONS.range(&()), revision, &copy).await?;
            Ok::<_, StoreFault>(versions.and(rest).map(|rest| (rest, snapshot.revision())))
        };
        let updated = until_done(&**store.world(), "schemas", update).await;
        is_complete.store(updated.is_some(), SeqCst);

        let Some(position) = updated else { return };
        (new_schemas, revision) = position;
        if changes.changed().await.saturating_sub(revision) >= REVISIONS_SKIPPED {
            // The store may have lost commits.
            is_complete.store(false, SeqCst);
            (new_schemas, revision) = (SCHEMAS.range(&()), 0);
            drop(copy.write_making_room(vec![Write::DeleteRange { range: KeyRange::all() }]).await);
        }
    }
}

/// Copies the rows of `range` that were written after `revision`. Returns the range behind the last row; `None` if the
/// copy is full.
async fn copy_rows(
    snapshot: &dyn Snapshot,
    mut range: KeyRange,
    revision: u64,
    copy: &Space,
) -> Result<Option<KeyRange>, StoreFault> {
    loop {
        let page = snapshot.scan(&range, PAGE_ROWS, Direction::Forward).await?;
        let Some(last) = page.entries.last() else { return Ok(Some(range)) };
        range = range.after(&last.key);
        let changed = page.entries.into_iter().filter(|row| row.value.revision > revision);
        let put = |Entry { key, value }| Write::Put { key, value: value.bytes, expires_at: None };
        if copy.write(changed.map(put).collect()).await.is_err() {
            return Ok(None);
        }
        if !page.more {
            return Ok(Some(range));
        }
    }
}
