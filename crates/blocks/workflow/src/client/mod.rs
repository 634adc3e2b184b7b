//! The operations of clients on instances. Each checks the access policy, and works in any process.
//!
//! | file | what |
//! |---|---|
//! | `operations.rs`, `signal.rs` | start, raise, terminate, suspend and resume; signal-with-start |
//! | `get.rs`, `waits.rs`, `stuck.rs` | reading an instance; what it waits for; why it makes no progress |
//! | `survey.rs` | the instances that have work or a timer |
//! | `listing.rs` | pages of instances, by id or by time |
//! | `purge.rs`, `rerun.rs` | deleting instances; copying one |
//! | `functions.rs`, `query.rs`, `steps.rs` | signals, updates and cancellation of durable functions; their queries; the requests of their steps |
//! | `commands.rs` | what only the instances of an extension have |

mod commands;
mod functions;
mod get;
mod listing;
mod operations;
mod purge;
mod query;
mod rerun;
mod signal;
mod steps;
mod stuck;
pub(crate) mod survey;
mod waits;

pub(crate) use functions::FunctionError;
pub use get::{Found, Until};
pub use listing::Order;
pub(crate) use listing::{Page, by_id, index_all, parse_position, records};
pub use operations::Start;
pub use purge::{Purge, PurgeMode};
pub(crate) use query::answer_forwarded;
pub use rerun::Rerun;
pub use stuck::{Obstacle, Stuck};
pub(crate) use stuck::{TURNS_MAX, failing, failing_in_runs, interrupted, last_events};
pub use waits::{Awaited, Wait};
