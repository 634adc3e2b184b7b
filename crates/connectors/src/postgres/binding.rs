//! The SQL output binding.
//!
//! The statement stands in the metadata `sql`, its values as a JSON array in `params`. Values are sent as text, so the server
//! reads each as the type that it needs there.
//!
//! Each request stands alone. A connection that one leaves in a transaction is closed, since the statements of later
//! requests would join that transaction and be lost with it. On any other, the session is reset.

use super::{
    client::PostgresClient,
    columns,
    fault::PostgresFault,
    lease::{Lease, RESET},
    parameters::{Text, needs_type, typed},
    two_phase::PreparedTransactions,
};
use crate::ConnectorContext;
use jiff::Timestamp;
use outrigger_bindings::{BindingError, Metadata, Output, Request, Response, TwoPhase};
use outrigger_kernel::{BoxFuture, Deadline};
use outrigger_resources::{Issue, Settings, json::Json};
use std::sync::Arc;
use tokio_postgres::SimpleQueryMessage;

/// Whether a transaction is open: otherwise this statement begins one, at its own time.
const IS_OPEN: &str = "SELECT transaction_timestamp() <> statement_timestamp()";
/// Whether the open transaction has changed anything.
const HAS_CHANGES: &str = "SELECT txid_current_if_assigned() IS NOT NULL";

/// The output binding that runs an app's SQL statements.
#[derive(Debug)]
pub struct SqlBinding(PostgresClient, Arc<PreparedTransactions>);

impl SqlBinding {
    /// Reads the settings without connecting.
    ///
    /// # Errors
    /// If a setting is missing or invalid.
    pub fn open(settings: &Settings<'_>, context: &ConnectorContext) -> Result<Self, Issue> {
        let client = PostgresClient::open(settings, context)?.with_leasing_ping();
        let client =
            if settings.text("outboxTable").is_some() { client.for_writes() } else { client };
        let work = client.clone();
        let endings = PostgresClient::open(settings, context)?;
        let outbox_channel = settings.text("outboxTable").map(super::outbox::channel_of);
        Ok(Self(client, Arc::new(PreparedTransactions { work, endings, outbox_channel })))
    }

    /// Runs a statement, and returns the number of affected rows; for a query, also the rows.
    async fn run(
        &self,
        (sql, is_query): (&str, bool),
        values: Vec<Json>,
        due: Deadline,
    ) -> Result<(u64, Option<Json>), BindingError> {
        let mut lease = self.0.lease(due).await.map_err(binding_error)?;
        let outcome = self.run_on(&mut lease, (sql, is_query), values).await;
        lease.is_suspect |= has_word(sql, &["prepare"]);

        // Behind a proxy that pools transactions, the reset would reach the session of another client.
        if !lease.is_suspect && self.0.prepares() {
            lease.is_suspect = lease.batch(RESET).await.is_err();
        }
        outcome.map_err(|error| match error {
            BindingError::Failed(why) if may_commit_a_part(sql) => {
                BindingError::Unknown(format!("a part may have been committed before this: {why}"))
            }
            error => error,
        })
    }

    async fn run_on(
        &self,
        lease: &mut Lease,
        (sql, is_query): (&str, bool),
        values: Vec<Json>,
    ) -> Result<(u64, Option<Json>), BindingError> {
        // The driver looks up the types of unusual columns. In the middle of a long answer it would wait for ever.
        let describes = values.iter().any(needs_type) || (is_query && self.0.prepares());
        let types =
            if describes { lease.describe(sql).await.map_err(binding_error)? } else { Vec::new() };
        let values =
            values.into_iter().enumerate().map(|(at, value)| Text::of(value, types.get(at)));
        let values: Vec<Text> = values.collect();
        // No other word opens a transaction.
        let may_begin = has_word(sql, &["begin", "start"]);
        lease.is_suspect = may_begin;

        // The types of a query that was not described are looked up after it.
        lease.commits_early = has_word(sql, &["commit", "end", "call"]) || (is_query && !describes);
        let running = lease.run(async |object| {
            if is_query {
                Ok((0, Some(object.query_typed(sql, &typed(&values)).await?)))
            } else if values.is_empty() {
                // Without values there can be several statements.
                let messages = object.simple_query(sql).await?;
                Ok((messages.iter().rev().find_map(complete).unwrap_or_default(), None))
            } else {
                Ok((object.execute_typed(sql, &typed(&values)).await?, None))
            }
        });

        let (count, rows) = running.await.map_err(binding_error)?;
        let mut table = None;
        if let Some(rows) = rows {
            let decoded = lease.run(async |object| columns::table(object, &rows).await).await;
            table = Some(decoded.map_err(|fault| BindingError::Unknown(fault.to_string()))?);
        }
        if may_begin {
            self.check_transaction(lease).await?;
        }
        Ok((count, table))
    }

