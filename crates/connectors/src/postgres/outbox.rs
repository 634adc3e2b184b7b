//! The outbox: a table into which an app's own transaction writes an event, and from which the runtime publishes it.
//!
//! ```text
//!   app: BEGIN; ...; INSERT INTO outbox (topic, data) ...; COMMIT ---> notification ---> rows in order ---> topic ---> rows deleted
//! ```
//!
//! One transaction publishes a batch: it has the lock of the table, so that of several runtimes one works at a time, and it
//! deletes what was published. A runtime that ends in between leaves rows that are published again, with the same event id.
//!
//! The lock is a lease: the server ends a transaction that is silent for too long, and a runtime that waits for its broker
//! sends heartbeats. Nothing is kept in the session, so a proxy may give each transaction another connection.

use super::{
    client::PostgresClient,
    fault::PostgresFault,
    lease::Lease,
    stalls::{Destination, Failure, Ruling, Stalls},
    statement::Sql,
    tables::name,
};
use crate::ConnectorContext;
use aws_lc_rs::digest::{SHA256, digest};
use futures_util::FutureExt;
use outrigger_bindings::{Event, Handler, Input, Metadata, Topic, Unpublished};
use outrigger_kernel::{BoxFuture, Deadline, within};
use outrigger_resources::{Issue, Settings, json::Json};
use outrigger_work::LoopBackoff;
use std::{
    collections::{BTreeMap, BTreeSet},
    convert::Infallible,
    sync::Arc,
    time::Duration,
};
use tokio_postgres::{Row, types::Type};

/// The most rows in a batch, and the size after which it takes no more.
const BATCH_ROWS_MAX: usize = 100;
const BATCH_BYTES_MAX: usize = 4 << 20;
/// The most rows that are passed over because they, or earlier ones of their key or topic, were not published.
const HELD_MAX: usize = 10_000;
/// The setting of a transaction that is going to be prepared. PostgreSQL refuses that after a notification.
pub(super) const WILL_BE_PREPARED: &str = "outrigger.two_phase";
/// Poll interval, for missed notifications, and the interval at which rows that were passed over are tried again.
const POLL: Duration = Duration::from_secs(10);
/// First and longest delay after a failure.
const BACKOFF: LoopBackoff = LoopBackoff::new(Duration::from_millis(250), Duration::from_secs(2));
/// How long a silent runtime keeps the lock, unless the component's `timeout` is shorter.
const LEASE: Duration = Duration::from_secs(10);
/// Timeout for publishing one event.
const PUBLISH_TIMEOUT: Duration = Duration::from_secs(60);
/// Whether the server tells its identifier, which its physical replicas share.
const NAMES_SERVER: &str =
    "SELECT has_function_privilege(to_regprocedure('pg_control_system()'), 'execute')";

/// The outbox of a component.
#[derive(Debug)]
pub struct Outbox {
    client: PostgresClient,
    table: String,
    pubsub: Option<String>,
    topic: Option<String>,
}

/// What a runtime remembers between batches.
#[derive(Default)]
struct Progress {
    /// The fingerprints of rows that are published and not yet deleted, so that a failed delete does not repeat them.
    published: BTreeMap<RowAddress, String>,
    /// The [labels](label) of the rows that are passed over.
    held: Vec<String>,
    /// The keys of those rows.
    held_keys: BTreeSet<String>,
    /// When they are tried again. Set once the rows behind them are reached, so that those have their turn.
    retry_at: Option<Deadline>,
    /// The logged reason of each refused row.
    refusals: BTreeMap<String, String>,
    /// The logged reason of a stall that has not ended.
    logged_stall: Option<String>,
    /// The topics that fail, and which of their rows are tried.
    stalls: Stalls,
}

impl Progress {
    /// Has the rows that are passed over tried again.
    fn rewind(&mut self) {
        let held = BTreeSet::from_iter(std::mem::take(&mut self.held));
        self.refusals.retain(|label, _| held.contains(label));
        self.stalls.begin_pass();
        self.held_keys.clear();
        self.retry_at = None;
    }
}

