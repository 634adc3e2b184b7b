//! A look into a database without holding it. It creates no tables, and does not disturb the holder.

use crate::{
    Connect,
    connection::{self, message_of},
    schema::{self, Parameter},
};
use bytes::Bytes;
use outrigger_kernel::World;
use outrigger_keyspace::KeyRange;
use tokio_postgres::{Error, types::Type};

const FIRST_ENTRY: &str = "SELECT key, value FROM outrigger_entry
WHERE key >= $1 AND ($2 IS NULL OR key < $2) ORDER BY key LIMIT 1";

/// The codes of a login that is refused, of a database that does not exist, and of a missing privilege.
const REFUSALS: [&str; 3] = ["28", "3D000", "42501"];

/// Why a database cannot be looked into.
#[derive(Debug, thiserror::Error)]
pub enum PeekError {
    /// The server works, and says that the address or the login is wrong.
    #[error("{0}")]
    Refused(String),
    /// The server is down, or has another fault.
    #[error("{0}")]
    Unavailable(String),
}

impl From<Error> for PeekError {
    fn from(error: Error) -> Self {
        let code = error.code().map_or("", |state| state.code());
        if REFUSALS.iter().any(|refusal| code.starts_with(refusal)) {
            Self::Refused(message_of(&error))
        } else {
            Self::Unavailable(message_of(&error))
        }
    }
}

/// The key and value of the first entry of each of `ranges` that has one, as of one moment. A database without a store has none.
/// It does not see keys that are too long for the index, and may see expired ones.
///
/// # Errors
/// When the database cannot be read.
pub async fn peek(
    connect: &Connect,
    world: &dyn World,
    ranges: &[KeyRange],
) -> Result<Vec<(Bytes, Bytes)>, PeekError> {
    let client = connection::open(connect, world).await?;
    if !schema::has_table(&client, "outrigger_entry").await? {
        return Ok(Vec::new());
    }

    client.batch_execute("BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY").await?;
    let mut entries = Vec::new();
    for range in ranges {
        let start = &range.start[..];
        let end = range.end.as_deref();
        let values: [Parameter<'_>; 2] = [(&start, Type::BYTEA), (&end, Type::BYTEA)];
        if let Some(row) = client.query_typed_opt(FIRST_ENTRY, &values).await? {
            entries.push((Bytes::copy_from_slice(row.get(0)), Bytes::copy_from_slice(row.get(1))));
        }
    }
    client.batch_execute("COMMIT").await?;
    Ok(entries)
}
