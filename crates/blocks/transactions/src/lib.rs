//! # Transactions: two-phase commit over apps and databases
//!
//! ```text
//!   store the transaction --> prepare each participant --> store the decision --> tell each one --> store that all know
//! ```
//!
//! The decision is the one commit that changes a record from undecided, so there is only ever one. The process that drives a
//! transaction renews a timer. If that comes due, any process of the app takes over: it aborts what is undecided, and tells the
//! participants that are in doubt. What has no record is presumed to be aborted.
//!
//! | file | what |
//! |---|---|
//! | `coordinator.rs`, `error.rs` | both phases; why a participant is not reached |
//! | `recovery.rs` | transactions that nobody drives, and prepared ones that have no record |
//! | `restored.rs` | those that wait for an operator after a restore |
//! | `api/`, `command.rs` | the real participants, the routes and problems; the command `transaction` |
#![forbid(unsafe_code)]

pub mod api;
mod block;
mod command;
mod coordinator;
mod error;
mod recovery;
mod restored;
mod tables;

pub use block::TransactionsBlock;
pub use coordinator::{Branch, Coordinator, No, Participants, Proposal, RunError};
pub use error::ParticipantError;
pub use tables::{Decision, Party, Transaction};
