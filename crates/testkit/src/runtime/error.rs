//! [`RouteError`]: why a test route has failed.

use super::journal;
use outrigger_keyspace::StoreFault;

#[derive(Debug, thiserror::Error)]
pub(super) enum RouteError {
    #[error("{0}")]
    Invalid(String),
    #[error("there is no such test route")]
    NoRoute,
    #[error("the runtime has not settled: {0}")]
    NotSettled(String),
    #[error("more than {} MiB of interactions were recorded; use a new runtime for each test", journal::BYTES_MAX >> 20)]
    JournalFull,
    #[error(transparent)]
    Store(#[from] StoreFault),
    #[error("{0}")]
    Internal(String),
}
