//! [`GaveUp`]: the error of the policy stack.

use crate::Open;
use std::time::Duration;

/// Why a call ended without an outcome.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum GaveUp {
    /// The breaker did not admit the attempt.
    #[error(transparent)]
    Open(#[from] Open),
    /// The last attempt exceeded the policy's timeout.
    #[error("not done within {after:?} (attempts: {attempts})")]
    TimedOut {
        /// The timeout.
        after: Duration,
        /// How many attempts were made.
        attempts: u32,
    },
    /// The caller's deadline passed, or too little time was left for an attempt.
    #[error("the deadline passed (attempts: {attempts})")]
    DeadlinePassed {
        /// How many attempts were made; with 0, nothing was tried.
        attempts: u32,
    },
    /// A limit rejected the call, or there was no endpoint.
    #[error("not admitted: {reason}")]
    NotAdmitted {
        /// One of the labels of [`crate::reason`].
        reason: &'static str,
        /// The delay before a retry, if known.
        retry_after: Option<Duration>,
    },
}
