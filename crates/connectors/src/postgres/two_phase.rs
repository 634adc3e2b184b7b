//! The SQL binding as a participant of two-phase commit, through `PREPARE TRANSACTION`.

use super::{
    client::PostgresClient,
    fault::PostgresFault,
    lease::{Lease, RESET},
    outbox::WILL_BE_PREPARED,
    parameters::{Text, needs_type, typed},
};
use outrigger_bindings::{BindingError, Statement, TwoPhase};
use outrigger_kernel::{BoxFuture, Deadline};
use tokio_postgres::{SimpleQueryMessage, error::SqlState};

/// The words with which a statement may begin. None of them can end its transaction.
const WORDS: &str = "alter call create delete do drop insert lock merge select set table truncate update values with";

/// The cluster and its timeline. After a failover, the id of a transaction that was lost is given to another.
const ORIGIN: &str = "SELECT system_identifier || '/' || left(pg_walfile_name(pg_current_wal_lsn()), 8) FROM pg_control_system()";
/// Deferred checks run with the role that the statements have set, and the transaction is prepared with the one that can end it.
const LAST: &str = "SET CONSTRAINTS ALL IMMEDIATE; RESET ROLE; SELECT txid_current()";

#[derive(Debug)]
pub(super) struct PreparedTransactions {
    pub(super) work: PostgresClient,
    /// A pool of its own: all connections of the other may wait for the locks of a prepared transaction.
    pub(super) endings: PostgresClient,
    /// Where the binding's outbox listens. Its trigger cannot notify from a prepared transaction.
    pub(super) outbox_channel: Option<String>,
}

/// Why a transaction was not prepared, or is not known to have ended as decided.
#[derive(Debug, thiserror::Error)]
enum TwoPhaseError {
    #[error(transparent)]
    Server(#[from] PostgresFault),
    #[error("statement {number} must begin with one of: {WORDS}")]
    Forbidden { number: usize },
    #[error("statement {number}: {fault}")]
    Statement { number: usize, fault: PostgresFault },
    #[error("statement {number} has affected {count} rows, not {expected}")]
    RowCount { number: usize, count: u64, expected: u64 },
    #[error("PostgreSQL at {place} is not the server that has prepared the transaction")]
    OtherServer { place: String },
    #[error(
        "PostgreSQL at {place} has had a failover, and either has committed the prepared transaction or has lost it"
    )]
    Failover { place: String },
    #[error(
        "PostgreSQL at {place} has the prepared transaction as {status}, against the decision: somebody has ended it by hand"
    )]
    EndedByHand { place: String, status: String },
}

impl From<TwoPhaseError> for BindingError {
    fn from(error: TwoPhaseError) -> Self {
        Self::Failed(error.to_string())
    }
}

/// The first word of a statement, after any comments and brackets.
fn first_word(mut sql: &str) -> String {
    loop {
        sql = sql.trim_start_matches(|c: char| c.is_whitespace() || c == '(');
        if sql.starts_with("--") {
            sql = sql.split_once(['\n', '\r']).unwrap_or_default().1;
        } else if sql.starts_with("/*") {
            sql = after_block_comment(sql);
        } else {
            return sql
                .chars()
                .take_while(char::is_ascii_alphabetic)
                .collect::<String>()
                .to_lowercase();
        }
    }
}

/// What follows the comment with which `sql` begins. Such comments nest.
fn after_block_comment(sql: &str) -> &str {
    let mut depth = 0_usize;
    let mut at = 0;
    while let Some(pair) = sql.as_bytes().get(at..at + 2) {
        match pair {
            b"/*" => depth += 1,
            b"*/" => depth -= 1,
            _ => {
                at += 1;
                continue;
            }
        }
        at += pair.len();
        if depth == 0 {
            return &sql[at..];
        }
    }
    ""
}

/// The first column of the rows of `sql`.
async fn column(lease: &mut Lease, sql: &str) -> Result<Vec<String>, PostgresFault> {
    let answers = lease.run(async |object| object.simple_query(sql).await).await?;
    let first = |answer: &SimpleQueryMessage| match answer {
        SimpleQueryMessage::Row(row) => row.get(0).map(str::to_owned),
        _ => None,
    };
    Ok(answers.iter().filter_map(first).collect())
}

/// The result of [`ORIGIN`]; empty on a server that does not offer its functions.
async fn origin(lease: &mut Lease) -> Result<String, PostgresFault> {
    match column(lease, ORIGIN).await {
        Err(fault) if fault.code().is_some() && !fault.is_uncertain() => Ok(String::new()),
        outcome => outcome.map(|texts| texts.concat()),
    }
}

fn quoted(text: &str) -> String {
    format!("'{}'", text.replace(['\'', '\\'], ""))
}

