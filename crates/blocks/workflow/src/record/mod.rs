//! The record of an instance: all that a turn is computed from, apart from the events. Pure.
//!
//! | file | what |
//! |---|---|
//! | `instance.rs` | the record |
//! | `standing.rs`, `summary.rs`, `repair.rs`, `at_rest.rs` | its parts for flow control, searches, retries, and encryption and the archive |
//! | `status.rs` | what it says about the instance |
//! | `restore.rs` | the tags that a restore gives it |

mod at_rest;
mod instance;
mod repair;
mod restore;
mod standing;
mod status;
mod summary;

pub(crate) use at_rest::{Archived, Sealed};
pub use instance::{Claim, Destination, Instance, Offer, PendingTimer, Replacement};
pub(crate) use instance::{FailingActivity, PURGE_TIMER, START_TIMER, TURN};
pub use repair::Repair;
pub(crate) use restore::{FAILED_IN_BACKUP, STOPPED_AT, WAS_RUNNING};
pub(crate) use standing::{Lane, Stage, Standing};
pub(crate) use status::listed;
pub use summary::Summary;
pub(crate) use summary::{Diagnosis, WaitKind, Waiting, name_hash};
