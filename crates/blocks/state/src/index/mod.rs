//! Indexes: how a query reads one in any store, and how the embedded store keeps its own.
//!
//! | file | what |
//! |---|---|
//! | `term.rs` | the bytes by which an index is sorted |
//! | `plan.rs`, `range.rs` | which parts of which index a query needs; when it has read enough of one part |
//! | `rows.rs` | the rows of an index in the embedded store |
//! | `update.rs`, `upkeep.rs`, `scan.rs` | how they change with their entries, are built and dropped, and are read |
//! | `contention.rs` | how writers of one key stop conflicting |
//!
//! Invariants of the embedded store:
//!
//! - Writers go by the stored definitions, never by their own component.
//! - From the start of a build on, every row belongs to the present value of its entry. At its end, every entry has its row.
//! - A commit that changes the term or the expiry of an entry deletes or writes its row, even one that the build has not written yet.
//!   So others depend on that row and not on the entry, and writes that leave the term alone conflict with nothing.
//! - The exception is a contended key. Its row is unordered, and its writers depend only on the definitions, which list it. Until its
//!   next write it also has its former row, and if its entry is absent it may have a row all the same. Readers skip both.

mod contention;
mod plan;
mod range;
mod rows;
mod scan;
mod term;
#[cfg(test)]
mod tests;
mod update;
mod upkeep;

pub(crate) use contention::Conflicts;
pub(crate) use plan::Plan;
pub(crate) use range::{Cursor, RangeReader};

use crate::{
    error::GetError,
    indexed::{Declaration, Index, IndexView, Indexed, Upkeep},
    store::Store,
};
use outrigger_kernel::BoxFuture;
use outrigger_keyspace::StoreFault;

impl Indexed for Store {
    fn keep_indexes<'a>(
        &'a self,
        declared: &'a Declaration,
    ) -> BoxFuture<'a, Result<Upkeep, StoreFault>> {
        Box::pin(upkeep::step(self, declared))
    }

    fn open_index<'a>(
        &'a self,
        prefix: &'a str,
        index: &'a Index,
    ) -> BoxFuture<'a, Result<Option<Box<dyn IndexView>>, GetError>> {
        Box::pin(scan::open(self, prefix, index))
    }
}
