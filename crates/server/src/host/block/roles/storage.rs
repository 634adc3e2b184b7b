//! [`Storage`]: the role of a block that has tables in the key space.

use crate::ownership::{Owned, StoredRow};
use bytes::Bytes;
use outrigger_kernel::{BoxFuture, Wall};
use outrigger_keyspace::{Corrupt, KeyRange, Space, StoreFault};
use std::future::ready;

/// Explains the rows of a block to the code that counts, copies, confines or repairs a whole range of the store.
///
/// Without this role nobody knows whose the rows are, so an operator is asked when a namespace is created.
pub trait Storage: Sync {
    /// Whose a row of its tables is.
    ///
    /// # Errors
    /// If the row is damaged.
    fn ownership(&self, row: StoredRow<'_>) -> Owned;

    /// The value for a copy of `row`, if the block takes something from the `revision` that wrote the row, such as an etag.
    /// The copy is written at another revision. `None` if the value is copied as it is.
    ///
    /// # Errors
    /// If the row is damaged.
    fn pin_revision(&self, _row: StoredRow<'_>, _revision: u64) -> Result<Option<Bytes>, Corrupt> {
        Ok(None)
    }

    /// The tables in which a new row is new data or new work, which a namespace at its quota is refused.
    fn intake_tables(&self) -> Vec<u16> {
        Vec::new()
    }

    /// The keys of the whole store that every runtime reads, also one that is bound to a namespace.
    fn read_by_all(&self) -> Option<KeyRange> {
        None
    }

    /// The keys of `namespace` that a runtime beyond its border reads in order to call its apps.
    fn read_by_callers(&self, _namespace: &str) -> Option<KeyRange> {
        None
    }

    /// Sets the timers again that a wrong clock has set, as their records show by a time after `latest`. Returns their number.
    fn repair_times<'a>(
        &self,
        _space: &'a Space,
        _latest: Wall,
    ) -> BoxFuture<'a, Result<u64, StoreFault>> {
        Box::pin(ready(Ok(0)))
    }
}
