//! A state store in PostgreSQL, in the tables of Dapr: both runtimes can use them side by side.
//!
//! Each change is one statement that also checks its condition. Several are one transaction: conditions are those of the whole
//! request against what was there before, and of several changes to one key the last is made. They are made in the order of
//! their keys, so that two requests wait for each other in one direction only.

mod index_sql;
mod indexes;

use super::{
    client::PostgresClient,
    fault::PostgresFault,
    guard,
    statement::{Sql, Values},
    tables::{Tables, Version},
    target::time,
};
use crate::ConnectorContext;
use bytes::Bytes;
use outrigger_kernel::{BoxFuture, Deadline, TaskHandle, Wall, logical::HybridStamp};
use outrigger_keyspace::limits;
use outrigger_resources::{Issue, Settings};
use outrigger_state::{
    ApplyError, Change, Concurrency, ExternalStore, GetError, Guarded, GuardedItems, IllegalKey,
    Indexed, Item, Listed, Listing, OPERATIONS_MAX, StoreStatus, Ttl,
};
use serde::de::IgnoredAny;
use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};
use tokio::sync::Mutex;
use tokio_postgres::{
    Row,
    error::SqlState,
    types::{ToSql, Type},
};

const JSON: &str = "application/json";
/// How often expired rows are removed, unless the component says otherwise.
const CLEANUP: Duration = Duration::from_secs(3_600);
/// How many expired rows one statement removes.
const EXPIRED_AT_ONCE: u64 = 10_000;
/// Interval of the check for idle connections.
const IDLE_CHECK: Duration = Duration::from_secs(60);
/// Attempts of a change that meets a deadlock or serialization failure.
const ATTEMPTS: u32 = 5;
/// Failures to create the tables that do not end by themselves.
const NEEDS_OPERATOR: [SqlState; 3] =
    [SqlState::INSUFFICIENT_PRIVILEGE, SqlState::INVALID_SCHEMA_NAME, SqlState::SYNTAX_ERROR];
/// The longest TTL whose end the server's timestamps can represent, in milliseconds. A longer TTL never expires.
const TTL_MILLIS_MAX: i64 = 7_000 * 365 * 24 * 3_600_000;
/// How many parameters a write has without those of a guard.
const UNGUARDED_PARAMETERS: usize = 5;

/// A state store.
pub struct StateStore {
    inner: Arc<StateStoreInner>,
    location: String,
    /// The task that runs [`maintain`].
    maintenance: Option<TaskHandle>,
}

struct StateStoreInner {
    client: PostgresClient,
    tables: Tables,
    statements: Statements,
    /// The same for a shard, where writes have the guard's key and etag as `$6` and `$7`.
    guarded: Statements,
    /// Whether the tables are known to be ready. Cleared when a statement finds one missing.
    has_tables: AtomicBool,
    /// Whether a ping has found the tables, created them or been refused.
    has_tried_tables: AtomicBool,
    /// Whether the function of [`guard`] is known to exist. The first guarded write creates it.
    has_guard_function: AtomicBool,
    /// Held while the tables are created or migrated, so that concurrent requests do that once.
    preparing: Mutex<()>,
    index_change: parking_lot::Mutex<indexes::IndexChange>,
}

/// The SQL statements of a store. All writes have the same parameters: `$1` the key, `$2` the data, `$3` whether the
/// data is binary rather than JSON, `$4` the TTL in milliseconds, `$5` the etag.
struct Statements {
    /// What a read selects, and the condition that a row has not expired.
    columns: String,
    live: String,
    /// Reads a single key: with a list of keys, the server plans the query again each time.
    get: Sql,
    get_many: Sql,
    /// The same two with the guard `$2`, of which only the etag is read.
    get_with_guard: Sql,
    get_many_with_guard: Sql,
    list: Sql,
    set: Sql,
    set_absent: Sql,
    set_matching: Sql,
    delete: Sql,
    delete_matching: Sql,
    /// Stands in for a delete that requires the key to be absent, and so has nothing to remove.
    exists: Sql,
    delete_expired: Sql,
}

