//! Connecting, and telling transient errors from permanent ones.

use crate::Connect;
use outrigger_kernel::World;
use std::time::Duration;
use tokio_postgres::{Client, Error, error::Severity};

/// How long an operation is retried while the server is unavailable.
pub(crate) const RETRY_TIMEOUT: Duration = Duration::from_secs(30);
/// The pause between two attempts.
pub(crate) const RETRY_DELAY: Duration = Duration::from_millis(100);

/// Opens a connection and spawns the task that drives it.
pub(crate) async fn open(connect: &Connect, world: &dyn World) -> Result<Client, Error> {
    let (client, driver) = connect().await?;
    drop(world.spawn("PostgreSQL connection", driver));
    Ok(client)
}

/// The message of the server or of the connection.
pub(crate) fn message_of(error: &Error) -> String {
    match (error.as_db_error(), std::error::Error::source(error)) {
        (Some(db_error), _) => db_error.message().to_owned(),
        (None, Some(source)) => format!("{error}: {source}"),
        (None, None) => error.to_string(),
    }
}

/// Whether another attempt on a new connection may succeed. Otherwise the server has rolled the transaction back.
pub(crate) fn is_transient(error: &Error) -> bool {
    let Some(db_error) = error.as_db_error() else { return true };
    // Connection exceptions (all errors of PgBouncer), serialization failures, shutdown, too many connections, a read-only
    // server, a lock timeout, a prepared statement that a proxy has lost, and the failed check in `schema::ADVANCE_HEAD`.
    let codes = ["08", "40", "57P", "53300", "25006", "55P03", "26000", "22012"];
    matches!(db_error.parsed_severity(), Some(Severity::Fatal | Severity::Panic))
        || codes.iter().any(|code| db_error.code().code().starts_with(code))
}