struct Statements {
    /// Reads a batch, without the labels in `$1`. It always starts at the lowest id, which may commit last.
    select: Sql,
    /// Deletes the rows with the ids in `$1` and the places in `$2`.
    delete: Sql,
}

/// What a row is deleted by. The id is not enough, since rows may share one.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct RowAddress {
    id: i64,
    /// Where the row is stored.
    place: String,
}

impl RowAddress {
    fn of(id: i64, row: &Row) -> Self {
        Self { id, place: row.try_get("place").unwrap_or_default() }
    }
}

/// The event that a row describes.
struct RowEvent {
    /// The same for the same row in every runtime. It is the event's id, unless the row names one.
    fingerprint: String,
    topic: Topic,
    event: Event,
}

/// The id of a selected row with the transaction that wrote it, since an id recurs after a `TRUNCATE`.
fn label(row: &Row) -> String {
    row.try_get("label").unwrap_or_default()
}

/// What has become of a row that does not stop the table.
enum Outcome {
    Published,
    /// It is published, and the rows that were passed over are to be tried before any further one.
    PublishedAhead,
    PassedOver,
}

/// Why no row can be published for now.
#[derive(Debug, thiserror::Error)]
enum Stall {
    #[error(transparent)]
    Server(#[from] PostgresFault),
    /// The broker has failed for this reason.
    #[error("{0}")]
    Broker(String),
    #[error(
        "it needs a column id with growing numbers, such as `id bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY`"
    )]
    NoGrowingId,
    #[error(
        "published rows were not deleted: check the table's policies and triggers, and that its ids differ"
    )]
    NotDeleted,
}

/// Why a row is no event.
#[derive(Debug, thiserror::Error)]
enum InvalidRow {
    #[error("its {0} is not text")]
    NotText(&'static str),
    #[error("it has no data")]
    NoData,
    #[error("its metadata is not a JSON object: {0}")]
    Metadata(serde_json::Error),
}

impl Outbox {
    /// Reads the settings without connecting; `None` if they name no outbox table.
    ///
    /// # Errors
    /// If a setting is missing or invalid.
    pub fn open(
        settings: &Settings<'_>,
        context: &ConnectorContext,
    ) -> Result<Option<Self>, Issue> {
        let Some(table) = name(settings, "outboxTable")? else { return Ok(None) };
        Ok(Some(Self {
            client: PostgresClient::open(settings, context)?,
            table: table.to_lowercase(),
            pubsub: settings.text("outboxPubsub").map(str::to_owned),
            topic: settings.text("outboxTopic").map(str::to_owned),
        }))
    }

    async fn publish_all(&self, publisher: &dyn Handler) -> String {
        let ConnectorContext { world, component, .. } = self.client.context();
        let mut backoff = BACKOFF;
        let mut progress = Progress::default();
        loop {
            let Err(stall) = self.follow(publisher, &mut progress).await;
            let why = stall.to_string();
            publisher.report_stall(&why);

            // A batch has succeeded since the last failure, so this is a new stall.
            if progress.logged_stall.is_none() {
                backoff.reset();
            }
            if progress.logged_stall.as_ref() != Some(&why) {
                tracing::warn!("the outbox {} of {component} is stalled: {why}", self.table);
                progress.logged_stall = Some(why);
            }
            world.sleep(backoff.fail()).await;
        }
    }

    /// Publishes until an error occurs.
    async fn follow(
        &self,
        publisher: &dyn Handler,
        progress: &mut Progress,
    ) -> Result<Infallible, Stall> {
        let world = &*self.client.context().world;
        self.prepare().await?;
        let mut notifications = self.client.listen(&self.channel()).await?;
        loop {
            if progress.retry_at.is_some_and(|retry| retry.expired(world.mono())) {
                progress.rewind();
            }

            let held_before = progress.held.len();
            let wait = self.relay(publisher, progress).await?;
            if !wait.is_zero() {
                progress.stalls.reach_end(&progress.held);
            }
            progress.stalls.causes().for_each(|cause| publisher.report_stall(cause));
            progress.logged_stall = None;

            // A batch that passes over no further row has reached the rows behind those that are held.
            if held_before > 0 && held_before == progress.held.len() {
                progress.retry_at.get_or_insert(Deadline::after(world, POLL));
            }

            let due = Deadline::after(world, wait);
            let due = progress.retry_at.map_or(due, |retry| retry.earliest(due));
            if !wait.is_zero()
                && let Ok(None) = within(world, due, notifications.next()).await
            {
                return Err(self.client.lost().into());
            }

            // The next batch serves all notifications so far.
            while notifications.next().now_or_never().flatten().is_some() {}
        }
    }

