//! [`IndexedPrefixes`]: what a writer knows about which keys of an embedded store have indexes.
//!
//! A write of other keys must stay blind, so it cannot read the definitions. It goes by a lease instead, as in F1's schema changes
//! (Rae et al., 2013). All times are the store's, so the time of a commit shows whether it has kept to its lease.
//!
//! ```text
//!   the writer reads     plans writes until     commits until     a new index is built from
//!          0 s                  10 s                14 s                15 s or later
//! ```

use crate::tables::INDEX_DEFINITIONS;
use arc_swap::ArcSwap;
use outrigger_kernel::{Deadline, Wall};
use outrigger_keyspace::{Corrupt, Direction, Space, StoreFault, TransactError, Tx, limits};
use std::{sync::Arc, time::Duration};

const PLANS_FOR: Duration = Duration::from_secs(10);
const COMMITS_FOR: Duration = Duration::from_secs(14);
/// How long a new index waits for its build. The extra second is for a builder whose idea of the store's time is ahead.
pub(crate) const BUILD_DELAY: Duration = Duration::from_secs(15);

/// It is shared by the clones of a store.
#[derive(Debug)]
pub(crate) struct IndexedPrefixes {
    /// The name of the store's region.
    pub(crate) region: String,
    lease: ArcSwap<Option<Lease>>,
}

/// The key prefixes that had indexes at one time.
#[derive(Clone, Debug)]
pub(crate) struct Lease {
    read_at: Wall,
    /// Without any, a clone changes no reference count.
    prefixes: Option<Arc<[String]>>,
}

impl Lease {
    pub(crate) fn prefixes(&self) -> &[String] {
        self.prefixes.as_deref().unwrap_or_default()
    }

    /// Whether the build of a new index may have missed a commit with this `time`.
    pub(crate) fn is_exceeded_at(&self, time: Wall) -> bool {
        time.since(self.read_at) > COMMITS_FOR
    }
}

impl IndexedPrefixes {
    pub(crate) fn new(region: String) -> Self {
        Self { region, lease: ArcSwap::from_pointee(None) }
    }

    /// The lease for a write that is planned `now`, unless it has to be renewed.
    pub(crate) fn lease(&self, now: Wall) -> Option<Lease> {
        let lease = Option::clone(&self.lease.load())?;
        (lease.read_at <= now && now.since(lease.read_at) < PLANS_FOR).then_some(lease)
    }

    pub(crate) async fn renew(
        &self,
        space: &Space,
        deadline: Deadline,
    ) -> Result<Lease, StoreFault> {
        let read_at = space.now();
        // A transaction repeats a read that is lost when another process takes the store over.
        let reading = space.transact(deadline, |tx| self.read(tx));
        let (prefixes, _) = reading.await.map_err(TransactError::into_error)?;
        let lease = Lease { read_at, prefixes: (!prefixes.is_empty()).then(|| prefixes.into()) };
        self.lease.store(Arc::new(Some(lease.clone())));
        Ok(lease)
    }

    async fn read(&self, tx: Tx) -> Result<Vec<String>, TransactError<StoreFault>> {
        let range = INDEX_DEFINITIONS.range(&(self.region.clone(),));
        let page = tx.snapshot().scan(&range, limits::PAGE_ENTRIES_MAX, Direction::Forward).await?;
        if page.more {
            return Err(Corrupt("more key prefixes have indexes than a page can hold").into());
        }
        let keys = page.entries.iter().map(|entry| INDEX_DEFINITIONS.decode_key(&entry.key));
        Ok(keys.map(|key| key.map(|(_, prefix)| prefix)).collect::<Result<_, _>>()?)
    }
}
