//! The indexes of a state store. The server maintains them for every writer, so this only creates, drops and reads them.
//!
//! The metadata table has a row `INDEX:APP` for each claim, with the time of its renewal. Runtimes also take turns through that table,
//! since two concurrent builds on one table deadlock, and a lock of the session would not work behind a pooler.

use super::{StateStore, StateStoreInner, index_sql::IndexSql, item};
use crate::postgres::{
    fault::PostgresFault,
    lease::Lease,
    statement::{Sql, Values},
};
use outrigger_kernel::{BoxFuture, Mono};
use outrigger_keyspace::StoreFault;
use outrigger_state::{
    Declaration, GetError, Index, IndexPage, IndexPosition, IndexScan, IndexStatus, IndexView,
    Indexed, Upkeep,
};
use std::{collections::BTreeMap, sync::Arc, time::Duration};
use tokio_postgres::{Row, types::Type};

/// How often a runtime looks whether a build has ended.
const POLL: Duration = Duration::from_secs(1);
/// How long a turn lasts. By its end, the server shows the build of the runtime that has taken it.
const TURN_SECONDS: u32 = 10;
/// The pause after a failed build, which may have read the whole table.
const RETRY_DELAY: Duration = Duration::from_secs(60);
/// The time of the server, in seconds.
const NOW: &str = "extract(epoch FROM now())::bigint";

/// All scans of one query see the table at the same moment.
const ONE_MOMENT: &str = "SET TRANSACTION ISOLATION LEVEL REPEATABLE READ, READ ONLY";
/// The server has no statistics for the expression of a partial index, and might sort a large range to return its first rows.
/// Compiling a statement takes longer than such a scan.
const PLANNER_SETTINGS: &str = "SET LOCAL enable_sort = off; SET LOCAL jit = off";
const IS_VALID: &str = "SELECT 1 FROM pg_index WHERE indexrelid = to_regclass($1) AND indisvalid";
/// Finds a build on the table `$1`. The server hides which table another user works on.
const IS_BUILDING: &str = "SELECT 1 FROM pg_stat_progress_create_index
    WHERE datname = current_database() AND (relid IS NULL OR relid = to_regclass($1))";

/// What has become of the last statements with which this runtime has created or dropped indexes.
#[derive(Clone, Debug, Default)]
pub(super) enum IndexChange {
    #[default]
    Ended,
    Running,
    Failed {
        at: Mono,
        why: String,
    },
}

impl Indexed for StateStore {
    fn keep_indexes<'a>(
        &'a self,
        declared: &'a Declaration,
    ) -> BoxFuture<'a, Result<Upkeep, StoreFault>> {
        Box::pin(async {
            let upkeep = self.inner.keep_indexes(declared).await;
            upkeep.map_err(|fault| self.inner.note_fault(fault).into())
        })
    }

    fn open_index<'a>(
        &'a self,
        prefix: &'a str,
        index: &'a Index,
    ) -> BoxFuture<'a, Result<Option<Box<dyn IndexView>>, GetError>> {
        Box::pin(async move {
            let Some(view) = self.view(prefix, index).await.map_err(PostgresFault::for_read)?
            else {
                return Ok(None);
            };
            let view: Box<dyn IndexView> = Box::new(view);
            Ok(Some(view))
        })
    }
}

/// An open transaction.
struct View {
    store: Arc<StateStoreInner>,
    lease: Lease,
    prefix: String,
    index: Index,
}

impl IndexView for View {
    fn scan<'a>(&'a mut self, scan: &'a IndexScan) -> BoxFuture<'a, Result<IndexPage, GetError>> {
        Box::pin(async move {
            let rows = self.rows("", scan).await.map_err(PostgresFault::for_read)?;
            let entries: Vec<_> =
                rows.iter().map(|row| (row.get::<_, Vec<u8>>(5), item(row))).collect();
            let last = match entries.last() {
                Some((term, entry)) if entries.len() == scan.limit => {
                    Some(IndexPosition { term: term.clone(), key: entry.key.clone() })
                }
                _ => None,
            };
            Ok(IndexPage { entries, last })
        })
    }

