//! The outbox: a table into which an app's own transaction writes an event, and from which the runtime publishes it.
//!
//! ```text
//!   app: BEGIN; ...; INSERT INTO outbox (topic, data) ...; COMMIT ---> notification ---> rows in order ---> topic ---> rows deleted
//! ```
//!
//! One transaction publishes a batch: it has the lock of the table, so that of several runtimes one works at a time, and it
//! deletes what was published. A runtime that ends in between leaves rows that are published again, with the same event id.

use super::{
    client::{Notifications, PostgresClient, Sql},
    fault::PostgresFault,
    tables::name,
};
use crate::ConnectorContext;
use outrigger_bindings::{Event, Handler, Input, Metadata, Topic};
use outrigger_kernel::{BoxFuture, Deadline, within};
use outrigger_resources::{Issue, Settings, json};
use std::{collections::BTreeMap, sync::Arc, time::Duration};
use tokio_postgres::{
    Error, Row,
    types::{Json, Type},
};

/// Rows that are published in one transaction.
const BATCH: i64 = 100;
/// Poll interval, for missed notifications.
const POLL: Duration = Duration::from_secs(10);
/// First and longest delay after a failure.
const BACKOFF: (Duration, Duration) = (Duration::from_millis(250), Duration::from_secs(2));
/// Timeout for publishing a whole batch, and so for any one event.
const PUBLISH_TIMEOUT: Duration = Duration::from_secs(10);

/// The outbox of a component.
#[derive(Debug)]
pub struct Outbox {
    client: PostgresClient,
    table: String,
    pubsub: Option<String>,
    topic: Option<String>,
}

