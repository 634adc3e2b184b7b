//! # Workflow: durable execution by event sourcing and replay
//!
//! A workflow is a function of an app whose every step is stored: when its worker or this runtime exits, another worker
//! replays the function over the history, which restores its position.
//!
//! ```text
//!   start, raise, ... --+                                             +-- turn ----> a worker of the app
//!                       v                                             |
//!   store: inbox --> Runner (one task per instance that has work) <---+-- response
//!     ^                 |                                             '-- activities --> workers
//!     |                 v
//!     '--- one commit per turn: history, record, timers, messages to other instances
//! ```
//!
//! | file | what |
//! |---|---|
//! | `access.rs` | what other apps may do |
//! | `options.rs` | the settings of `Workflow` and `Saga` documents |
//! | `tables/` | the stored tables and records |
//! | `turn/` | the result of a turn: pure |
//! | `runner/` | the task that drives one instance |
//! | `runner/activities.rs` | why an activity starts once |
//! | `admission.rs`, `limits.rs` | when a turn or activity may start; the queues of instances that wait for that |
//! | `flow/` | limits, fairness and priorities by a key from the input |
//! | `workers.rs`, `activity.rs` | the connected workers, and their work in flight |
//! | `refusal.rs`, `replay_check.rs` | whether a worker has the right code for an instance: pure |
//! | `check/` | the same for all open instances, before a deploy |
//! | `ownership.rs`, `offers.rs` | which instances this process drives, and what wakes them |
//! | `search/` | filters, the search index, causes of failures, derived tags |
//! | `batch/` | one action on many instances, as a paced job in the store |
//! | `family.rs`, `namespace.rs` | which instances are children; which apps an id reaches |
//! | `operations.rs`, `purge.rs`, `rerun.rs`, `read.rs`, `waits.rs`, `listing.rs`, `stuck.rs` | client operations |
//! | `signal.rs` | signal-with-start, and ids that are never reused |
//! | `repair/` | retrying a failed instance in place; pausing instead of failing |
//! | `extension/`, `announcements.rs` | kinds of workflows whose worker is another block; events for the start and end of instances |
//! | `vault/` | encryption at rest; the archive of finished histories |
//! | `api/`, `command/` | the routes and gRPC services; the command `workflow` |
//!
//! **One owner per instance.** The instances of an app are spread over [slots](outrigger_work::Slots), which the
//! processes with workers of the app share. Each commit is conditional on the instance's record being unchanged since it
//! was read, and an owner's commit on its fence.
//!
//! **Guarantees.** A turn takes effect once. An activity starts once, and again only if its worker or its process has
//! failed; it keeps its execution id, which lets it detect a repetition. No effect of a turn (activities, messages,
//! completion) is visible before the turn is on disk. Code that does not get through the stored history cannot end an instance.
#![forbid(unsafe_code)]

mod access;
mod activity;
mod admission;
mod announcements;
pub mod api;
mod batch;
mod block;
pub mod check;
mod command;
mod deprecated;
mod error;
mod extension;
mod failing_runs;
mod family;
mod flow;
mod history;
mod hub;
mod limits;
mod listing;
mod metrics;
mod namespace;
mod offers;
mod operations;
mod options;
mod ownership;
mod purge;
mod read;
mod refusal;
mod repair;
mod replay_check;
mod rerun;
pub mod restored;
mod row_owners;
mod runner;
mod search;
mod signal;
mod stuck;
mod tables;
#[cfg(test)]
mod tests;
mod time;
mod turn;
mod vault;
mod waits;
mod wire;
mod withheld;
mod work_stream;
mod workers;

pub use access::Action;
pub use announcements::{ANNOUNCEMENTS, Announcement, Destination};
pub use block::WorkflowBlock;
pub use error::WorkflowError;
pub use extension::{COMMAND_PREFIX, Extension, REPEATED};
pub use hub::{Observer, Retention, Workflows};
pub use limits::{Limit, Limits};
pub use listing::Order;
pub use operations::Start;
pub use purge::Purge;
pub use read::{Found, Until};
pub use repair::{OperatorWait, Repair, Retried, Retry, RetryCommand, RetryError, RetryRule};
pub use rerun::Rerun;
pub use search::{Count, Filter, Matches, Summary};
pub use stuck::{Obstacle, Stuck};
pub use tables::{Claim, Instance, Offer, PendingTimer, Replacement};
pub use time::{micros, timestamp};
pub use waits::{Awaited, Wait};
pub use wire::{TurnRequest, Work, WorkItem};
pub use work_stream::WorkStream;
pub use workers::WORKER_CONCURRENCY;