    /// Publishes the next rows, and deletes them. Returns how long to wait for a notification before the next batch.
    async fn relay(
        &self,
        publisher: &dyn Handler,
        progress: &mut Progress,
    ) -> Result<Duration, Stall> {
        let world = &*self.client.context().world;
        let table = &self.table;
        let mut lease = self.client.lease(self.client.due()).await?;
        let has_lock = self.lock(&mut lease).await?;
        // Fails without the right to delete, and in a read-only database. That may be a former primary, whose table stays empty.
        lease.batch(&format!("DELETE FROM {table} WHERE false")).await?;

        // That statement has locked the table against changes of its columns.
        let Statements { select, delete } = &self.statements(&mut lease).await?;
        let rows = if has_lock && progress.held.len() < HELD_MAX {
            lease.read(select, &[&progress.held]).await?
        } else {
            Vec::new()
        };
        if rows.is_empty() {
            lease.commit("").await?;
            // A proxy that cannot keep prepared statements passes no notifications either.
            let is_notified = has_lock && self.client.names_statements();
            return Ok(if is_notified { POLL } else { self.short_poll() });
        }

        // A batch ends long before the lease could, so a runtime that was paused does not go on with it.
        let batch_end = Deadline::after(world, self.lease_time() / 10);
        let ids: Result<Vec<i64>, _> = rows.iter().map(|row| row.try_get("id")).collect();
        let ids = ids.map_err(|error| self.client.explain(&error))?;
        progress.published.retain(|address, _| ids.contains(&address.id));

        let mut published = Vec::new();
        let mut outcome = Ok(Duration::ZERO);
        for (id, row) in ids.into_iter().zip(&rows) {
            let result = tokio::select! {
                biased;
                result = self.publish(id, row, publisher, progress) => result,
                never = self.heartbeats(&mut lease) => match never {},
            };
            match result {
                Ok(Outcome::Published) => published.push(RowAddress::of(id, row)),
                Ok(Outcome::PublishedAhead) => {
                    published.push(RowAddress::of(id, row));
                    progress.rewind();
                    break;
                }
                Ok(Outcome::PassedOver) => self.hold(label(row), progress),
                Err(Unpublished::Refused(why)) => {
                    publisher.report_stall(&format!(
                        "the row with id {id} in {table} is refused: {why}"
                    ));
                    let label = label(row);
                    self.log_refusal(id, &label, why, progress);
                    self.hold(label, progress);
                }
                Err(Unpublished::Failed(cause)) => outcome = Err(Stall::Broker(cause)),
                Err(Unpublished::Closed) => outcome = Ok(self.short_poll()),
            }

            if !matches!(outcome, Ok(Duration::ZERO)) || batch_end.expired(world.mono()) {
                break;
            }
        }

        // What was published before a failure is deleted too.
        let (ids, places): (Vec<i64>, Vec<String>) =
            published.into_iter().map(|address| (address.id, address.place)).unzip();
        let deleted = lease.write(delete, &[&ids, &places]).await?;
        // Without a commit, whatever a trigger has done in place of the deletion is undone.
        if deleted != ids.len() as u64 {
            return Err(Stall::NotDeleted);
        }
        lease.commit("").await?;
        if deleted > 0 {
            progress.published.clear();
        }
        outcome
    }

    fn lease_time(&self) -> Duration {
        LEASE.min(self.client.timeout())
    }

    /// The poll interval while no notification will say that there is work, as when another runtime has the lock.
    fn short_poll(&self) -> Duration {
        self.lease_time() / 10
    }

