//! [`Session`]: a connection of the holder, which has the most frequent statements prepared unless it goes through a pooler.
//!
//! Parsing and planning such a statement costs the server several times as much as running it.

use crate::schema::{FREQUENT, Parameter, TypedSql};
use futures_util::future::join_all;
use std::{ops::Deref, ptr};
use tokio_postgres::{Client, Error, Row, Statement, types::ToSql};

/// Preparing a statement takes the locks that running it would. A reader must not wait long for those of a write, as during `CREATE INDEX`.
const BEGIN_IMPATIENT: &str = "BEGIN; SET LOCAL lock_timeout = '100ms'";

pub(crate) struct Session {
    client: Client,
    prepared: Vec<(&'static TypedSql, Statement)>,
}

impl Session {
    /// A session that prepares nothing.
    pub(crate) fn unprepared(client: Client) -> Self {
        Self { client, prepared: Vec::new() }
    }

    /// Prepares what it can. The other statements are sent as text each time.
    pub(crate) async fn prepare(client: Client) -> Result<Self, Error> {
        if !outrigger_pooler::is_direct(&client).await? {
            return Ok(Self::unprepared(client));
        }

        let (begun, statements, ended) = futures_util::join!(
            client.batch_execute(BEGIN_IMPATIENT),
            join_all(FREQUENT.map(|sql| client.prepare_typed(sql.text, sql.types))),
            client.batch_execute("COMMIT"),
        );
        begun.and(ended)?;
        let prepared = FREQUENT.into_iter().zip(statements);
        let prepared = prepared.filter_map(|(sql, statement)| Some((sql, statement.ok()?)));
        Ok(Self { client, prepared: prepared.collect() })
    }

    /// Runs a statement. It is sent at the first poll, so several can be pipelined.
    pub(crate) async fn run(
        &self,
        sql: &'static TypedSql,
        values: &[&(dyn ToSql + Sync)],
    ) -> Result<Vec<Row>, Error> {
        if let Some((_, statement)) = self.prepared.iter().find(|(known, _)| ptr::eq(*known, sql)) {
            return self.client.query(statement, values).await;
        }
        let typed = values.iter().copied().zip(sql.types.iter().cloned());
        let typed: Vec<Parameter<'_>> = typed.collect();
        self.client.query_typed(sql.text, &typed).await
    }
}

impl Deref for Session {
    type Target = Client;

    fn deref(&self) -> &Client {
        &self.client
    }
}
