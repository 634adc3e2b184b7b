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
//! Each row builds on the rows above it, and knows none below.
//!
//! | files | what |
//! |---|---|
//! | `error.rs`, `names.rs`, `time.rs`, `events.rs`, `findings.rs`, `sync.rs`, `transaction.rs`, `metrics.rs` | what all the others use |
//! | `record/`, `index/` | the record of an instance; what an instance can be found by: pure |
//! | `functions/` | the protocol of durable functions, the workflows of Outrigger's own libraries: pure |
//! | `retry.rs`, `extension.rs` | a request to retry; kinds of workflows whose worker is another block |
//! | `tables/`, `row_owners.rs` | what is stored under which key |
//! | `partitions/` | the view of the store that spreads an app's instances over several stores |
//! | `vault/` | the view of the store that encrypts values and fetches archived histories |
//! | `read.rs`, `history/`, `family.rs`, `withheld.rs` | reading a record, a history, the children; requests that a restore holds back |
//! | `flow/` | limits, fairness and priorities by a key from the input |
//! | `turn/` | the result of a turn, and whether its worker had the right code: pure |
//! | `workers/` | the connected workers; when a turn or an activity may start |
//! | `hub/`, `descendants.rs` | the state that the tasks of an engine share, with the access policy; visiting a family |
//! | `runner/` | the task that drives one instance; `runner/activities.rs` says why an activity starts once |
//! | `workflows.rs`, `stores.rs` | [`Workflows`], the handle of an engine; adding and draining its stores |
//! | `client/` | start, raise, terminate, read, list, purge, rerun; updates, queries and the requests of steps |
//! | `search/`, `repair/`, `check/`, `storage/` | searches; retries in place; the check before a deploy; archiving and changing keys |
//! | `obstacles.rs` | what an app cannot use with several stores |
//! | `owner/` | which instances this process drives, and what wakes them |
//! | `batch/` | one action on many instances, as a paced job in the store |
//! | `deprecated.rs`, `restored.rs` | released names; instances after a restore |
//! | `api/`, `command/`, `block.rs` | the routes and gRPC services; the command `workflow`; the block |
//!
//! **One owner per instance.** The instances of an app are spread over [slots](outrigger_work::Slots), which the
//! processes with workers of the app share. Each commit is conditional on the instance's record being unchanged since it
//! was read, and an owner's commit on its fence.
//!
//! **Guarantees.** A turn takes effect once. An activity starts once, and again only if its worker or its process has
//! failed; it keeps its execution id, which lets it detect a repetition. No effect of a turn (activities, messages,
//! completion) is visible before the turn is on disk. Code that does not get through the stored history cannot end an instance.
#![forbid(unsafe_code)]

pub mod api;
mod batch;
mod block;
pub mod check;
mod client;
mod command;
mod deprecated;
mod descendants;
mod error;
mod events;
mod extension;
mod family;
mod findings;
mod flow;
pub mod functions;
mod history;
mod hub;
mod index;
mod metrics;
mod names;
mod obstacles;
mod owner;
mod partitions;
mod read;
mod record;
mod repair;
pub mod restored;
mod retry;
mod row_owners;
mod runner;
mod search;
mod storage;
mod stores;
mod sync;
mod tables;
#[cfg(test)]
mod tests;
mod time;
mod transaction;
mod turn;
mod vault;
mod withheld;
mod workers;
mod workflows;

pub use block::WorkflowBlock;
pub use client::{
    Awaited, Found, Obstacle, Order, Purge, PurgeMode, Rerun, Start, Stuck, Until, Wait,
};
pub use error::WorkflowError;
pub use extension::{COMMAND_PREFIX, Extension, OperatorWait, REPEATED, RetryCommand, RetryRule};
pub use findings::Findings;
pub use hub::{Action, Observer, Retention, Reuse};
pub use index::Filter;
pub use names::EngineName;
pub use partitions::{
    ChangeError, STORE_HOLDERS, StoreAccess, StoreState, StoresStatus, TransferStatus, WrongStore,
    added_stores, check_store, identifying_ranges, name_of_store,
};
pub use record::{Claim, Destination, Instance, Offer, PendingTimer, Repair, Replacement, Summary};
pub use retry::{Retried, Retry, RetryError};
pub use search::{Count, Matches};
pub use tables::{ANNOUNCEMENTS, Announcement};
pub use time::{micros, timestamp};
pub use vault::{StoreAddress, store_addresses};
pub use workers::{Limit, Limits, TurnRequest, WORKER_CONCURRENCY, Work, WorkItem, WorkStream};
pub use workflows::Workflows;