/// The outcome of a batch.
enum Relayed {
    /// There may be more rows.
    More,
    /// No rows are left, or another runtime is publishing them.
    Done,
    /// A row could not be published.
    Stuck(String),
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
        let (mut backoff, mut logged) = (BACKOFF.0, String::new());
        loop {
            let why = match self.follow(publisher, &mut backoff).await {
                Ok(why) => why,
                Err(fault) => fault.to_string(),
            };
            // Log each cause once.
            if why != logged {
                tracing::warn!("the outbox {} of {component} is stalled: {why}", self.table);
                logged = why;
            }
            world.sleep(backoff).await;
            backoff = (backoff * 2).min(BACKOFF.1);
        }
    }

    /// Publishes until an error occurs, and returns it.
    async fn follow(
        &self,
        publisher: &dyn Handler,
        backoff: &mut Duration,
    ) -> Result<String, PostgresFault> {
        let world = &self.client.context().world;
        self.prepare().await?;
        let mut notifications: Notifications = self.client.listen(&self.channel()).await?;
        loop {
            match self.relay(publisher).await? {
                Relayed::Stuck(why) => return Ok(why),
                Relayed::More => *backoff = BACKOFF.0,
                Relayed::Done => {
                    *backoff = BACKOFF.0;
                    let due = Deadline::after(&**world, POLL);
                    if let Ok(None) = within(&**world, due, notifications.next()).await {
                        return Ok("the connection was lost".to_owned());
                    }
                }
            }
        }
    }

    /// Publishes the next rows, and deletes them.
    async fn relay(&self, publisher: &dyn Handler) -> Result<Relayed, PostgresFault> {
        let world = &self.client.context().world;
        let (table, mut outcome) = (&self.table, Relayed::Done);
        let mut lease = self.client.lease(self.client.due()).await?;
        let (lock, rows, delete) = (
            "SELECT pg_try_advisory_xact_lock(hashtext('outrigger outbox'), hashtext($1))",
            format!(
                "SELECT id, pubsub, topic, data, content_type, metadata FROM {table} ORDER BY id LIMIT {BATCH}"
            ),
            format!("DELETE FROM {table} WHERE id = ANY($1)"),
        );
        let until = Deadline::after(&**world, PUBLISH_TIMEOUT);
        lease
            .run(async |object| {
                let transaction = object.transaction().await?;
                let held = transaction.query_typed(lock, &[(table, Type::TEXT)]).await?;
                if !held.first().is_some_and(|row| row.get(0)) {
                    return transaction.rollback().await;
                }
                let rows = transaction.query_typed(&rows, &[]).await?;
                let mut published: Vec<i64> = Vec::with_capacity(rows.len());
                if i64::try_from(rows.len()) == Ok(BATCH) {
                    outcome = Relayed::More;
                }
                for row in &rows {
                    let id: i64 = row.try_get(0)?;
                    let event = self.event(id, row)?;
                    let result = match event {
                        Ok((topic, event)) => {
                            let publishing = publisher.publish(topic, event);
                            let result = within(&**world, until, publishing).await;
                            result.unwrap_or_else(|_| Err("it took too long".to_owned()))
                        }
                        Err(why) => Err(why),
                    };
                    if let Err(why) = result {
                        outcome = Relayed::Stuck(format!(
                            "the row with id {id} cannot be published: {why}"
                        ));
                        break;
                    }
                    published.push(id);
                }
                if !published.is_empty() {
                    transaction.execute_typed(&delete, &[(&published, Type::INT8_ARRAY)]).await?;
                }
                transaction.commit().await
            })
            .await?;
        Ok(outcome)
    }

    /// The event in a row, or why the row is invalid.
    fn event(&self, id: i64, row: &Row) -> Result<Result<(Topic, Event), String>, Error> {
        let named = |column: &str, setting: &Option<String>| {
            let own: Option<String> = row.try_get(column)?;
            Ok::<_, Error>(own.or_else(|| setting.clone()))
        };
        let (pubsub, topic) = (named("pubsub", &self.pubsub)?, named("topic", &self.topic)?);
        let (Some(pubsub), Some(topic)) = (pubsub, topic) else {
            let why =
                "neither the row nor the component says where it goes (outboxPubsub, outboxTopic)";
            return Ok(Err(why.to_owned()));
        };
        let given: Option<Json<BTreeMap<String, json::Json>>> = row.try_get("metadata")?;
        let given = given.map(|Json(given)| given).unwrap_or_default().into_iter();
        // Metadata values may be JSON numbers.
        let mut metadata: Metadata = given.map(|(name, value)| (name, value.into_text())).collect();
        // A stable id, so that consumers can deduplicate.
        let own = || format!("{}-{}-{id}", self.client.context().component, self.table);
        metadata.entry("cloudevent.id".to_owned()).or_insert_with(own);
        let data: String = row.try_get("data")?;
        let content_type: Option<String> = row.try_get("content_type")?;
        let content_type = content_type.unwrap_or_else(|| "application/json".to_owned());
        let topic = Topic { pubsub, name: topic, content_type };
        Ok(Ok((topic, Event { data: data.into(), metadata })))
    }

    fn channel(&self) -> String {
        format!("{}_written", self.table.replace('.', "_"))
    }

    /// Creates the table if it is missing.
    async fn prepare(&self) -> Result<(), PostgresFault> {
        let (table, channel) = (&self.table, self.channel());
        let exists = Sql::new("SELECT to_regclass($1) IS NOT NULL", [Type::TEXT]);
        if self.client.read(&exists, &[table]).await?.first().is_some_and(|row| row.get(0)) {
            return Ok(());
        }
        let bare = table.rsplit('.').next().unwrap_or(table);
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
             CREATE OR REPLACE FUNCTION {table}_written() RETURNS trigger LANGUAGE plpgsql AS
               $$ BEGIN PERFORM pg_notify('{channel}', ''); RETURN NULL; END $$;
             DROP TRIGGER IF EXISTS {bare}_written ON {table};
             CREATE TRIGGER {bare}_written AFTER INSERT ON {table} FOR EACH STATEMENT EXECUTE FUNCTION {table}_written()"
        );
        self.client.lease(self.client.due()).await?.batch(&create).await
    }
}

impl Input for Outbox {
    fn run(&self, handler: Arc<dyn Handler>) -> BoxFuture<'_, String> {
        Box::pin(async move { self.publish_all(&*handler).await })
    }

    fn publishes(&self) -> bool {
        true
    }
}