/// Whether the writes of [`Statements`] depend on a guard.
#[derive(Clone, Copy)]
enum Writes {
    Unguarded,
    Guarded,
}

/// The row of a shard on which a write depends, and the etag that it must have.
#[derive(Clone, Copy, Default)]
struct Guard<'a> {
    key: &'a str,
    etag: &'a str,
}

/// A request's change to one key.
struct Step<'a> {
    key: &'a str,
    condition: Condition<'a>,
    change: &'a Change,
    data: &'a [u8],
    is_binary: bool,
    /// `None` if the value never expires.
    ttl_millis: Option<i64>,
    /// That of the condition, or empty: every write takes this parameter.
    etag: &'a str,
}

/// What must hold for a key before the request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Condition<'a> {
    Nothing,
    Absent,
    Etag(&'a str),
}

impl StateStore {
    /// Reads the settings without connecting.
    ///
    /// # Errors
    /// If a setting is missing or invalid.
    pub fn open(settings: &Settings<'_>, context: &ConnectorContext) -> Result<Self, Issue> {
        let version = if &*context.version == "v2" { Version::Two } else { Version::One };
        let tables = Tables::read(settings, version)?;
        let interval = time(settings, &["cleanupInterval", "cleanupIntervalInSeconds"]);

        // A negative interval turns the cleanup off.
        let interval_text =
            settings.text("cleanupInterval").or(settings.text("cleanupIntervalInSeconds"));
        let interval = match interval_text {
            Some(text) if text.trim().starts_with('-') => Duration::ZERO,
            _ => interval?.unwrap_or(CLEANUP),
        };

        let inner = Arc::new(StateStoreInner {
            client: PostgresClient::open(settings, context)?.for_writes(),
            statements: Statements::new(&tables, Writes::Unguarded),
            guarded: Statements::new(&tables, Writes::Guarded),
            has_guard_function: AtomicBool::new(false),
            tables,
            has_tables: AtomicBool::new(false),
            has_tried_tables: AtomicBool::new(false),
            preparing: Mutex::default(),
            index_change: parking_lot::Mutex::default(),
        });
        context.offer_ping(&inner, |inner| async move { inner.ping().await });

        let maintenance = Box::pin(maintain(Arc::clone(&inner), interval));
        let maintenance = context.world.spawn("PostgreSQL upkeep", maintenance);

        let table = &inner.tables.state;
        let target = inner.client.target();
        let location = format!("{table} in {} of PostgreSQL at {}", target.database, target.place);
        Ok(Self { inner, location, maintenance: Some(maintenance) })
    }
}

impl Drop for StateStore {
    fn drop(&mut self) {
        if let Some(maintenance) = self.maintenance.take() {
            maintenance.abort();
        }
    }
}

/// Removes expired rows, and closes idle connections.
async fn maintain(inner: Arc<StateStoreInner>, interval: Duration) {
    let world = Arc::clone(&inner.client.context().world);
    let mut cleaned_at = world.mono();
    loop {
        world.sleep(if interval.is_zero() { IDLE_CHECK } else { interval.min(IDLE_CHECK) }).await;
        inner.client.close_idle();

        if !interval.is_zero() && world.mono().since(cleaned_at) >= interval {
            cleaned_at = world.mono();
            if let Err(fault) = inner.clean(interval).await {
                tracing::warn!(
                    "expired state of {} could not be deleted: {fault}",
                    inner.client.context().component
                );
            }
        }
    }
}

