//! Finds instances by their status, name, tags, custom status, waits and errors, and counts them.
//!
//! One table has a row for each *term* of each instance. The commit that changes a record changes its rows too. The index only
//! proposes instances: the [`Filter`](crate::Filter) decides by the record. While the index is incomplete, a search reads the records in order.
//!
//! | file | what |
//! |---|---|
//! | `query.rs`, `join.rs` | searching and counting; how the rows of several terms are combined |
//! | `failures.rs` | failures by cause |
//! | `state.rs`, `backfill.rs` | whether the index is complete; indexing the instances of earlier releases |
//! | `retagging.rs` | gives existing instances the tags of a new document |
//!
//! Filters and terms are in [`index`](crate::index).

mod backfill;
mod failures;
mod join;
mod query;
mod retagging;
mod state;

pub(crate) use backfill::{has_earlier_release, keep_index};
pub(crate) use failures::{FailureGroup, recent_failures};
pub use query::{Count, Matches};
pub(crate) use state::is_complete as is_index_complete;
