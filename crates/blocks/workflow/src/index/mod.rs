//! What an instance can be found by, and what a search asks for. Pure: [`search`](crate::search) reads and builds the stored index.
//!
//! | file | what |
//! |---|---|
//! | `filter.rs` | the conditions of a search |
//! | `terms.rs` | the terms of an instance, and those of a filter |
//! | `summary.rs` | what the record keeps of the history |
//! | `cause.rs`, `pattern.rs` | which failures belong together |
//! | `tags.rs` | tags that are derived from the input |

mod cause;
mod filter;
mod pattern;
mod summary;
mod tags;
mod terms;

pub(crate) use cause::{CauseId, InstanceError, hash};
pub use filter::Filter;
pub(crate) use filter::{name_of_status, status_named};
pub(crate) use terms::{Indexed, Terms, WITH_ERRORS};