    /// Clears the suspicion of a connection without a transaction, and fails if one holds changes.
    async fn check_transaction(&self, lease: &mut Lease) -> Result<(), BindingError> {
        let unknown = |fault: PostgresFault| BindingError::Unknown(fault.to_string());
        if !lease.holds(IS_OPEN).await.map_err(unknown)? {
            lease.is_suspect = false;
            return Ok(());
        }

        let why = format!(
            "the statements leave a transaction open, which is rolled back: put BEGIN and COMMIT into one request {}",
            self.0.context().origin()
        );
        if lease.holds(HAS_CHANGES).await.unwrap_or(true) {
            return Err(BindingError::Failed(why));
        }
        tracing::warn!("{why}");
        Ok(())
    }

    async fn execute_request(
        &self,
        request: &Request,
        due: Deadline,
    ) -> Result<Response, BindingError> {
        if request.operation == "close" {
            self.0.close();
            return Ok(Response::default());
        }

        let sql = request.entry("sql").filter(|sql| !sql.trim().is_empty());
        let sql =
            sql.ok_or_else(|| BindingError::Invalid("the metadata needs an entry sql".into()))?;
        let params = request.entry("params").filter(|text| !text.trim().is_empty());
        let params = params.map_or(Ok(Vec::new()), serde_json::from_str::<Vec<Json>>);
        let values = params.map_err(|error| {
            BindingError::Invalid(format!("params of the metadata is not a JSON array: {error}"))
        })?;
        let world = &self.0.context().world;
        let started = world.wall();
        let began = world.mono();
        let mut metadata = Metadata::new();
        let data = match request.operation.as_str() {
            "exec" => {
                let (count, _) = self.run((sql, false), values, due).await?;
                metadata.insert("rows-affected".to_owned(), count.to_string());
                None
            }
            "query" => {
                let (_, rows) = self.run((sql, true), values, due).await?;
                rows.map(|rows| rows.to_string().into())
            }
            other => {
                let why = format!("there is no operation {other:?}: use exec, query or close");
                return Err(BindingError::Invalid(why));
            }
        };

        let at = |millis: u64| {
            let millis = i64::try_from(millis).unwrap_or_default();
            Timestamp::from_millisecond(millis).unwrap_or_default().to_string()
        };
        metadata.extend([
            ("operation".to_owned(), request.operation.clone()),
            ("sql".to_owned(), sql.to_owned()),
            ("start-time".to_owned(), at(started.0)),
            ("end-time".to_owned(), at(world.wall().0)),
            ("duration".to_owned(), format!("{:?}", world.mono().since(began))),
        ]);
        Ok(Response { data, metadata })
    }
}

impl Output for SqlBinding {
    fn operations(&self) -> Vec<&'static str> {
        vec!["exec", "query", "close"]
    }

    fn two_phase(&self) -> Option<Arc<dyn TwoPhase>> {
        Some(Arc::clone(&self.1) as _)
    }

    fn is_repeatable(&self, _: &Request) -> bool {
        false
    }

    fn invoke(
        &self,
        request: Request,
        due: Deadline,
    ) -> BoxFuture<'_, Result<Response, BindingError>> {
        Box::pin(async move { self.execute_request(&request, due).await })
    }
}

fn binding_error(fault: PostgresFault) -> BindingError {
    let message = fault.to_string();
    match fault.code() {
        _ if fault.is_uncertain() => BindingError::Unknown(message),
        None => BindingError::Unavailable(message),
        Some(_) => BindingError::Failed(message),
    }
}

/// Whether work may stay committed when `sql` fails: a procedure can commit, and so can any statement but the last. Words in
/// strings and comments count too, which errs on the safe side.
fn may_commit_a_part(sql: &str) -> bool {
    let statements = sql.trim_end_matches(|last: char| last == ';' || last.is_whitespace());
    let (earlier, _) = statements.rsplit_once(';').unwrap_or_default();
    has_word(sql, &["call"]) || has_word(earlier, &["commit", "end"])
}

fn has_word(sql: &str, wanted: &[&str]) -> bool {
    let mut words = sql.split(|letter: char| !letter.is_ascii_alphabetic());
    words.any(|word| wanted.iter().any(|candidate| word.eq_ignore_ascii_case(candidate)))
}

fn complete(message: &SimpleQueryMessage) -> Option<u64> {
    match message {
        SimpleQueryMessage::CommandComplete(count) => Some(*count),
        _ => None,
    }
}

#[cfg(test)]
#[test]
fn only_a_commit_before_the_end_can_outlast_a_failure() {
    for (sql, expected) in [
        ("CALL pay()", true),
        ("BEGIN; INSERT INTO t VALUES (1); COMMIT; SELECT 1/0", true),
        ("insert into t values (1); end; begin; insert into t values (2);", true),
        ("DO $$ BEGIN INSERT INTO t VALUES (1); COMMIT; PERFORM 1/0; END $$", true),
        ("BEGIN; UPDATE t SET n = n + 1; COMMIT;\n", false),
        ("UPDATE t SET n = CASE WHEN n > 0 THEN 0 END", false),
    ] {
        assert_eq!(may_commit_a_part(sql), expected, "{sql}");
    }
}
