//! Why the database cannot be opened, why the engine gives no response, and why a read fails.

use crate::connection::{is_transient, message_of};
use outrigger_keyspace::ReadError;
use std::sync::Arc;
use tokio_postgres::Error;

/// Why the database cannot be opened.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// Another runtime holds the database.
    #[error("it is held by {holder}")]
    InUse {
        /// The name of that runtime.
        holder: String,
    },
    /// The tables belong to a newer version.
    #[error("its tables have the layout {layout}, which a newer version made")]
    Newer {
        /// The layout version of the tables.
        layout: i32,
    },
    /// The server is unreachable, or returned an error.
    #[error("{0}")]
    Database(String),
}

impl From<Error> for OpenError {
    fn from(error: Error) -> Self {
        Self::Database(message_of(&error))
    }
}

/// Why a request to the committer has no response.
#[derive(Debug, thiserror::Error)]
pub(crate) enum NoResponse {
    /// The engine has failed permanently, for this reason.
    #[error("{0}")]
    Failed(String),
    #[error("the store in PostgreSQL was closed")]
    Closed,
    #[error("PostgreSQL does not answer")]
    TimedOut,
}

/// Why a read has failed.
#[derive(Clone, Debug, thiserror::Error)]
pub(crate) enum ReadFailure {
    #[error("{}", message_of(.0))]
    Database(Arc<Error>),
    #[error("the snapshot has ended: it was idle for too long, or its connection failed")]
    Ended,
    #[error("the PostgreSQL server lacks commits that were acknowledged")]
    Behind,
    #[error("another runtime holds the database now")]
    Replaced,
    #[error("PostgreSQL does not answer")]
    TimedOut,
}

impl ReadFailure {
    pub(crate) fn is_transient(&self) -> bool {
        match self {
            Self::Database(error) => is_transient(error),
            Self::Ended | Self::Behind => true,
            Self::Replaced | Self::TimedOut => false,
        }
    }
}

impl From<Error> for ReadFailure {
    fn from(error: Error) -> Self {
        Self::Database(Arc::new(error))
    }
}

impl From<ReadFailure> for ReadError {
    fn from(failed: ReadFailure) -> Self {
        Self::Unavailable(failed.to_string())
    }
}
