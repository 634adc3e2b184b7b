//! Why the database cannot be opened, and why the engine gives no response.

use crate::connection::message_of;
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
