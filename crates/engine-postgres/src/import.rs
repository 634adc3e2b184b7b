//! Copying another engine's data into an empty database, which is how a backup is restored.

use crate::{
    Connect, OpenError,
    batch::Rows,
    connection, holder,
    schema::{self, Parameter, ms, signed},
    session::Session,
};
use outrigger_kernel::World;
use outrigger_keyspace::{Direction, KeyRange, KeySpace, Level, ReadError};
use tokio_postgres::{Client, Error, types::Type};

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

/// The mark of a database that is about to be filled by [`import`], which removes the mark. No runtime claims a marked database,
/// since it would be healthy, and empty. If this is dropped, the mark stays.
#[derive(Debug)]
pub struct ImportMark {
    /// Whether an interrupted import had left the mark.
    was_marked: bool,
}

impl ImportMark {
    /// Marks an empty database.
    ///
    /// # Errors
    /// See [`ImportError`].
    pub async fn set(connect: &Connect, world: &dyn World) -> Result<Self, ImportError> {
        let client = connection::open(connect, world).await?;
        let (holder, _) = holder::prepare(&client).await?;
        check_free(&client).await?;
        if !replace_holder(&client, &holder, schema::RESTORING).await? {
            return Err(ImportError::Occupied);
        }
        Ok(Self { was_marked: holder == schema::RESTORING })
    }

    /// Leaves the database as it was found, after a failure that the caller reports.
    ///
    /// # Errors
    /// If the database cannot be used. The mark stays then.
    pub async fn abandon(self, connect: &Connect, world: &dyn World) -> Result<(), ImportError> {
        if !self.was_marked {
            let client = connection::open(connect, world).await?;
            replace_holder(&client, schema::RESTORING, "").await?;
        }
        Ok(())
    }
}

/// Returns whether the database was unclaimed, and its last holder was `old`.
async fn replace_holder(client: &Client, old: &str, new: &str) -> Result<bool, Error> {
    let names: [Parameter<'_>; 2] = [(&old, Type::TEXT), (&new, Type::TEXT)];
    Ok(client.execute_typed(schema::REPLACE_HOLDER, &names).await? == 1)
}

async fn check_free(client: &Client) -> Result<(), ImportError> {
    let is_free: bool = client.query_typed_one(schema::IS_FREE, &[]).await?.get(0);
    if is_free { Ok(()) } else { Err(ImportError::Occupied) }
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
    let client = Session::unprepared(connection::open(connect, world).await?);
    holder::prepare(&client).await?;
    // Checked before locking too: the lock would stall a runtime that uses the database. A runtime that starts
    // meanwhile waits for the lock.
    check_free(&client).await?;
    client.batch_execute(schema::BEGIN_DURABLE).await?;
    client.batch_execute("LOCK TABLE outrigger_head").await?;
    check_free(&client).await?;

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

    let revision = signed(snapshot.revision());
    let time = ms(source.now());
    let head: [Parameter<'_>; 2] = [(&revision, Type::INT8), (&time, Type::INT8)];
    client.execute_typed(schema::IMPORTED, &head).await?;
    Ok(client.batch_execute("COMMIT").await?)
}
