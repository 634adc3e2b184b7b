//! A connection of the pool that one task has to itself, and the statements and transactions on it.

use super::{
    cancel,
    connections::Connections,
    fault::PostgresFault,
    statement::{Sql, Values, count, rows},
};
use deadpool_postgres::Object;
use outrigger_kernel::{Deadline, within};
use std::{pin::pin, sync::Arc};
use tokio_postgres::{Error, Row, SimpleQueryMessage, error::SqlState, types::Type};

/// `DISCARD ALL`, but for the prepared statements, some of which are the driver's.
pub(super) const RESET: &str = "CLOSE ALL; SET SESSION AUTHORIZATION DEFAULT; RESET ALL; UNLISTEN *; \
    SELECT pg_catalog.pg_advisory_unlock_all(); DISCARD TEMP; DISCARD SEQUENCES";

/// A connection checked out by one task. If it is dropped with a statement in flight, that is cancelled and the connection
/// closed.
pub(super) struct Lease {
    connections: Arc<Connections>,
    object: Option<Object>,
    due: Deadline,
    busy: bool,
    /// Whether a transaction of [`Lease::begin`] is open.
    open: bool,
    /// Whether the connection may be in a state that no other task expects, so that it is closed when this is dropped.
    pub(super) is_suspect: bool,
    /// Whether a part of the work may be committed before the rest, so that cancelling it need not undo all.
    pub(super) commits_early: bool,
}

impl Lease {
    pub(super) fn new(connections: Arc<Connections>, object: Object, due: Deadline) -> Self {
        Self {
            connections,
            object: Some(object),
            due,
            busy: false,
            open: false,
            is_suspect: false,
            commits_early: false,
        }
    }

    pub(super) fn into_object(mut self) -> Option<Object> {
        self.object.take()
    }

    /// Whether a statement without parameters returns true.
    pub(super) async fn holds(&mut self, text: &str) -> Result<bool, PostgresFault> {
        let answers = self.run(async |object| object.simple_query(text).await).await?;
        Ok(answers.iter().any(
            |answer| matches!(answer, SimpleQueryMessage::Row(row) if row.get(0) == Some("t")),
        ))
    }

    /// The types of a statement's parameters. It is not executed.
    pub(super) async fn describe(&mut self, text: &str) -> Result<Vec<Type>, PostgresFault> {
        let prepares = self.connections.names_statements();
        let describing = self.run(async |object| {
            if prepares {
                return Ok(object.prepare(text).await?.params().to_vec());
            }
            // A proxy keeps one connection to the server for a transaction.
            let transaction = object.transaction().await?;
            let types = transaction.prepare(text).await?.params().to_vec();
            transaction.rollback().await.map(|()| types)
        });
        describing.await.map_err(PostgresFault::for_read)
    }

    pub(super) async fn read(
        &mut self,
        sql: &Sql,
        values: Values<'_>,
    ) -> Result<Vec<Row>, PostgresFault> {
        let prepares = self.connections.names_statements();
        self.run(async |object| rows(prepares, object, &object.statement_cache, sql, values).await)
            .await
    }

    pub(super) async fn write(
        &mut self,
        sql: &Sql,
        values: Values<'_>,
    ) -> Result<u64, PostgresFault> {
        let prepares = self.connections.names_statements();
        self.run(async |object| count(prepares, object, &object.statement_cache, sql, values).await)
            .await
    }

