//! Errors of workflow operations.

use outrigger_keyspace::StoreFault;

/// The longest id of an instance, in bytes.
pub(crate) const ID_BYTES_MAX: usize = 1_024;

/// Why something could not be done with a workflow. Unless the store's fault [`is_uncertain`](StoreFault::is_uncertain),
/// nothing changed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum WorkflowError {
    /// An id that no instance can have.
    #[error("the id of an instance has 1 to {ID_BYTES_MAX} bytes, not {0}")]
    Id(usize),
    /// A workflow without a name.
    #[error("the request names no workflow")]
    Unnamed,
    /// The id is taken.
    #[error("orchestration instance already exists: {0:?}")]
    Exists(String),
    /// There is no such instance.
    #[error("no such instance exists: {0:?}")]
    NotFound(String),
    /// What is asked needs an instance that has ended.
    #[error("orchestration has not yet completed: {0:?}")]
    NotEnded(String),
    /// No event of the instance's history can be gone on from under that number.
    #[error(
        "{instance:?} has no event {event} to go on from: name an activity, a timer or another workflow that it started"
    )]
    NoEvent {
        /// The instance.
        instance: String,
        /// The event's number.
        event: u32,
    },
    /// The store did not do it.
    #[error(transparent)]
    Store(StoreFault),
}

impl<T: Into<StoreFault>> From<T> for WorkflowError {
    fn from(fault: T) -> Self {
        Self::Store(fault.into())
    }
}