impl StateStoreInner {
    /// Removes expired rows, unless a process that shares the tables has done so within `interval`.
    async fn clean(&self, interval: Duration) -> Result<(), PostgresFault> {
        self.prepare().await?;

        // Slightly less than the interval, so that a process is not blocked by the time of its own last cleanup.
        let millis = i64::try_from(interval.as_millis()).unwrap_or(i64::MAX) - 100;
        let due = self.client.due();
        let has_turn = self.client.write(&self.tables.clean(), &[&millis], due).await? > 0;
        if has_turn {
            // In parts: one statement for a large backlog would time out at every cleanup, and the backlog would only grow.
            while self.client.write(&self.statements.delete_expired, &[], self.client.due()).await?
                >= EXPIRED_AT_ONCE
            {}
        }
        Ok(())
    }

    /// Pings the server. The first ping that reaches it creates the tables, since an app may query them before its first save.
    async fn ping(&self) -> Result<(), PostgresFault> {
        self.client.reading_ping().await?;
        if !self.has_tried_tables.load(Ordering::Relaxed) {
            match self.create_missing_tables().await {
                Ok(()) => {}
                // Missing rights are no outage. Each request tries again, and reports its own error.
                Err(fault) if fault.code().is_some_and(|code| NEEDS_OPERATOR.contains(code)) => {
                    let component = &self.client.context().component;
                    tracing::warn!("the tables of {component} could not be created: {fault}");
                }
                // The next ping tries again.
                Err(_) => return Ok(()),
            }
            self.has_tried_tables.store(true, Ordering::Relaxed);
        }
        Ok(())
    }

    /// Leaves an existing table to the first request, since its migration can take longer than a ping may.
    async fn create_missing_tables(&self) -> Result<(), PostgresFault> {
        let missing = Sql::new("SELECT 1 WHERE to_regclass($1) IS NULL", [Type::TEXT]);
        if self.client.read(&missing, &[&self.tables.state]).await?.is_empty() {
            return Ok(());
        }
        self.prepare().await
    }

    /// Creates the tables, once.
    async fn prepare(&self) -> Result<(), PostgresFault> {
        if self.has_tables.load(Ordering::Acquire) {
            return Ok(());
        }
        let _single_flight = self.preparing.lock().await;
        if !self.has_tables.load(Ordering::Acquire) {
            self.tables.prepare(&mut self.client.lease(self.client.due()).await?).await?;
            self.has_tables.store(true, Ordering::Release);
        }
        Ok(())
    }

    /// Notes a missing table, so that the next call creates it again.
    fn note_fault(&self, fault: PostgresFault) -> PostgresFault {
        if fault.code() == Some(&SqlState::UNDEFINED_TABLE) {
            self.has_tables.store(false, Ordering::Release);
        } else if fault.code() == Some(&SqlState::UNDEFINED_FUNCTION) {
            self.has_guard_function.store(false, Ordering::Release);
        }
        fault
    }

    async fn read(&self, sql: &Sql, values: Values<'_>) -> Result<Vec<Row>, GetError> {
        self.prepare().await.map_err(PostgresFault::for_read)?;
        Ok(self.client.read(sql, values).await.map_err(|fault| self.note_fault(fault))?)
    }

    async fn apply(
        &self,
        changes: &[Change],
        guard: Option<Guard<'_>>,
        due: Deadline,
    ) -> Result<(), ApplyError> {
        let steps = steps(changes, self.tables.version)?;
        self.prepare().await.map_err(PostgresFault::for_read)?;
        if guard.is_some() && !self.has_guard_function.load(Ordering::Acquire) {
            let created = self.client.lease(due).await?.batch(&guard::create(&self.tables)).await;
            created.map_err(PostgresFault::for_read)?;
            self.has_guard_function.store(true, Ordering::Release);
        }

        let mut attempts = 1;
        loop {
            match self.attempt(&steps, guard, due).await {
                Err(fault) if fault.code().map(SqlState::code) == Some(guard::CHANGED) => {
                    let key = guard.unwrap_or_default().key.to_owned();
                    return Err(ApplyError::EtagMismatch { key });
                }
                Err(fault) if fault.is_contended() && attempts < ATTEMPTS => attempts += 1,
                Err(fault) if fault.is_of_data() => return Err(invalid_argument(&fault)),
                Err(fault) => return Err(self.note_fault(fault).into()),
                Ok(outcome) => return outcome,
            }
        }
    }

