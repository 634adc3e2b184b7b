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
//! | `tables.rs` | the stored tables and records |
//! | `turn.rs` | the result of a turn: pure |
//! | `runner/` | the task that drives one instance |
//! | `workers.rs` | the connected workers, and their work in flight |
//! | `ownership.rs` | which instances this process drives; timers |
//! | `operations.rs`, `purge.rs`, `rerun.rs`, `read.rs`, `listing.rs`, `stuck.rs` | client operations |
//!
//! **One owner per instance.** The instances of an app are spread over the slots of a
//! [group](outrigger_coordination::Groups), whose members are the processes with workers of the app. Ownership decides
//! which process does the work. Commits prevent duplicates: each is conditional on the instance's record being
//! unchanged since the turn began.
//!
//! **Guarantees.** A turn takes effect once. An activity runs at least once, always with the same execution id, which
//! lets it detect a repetition. No effect of a turn (activities, messages, completion) is visible before the turn is on
//! disk.
#![forbid(unsafe_code)]

mod error;
mod hub;
mod limits;
mod listing;
mod operations;
mod ownership;
mod purge;
mod read;
mod rerun;
mod runner;
mod stuck;
mod tables;
#[cfg(test)]
mod tests;
mod time;
mod turn;
mod wire;
mod workers;

pub use error::WorkflowError;
pub use hub::{Observer, Retention, Workflows};
pub use limits::{Limit, Limits};
pub use operations::Start;
pub use purge::Purge;
pub use read::{Found, Until};
pub use rerun::Rerun;
pub use stuck::{Obstacle, Stuck};
pub use tables::Instance;
pub use time::{micros, timestamp};
pub use wire::{TurnRequest, Work, WorkItem};
pub use workers::{WORKER_CONCURRENCY, WorkStream};
