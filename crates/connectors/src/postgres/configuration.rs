//! Configuration in a table of the user's own, with the columns `key`, `value`, `version` and `metadata`, as Dapr's component has it.
//!
//! Changes arrive as notifications from the user's trigger; without a channel the table is polled.

use super::{
    client::{Notifications, PostgresClient},
    statement::Sql,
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
        let mut versions = BTreeMap::<String, Version>::new();
        let mut bytes = 0;
        for row in &rows {
            let key: String = row.get(0);
            let value: Option<String> = row.get(1);
            let label: Option<String> = row.get(2);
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

            // A key can have several versions: the highest counts.
            let rank = |candidate: &Version| rank(candidate.label.as_deref().unwrap_or_default());
            if versions.get(&key).is_none_or(|other| rank(other) < rank(&version)) {
                versions.insert(key, version);
            }
        }
        Ok(versions)
    }
}

/// The order of versions. Whole numbers are above all others, as in Dapr. The others, such as `v1.10` and dates, go by the
/// numbers in them, with `1.0-rc1` below `1.0`.
fn rank(label: &str) -> impl Ord + use<> {
    // Of any length.
    let numbers = |text: &str| -> Vec<(usize, String)> {
        let runs = text
            .split(|character: char| !character.is_ascii_digit())
            .filter(|digits| !digits.is_empty());
        runs.map(|digits| digits.trim_start_matches('0'))
            .map(|digits| (digits.len(), digits.to_owned()))
            .collect()
    };

    let is_suffix = |at: &usize| {
        label[..*at].ends_with(|character: char| character.is_ascii_digit())
            && label[at + 1..].starts_with(char::is_alphabetic)
    };
    let suffix_at = label.match_indices('-').map(|(at, _)| at).find(is_suffix);
    let (release, suffix) = label.split_at(suffix_at.unwrap_or(label.len()));
    let word: String = suffix.chars().filter(|character| character.is_alphabetic()).collect();
    let is_whole = !label.is_empty() && label.bytes().all(|character| character.is_ascii_digit());
    (is_whole, numbers(release), suffix.is_empty(), word, numbers(suffix), label.to_owned())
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
                    recheck: Recheck::default(),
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
    recheck: Recheck,
}

/// When all keys are read again. A notification does not put that off, since it has only its own key read.
#[derive(Default)]
struct Recheck(Option<Deadline>);

impl Recheck {
    /// Waits for `next`; `None` if the recheck is due first.
    async fn wait<T>(&mut self, world: &dyn World, next: impl Future<Output = T>) -> Option<T> {
        let due = *self.0.get_or_insert_with(|| Deadline::after(world, RECHECK_INTERVAL));
        within(world, due, next).await.inspect_err(|_| self.0 = None).ok()
    }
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
            let Some(next) = self.recheck.wait(world, self.notifications.next()).await else {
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

#[cfg(test)]
#[test]
fn versions_are_ordered_by_their_numbers() {
    let rising = [
        "",
        "1.9",
        "1.10-beta2",
        "1.10-rc2",
        "1.10-rc10",
        "1.10",
        "v2",
        "2024-01-31",
        "2024-02-01",
        "9",
        "010",
        "20261229100100123456",
    ];
    assert!(rising.is_sorted_by(|low, high| rank(low) < rank(high)));
}

#[cfg(test)]
#[tokio::test(start_paused = true)]
async fn notifications_do_not_put_the_recheck_off() {
    let world = outrigger_sim::SimWorld::new(1);
    let mut recheck = Recheck::default();
    for is_due in [false, true, false, true] {
        let notification = world.sleep(RECHECK_INTERVAL * 2 / 3);
        assert_eq!(recheck.wait(&*world, notification).await.is_none(), is_due);
    }
}