    /// The outer error is a failure of the server; the inner one is a condition that did not hold.
    async fn attempt(
        &self,
        steps: &[Step<'_>],
        guard: Option<Guard<'_>>,
        due: Deadline,
    ) -> Result<Result<(), ApplyError>, PostgresFault> {
        let values: Vec<_> = steps.iter().map(|step| step.values(guard.as_ref())).collect();
        let statements = if guard.is_some() { &self.guarded } else { &self.statements };
        let statements = steps.iter().map(|step| statements.of(step));
        let executions: Vec<(&Sql, Values<'_>)> =
            statements.zip(&values).map(|(sql, values)| (sql, &values[..])).collect();

        let check = |counts: &[u64]| {
            for (step, count) in steps.iter().zip(counts) {
                if !step.condition_held(*count) {
                    return Err(ApplyError::EtagMismatch { key: step.key.to_owned() });
                }
            }
            Ok(())
        };

        let mut lease = self.client.lease(due).await?;
        match &executions[..] {
            [] => Ok(Ok(())),
            // One statement is atomic by itself, and changes nothing if its condition fails.
            [(sql, values)] => Ok(check(&[lease.write(sql, values).await?])),
            several => lease.transaction(several, check).await,
        }
    }
}

fn invalid_argument(fault: &PostgresFault) -> ApplyError {
    let message = fault.to_string();
    ApplyError::Status(StoreStatus { grpc: 3, http: 400, message, may_retry: false })
}

impl<'a> Step<'a> {
    fn new(change: &'a Change, version: Version) -> Result<Self, ApplyError> {
        let (key, etag, concurrency) = match change {
            Change::Set(set) => (&set.key, &set.etag, set.concurrency),
            Change::Delete(delete) => (&delete.key, &delete.etag, delete.concurrency),
        };
        if key.is_empty() {
            return Err(ApplyError::Key(IllegalKey::Empty));
        }

        // In version 1 an etag is the row's `xmin`, a transaction id of 32 bits.
        let etag = etag.as_deref().unwrap_or_default();
        if !etag.is_empty() && version == Version::One && etag.parse::<u32>().is_err() {
            return Err(ApplyError::EtagMalformed { key: key.clone(), etag: etag.to_owned() });
        }

        let condition = match concurrency {
            _ if !etag.is_empty() => Condition::Etag(etag),
            Concurrency::FirstWrite | Concurrency::IfAbsent => Condition::Absent,
            Concurrency::LastWrite => Condition::Nothing,
        };

        let mut step =
            Self { key, condition, change, data: &[], is_binary: true, ttl_millis: None, etag };
        if let Change::Set(set) = change {
            if set.data.len() > limits::VALUE_BYTES_MAX {
                let key = key.clone();
                let bytes = set.data.len();
                return Err(ApplyError::ValueTooLarge { key, bytes });
            }

            step.data = &set.data;
            step.is_binary =
                version == Version::Two || !is_json(set.content_type.as_deref(), &set.data);
            let ttl_millis = match set.ttl {
                Ttl::After(time) if !time.is_zero() => i64::try_from(time.as_millis().max(1)).ok(),
                Ttl::After(_) | Ttl::Never => None,
            };
            step.ttl_millis = ttl_millis.filter(|millis| *millis <= TTL_MILLIS_MAX);
        }
        Ok(step)
    }

    /// The parameters of the step's statement, in the order that [`Statements`] describes.
    fn values(&'a self, guard: Option<&'a Guard<'_>>) -> Vec<&'a (dyn ToSql + Sync)> {
        let columns: [&(dyn ToSql + Sync); UNGUARDED_PARAMETERS] =
            [&self.key, &self.data, &self.is_binary, &self.ttl_millis, &self.etag];
        let of_guard = guard.into_iter().flat_map(|Guard { key, etag }| [key as _, etag as _]);
        columns.into_iter().chain(of_guard).collect()
    }

    /// Whether the step's condition held, given the number of rows that its statement matched.
    fn condition_held(&self, rows: u64) -> bool {
        match (self.condition, self.change) {
            (Condition::Nothing, _) => true,
            (Condition::Absent, Change::Delete(_)) => rows == 0,
            _ => rows == 1,
        }
    }
}

/// One step for each key, in the order of keys.
fn steps(changes: &[Change], version: Version) -> Result<Vec<Step<'_>>, ApplyError> {
    if changes.len() > OPERATIONS_MAX {
        return Err(ApplyError::TooManyOperations { count: changes.len() });
    }

    let mut steps = BTreeMap::new();
    for change in changes {
        let mut step = Step::new(change, version)?;

        // A later change replaces an earlier one of its key, but inherits the condition. Two different conditions cannot both hold.
        if let Some(Step { condition, etag, .. }) = steps.get(step.key)
            && *condition != Condition::Nothing
        {
            if step.condition != Condition::Nothing && step.condition != *condition {
                return Err(ApplyError::EtagMismatch { key: step.key.to_owned() });
            }
            step.condition = *condition;
            step.etag = *etag;
        }
        steps.insert(step.key, step);
    }
    Ok(steps.into_values().collect())
}

/// Whether `data` can be stored as JSON. The server rejects text that contains NUL.
fn is_json(content_type: Option<&str>, data: &[u8]) -> bool {
    content_type.is_some_and(|media_type| media_type.to_ascii_lowercase().starts_with(JSON))
        && serde_json::from_slice::<IgnoredAny>(data).is_ok()
        && !data.windows(6).any(|part| part == br"\u0000")
}

/// The parts of statements in which the versions of the table differ.
struct Layout {
    etag: &'static str,
    expires: &'static str,
    updated: &'static str,
    /// The column that marks binary values, to follow `value`.
    binary_column: &'static str,
    /// What a write stores in those columns.
    stored: &'static str,
    /// What a read selects: the bytes, and whether they are binary.
    data: &'static str,
    /// The assignment of a new etag, to follow the others.
    assign_etag: &'static str,
}

impl Statements {
    fn of(&self, step: &Step<'_>) -> &Sql {
        match (step.change, step.condition) {
            (Change::Set(_), Condition::Nothing) => &self.set,
            (Change::Set(_), Condition::Absent) => &self.set_absent,
            (Change::Set(_), Condition::Etag(_)) => &self.set_matching,
            (Change::Delete(_), Condition::Nothing) => &self.delete,
            (Change::Delete(_), Condition::Absent) => &self.exists,
            (Change::Delete(_), Condition::Etag(_)) => &self.delete_matching,
        }
    }

    fn new(tables: &Tables, writes: Writes) -> Self {
        let Tables { version, state, .. } = tables;

        let Layout { etag, expires, updated, binary_column, stored, data, assign_etag } =
            match version {
                Version::One => Layout {
                    etag: "xmin::text",
                    expires: "expiredate",
                    updated: "updatedate",
                    binary_column: ", isbinary",
                    stored: "CASE WHEN $3 THEN to_jsonb(translate(encode($2, 'base64'), E'\\n', '')) ELSE convert_from($2, 'UTF8')::jsonb END, $3",
                    data: "CASE WHEN isbinary THEN decode(value #>> '{}', 'base64') ELSE convert_to(value::text, 'UTF8') END, isbinary",
                    assign_etag: "",
                },
                Version::Two => Layout {
                    etag: "etag::text",
                    expires: "expires_at",
                    updated: "updated_at",
                    binary_column: "",
                    stored: "$2",
                    data: "value, true",
                    assign_etag: ", etag = gen_random_uuid()",
                },
            };

        let expiry = "now() + $4 * interval '1 millisecond'";
        let live = format!("({expires} IS NULL OR {expires} > now())");

        let write = |text: String| {
            let types = [
                Type::TEXT,
                Type::BYTEA,
                Type::BOOL,
                Type::INT8,
                Type::TEXT,
                Type::TEXT,
                Type::TEXT,
            ];
            match writes {
                Writes::Guarded => Sql::new(text.replace("$1", &guard::key(tables)), types),
                Writes::Unguarded => Sql::new(text, &types[..UNGUARDED_PARAMETERS]),
            }
        };

        let assignments = format!(
            "(value{binary_column}, {expires}, {updated}) = ROW ({stored}, {expiry}, now()){assign_etag}"
        );
        let set = format!(
            "INSERT INTO {state} AS t (key, value{binary_column}, {expires}) VALUES ($1, {stored}, {expiry}) ON CONFLICT (key) DO UPDATE SET {assignments}"
        );

        // `item` reads these by position.
        let columns =
            format!("key, {data}, {etag}, (extract(epoch FROM {expires}) * 1000)::bigint");
        let with_guard = |wanted: &str, kind: Type| {
            let guard = format!("SELECT key, '', true, {etag}, NULL FROM {state} WHERE key = $2");
            let text = format!(
                "SELECT {columns} FROM {state} WHERE key = {wanted} AND {live} UNION ALL {guard}"
            );
            Sql::new(text, [kind, Type::TEXT])
        };

        Self {
            get_with_guard: with_guard("$1", Type::TEXT),
            get_many_with_guard: with_guard("ANY($1)", Type::TEXT_ARRAY),
            get: Sql::new(
                format!("SELECT {columns} FROM {state} WHERE key = $1 AND {live}"),
                [Type::TEXT],
            ),
            get_many: Sql::new(
                format!("SELECT {columns} FROM {state} WHERE key = ANY($1) AND {live}"),
                [Type::TEXT_ARRAY],
            ),
            list: Sql::new(
                format!(
                    "SELECT {columns}, row_id FROM {state} WHERE row_id > $1 AND starts_with(key, $2) AND {live} ORDER BY row_id LIMIT $3"
                ),
                [Type::INT8, Type::TEXT, Type::INT8],
            ),
            // A row that has expired, but is not removed yet, counts as absent.
            set_absent: write(format!("{set} WHERE t.{expires} <= now()")),
            set: write(set),
            set_matching: write(format!(
                "UPDATE {state} SET {assignments} WHERE key = $1 AND {etag} = $5 AND {live}"
            )),
            delete: write(format!("DELETE FROM {state} WHERE key = $1")),
            delete_matching: write(format!(
                "DELETE FROM {state} WHERE key = $1 AND {etag} = $5 AND {live}"
            )),
            exists: write(format!("SELECT 1 FROM {state} WHERE key = $1 AND {live}")),
            delete_expired: Sql::new(
                format!(
                    "DELETE FROM {state} WHERE {expires} < now() AND key = ANY(ARRAY(\
                     SELECT key FROM {state} WHERE {expires} < now() LIMIT {EXPIRED_AT_ONCE} FOR UPDATE SKIP LOCKED))"
                ),
                [],
            ),
            columns,
            live,
        }
    }
}

/// A row of [`Statements::get`] or [`Statements::list`].
fn item(row: &Row) -> Listed {
    let expiry: Option<i64> = row.get(4);
    let item = Item {
        data: Bytes::copy_from_slice(row.get(1)),
        content_type: (!row.get::<_, bool>(2)).then(|| JSON.to_owned()),
        etag: row.get(3),
        expires_at: expiry.map(|millis| Wall(u64::try_from(millis).unwrap_or_default())),
        stamp: HybridStamp::default(),
    };
    Listed { key: row.get(0), item }
}

impl ExternalStore for StateStore {
    fn get_many<'a>(
        &'a self,
        keys: &'a [String],
    ) -> BoxFuture<'a, Result<Vec<Option<Item>>, GetError>> {
        Box::pin(async move {
            // No row has a null character in its key, and the server refuses to look for one.
            let possible: Vec<_> = keys.iter().filter(|key| !key.contains('\0')).collect();
            if let ([_], [key]) = (keys, &possible[..]) {
                let rows = self.inner.read(&self.inner.statements.get, &[key]).await?;
                return Ok(vec![rows.first().map(|row| item(row).item)]);
            }

            let rows = self.inner.read(&self.inner.statements.get_many, &[&possible]).await?;
            let rows = rows.iter().map(item).map(|entry| (entry.key, entry.item));
            let by_key: BTreeMap<String, Item> = rows.collect();
            Ok(keys.iter().map(|key| by_key.get(key).cloned()).collect())
        })
    }

