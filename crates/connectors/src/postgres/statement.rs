//! [`Sql`]: a statement with the types of its values, and its execution with or without a prepared name.

use deadpool_postgres::StatementCache;
use tokio_postgres::{
    Error, Row,
    error::SqlState,
    types::{ToSql, Type},
};

/// Values for the parameters `$1`, `$2` and so on of a statement.
pub(super) type Values<'a> = &'a [&'a (dyn ToSql + Sync)];

/// A statement with the types of its values.
#[derive(Clone, Debug)]
pub(super) struct Sql {
    text: String,
    types: Vec<Type>,
}

impl Sql {
    pub(super) fn new(text: impl Into<String>, types: impl Into<Vec<Type>>) -> Self {
        Self { text: text.into(), types: types.into() }
    }
}

pub(super) async fn rows(
    prepares: bool,
    client: &tokio_postgres::Client,
    cache: &StatementCache,
    sql: &Sql,
    values: Values<'_>,
) -> Result<Vec<Row>, Error> {
    if !prepares {
        return client.query_typed(&sql.text, &typed(sql, values)).await;
    }
    let statement = cache.prepare_typed(client, &sql.text, &sql.types).await?;
    client.query(&statement, values).await.inspect_err(|error| forget_outdated(cache, error))
}

pub(super) async fn count(
    prepares: bool,
    client: &tokio_postgres::Client,
    cache: &StatementCache,
    sql: &Sql,
    values: Values<'_>,
) -> Result<u64, Error> {
    if !prepares {
        return client.execute_typed(&sql.text, &typed(sql, values)).await;
    }
    let statement = cache.prepare_typed(client, &sql.text, &sql.types).await?;
    client.execute(&statement, values).await.inspect_err(|error| forget_outdated(cache, error))
}

/// Whether the server may have dropped a prepared statement, or a table may have changed under it.
pub(super) fn is_outdated(code: Option<&SqlState>) -> bool {
    let outdated = [SqlState::FEATURE_NOT_SUPPORTED, SqlState::INVALID_SQL_STATEMENT_NAME];
    code.is_some_and(|code| outdated.contains(code))
}

/// Has statements prepared again after one was found outdated.
fn forget_outdated(cache: &StatementCache, error: &Error) {
    if is_outdated(error.code()) {
        cache.clear();
    }
}

fn typed<'a>(sql: &Sql, values: Values<'a>) -> Vec<(&'a (dyn ToSql + Sync), Type)> {
    values.iter().copied().zip(sql.types.iter().cloned()).collect()
}
