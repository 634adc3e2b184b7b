//! # Jobs: a durable scheduler that calls an app at set times
//!
//! ```text
//!   add, delete --> JOBS, DUE                         one process of the app at a time:
//!                     '--- what is due ------------->  Runner --> Handler (the app)
//!                          what comes next <---------- one commit, once the app has had its call
//! ```
//!
//! | file | what |
//! |---|---|
//! | `tables.rs` | the layout |
//! | `operations.rs` | [`Jobs`]: adding, reading and removing jobs |
//! | `runner.rs` | [`Jobs::run`]: leader election and the scheduler loop |
//!
//! **Guarantees.** A job whose time has come is called at least once, by one process, however many the app has; after a crash
//! during the call it is called again. What would have happened while no process of the app was there is made up for as the job
//! says ([`Missed`]).
#![forbid(unsafe_code)]

mod operations;
mod runner;
mod tables;
#[cfg(test)]
mod tests;

pub use operations::{JobError, Jobs, NewJob};
pub use runner::{CallFailure, Handler};
pub use tables::{FailurePolicy, Job, Missed};
