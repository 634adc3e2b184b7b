//! Why a request about a batch has failed.

use super::tables::Verb;
use crate::error::WorkflowError;
use outrigger_keyspace::StoreFault;

/// How many batches of one app may run at a time.
pub(super) const RUNNING_MAX: usize = 16;

/// Why a request about a batch has failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum BatchError {
    #[error("no instance that matches the filter is in a state to {}, so nothing was changed", .0.name())]
    NoMatch(Verb),
    #[error("the app has {RUNNING_MAX} running batches already")]
    TooMany,
    #[error("{0}, so nothing was changed")]
    Untagged(String),
    #[error("there is no batch {0:?}")]
    NotFound(String),
    #[error(transparent)]
    Workflow(#[from] WorkflowError),
}

impl From<StoreFault> for BatchError {
    fn from(fault: StoreFault) -> Self {
        Self::Workflow(fault.into())
    }
}
