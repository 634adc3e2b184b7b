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
use outrigger_kernel::{BoxFuture, Deadline, Wall};
use outrigger_resources::{Issue, Settings, json::Json};
use std::sync::Arc;
use tokio_postgres::SimpleQueryMessage;

/// Whether a transaction is open: otherwise this statement begins one, at its own time.
const IS_OPEN: &str = "SELECT transaction_timestamp() <> statement_timestamp()";
/// Whether the open transaction has changed anything.
const HAS_CHANGES: &str = "SELECT txid_current_if_assigned() IS NOT NULL";

/// The output binding that runs an app's SQL statements.
#[derive(Debug)]
pub struct SqlBinding {
    client: PostgresClient,
    prepared_transactions: Arc<PreparedTransactions>,
}

/// What a request wants to know of its statement.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Operation {
    Exec,
    Query,
}

/// The result of a statement.
struct Executed {
    /// 0 for a query.
    rows_affected: u64,
    /// The rows of a query.
    table: Option<Json>,
}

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
        let prepared_transactions =
            Arc::new(PreparedTransactions { work, endings, outbox_channel });
        Ok(Self { client, prepared_transactions })
    }

    /// Runs a statement, and then resets or closes its session where that is possible.
    async fn run(
        &self,
        operation: Operation,
        sql: &str,
        values: Vec<Json>,
        due: Deadline,
    ) -> Result<Executed, BindingError> {
        let mut lease = self.client.lease(due).await.map_err(binding_error)?;
        let outcome = self.run_on(&mut lease, operation, sql, values).await;

        // The reset keeps prepared statements, so only closing the connection removes one that the app has made.
        lease.is_suspect |= has_word(sql, &["prepare"]);

        // Behind a proxy that pools transactions, the reset would reach the session of another client.
        if !lease.is_suspect && self.client.prepares() {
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
        operation: Operation,
        sql: &str,
        values: Vec<Json>,
    ) -> Result<Executed, BindingError> {
        let is_query = operation == Operation::Query;

        // The driver looks up the types of unusual columns. In the middle of a long answer it would wait for ever.
        let describes = values.iter().any(needs_type) || (is_query && self.client.prepares());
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
                let of_last_statement = messages.iter().rev().find_map(completed_rows);
                Ok((of_last_statement.unwrap_or_default(), None))
            } else {
                Ok((object.execute_typed(sql, &typed(&values)).await?, None))
            }
        });

        let (rows_affected, rows) = running.await.map_err(binding_error)?;
        let mut table = None;
        if let Some(rows) = rows {
            let decoded = lease.run(async |object| columns::table(object, &rows).await).await;
            table = Some(decoded.map_err(|fault| BindingError::Unknown(fault.to_string()))?);
        }

        if may_begin {
            self.check_transaction(lease).await?;
        }
        Ok(Executed { rows_affected, table })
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
            self.client.context().origin()
        );

        // If the server does not say, changes may be lost, and the app has to know.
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
            self.client.close();
            return Ok(Response::default());
        }

        let sql = request.entry("sql").filter(|sql| !sql.trim().is_empty());
        let sql =
            sql.ok_or_else(|| BindingError::Invalid("the metadata needs an entry sql".into()))?;
        let values: Vec<Json> = match request.entry("params") {
            Some(text) if !text.trim().is_empty() => {
                serde_json::from_str(text).map_err(|error| {
                    let why = format!("params of the metadata is not a JSON array: {error}");
                    BindingError::Invalid(why)
                })?
            }
            _ => Vec::new(),
        };

        let world = &self.client.context().world;
        let start_time = world.wall();
        let began = world.mono();
        let mut metadata = Metadata::new();
        let data = match request.operation.as_str() {
            "exec" => {
                let executed = self.run(Operation::Exec, sql, values, due).await?;
                metadata.insert("rows-affected".to_owned(), executed.rows_affected.to_string());
                None
            }
            "query" => {
                let executed = self.run(Operation::Query, sql, values, due).await?;
                executed.table.map(|table| table.to_string().into())
            }
            other => {
                let why = format!("there is no operation {other:?}: use exec, query or close");
                return Err(BindingError::Invalid(why));
            }
        };

        let timestamp = |Wall(millis): Wall| {
            let millis = i64::try_from(millis).unwrap_or_default();
            Timestamp::from_millisecond(millis).unwrap_or_default().to_string()
        };
        metadata.extend([
            ("operation".to_owned(), request.operation.clone()),
            ("sql".to_owned(), sql.to_owned()),
            ("start-time".to_owned(), timestamp(start_time)),
            ("end-time".to_owned(), timestamp(world.wall())),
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
        Some(Arc::clone(&self.prepared_transactions) as _)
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

fn completed_rows(message: &SimpleQueryMessage) -> Option<u64> {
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