    /// Begins a transaction, and takes the lock of the table unless another runtime has it.
    async fn lock(&self, lease: &mut Lease) -> Result<bool, PostgresFault> {
        // The second timeout is for a runtime that stops reading in the middle of a response. PostgreSQL 11 lacks it.
        let millis = self.lease_time().as_millis();
        let timeouts = format!(
            "SET LOCAL idle_in_transaction_session_timeout = {millis};
             SELECT set_config('tcp_user_timeout', '{millis}', true) WHERE current_setting('tcp_user_timeout', true) <> ''"
        );
        lease.begin(&timeouts).await?;
        let lock = "SELECT pg_try_advisory_xact_lock(hashtext('outrigger outbox'), hashtext($1))";
        let locked = lease.read(&Sql::new(lock, [Type::TEXT]), &[&self.table]).await?;
        Ok(locked.first().is_some_and(|row| row.get(0)))
    }

    /// Keeps the transaction alive. Its failure does not cut off a publish, whose outcome would then be unknown.
    async fn heartbeats(&self, lease: &mut Lease) -> Infallible {
        loop {
            self.client.context().world.sleep(self.lease_time() / 5).await;
            drop(lease.batch("SELECT 1").await);
        }
    }

    /// Publishes a row, unless that is done already. After [`Unpublished::Failed`], all rows wait.
    async fn publish(
        &self,
        id: i64,
        row: &Row,
        publisher: &dyn Handler,
        progress: &mut Progress,
    ) -> Result<Outcome, Unpublished> {
        let world = &*self.client.context().world;
        let RowEvent { fingerprint, topic, event } =
            self.event(id, row).map_err(|error| Unpublished::Refused(error.to_string()))?;
        let key = publisher.key(&topic, &event);
        if progress.published.get(&RowAddress::of(id, row)) == Some(&fingerprint) {
            return Ok(Outcome::Published);
        } else if progress.held_keys.contains(&key) {
            return Ok(Outcome::PassedOver);
        }

        let destination = (topic.pubsub.clone(), topic.name.clone());
        let label = label(row);
        let started = world.mono();
        let unpublished = if topic.pubsub.is_empty() || topic.name.is_empty() {
            let why =
                "neither the row nor the component says where it goes (outboxPubsub, outboxTopic)";
            Err(Unpublished::Refused(why.to_owned()))
        } else if progress.stalls.admits(&destination, &label, started) {
            let due = Deadline::after(world, PUBLISH_TIMEOUT);
            let result = within(world, due, publisher.publish(topic, event)).await;
            let timed_out = |_| Err(Unpublished::Failed("it took too long".to_owned()));
            match result.unwrap_or_else(timed_out) {
                Ok(()) => {
                    progress.published.insert(RowAddress::of(id, row), fingerprint);
                    let is_ahead =
                        progress.stalls.note_published(&destination, &label, world.mono());
                    return Ok(if is_ahead { Outcome::PublishedAhead } else { Outcome::Published });
                }
                Err(Unpublished::Failed(why)) => {
                    let cause = format!("the row with id {id} cannot be published: {why}");
                    let failure = Failure { label, cause, started, ended: world.mono() };
                    self.judge(destination, failure, &why, &mut progress.stalls)
                }
                Err(other) => Err(other),
            }
        } else {
            Ok(Outcome::PassedOver)
        };

        // Later rows of the same key must not overtake this one.
        let is_held = matches!(unpublished, Ok(_) | Err(Unpublished::Refused(_)));
        if is_held && !key.is_empty() {
            progress.held_keys.insert(key);
        }
        unpublished
    }

    /// Decides which rows wait for one that has failed. `why` is the broker's error.
    fn judge(
        &self,
        destination: Destination,
        failure: Failure,
        why: &str,
        stalls: &mut Stalls,
    ) -> Result<Outcome, Unpublished> {
        let cause = failure.cause.clone();
        match stalls.note_failure(destination, failure) {
            Ruling::AllWait => Err(Unpublished::Failed(cause)),
            Ruling::TopicWaits { has_new_cause } => {
                if has_new_cause {
                    let component = &self.client.context().component;
                    tracing::warn!(
                        "the rows of a topic wait in the outbox {} of {component}: {cause}",
                        self.table
                    );
                }
                Ok(Outcome::PassedOver)
            }
            Ruling::Refused => Err(Unpublished::Refused(format!(
                "the broker takes other rows of its topic, but not this one: {why}"
            ))),
        }
    }

