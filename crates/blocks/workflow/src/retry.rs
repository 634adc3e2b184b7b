//! A request to retry an instance, and its outcomes. [`repair`](crate::repair) carries it out, or the rule of an extension.

use crate::error::WorkflowError;
use outrigger_keyspace::StoreFault;

/// A request to retry an instance. The default retries the steps that have failed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Retry {
    /// Who asks for it, for the history.
    pub by: String,
    /// The event number of the step to go on from. The steps that began after its end are discarded.
    pub from: Option<u32>,
    /// The result that the step gets instead of running again, as JSON.
    pub result: Option<String>,
    /// Whether the instance's parent is left as it is.
    pub is_alone: bool,
    /// Only if the instance had failed by this time, in microseconds since 1970, and has not been retried since. A request with a
    /// fixed time can be repeated safely: it takes effect once.
    pub if_failed_by_us: Option<u64>,
    /// Allows the retry of an instance that was already failed in the backup that the store was restored from. Such an instance may
    /// have been retried after the backup, so its steps can run twice.
    pub is_after_restore: bool,
    /// Whether the retry is refused if it would repeat a step that the app has decided against, as for a declined card.
    pub spares_refusals: bool,
}

/// What a retry has done.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Retried {
    /// The steps of the instance that run again or have been given their result. Without any, only its code runs again.
    pub steps: Vec<String>,
    /// The ids of the parents and children that go on with it.
    pub relatives: Vec<String>,
    /// How many events for these instances were not kept, because there were too many.
    pub dropped_events: u32,
}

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
    pub(crate) fn of_relative(self, id: &str) -> Self {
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
