//! Why an instance is not retried.

use crate::error::WorkflowError;
use outrigger_keyspace::StoreFault;

/// Why an instance is not retried. Nothing has changed, unless the store's fault is uncertain.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum RetryError {
    /// The instance needs no repair. Holds its status.
    #[error("it is {}, and neither failed nor paused by an error", .0.to_lowercase())]
    NotFailed(&'static str),
    /// The failure is not the one that the request was made for.
    #[error("it has been retried or has failed since the request was made")]
    Outdated,
    /// The code has reacted to the failure, perhaps by undoing earlier steps.
    #[error(
        "after {failed} had failed, its code went on with {next}, which may have undone earlier steps: \
         read its history, and choose with --from the first step that must run again"
    )]
    Handled {
        /// The step that has failed.
        failed: String,
        /// The first step after that.
        next: String,
    },
    /// The parent no longer waits for the instance.
    #[error("its parent {0:?} has gone on without it: add --alone to retry it all the same")]
    ParentMovedOn(String),
    /// It is not known how far these steps have come.
    #[error(
        "the progress of {0} is no longer stored: choose such a step with --from to start them anew, and add --result if it is done"
    )]
    OutcomeUnknown(String),
    /// This step would be replaced or discarded, but has not ended.
    #[error("{0} still runs: wait for its end")]
    StillRunning(String),
    /// The history has no step with this number.
    #[error("it has no activity, timer or child workflow with the number {0}")]
    NoStep(u32),
    /// A result is given, but not for exactly one activity or child workflow.
    #[error("choose with --from the activity or child workflow that gets the result")]
    ResultWithoutStep,
    /// The instance is as a backup had it.
    #[error(
        "it was restored from a backup, and may have been retried after that was taken: \
         find out, and add --after-restore if it was not"
    )]
    Restored,
    /// The app has decided against this step, and the request spares such steps.
    #[error("{0} was refused for good: to repeat it, name the instance by its id, cause or error")]
    Declined(String),
    /// More than this many instances would have to be retried together.
    #[error("more than {0} instances have failed with it: first retry its children with --alone")]
    TooMany(usize),
    /// A parent or child that must be retried with the instance cannot be.
    #[error("{id:?} must be retried with it, but {why}")]
    Relative {
        /// The id of that parent or child.
        id: String,
        /// Why it cannot be retried.
        why: Box<RetryError>,
    },
    /// The instance has no history, or its extension has this reason.
    #[error("{0}")]
    Refused(&'static str),
    /// The instances have changed each time before the retry could be stored.
    #[error("it or its parent keeps changing: try again")]
    Busy,
    /// There is no such instance, access is denied, or the store has failed.
    #[error(transparent)]
    Workflow(#[from] WorkflowError),
}

impl RetryError {
    /// Whether the instance needs no retry, or has had it.
    #[must_use]
    pub fn is_needless(&self) -> bool {
        matches!(self, Self::NotFailed(_) | Self::Outdated)
    }

    /// The error as that of the relative `id`.
    pub(super) fn of_relative(self, id: &str) -> Self {
        match self {
            Self::Workflow(_) => self,
            why => Self::Relative { id: id.to_owned(), why: Box::new(why) },
        }
    }
}

impl From<StoreFault> for RetryError {
    fn from(fault: StoreFault) -> Self {
        Self::Workflow(fault.into())
    }
}