    fn apply(&self, changes: Vec<Change>, due: Deadline) -> BoxFuture<'_, Result<(), ApplyError>> {
        Box::pin(async move { self.inner.apply(&changes, None, due).await })
    }

    fn list<'a>(
        &'a self,
        prefix: &'a str,
        after: Option<&'a str>,
        limit: usize,
    ) -> BoxFuture<'a, Result<Listing, GetError>> {
        Box::pin(async move {
            // Row ids are stable, so rows inserted during a listing come at the end.
            let after: i64 = after.and_then(|after| after.parse().ok()).unwrap_or(i64::MIN);
            let limit = i64::try_from(limit.clamp(1, limits::PAGE_ENTRIES_MAX)).unwrap_or(1);
            let values: Values<'_> = &[&after, &prefix, &limit];
            let rows = self.inner.read(&self.inner.statements.list, values).await?;

            let is_full_page = usize::try_from(limit) == Ok(rows.len());
            let row_id = |row: &Row| row.get::<_, i64>(5).to_string();
            let next = if is_full_page { rows.last().map(row_id) } else { None };
            Ok(Listing { entries: rows.iter().map(item).collect(), next })
        })
    }

    fn guarded(&self) -> Option<&dyn Guarded> {
        Some(self)
    }

    fn indexed(&self) -> Option<&dyn Indexed> {
        Some(self)
    }

    fn location(&self) -> Option<&str> {
        Some(&self.location)
    }

    fn capabilities(&self) -> &'static [&'static str] {
        crate::capabilities::TRANSACTIONAL
    }
}