    fn close(self: Box<Self>) -> BoxFuture<'static, ()> {
        let Self { lease, .. } = *self;
        // What was read stays true if the connection is lost now.
        Box::pin(async move { drop(lease.commit("").await) })
    }
}

impl View {
    /// The rows of the statement for `scan`, with `command` in front of it.
    async fn rows(&mut self, command: &str, scan: &IndexScan) -> Result<Vec<Row>, PostgresFault> {
        let statements = &self.store.statements;
        let sql = IndexSql::new(&self.store.tables, &self.prefix);
        let select = sql.scan(&self.index, scan.is_backward, &statements.columns, &statements.live);
        let select = Sql::new(
            format!("{command}{select}"),
            [Type::BYTEA, Type::TEXT, Type::BYTEA, Type::INT8],
        );
        let limit = i64::try_from(scan.limit).unwrap_or(i64::MAX);
        let values: Values<'_> = &[&scan.after.term, &scan.after.key, &scan.before, &limit];
        self.lease.read(&select, values).await
    }
}

impl StateStore {
    /// The lines of `EXPLAIN ANALYZE` for `scan`; none unless `index` is complete.
    ///
    /// # Errors
    /// If the server fails.
    pub async fn explain(
        &self,
        prefix: &str,
        index: &Index,
        scan: &IndexScan,
    ) -> Result<Vec<String>, PostgresFault> {
        let Some(mut view) = self.view(prefix, index).await? else { return Ok(Vec::new()) };
        let rows = view.rows("EXPLAIN ANALYZE ", scan).await?;
        view.lease.commit("").await?;
        Ok(rows.iter().map(|row| row.get(0)).collect())
    }

    /// `None` unless `index` is valid. Without it, a scan would compute the term of every row.
    async fn view(&self, prefix: &str, index: &Index) -> Result<Option<View>, PostgresFault> {
        let store = Arc::clone(&self.inner);
        let name = IndexSql::new(&store.tables, prefix).qualified_name(index);
        let mut lease = store.client.lease(store.client.due()).await?;
        lease.begin(&format!("{ONE_MOMENT}; {PLANNER_SETTINGS}")).await?;

        let valid = lease.read(&Sql::new(IS_VALID, [Type::TEXT]), &[&name]).await?;
        if valid.is_empty() {
            lease.commit("").await?;
            return Ok(None);
        }
        Ok(Some(View { store, lease, prefix: prefix.to_owned(), index: index.clone() }))
    }
}

impl StateStoreInner {
    async fn keep_indexes(
        self: &Arc<Self>,
        declared: &Declaration,
    ) -> Result<Upkeep, PostgresFault> {
        let sql = IndexSql::new(&self.tables, &declared.prefix);
        if declared.indexes.is_empty() && self.existing_indexes(&sql).await?.is_empty() {
            return Ok(Upkeep { statuses: Vec::new(), pause: None });
        }
        self.prepare().await?;

        // In this order: an index that is invalid although no build was running is a leftover, and an index is claimed before it exists.
        let change = self.index_change.lock().clone();
        let builds =
            self.client.read(&Sql::new(IS_BUILDING, [Type::TEXT]), &[&self.tables.state]).await?;
        let existing = self.existing_indexes(&sql).await?;
        let claims = self.update_claims(&sql, declared).await?;

        let is_claimed = |name: &str| claims.iter().any(|claim| claim.starts_with(name));
        let unclaimed = existing.keys().filter(|name| !is_claimed(name));
        let mut statements: Vec<_> = unclaimed.map(|name| sql.drop_index(name)).collect();
        let mut statuses = Vec::new();
        for index in &declared.indexes {
            let name = sql.name(index);
            if existing.get(&name) == Some(&true) {
                statuses.push(IndexStatus::Ready);
                continue;
            }
            if existing.contains_key(&name) {
                statements.push(sql.drop_index(&name));
            }
            statements.extend([sql.create_function(), sql.create_index(index)]);
            statuses.push(match &change {
                IndexChange::Failed { why, .. } if builds.is_empty() => {
                    IndexStatus::Blocked(why.clone())
                }
                _ => IndexStatus::Building(None),
            });
        }

        if statements.is_empty() {
            let own = format!(":{}", declared.app);
            let has_claim = claims.iter().any(|claim| claim.ends_with(&own));
            return Ok(Upkeep { statuses, pause: has_claim.then_some(Declaration::CLAIM_RENEWAL) });
        }
        let may_start = match change {
            IndexChange::Ended => true,
            IndexChange::Running => false,
            IndexChange::Failed { at, .. } => {
                self.client.context().world.mono().since(at) >= RETRY_DELAY
            }
        };
        if may_start && builds.is_empty() && self.take_turn().await? {
            self.start_change(statements);
        }
        Ok(Upkeep { statuses, pause: Some(POLL) })
    }

