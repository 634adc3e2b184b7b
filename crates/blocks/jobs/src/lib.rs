//! # Jobs: a durable scheduler that calls an app at set times
//!
//! ```text
//!   add --> waiting --due: the slot's owner stores a claim--> running --> Handler (the app)
//!              ^                                                 |
//!              '-- the next run or a retry: one commit, if the claim still stands
//! ```
//!
//! | file | what |
//! |---|---|
//! | `tables.rs` | the stored tables and records |
//! | `store.rs` | [`Jobs`], and the writes of one job |
//! | `operations.rs` | adding, reading and removing jobs |
//! | `progress.rs` | what becomes of a job when it is due, and after a call: pure |
//! | `timetable/` | which times of a schedule are run, also for the schedules of workflows: pure |
//! | `steering.rs`, `orders.rs` | what pauses, requested runs and backfills make of a job: pure; and storing that |
//! | `restored.rs` | what a restore takes back of that |
//! | `claims.rs` | the commits that claim jobs and end claims |
//! | `runner.rs` | [`Jobs::run`]: owning the jobs while the app is there, and calling it |
//!
//! **Guarantees.** Without a failure the app is called once for each time of a job, however long the call takes and
//! whichever processes come and go. After a crash during the call it is called again. A job whose app is unreachable waits, and
//! catches up according to its [`Missed`] policy. Deleting or replacing a job removes its claim, so a call that waits
//! for the app is not made, and one in flight changes nothing afterwards.
#![forbid(unsafe_code)]

pub mod api;
mod block;
mod claims;
mod command;
mod metrics;
mod operations;
mod orders;
mod progress;
mod repair;
mod restored;
mod runner;
mod steering;
mod store;
mod tables;
#[cfg(test)]
mod tests;
pub mod timetable;

pub use block::JobsBlock;
pub use command::BackfillArgs;
pub use operations::{JobError, JobPage, NewJob};
pub use progress::CallFailure;
pub use runner::{Confirm, Handler};
pub use store::Jobs;
pub use tables::{Claim, FailurePolicy, Job, LastCall, Missed, Run, WrittenTimes};
pub use timetable::MISSED_AFTER_MS;
