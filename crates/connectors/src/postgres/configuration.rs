//! Configuration in a table of the user's own, with the columns `key`, `value`, `version` and `metadata`, as Dapr's component has it.
//!
//! Changes arrive as notifications from the user's trigger; without a channel the table is polled.

use super::{
    client::{Notifications, PostgresClient, Sql},
    tables::name,
};
use crate::ConnectorContext;
use outrigger_configuration::{ExternalStore, ExternalWatch, GetError, Version, limits};
use outrigger_kernel::{BoxFuture, Deadline, World, within};
use outrigger_resources::{Issue, Settings, json::Json};
use serde::Deserialize;
use std::{collections::BTreeMap, sync::Arc, time::Duration};
use tokio_postgres::types::Type;

/// Poll interval without notifications.
const POLL_INTERVAL: Duration = Duration::from_secs(5);

/// The same with them: the trigger may be missing, and a proxy may pass none.
const RECHECK_INTERVAL: Duration = Duration::from_secs(30);

/// A configuration store.
pub(crate) struct Configuration {
    client: PostgresClient,
    channel: Option<String>,
    select_keys: Sql,
    select_all: Sql,
}

impl Configuration {
    pub(crate) fn open(settings: &Settings<'_>, context: &ConnectorContext) -> Result<Self, Issue> {
        settings.required("table")?;
        let table = name(settings, "table")?.unwrap_or_default();
        let channel = match name(settings, "notifyChannel")? {
            None => name(settings, "pgNotifyChannel")?,
            named => named,
        };
        let rows =
            format!("SELECT key::text, value::text, version::text, metadata::text FROM {table}");
        Ok(Self {
            client: PostgresClient::open(settings, context)?.with_reading_ping(),
            channel: channel.map(str::to_owned),
            select_keys: Sql::new(format!("{rows} WHERE key = ANY($1)"), [Type::TEXT_ARRAY]),
            select_all: Sql::new(rows, []),
        })
    }

    async fn read(&self, keys: &[String]) -> Result<BTreeMap<String, Version>, GetError> {
        if keys.len() > limits::KEYS_MAX {
            return Err(GetError::TooManyKeys { count: keys.len() });
        }
        let rows = match keys {
            [] => self.client.read(&self.select_all, &[]).await?,
            keys => self.client.read(&self.select_keys, &[&keys]).await?,
        };
        let (mut found, mut bytes) = (BTreeMap::<String, Version>::new(), 0);
        for row in &rows {
            let (key, value, label): (String, Option<String>, Option<String>) =
                (row.get(0), row.get(1), row.get(2));
            bytes += key.len() + value.as_ref().map_or(0, String::len);
            if bytes > limits::ANSWER_BYTES_MAX {
                return Err(GetError::AnswerTooLarge);
            }
            let metadata = row.get::<_, Option<String>>(3);
            let metadata =
                metadata.and_then(|text| serde_json::from_str(&text).ok()).unwrap_or_default();
            let version = Version {
                value: Some(value.unwrap_or_default()),
                label: Some(label.unwrap_or_default()),
                metadata: texts(metadata),
                ..Version::default()
            };
            // A key can have several versions: the highest number counts.
            if found.get(&key).is_none_or(|other| number(other) < number(&version)) {
                found.insert(key, version);
            }
        }
        Ok(found)
    }
}

fn number(version: &Version) -> i64 {
    version.label.as_deref().and_then(|label| label.parse().ok()).unwrap_or(-1)
}

/// Converts metadata values to text; they may be JSON numbers.
fn texts(metadata: BTreeMap<String, Json>) -> BTreeMap<String, String> {
    metadata.into_iter().map(|(name, value)| (name, value.into_text())).collect()
}

impl ExternalStore for Configuration {
    fn get<'a>(
        &'a self,
        keys: &'a [String],
    ) -> BoxFuture<'a, Result<BTreeMap<String, Version>, GetError>> {
        Box::pin(self.read(keys))
    }

    fn watch<'a>(
        &'a self,
        _: &'a [String],
    ) -> BoxFuture<'a, Result<Box<dyn ExternalWatch>, GetError>> {
        Box::pin(async move {
            let watch: Box<dyn ExternalWatch> = match &self.channel {
                Some(channel) => Box::new(TableListener {
                    notifications: self.client.listen(channel).await?,
                    client: self.client.clone(),
                }),
                None => Box::new(TablePoller(Arc::clone(&self.client.context().world))),
            };
            Ok(watch)
        })
    }

    fn capabilities(&self) -> &'static [&'static str] {
        &[]
    }
}

/// Watches by `LISTEN`.
struct TableListener {
    notifications: Notifications,
    client: PostgresClient,
}

/// The trigger's payload: the row that was written.
#[derive(Deserialize)]
struct Notification {
    data: ChangedRow,
}

#[derive(Deserialize)]
struct ChangedRow {
    #[serde(alias = "KEY", alias = "Key")]
    key: String,
}

impl ExternalWatch for TableListener {
    fn changed(&mut self) -> BoxFuture<'_, Result<Vec<String>, GetError>> {
        Box::pin(async move {
            let world = &*self.client.context().world;
            let due = Deadline::after(world, RECHECK_INTERVAL);
            let Ok(next) = within(world, due, self.notifications.next()).await else {
                return Ok(Vec::new());
            };
            let notification = next.ok_or_else(|| self.client.lost())?;
            // Any other payload still signals a change.
            Ok(serde_json::from_str::<Notification>(&notification)
                .map(|notification| vec![notification.data.key])
                .unwrap_or_default())
        })
    }
}

/// Watches by polling.
struct TablePoller(Arc<dyn World>);

impl ExternalWatch for TablePoller {
    fn changed(&mut self) -> BoxFuture<'_, Result<Vec<String>, GetError>> {
        Box::pin(async {
            self.0.sleep(POLL_INTERVAL).await;
            Ok(Vec::new())
        })
    }
}