    /// Logs why a row is refused, once for each reason.
    fn log_refusal(&self, id: i64, label: &str, why: String, progress: &mut Progress) {
        if progress.refusals.get(label) == Some(&why) {
            return;
        }

        let table = &self.table;
        let component = &self.client.context().component;
        tracing::warn!(
            "the row with id {id} in the outbox {table} of {component} is refused, and holds up later rows of its key until it is corrected or deleted: {why}"
        );
        progress.refusals.insert(label.to_owned(), why);
    }

    /// Passes over a row until the next retry.
    fn hold(&self, label: String, progress: &mut Progress) {
        let table = &self.table;
        let component = &self.client.context().component;
        progress.held.push(label);
        if progress.held.len() == HELD_MAX {
            tracing::warn!(
                "the outbox {table} of {component} is stalled: {HELD_MAX} rows have failed or wait for one that has"
            );
        }
    }

    fn event(&self, id: i64, row: &Row) -> Result<RowEvent, InvalidRow> {
        let text = |column: &'static str| {
            row.try_get::<_, Option<String>>(column).map_err(|_| InvalidRow::NotText(column))
        };
        let topic = Topic {
            pubsub: text("pubsub")?.or_else(|| self.pubsub.clone()).unwrap_or_default(),
            name: text("topic")?.or_else(|| self.topic.clone()).unwrap_or_default(),
            content_type: text("content_type")?.unwrap_or_else(|| "application/json".to_owned()),
        };
        let data = text("data")?.ok_or(InvalidRow::NoData)?;

        let metadata_json = text("metadata")?.unwrap_or_else(|| "null".to_owned());
        let object: Option<BTreeMap<String, Json>> =
            serde_json::from_str(&metadata_json).map_err(InvalidRow::Metadata)?;
        let members = object.into_iter().flatten().filter(|(_, value)| !value.is_null());
        let mut metadata: Metadata =
            members.map(|(name, value)| (name, value.into_text())).collect();

        // Ids of rows recur in other schemas and databases, and after a TRUNCATE. Nothing here depends on the runtime that reads the row.
        let origin = text("origin")?.unwrap_or_default();
        let hash = digest(&SHA256, format!("{origin} {metadata_json} {data}").as_bytes());
        let hash: String = hash.as_ref()[..16].iter().map(|byte| format!("{byte:02x}")).collect();
        let fingerprint = format!("outbox-{id}-{hash}");
        metadata.entry("cloudevent.id".to_owned()).or_insert_with(|| fingerprint.clone());
        Ok(RowEvent { fingerprint, topic, event: Event { data: data.into(), metadata } })
    }

    /// The statements for the columns that the table has.
    async fn statements(&self, lease: &mut Lease) -> Result<Statements, Stall> {
        let table = &self.table;

        let columns = "SELECT attname::text, atttypid::regtype::text FROM pg_attribute WHERE attrelid = to_regclass($1)";
        let columns = lease.read(&Sql::new(columns, [Type::TEXT]), &[table]).await?;
        let types: BTreeMap<&str, &str> =
            columns.iter().map(|row| (row.get(0), row.get(1))).collect();
        if matches!(types.get("id"), None | Some(&("uuid" | "text" | "character varying"))) {
            return Err(Stall::NoGrowingId);
        }

        // In a table that the user has made without that column, the writing transaction and its server stand in for the time.
        let written_at = match types.get("written_at") {
            Some(&"timestamp with time zone") => "encode(timestamptz_send(written_at), 'hex')",
            _ if types.contains_key("xmin") && lease.holds(NAMES_SERVER).await? => {
                "xmin, ' ', (SELECT system_identifier FROM pg_control_system())"
            }
            _ if types.contains_key("xmin") => "xmin",
            _ => "''",
        };

        // Rows may share an id. Those of a view have nothing else.
        let place =
            if types.contains_key("ctid") { "tableoid::text || ctid::text" } else { "id::text" };
        let label = if types.contains_key("xmin") { "concat(id, ' ', xmin)" } else { "id::text" };
        let data = if matches!(types.get("data"), Some(&("json" | "jsonb"))) {
            "data::text"
        } else {
            "data"
        };
        let optional = ["pubsub", "topic", "content_type", "metadata"].map(|name| {
            format!("{}::text AS {name}", if types.contains_key(name) { name } else { "NULL" })
        });
        let optional = optional.join(", ");

        // The limit applies to the bytes before a row, so the first row is taken whatever its size.
        let text = format!(
            "SELECT * FROM (
               SELECT id::bigint, {place} AS place, {label} AS label, {data}, {optional}, concat(current_database(), ' ', '{table}'::regclass::oid, ' ', {written_at}) AS origin,
                 sum(octet_length({data})) OVER (ORDER BY id ROWS BETWEEN UNBOUNDED PRECEDING AND 1 PRECEDING) AS before
               FROM {table} AS outbox WHERE {label} NOT IN (SELECT unnest($1)) ORDER BY outbox.id LIMIT {BATCH_ROWS_MAX}) batch
             WHERE coalesce(before, 0) < {BATCH_BYTES_MAX} ORDER BY id"
        );

