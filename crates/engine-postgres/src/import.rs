//! Copying another engine's data into an empty database, which is how a backup is restored.

use crate::{
    Connect, OpenError,
    batch::Rows,
    connection, holder,
    schema::{self, Parameter, ms, signed},
};
use outrigger_kernel::World;
use outrigger_keyspace::{Direction, KeyRange, KeySpace, Level, ReadError};
use tokio_postgres::{Error, types::Type};

/// Why nothing was imported.
#[derive(Debug, thiserror::Error)]
pub enum ImportError {
    /// The database is not empty.
    #[error("it has data already, or a runtime uses it")]
    Occupied,
    /// The source cannot be read.
    #[error(transparent)]
    Source(#[from] ReadError),
    /// The database cannot be used.
    #[error(transparent)]
    Database(#[from] OpenError),
}

impl From<Error> for ImportError {
    fn from(error: Error) -> Self {
        Self::Database(error.into())
    }
}

/// Copies all entries of `source`, with their revisions and expiries, in one transaction.
///
/// # Errors
/// See [`ImportError`].
pub async fn import(
    connect: &Connect,
    source: &dyn KeySpace,
    world: &dyn World,
) -> Result<(), ImportError> {
    let client = connection::open(connect, world).await?;
    holder::prepare(&client).await?;
    let free = async || match client.query_typed_one(schema::IS_FREE, &[]).await?.get(0) {
        true => Ok(()),
        false => Err(ImportError::Occupied),
    };
    // Checked before locking too: the lock would stall a runtime that uses the database. A runtime that starts
    // meanwhile waits for the lock.
    free().await?;
    client.batch_execute("BEGIN; LOCK TABLE outrigger_head").await?;
    free().await?;
    let snapshot = source.snapshot(Level::Linearizable).await?;
    let mut rest = KeyRange::all();
    loop {
        let page = snapshot.scan(&rest, usize::MAX, Direction::Forward).await?;
        let Some(last) = page.entries.last() else { break };
        rest = rest.after(&last.key);
        let rows = page.entries.iter().map(|entry| (&entry.key, Some(&entry.value)));
        for table in Rows::by_table(rows) {
            for step in table.steps(&client) {
                step.await?;
            }
        }
    }
    let (revision, time) = (signed(snapshot.revision()), ms(source.now()));
    let head: [Parameter<'_>; 2] = [(&revision, Type::INT8), (&time, Type::INT8)];
    client.execute_typed(schema::IMPORTED, &head).await?;
    Ok(client.batch_execute("COMMIT").await?)
}