    /// By name, whether each is valid.
    async fn existing_indexes(
        &self,
        sql: &IndexSql<'_>,
    ) -> Result<BTreeMap<String, bool>, PostgresFault> {
        let rows =
            self.client.read(&IndexSql::existing(), &[&self.tables.state, &sql.stem]).await?;
        Ok(rows.iter().map(|row| (row.get(0), row.get(1))).collect())
    }

    /// Renews and ends the app's claims, and returns the keys of those that all apps have then.
    async fn update_claims(
        &self,
        sql: &IndexSql<'_>,
        declared: &Declaration,
    ) -> Result<Vec<String>, PostgresFault> {
        let settings = &self.tables.settings;
        let select =
            format!("SELECT key, {NOW} - value::bigint FROM {settings} WHERE starts_with(key, $1)");
        let rows = self.client.read(&Sql::new(select, [Type::TEXT]), &[&sql.stem]).await?;
        let age = |row: &Row| Duration::from_secs(row.get::<_, i64>(1).unsigned_abs());
        let mut ages: BTreeMap<String, Duration> =
            rows.iter().map(|row| (row.get(0), age(row))).collect();

        let own = format!(":{}", declared.app);
        let renew = format!(
            "INSERT INTO {settings} (key, value) VALUES ($1, {NOW}::text) ON CONFLICT (key) DO UPDATE SET value = excluded.value"
        );
        let renew = Sql::new(renew, [Type::TEXT]);
        for index in &declared.indexes {
            let claim = sql.name(index) + &own;
            if ages.get(&claim).is_none_or(|age| *age >= Declaration::CLAIM_RENEWAL) {
                self.client.write(&renew, &[&claim], self.client.due()).await?;
                ages.insert(claim, Duration::ZERO);
            }
        }

        let end = Sql::new(format!("DELETE FROM {settings} WHERE key = $1"), [Type::TEXT]);
        let mut claims = Vec::new();
        for (claim, age) in ages {
            if claim.ends_with(&own) && age >= Declaration::CLAIM_LIFETIME {
                self.client.write(&end, &[&claim], self.client.due()).await?;
            } else {
                claims.push(claim);
            }
        }
        Ok(claims)
    }

    /// Whether this runtime may change the indexes of the table now.
    async fn take_turn(&self) -> Result<bool, PostgresFault> {
        let settings = &self.tables.settings;
        let text = format!(
            "INSERT INTO {settings} AS s (key, value) VALUES ($1, {NOW}::text) ON CONFLICT (key) DO UPDATE SET value = excluded.value
             WHERE abs({NOW} - s.value::bigint) >= {TURN_SECONDS}"
        );
        let key = format!("outrigger-index-turn-{}", self.tables.state);
        Ok(self.client.write(&Sql::new(text, [Type::TEXT]), &[&key], self.client.due()).await? > 0)
    }

    /// Runs `statements` in a task of their own, so that claims are renewed meanwhile, and a reload does not interrupt a build.
    fn start_change(self: &Arc<Self>, statements: Vec<String>) {
        *self.index_change.lock() = IndexChange::Running;
        let store = Arc::clone(self);
        let changing = async move {
            let result = store.client.run_alone(&statements).await;
            let context = store.client.context();
            *store.index_change.lock() = match result {
                Ok(()) => IndexChange::Ended,
                Err(fault) => {
                    tracing::warn!(
                        "the indexes of {} could not be changed: {fault}",
                        context.component
                    );
                    IndexChange::Failed { at: context.world.mono(), why: fault.to_string() }
                }
            };
        };
        drop(self.client.context().world.spawn("PostgreSQL indexes", Box::pin(changing)));
    }
}
