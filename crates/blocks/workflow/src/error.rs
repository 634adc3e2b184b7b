//! Errors of workflow operations.

use outrigger_keyspace::StoreFault;

/// The maximum length of an instance id, in bytes.
pub(crate) const ID_BYTES_MAX: usize = 1_024;

/// Why a workflow operation failed. Nothing changed, unless the store's fault
/// [`is_uncertain`](StoreFault::is_uncertain).
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum WorkflowError {
    /// The instance id is empty or too long. Holds its length in bytes.
    #[error("the id of an instance has 1 to {ID_BYTES_MAX} bytes, not {0}")]
    Id(usize),
    /// The request has no workflow name.
    #[error("the request names no workflow")]
    Unnamed,
    /// An instance with this id exists already.
    #[error("orchestration instance already exists: {0:?}")]
    Exists(String),
    /// There is no such instance.
    #[error("no such instance exists: {0:?}")]
    NotFound(String),
    /// The operation requires an instance that has ended.
    #[error("orchestration has not yet completed: {0:?}")]
    NotEnded(String),
    /// The history has no event with this number from which a rerun can start.
    #[error(
        "{instance:?} has no event {event} to rerun from: name an activity, a timer or another workflow that it started"
    )]
    NoEvent {
        /// The instance id.
        instance: String,
        /// The event's number.
        event: u32,
    },
    /// A rerun gives a value that its event does not have.
    #[error("event {event} has no {what} that a rerun could replace")]
    NotReplaceable {
        /// The event's number.
        event: u32,
        /// What was given: an input, or the id of a child workflow.
        what: &'static str,
    },
    /// The access policy of the app does not allow the request.
    #[error("access denied by workflow access policy: {0}")]
    Denied(String),
    /// The request names an app of another namespace.
    #[error("{0:?} is an app of another namespace; workflows reach only those of their own")]
    Namespace(String),
    /// The position of a listing is not one that a page has returned.
    #[error("{0:?} is not a position that a list of workflows has returned")]
    Position(String),
    /// The operation does not apply to a saga.
    #[error("a saga cannot be {0}: use `outrigger saga retry`, or start another one")]
    NotForSagas(&'static str),
    /// The store failed.
    #[error(transparent)]
    Store(StoreFault),
}

impl<T: Into<StoreFault>> From<T> for WorkflowError {
    fn from(fault: T) -> Self {
        Self::Store(fault.into())
    }
}
