//! Whether another runtime is ready to hold the database. The table `outrigger_standby` has the time at which one last said so.

use crate::{Connect, OpenError, connection, schema};
use outrigger_kernel::World;
use std::time::Duration;
use tokio_postgres::types::Type;

/// How often a standby announces itself. `IS_RECENT` lets it miss one turn.
pub const STANDBY_INTERVAL: Duration = Duration::from_secs(5);

const CREATE: &str =
    "CREATE TABLE IF NOT EXISTS outrigger_standby (id int PRIMARY KEY, seen timestamptz NOT NULL)";
const ANNOUNCE: &str = "BEGIN; SET LOCAL synchronous_commit = off;
INSERT INTO outrigger_standby VALUES (1, now()) ON CONFLICT (id) DO UPDATE SET seen = excluded.seen; COMMIT";
const IS_RECENT: &str = "SELECT FROM outrigger_standby WHERE seen > now() - interval '12 seconds'";

/// Says that this runtime is ready. Call it at each [`STANDBY_INTERVAL`].
///
/// # Errors
/// When the database cannot be written.
pub async fn announce_standby(connect: &Connect, world: &dyn World) -> Result<(), OpenError> {
    let client = connection::open(connect, world).await?;
    if !schema::has_table(&client, "outrigger_standby").await? {
        client.batch_execute(CREATE).await?;
    }
    Ok(client.batch_execute(ANNOUNCE).await?)
}

/// Whether any runtime is.
///
/// # Errors
/// When the database cannot be read.
pub async fn has_standby(connect: &Connect, world: &dyn World) -> Result<bool, OpenError> {
    let client = connection::open(connect, world).await?;
    Ok(schema::has_table(&client, "outrigger_standby").await?
        && client.query_typed_opt(IS_RECENT, &[]).await?.is_some())
}

/// Reads a short key that never expires, without holding the database.
///
/// # Errors
/// When the database cannot be read.
pub async fn read_as_standby(
    connect: &Connect,
    world: &dyn World,
    key: &[u8],
) -> Result<Option<Vec<u8>>, OpenError> {
    let client = connection::open(connect, world).await?;
    let row = client
        .query_typed_opt("SELECT value FROM outrigger_entry WHERE key = $1", &[(&key, Type::BYTEA)])
        .await?;
    Ok(row.map(|row| row.get(0)))
}