impl PreparedTransactions {
    /// Runs the statements, and returns the connection with their open transaction, and the id and origin of that.
    async fn execute(
        &self,
        statements: Vec<Statement>,
        due: Deadline,
    ) -> Result<(Lease, String), TwoPhaseError> {
        if let Some(at) = statements
            .iter()
            .position(|statement| !WORDS.split(' ').any(|word| word == first_word(&statement.sql)))
        {
            return Err(TwoPhaseError::Forbidden { number: at + 1 });
        }
        let mut lease = self.work.lease(due).await?;
        let origin = origin(&mut lease).await?;

        // The server gives up the locks by itself if this host vanishes.
        let ms = due.remaining(self.work.context().world.mono()).as_millis() + 1_000;
        let limits = format!(
            "SET LOCAL statement_timeout = {ms}; SET LOCAL idle_in_transaction_session_timeout = {ms}; SET LOCAL {WILL_BE_PREPARED} = on"
        );
        lease.begin_until(&limits, due).await?;
        for (number, Statement { sql, params, rows_affected: expected }) in (1..).zip(statements) {
            let running = lease.run(async |object| {
                // Only now are the tables and the search path of the earlier statements there.
                let types = if params.iter().any(needs_type) {
                    object.prepare(&sql).await?.params().to_vec()
                } else {
                    Vec::new()
                };
                let values = Vec::from_iter(
                    params
                        .into_iter()
                        .enumerate()
                        .map(|(at, value)| Text::of(value, types.get(at))),
                );
                object.execute_typed(&sql, &typed(&values)).await
            });

            let count =
                running.await.map_err(|fault| TwoPhaseError::Statement { number, fault })?;
            if let Some(expected) = expected.filter(|expected| *expected != count) {
                return Err(TwoPhaseError::RowCount { number, count, expected });
            }
        }
        let id = column(&mut lease, LAST).await?.concat();
        Ok((lease, format!("{id}@{origin}")))
    }

    async fn end(&self, (name, token): (&str, &str), commits: bool) -> Result<(), TwoPhaseError> {
        let mut lease = self.endings.lease(self.endings.due()).await?;
        let (verb, opposite) =
            if commits { ("COMMIT", "aborted") } else { ("ROLLBACK", "committed") };
        match lease.batch(&format!("{verb} PREPARED {}", quoted(name))).await {
            Err(fault) if fault.code() == Some(&SqlState::UNDEFINED_OBJECT) => {}
            Err(fault) => return Err(fault.into()),
            Ok(()) => {
                if commits && let Some(channel) = &self.outbox_channel {
                    // If this fails, the outbox finds the rows at its next poll.
                    drop(lease.batch(&format!("SELECT pg_notify({}, '')", quoted(channel))).await);
                }
                return Ok(());
            }
        }

        let Some((id, origin_then)) = token.split_once('@') else { return Ok(()) };
        let origin_now = origin(&mut lease).await?;
        let place = self.endings.place().to_owned();
        if origin_now.split('/').next() != origin_then.split('/').next() {
            return Err(TwoPhaseError::OtherServer { place });
        }
        if origin_now != origin_then {
            return if commits { Err(TwoPhaseError::Failover { place }) } else { Ok(()) };
        }

        // It has ended before, and the server still knows how.
        let status =
            column(&mut lease, &format!("SELECT txid_status({})", quoted(id))).await?.concat();
        if status == opposite || status == "in progress" {
            return Err(TwoPhaseError::EndedByHand { place, status });
        }
        Ok(())
    }
}

impl TwoPhase for PreparedTransactions {
    fn prepare<'a>(
        &'a self,
        name: &'a str,
        statements: Vec<Statement>,
        due: Deadline,
    ) -> BoxFuture<'a, Result<String, BindingError>> {
        Box::pin(async move {
            let (mut lease, id) = self.execute(statements, due).await?;
            lease.prepare(&quoted(name)).await.map_err(|fault| match fault.is_uncertain() {
                true => BindingError::Unknown(fault.to_string()),
                false => BindingError::Failed(fault.to_string()),
            })?;
            lease.is_suspect = self.work.prepares() && lease.batch(RESET).await.is_err();
            Ok(id)
        })
    }

    fn finish<'a>(
        &'a self,
        transaction: (&'a str, &'a str),
        commits: bool,
    ) -> BoxFuture<'a, Result<(), BindingError>> {
        Box::pin(async move { Ok(self.end(transaction, commits).await?) })
    }

    fn prepared<'a>(&'a self, prefix: &'a str) -> BoxFuture<'a, Result<Vec<String>, BindingError>> {
        let sql = format!(
            "SELECT gid FROM pg_prepared_xacts WHERE database = current_database() AND strpos(gid, {}) = 1 AND prepared < now() - interval '1 second'",
            quoted(prefix)
        );
        Box::pin(async move {
            let listing =
                async { column(&mut self.endings.lease(self.endings.due()).await?, &sql).await };
            listing.await.map_err(|fault| BindingError::Failed(fault.to_string()))
        })
    }
}

#[cfg(test)]
#[test]
fn the_first_word_is_found_behind_comments() {
    for sql in ["/* /* */ select */ COMMIT", "-- a\rcommit --\n select", "/*/ \u{e9} */commit"] {
        assert_eq!(first_word(sql), "commit", "{sql}");
    }
    assert_eq!(first_word(" -- a\n /* b */ (Select 1)"), "select");
    assert_eq!(
        [first_word("/**/COMMIT"), first_word("; commit"), first_word("/* select")],
        ["commit", "", ""]
    );
}
