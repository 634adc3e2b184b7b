//! Configuration in Redis, stored as by Dapr's component: plain strings, `VALUE` or `VALUE||VERSION`.
//!
//! Changes arrive as keyspace notifications, which are enabled on first use. A cluster node notifies only of its own
//! keys, so a cluster is polled. `FLUSHDB` and `SWAPDB` notify of nothing, and notifications can be turned off, so the
//! keys are also read at intervals.

use super::{RedisClient, RedisFault, state::escape_glob};
use futures_util::{StreamExt, TryStreamExt, stream};
use outrigger_configuration::{ExternalStore, ExternalWatch, GetError, Version, limits};
use outrigger_kernel::{BoxFuture, Deadline, Mono, World, within};
use redis::{
    aio::{PubSubSink, PubSubStream},
    cmd,
};
use std::{collections::BTreeMap, sync::Arc, time::Duration};

/// The separator between a value and its version.
const SEPARATOR: &str = "||";
/// Maximum number of concurrent reads.
const READS_AT_ONCE: usize = 64;
/// Maximum number of keys when a whole store is read.
const KEYS_MAX: usize = 100_000;
/// How often a listener checks its connection and the server's notifications, and reads the keys that it names.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// How often a listener to all keys reads them.
const SCAN_INTERVAL: Duration = Duration::from_secs(60);
const PING_WITHIN: Duration = Duration::from_secs(10);
const CLUSTER_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Which notifications are needed: of keys (K), generic commands, strings, expired and evicted keys.
const NOTIFICATIONS: &str = "Kg$xe";

/// A configuration store in Redis.
#[derive(Clone)]
pub(crate) struct RedisConfiguration {
    client: RedisClient,
    world: Arc<dyn World>,
}

impl RedisConfiguration {
    pub(crate) fn new(client: RedisClient, world: Arc<dyn World>) -> Self {
        Self { client, world }
    }

    async fn value(&self, key: &str) -> Result<Option<Version>, RedisFault> {
        let stored: Option<Vec<u8>> = match self.client.read(cmd("GET").arg(key)).await {
            // Keys of other types are skipped.
            Err(fault) if fault.code() == Some("WRONGTYPE") => return Ok(None),
            reply => reply?,
        };
        Ok(stored.and_then(|text| version(&String::from_utf8_lossy(&text))))
    }

    /// All keys of type string.
    async fn keys(&self) -> Result<Vec<String>, GetError> {
        if self.client.is_cluster() {
            let why = "name the keys: those of a Redis Cluster cannot be listed".to_owned();
            return Err(outrigger_keyspace::StoreFault::Unavailable(why).into());
        }

        let mut cursor = "0".to_owned();
        let mut keys = Vec::new();
        let mut run = None;
        loop {
            let mut scan = cmd("SCAN");
            scan.arg(&cursor).arg("COUNT").arg(1_000).arg("TYPE").arg("string");
            let super::client::ScanPage { cursor: next, keys: mut page, run: current_run, .. } =
                self.client.scan(0, &scan).await?;

            // A cursor is valid only for the process that has given it out.
            if run.replace(current_run.clone()).is_some_and(|earlier| earlier != current_run) {
                cursor = "0".to_owned();
                keys.clear();
                run = None;
                continue;
            }

            keys.append(&mut page);
            if keys.len() > KEYS_MAX {
                return Err(GetError::AnswerTooLarge);
            }
            if next == "0" {
                return Ok(keys);
            }
            cursor = next;
        }
    }

    async fn get_all(&self, keys: &[String]) -> Result<BTreeMap<String, Version>, GetError> {
        if keys.len() > limits::KEYS_MAX {
            return Err(GetError::TooManyKeys { count: keys.len() });
        }

        let listed = if keys.is_empty() { self.keys().await? } else { Vec::new() };
        let keys = if keys.is_empty() { &listed } else { keys };
        let reading = stream::iter(0..keys.len()).map(|at| async move {
            Ok::<_, RedisFault>((&keys[at], self.value(&keys[at]).await?))
        });
        let mut reading = reading.buffer_unordered(READS_AT_ONCE);
        let mut versions = BTreeMap::new();
        let mut bytes = 0;
        while let Some((key, version)) = reading.try_next().await? {
            let Some(version) = version else { continue };
            bytes += key.len() + version.value.as_ref().map_or(0, String::len);
            if bytes > limits::ANSWER_BYTES_MAX {
                return Err(GetError::AnswerTooLarge);
            }
            versions.insert(key.clone(), version);
        }
        Ok(versions)
    }

    /// Adds our flags to `notify-keyspace-events`, and returns whether any was missing.
    async fn enable_notifications(&self) -> Result<bool, RedisFault> {
        let (_name, flags): (String, String) =
            self.client.read(cmd("CONFIG").arg("GET").arg("notify-keyspace-events")).await?;
        let has = |flag| flags.contains(flag) || (flag != 'K' && flags.contains('A'));
        if NOTIFICATIONS.chars().all(has) {
            return Ok(false);
        }
        let mut set = cmd("CONFIG");
        set.arg("SET").arg("notify-keyspace-events").arg(flags + NOTIFICATIONS);
        self.client.write(&set).await.map(|()| true)
    }

