//! # Jobs: a durable scheduler that calls an app at set times
//!
//! ```text
//!   add, delete --> JOBS, DUE                         one process of the app at a time:
//!                     '--- due jobs ---------------->  Runner --> Handler (the app)
//!                          the next run <------------- one commit, after the call
//! ```
//!
//! | file | what |
//! |---|---|
//! | `tables.rs` | the stored tables and records |
//! | `operations.rs` | [`Jobs`]: adding, reading and removing jobs |
//! | `runner.rs` | [`Jobs::run`]: leader election and the scheduler loop |
//!
//! **Guarantees.** The app is called at least once for a due job, by only one of its processes; after a crash during
//! the call it is called again. Runs that were missed while no process of the app was running are caught up on
//! according to the job's [`Missed`] policy.
#![forbid(unsafe_code)]

mod operations;
mod runner;
mod tables;
#[cfg(test)]
mod tests;

pub use operations::{JobError, JobPage, Jobs, NewJob};
pub use runner::{CallFailure, Handler};
pub use tables::{FailurePolicy, Job, Missed};