impl Guarded for StateStore {
    fn get_with_guard<'a>(
        &'a self,
        guard: &'a str,
        keys: &'a [String],
    ) -> BoxFuture<'a, Result<GuardedItems, GetError>> {
        Box::pin(async move {
            let statements = &self.inner.statements;
            let rows = match keys {
                [key] => self.inner.read(&statements.get_with_guard, &[key, &guard]).await?,
                _ => self.inner.read(&statements.get_many_with_guard, &[&keys, &guard]).await?,
            };

            let mut by_key: BTreeMap<_, _> =
                rows.iter().map(item).map(|entry| (entry.key, entry.item)).collect();
            let etag = by_key.remove(guard).map(|item| item.etag);
            Ok((keys.iter().map(|key| by_key.get(key).cloned()).collect(), etag))
        })
    }

    fn apply_with_guard<'a>(
        &'a self,
        guard: (&'a str, &'a str),
        changes: Vec<Change>,
        due: Deadline,
    ) -> BoxFuture<'a, Result<(), ApplyError>> {
        Box::pin(async move {
            let (key, etag) = guard;
            let guard = Guard { key, etag };
            match self.inner.apply(&changes, Some(guard), due).await {
                // A statement that matches no row may not have looked at the guard.
                Err(ApplyError::EtagMismatch { key }) if key != guard.key => {
                    let (_, etag) = self
                        .get_with_guard(guard.key, &[])
                        .await
                        .map_err(GetError::before_write)?;
                    let guard_holds = etag.as_deref() == Some(guard.etag);
                    Err(ApplyError::EtagMismatch {
                        key: if guard_holds { key } else { guard.key.to_owned() },
                    })
                }
                result => result,
            }
        })
    }
}