    /// Runs `steps` in a transaction; commits if `check` accepts their row counts, else rolls back.
    pub(super) async fn transaction<T>(
        &mut self,
        steps: &[(&Sql, Values<'_>)],
        check: impl FnOnce(&[u64]) -> Result<(), T> + Send,
    ) -> Result<Result<(), T>, PostgresFault> {
        let prepares = self.connections.names_statements();
        self.run(async |object| {
            let cache = Arc::clone(&object.statement_cache);
            let transaction = object.transaction().await?;
            // Pipelined: one round trip for all.
            let steps = steps.iter();
            let executions = steps
                .map(|(sql, values)| count(prepares, transaction.client(), &cache, sql, values));
            let counts = futures_util::future::try_join_all(executions).await?;
            match check(&counts) {
                Ok(()) => transaction.commit().await.map(Ok),
                Err(refused) => transaction.rollback().await.map(|()| Err(refused)),
            }
        })
        .await
    }

    /// Runs statements without parameters, in order and atomically.
    pub(super) async fn batch(&mut self, text: &str) -> Result<(), PostgresFault> {
        self.run(async |object| object.batch_execute(text).await).await
    }

    /// Begins a transaction with the statements `first`. Until [`Lease::commit`], each statement has a deadline of its
    /// own, and dropping the lease closes the connection.
    pub(super) async fn begin(&mut self, first: &str) -> Result<(), PostgresFault> {
        self.open = true;
        self.batch(&format!("BEGIN ISOLATION LEVEL READ COMMITTED; {first}")).await
    }

    /// Begins a transaction with the server's default isolation, whose statements have time until `due`. Until [`Lease::prepare`],
    /// dropping the lease closes the connection.
    pub(super) async fn begin_until(
        &mut self,
        first: &str,
        due: Deadline,
    ) -> Result<(), PostgresFault> {
        self.is_suspect = true;
        self.due = due;
        self.batch(&format!("BEGIN; {first}")).await
    }

    /// Prepares the transaction of [`Lease::begin_until`] under a quoted name.
    pub(super) async fn prepare(&mut self, name: &str) -> Result<(), PostgresFault> {
        self.batch(&format!("PREPARE TRANSACTION {name}")).await?;
        self.is_suspect = false;
        Ok(())
    }

    /// Sends the statement `last`, which may be empty, together with the commit. Returns the number of rows it changed.
    pub(super) async fn commit(mut self, last: &str) -> Result<u64, PostgresFault> {
        let text = format!("{last}; COMMIT");
        let answers = self.run(async |object| object.simple_query(&text).await).await?;
        self.open = false;
        match answers.first() {
            Some(SimpleQueryMessage::CommandComplete(count)) => Ok(*count),
            _ => Ok(0),
        }
    }

    /// Runs `work` on the connection until it finishes. When the deadline passes, it is cancelled at the server.
    pub(super) async fn run<T>(
        &mut self,
        work: impl AsyncFnOnce(&mut Object) -> Result<T, Error>,
    ) -> Result<T, PostgresFault> {
        let target = &self.connections.target;
        let context = &self.connections.context;
        let Some(object) = self.object.as_mut() else {
            return Err(PostgresFault::timeout(target, "closed the connection", false));
        };
        self.busy = true;

        let due = if self.open { self.connections.due() } else { self.due };
        let token = object.cancel_token();
        let mut working = pin!(work(object));
        let Ok(result) = within(&*context.world, due, &mut working).await else {
            let ended = Box::pin(cancel::cancel(&self.connections, &token, working)).await;
            self.busy = false;
            self.is_suspect = true;
            // Success is not believed: the server also reports it when its wait for a synchronous standby is cancelled.
            let is_undone = !self.commits_early
                && matches!(ended, Some(Err(error)) if !PostgresFault::of(target, &error).is_uncertain());
            let what = if is_undone {
                "did not answer in time, and the statement was cancelled"
            } else {
                "did not answer in time"
            };
            return Err(PostgresFault::timeout(target, what, !is_undone));
        };

        self.busy = false;
        result.map_err(|error| {
            let is_read_only = error.code() == Some(&SqlState::READ_ONLY_SQL_TRANSACTION);
            // Without a code, client and server may be out of step, as after `COPY FROM STDIN`.
            self.is_suspect |= is_read_only || error.code().is_none();
            if is_read_only {
                self.connections.found_read_only();
            }
            PostgresFault::of(target, &error)
        })
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        let Some(object) = self.object.take() else { return };
        if self.busy {
            cancel::abandon(&self.connections, object, Some(self.connections.abandoned.add()));
        } else if self.open || self.is_suspect {
            drop(Object::take(object));
        }
    }
}
