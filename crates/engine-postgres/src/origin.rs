//! Recognizing a restored dump, which may lack commits although its timeline is the same.
//!
//! The table `outrigger_origin` names the server, the database and the head table that the last holder used. A dump copies that
//! row, but restoring it creates another table. A store also works without the row: its server may not have these ids, or its user
//! may not be allowed to create a table.

use crate::{
    connection::{is_transient, message_of},
    schema,
};
use tokio_postgres::{Client, Error};

const TABLE: &str = "outrigger_origin";
const CREATE: &str =
    "CREATE TABLE IF NOT EXISTS outrigger_origin (id int PRIMARY KEY, origin text NOT NULL)";
/// The table's oid is not enough: new servers give out the same oids, and a database keeps those of its template.
const CURRENT: &str = "concat_ws('/', (SELECT system_identifier FROM pg_control_system()),
  (SELECT oid FROM pg_database WHERE datname = current_database()), 'outrigger_head'::regclass::oid)";

/// Whether the tables are a copy of those that the last holder used.
pub(crate) async fn is_copy(client: &Client) -> Result<bool, Error> {
    if !schema::has_table(client, TABLE).await? {
        return Ok(false);
    }
    let differs = format!("SELECT FROM {TABLE} WHERE origin <> {CURRENT}");
    match client.query_typed_opt(&differs, &[]).await {
        Ok(row) => Ok(row.is_some()),
        Err(error) => tolerate(error).map(|()| false),
    }
}

/// Records these tables as the original. Call it after revisions were skipped, so that a crash in between only skips them again.
pub(crate) async fn record(client: &Client) -> Result<(), Error> {
    let write = async {
        if !schema::has_table(client, TABLE).await? {
            client.batch_execute(CREATE).await?;
        }
        let upsert = format!(
            "INSERT INTO {TABLE} VALUES (1, {CURRENT}) ON CONFLICT (id) DO UPDATE SET origin = excluded.origin"
        );
        client.batch_execute(&upsert).await
    };
    write.await.or_else(tolerate)
}

fn tolerate(error: Error) -> Result<(), Error> {
    if is_transient(&error) {
        return Err(error);
    }
    tracing::warn!(
        error = message_of(&error),
        "the table {TABLE} cannot be used, so a restored dump may not be recognized"
    );
    Ok(())
}
