//! The errors with which a sharded store refuses a request or a change.

use crate::codes;
use outrigger_keyspace::StoreFault;
use outrigger_state::{ApplyError, GetError, Refusal};

pub(crate) fn unusable(why: String) -> GetError {
    GetError::Refused(Refusal(&codes::UNUSABLE, why))
}

/// The error of a request that needed a write of the store's own.
pub(crate) fn unwritten(error: ApplyError) -> GetError {
    match error {
        ApplyError::Store(fault) if !fault.is_uncertain() => fault.into(),
        other => StoreFault::Unavailable(other.to_string()).into(),
    }
}

pub(crate) fn refused(why: impl Into<String>) -> GetError {
    GetError::Refused(Refusal(&codes::CHANGE, why.into()))
}

pub(crate) fn busy() -> GetError {
    GetError::Refused(Refusal(&codes::BUSY, "keys are moving for another change".to_owned()))
}