        let delete = format!("DELETE FROM {table} WHERE id = ANY($1) AND {place} = ANY($2)");
        Ok(Statements {
            select: Sql::new(text, [Type::TEXT_ARRAY]),
            delete: Sql::new(delete, [Type::INT8_ARRAY, Type::TEXT_ARRAY]),
        })
    }

    fn channel(&self) -> String {
        channel_of(&self.table)
    }

    /// Runs `function` if the table's trigger is one of ours that notifies in every transaction.
    async fn update_trigger(&self, function: &str) -> Result<(), PostgresFault> {
        let table = &self.table;
        let channel = self.channel();
        let is_outdated = format!(
            "SELECT prosrc = $$ BEGIN PERFORM pg_notify('{channel}', ''); RETURN NULL; END $$ FROM pg_proc WHERE oid = to_regproc('{table}_written')"
        );
        let mut lease = self.client.lease(self.client.due()).await?;
        if lease.holds(&is_outdated).await? {
            lease.batch(function).await?;
        }
        Ok(())
    }

    /// Creates the table if it is missing.
    async fn prepare(&self) -> Result<(), PostgresFault> {
        let table = &self.table;
        let channel = self.channel();
        let exists = Sql::new("SELECT to_regclass($1) IS NOT NULL", [Type::TEXT]);
        let function = format!(
            "CREATE OR REPLACE FUNCTION {table}_written() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
               IF current_setting('{WILL_BE_PREPARED}', true) IS DISTINCT FROM 'on' THEN PERFORM pg_notify('{channel}', ''); END IF;
               RETURN NULL; END $$"
        );

        if self.client.read(&exists, &[table]).await?.first().is_some_and(|row| row.get(0)) {
            if let Err(fault) = self.update_trigger(&function).await {
                tracing::warn!(
                    "two-phase commits cannot write to the outbox {table} ({fault}) until its owner runs: {function}"
                );
            }
            return Ok(());
        }

        let bare_name = table.rsplit('.').next().unwrap_or(table);
        let create = format!(
            "SELECT pg_advisory_xact_lock(hashtext('outrigger outbox'), hashtext('{table}'));
             CREATE TABLE IF NOT EXISTS {table} (
               id bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
               pubsub text,
               topic text,
               data text NOT NULL,
               content_type text,
               metadata jsonb,
               written_at timestamp with time zone NOT NULL DEFAULT now());
             {function};
             DROP TRIGGER IF EXISTS {bare_name}_written ON {table};
             CREATE TRIGGER {bare_name}_written AFTER INSERT ON {table} FOR EACH STATEMENT EXECUTE FUNCTION {table}_written()"
        );
        self.client.lease(self.client.due()).await?.batch(&create).await
    }
}

/// The channel on which the outbox of `table` is told of new rows.
pub(super) fn channel_of(table: &str) -> String {
    format!("{}_written", table.to_lowercase().replace('.', "_"))
}

impl Input for Outbox {
    fn run(&self, handler: Arc<dyn Handler>) -> BoxFuture<'_, String> {
        Box::pin(async move { self.publish_all(&*handler).await })
    }

    fn publishes(&self) -> bool {
        true
    }
}