    async fn listen(&self, keys: &[String]) -> Result<KeyspaceListener, RedisFault> {
        let enabled = self.enable_notifications().await;
        // Where `CONFIG` is denied, an operator may have set the flags.
        if let Err(fault) = &enabled {
            tracing::warn!(
                %fault,
                "configuration changes are received at once only if notify-keyspace-events has {NOTIFICATIONS}"
            );
        }

        let prefix = format!("__keyspace@{}__:", self.client.database());
        let switched = self.client.switched();
        let (mut sink, stream) = self.client.pubsub().await?.split();
        let stream = stream.take_until(switched);
        let subscribed = if keys.is_empty() {
            sink.psubscribe(format!("{}*", escape_glob(&prefix))).await
        } else {
            let channels: Vec<String> = keys.iter().map(|key| format!("{prefix}{key}")).collect();
            sink.subscribe(&channels[..]).await
        };
        subscribed.map_err(|error| self.client.explain(&error))?;

        let now = self.world.mono();
        Ok(KeyspaceListener {
            sink,
            stream,
            prefix,
            store: self.clone(),
            may_configure: enabled.is_ok(),
            check_at: now.plus(CHECK_INTERVAL),
            scan_at: keys.is_empty().then(|| now.plus(SCAN_INTERVAL)),
        })
    }
}

impl ExternalStore for RedisConfiguration {
    fn get<'a>(
        &'a self,
        keys: &'a [String],
    ) -> BoxFuture<'a, Result<BTreeMap<String, Version>, GetError>> {
        Box::pin(self.get_all(keys))
    }

    fn watch<'a>(
        &'a self,
        keys: &'a [String],
    ) -> BoxFuture<'a, Result<Box<dyn ExternalWatch>, GetError>> {
        Box::pin(async move {
            Ok::<Box<dyn ExternalWatch>, _>(if self.client.is_cluster() {
                Box::new(ClusterPoller(Arc::clone(&self.world)))
            } else {
                Box::new(self.listen(keys).await?)
            })
        })
    }

    fn capabilities(&self) -> &'static [&'static str] {
        &[]
    }
}

/// Watches by keyspace notifications.
struct KeyspaceListener {
    sink: PubSubSink,
    /// Ends when another server becomes the primary.
    stream: stream::TakeUntil<PubSubStream, BoxFuture<'static, ()>>,
    /// The prefix of all channel names.
    prefix: String,
    store: RedisConfiguration,
    may_configure: bool,
    check_at: Mono,
    /// When to read all keys, if none is named.
    scan_at: Option<Mono>,
}

impl KeyspaceListener {
    /// Checks the connection and the notifications, and returns whether the keys are to be read.
    async fn check(&mut self) -> Result<bool, GetError> {
        let world = &*self.store.world;
        let due = Deadline::after(world, PING_WITHIN);
        if !matches!(within(world, due, self.sink.ping::<redis::Value>()).await, Ok(Ok(_))) {
            return Err(self.store.client.lost().into());
        }
        let was_off = self.may_configure && self.store.enable_notifications().await?;
        if was_off {
            tracing::warn!(
                "notify-keyspace-events lacked flags of {NOTIFICATIONS}, which are set again"
            );
        }

        let now = world.mono();
        self.check_at = now.plus(CHECK_INTERVAL);
        let is_due = was_off || self.scan_at.is_none_or(|at| at <= now);
        if is_due {
            self.scan_at = self.scan_at.map(|_| now.plus(SCAN_INTERVAL));
        }
        Ok(is_due)
    }
}

impl ExternalWatch for KeyspaceListener {
    fn changed(&mut self) -> BoxFuture<'_, Result<Vec<String>, GetError>> {
        Box::pin(async move {
            loop {
                if self.check_at <= self.store.world.mono() && self.check().await? {
                    return Ok(Vec::new());
                }
                match within(&*self.store.world, Deadline(self.check_at), self.stream.next()).await
                {
                    Ok(Some(message)) => {
                        let key = message.get_channel_name().strip_prefix(&self.prefix);
                        if let Some(key) = key {
                            return Ok(vec![key.to_owned()]);
                        }
                    }
                    Ok(None) => return Err(self.store.client.lost().into()),
                    Err(_) => {}
                }
            }
        })
    }
}

/// Watches by polling.
struct ClusterPoller(Arc<dyn World>);

impl ExternalWatch for ClusterPoller {
    fn changed(&mut self) -> BoxFuture<'_, Result<Vec<String>, GetError>> {
        Box::pin(async {
            self.0.sleep(CLUSTER_POLL_INTERVAL).await;
            Ok(Vec::new())
        })
    }
}

/// Parses a stored string; `None` for an empty value, which counts as absent.
fn version(text: &str) -> Option<Version> {
    let (value, rest) = text.split_once(SEPARATOR).unwrap_or((text, ""));
    let label = rest.split(SEPARATOR).next().unwrap_or_default();
    if value.is_empty() {
        return None;
    }
    Some(Version {
        label: Some(label.to_owned()),
        value: Some(value.to_owned()),
        ..Version::default()
    })
}

#[cfg(test)]
mod tests {
    use super::version;

    #[test]
    fn stored_strings_are_split_into_value_and_version() {
        let read = |text| version(text).map(|read| (read.value.unwrap(), read.label.unwrap()));
        let pair = |value: &str, label: &str| Some((value.to_owned(), label.to_owned()));
        assert_eq!(read("red||2"), pair("red", "2"));
        assert_eq!(read("red"), pair("red", ""));
        assert_eq!(read("red||v1||x"), pair("red", "v1"));
        assert_eq!(read("||2"), None);
        assert_eq!(read(""), None);
    }
}
