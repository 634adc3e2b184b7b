//! The settings of a Kafka component, and the properties of librdkafka that follow from them.

use super::login::Login;
use crate::ConnectorContext;
use outrigger_resources::{Issue, Settings, spellings, type_catalog};
use rdkafka::{ClientConfig, config::RDKafkaLogLevel};
use regex::Regex;
use std::time::Duration;

/// Upper bound of all durations.
const TIME_MAX: Duration = Duration::from_secs(24 * 3_600);
/// The client's upper bound of the intervals of a group.
const INTERVAL_MAX: Duration = Duration::from_secs(3_600);
/// The client keeps metadata for three intervals, and counts that time in 31 bits of microseconds. After an overflow it takes
/// every topic for missing.
const METADATA_INTERVAL_MAX: Duration = Duration::from_secs(600);
/// The client's upper bound of the size of a response.
const FETCHED_BYTES_MAX: usize = 100_000_000;
/// The most that the client receives or decompresses at once. It triples its buffer for a zstd batch, so a third of this is
/// certain to fit. With more, it would take a TLS alert for the start of a response.
const RECEIVED_BYTES_MAX: usize = 350_000_000;
/// The client's upper bound of the size of a request.
const SENT_BYTES_MAX: usize = 1_000_000_000;
const SECOND: Duration = Duration::from_secs(1);
const MIB: usize = 1024 * 1024;

/// The settings that all Kafka components have in common.
pub(super) struct Options {
    /// Broker addresses, separated by commas.
    pub(super) brokers: String,
    pub(super) login: Login,
    /// The consumer group, where the component names one.
    pub(super) group: Option<String>,
    /// Whether a new group begins with the oldest message that is kept, rather than with the next one.
    pub(super) from_oldest: bool,
    /// Largest message that is sent, in bytes.
    pub(super) message_bytes_max: usize,
    /// How long a message is retried before its publish fails.
    pub(super) delivery_timeout: Duration,
    /// Whether keys and headers are URL-encoded before they are passed to the app.
    pub(super) escapes_headers: bool,
    /// Header names that are neither sent nor passed to the app.
    pub(super) excluded_headers: Option<Regex>,
    /// How often the metadata of topics are refreshed.
    pub(super) metadata_interval: Duration,
    client_id: String,
    compression: &'static str,
    isolation: &'static str,
    strategies: &'static str,
    fetch_bytes_min: usize,
    partition_bytes_max: usize,
    session_timeout: Duration,
    heartbeat_interval: Duration,
}

impl Options {
    pub(super) fn read(settings: &Settings<'_>, context: &ConnectorContext) -> Result<Self, Issue> {
        let excluded_headers = settings.text("excludeHeaderMetaRegex").map(Regex::new).transpose();
        let size = |name, default| {
            let bytes = settings.integer(name, 0..=i64::from(i32::MAX))?.filter(|size| *size > 0);
            Ok::<_, Issue>(bytes.and_then(|size| usize::try_from(size).ok()).unwrap_or(default))
        };
        let interval = |name, seconds: u32| {
            Ok::<_, Issue>(
                time(settings, name, SECOND)?.unwrap_or(SECOND * seconds).min(INTERVAL_MAX),
            )
        };
        let offsets = ["newest", "oldest", "latest", "earliest"];
        let levels = ["read_uncommitted", "read_committed"];
        let strategies = ["range", "sticky", "roundrobin"];
        Ok(Self {
            brokers: brokers(settings)?,
            login: Login::read(settings, context)?,
            group: settings.text("consumerGroup").map(str::to_owned),
            from_oldest: matches!(
                one_of(settings, "initialOffset", &offsets)?,
                "oldest" | "earliest"
            ),
            message_bytes_max: size("maxMessageBytes", MIB)?,
            delivery_timeout: time(settings, "deliveryTimeout", SECOND)?.unwrap_or(SECOND * 4),
            escapes_headers: settings.switch("escapeHeaders")?.unwrap_or_default(),
            excluded_headers: excluded_headers.map_err(|_| {
                settings.malformed("excludeHeaderMetaRegex", "a regular expression")
            })?,
            client_id: settings.text("clientID").unwrap_or("outrigger").to_owned(),
            compression: one_of(
                settings,
                "compression",
                &["none", "gzip", "snappy", "lz4", "zstd"],
            )?,
            isolation: one_of(settings, "isolationLevel", &levels)?,
            // A group uses a strategy that all its members offer. The client cannot offer the cooperative one beside others.
            strategies: match one_of(settings, "consumerGroupRebalanceStrategy", &strategies)? {
                "sticky" => "cooperative-sticky",
                "roundrobin" => "roundrobin,range",
                _ => "range,roundrobin",
            },
            fetch_bytes_min: size("consumerFetchMin", 1)?.min(FETCHED_BYTES_MAX),
            partition_bytes_max: size("consumerFetchDefault", MIB)?.min(FETCHED_BYTES_MAX),
            session_timeout: interval("sessionTimeout", 10)?,
            heartbeat_interval: interval("heartbeatInterval", 3)?,
            metadata_interval: interval("clientConnectionTopicMetadataRefreshInterval", 30)?
                .min(METADATA_INTERVAL_MAX),
        })
    }

    /// The properties of the client that pings.
    pub(super) fn for_pings(&self) -> ClientConfig {
        let mut config = self.for_all();
        config.set("message.timeout.ms", milliseconds(self.delivery_timeout));
        config
    }

    /// The properties of the producer.
    pub(super) fn for_producer(&self) -> ClientConfig {
        // With room for the key and the framing: `maxMessageBytes` is checked before.
        let bytes_max = (self.message_bytes_max.saturating_mul(2) + MIB).min(SENT_BYTES_MAX);
        let mut config = self.for_pings();
        config
            // Retries neither repeat nor reorder messages.
            .set("enable.idempotence", "true")
            .set("acks", "all")
            .set("compression.type", self.compression)
            .set("linger.ms", "0")
            .set("batch.size", "65536")
            // Otherwise the partitioner is not asked about messages without a key.
            .set("sticky.partitioning.linger.ms", "0")
            .set("message.max.bytes", bytes_max.to_string())
            .set("queue.buffering.max.kbytes", (bytes_max.max(64 * MIB) / 1024).to_string());
        config
    }

    /// The properties of a member of `group`.
    pub(super) fn for_consumer(&self, group: &str) -> ClientConfig {
        let mut config = self.for_all();
        config
            .set("group.id", group)
            .set("group.protocol", "classic")
            // The member looks for new partitions itself. If the client found some while a revocation waits for the app, it
            // would join the group at once, and others would begin the partitions that the app is still handling.
            .set("topic.metadata.refresh.interval.ms", "-1")
            .set("metadata.max.age.ms", milliseconds(self.metadata_interval * 3))
            .set("partition.assignment.strategy", self.strategies)
            .set("session.timeout.ms", milliseconds(self.session_timeout))
            .set("heartbeat.interval.ms", milliseconds(self.heartbeat_interval))
            .set("max.poll.interval.ms", milliseconds(self.session_timeout.max(SECOND * 300)))
            .set("enable.auto.commit", "false")
            .set("enable.auto.offset.store", "false")
            // For an offset that Kafka no longer has: nothing that it still keeps is skipped. For `initialOffset`, see `start`.
            .set("auto.offset.reset", "earliest")
            .set("isolation.level", self.isolation)
            .set("check.crcs", "true")
            .set("fetch.min.bytes", self.fetch_bytes_min.to_string())
            .set("max.partition.fetch.bytes", self.partition_bytes_max.to_string())
            // A fetch that takes longer than the socket's timeout is repeated, so slow links need small ones.
            .set("fetch.max.bytes", self.partition_bytes_max.max(2 * MIB).to_string())
            .set("receive.message.max.bytes", RECEIVED_BYTES_MAX.to_string())
            .set("queued.min.messages", "20000")
            .set("queued.max.messages.kbytes", "8192")
            .set("fetch.queue.backoff.ms", "10");
        config
    }

    fn for_all(&self) -> ClientConfig {
        let mut config = ClientConfig::new();
        config
            .set_log_level(RDKafkaLogLevel::Info)
            .set("bootstrap.servers", &self.brokers)
            .set("client.id", &self.client_id)
            .set("allow.auto.create.topics", "true")
            .set("topic.metadata.refresh.interval.ms", milliseconds(self.metadata_interval))
            .set("socket.connection.setup.timeout.ms", "10000")
            .set("socket.timeout.ms", "10000")
            .set("socket.keepalive.enable", "true")
            .set("reconnect.backoff.max.ms", "1000")
            .set("enable.metrics.push", "false");
        self.login.apply(&mut config);
        config
    }
}

/// At least one: to the client, zero often means "never".
fn milliseconds(time: Duration) -> String {
    time.as_millis().max(1).to_string()
}

/// The one of `words` that a setting has; the first by default.
fn one_of(
    settings: &Settings<'_>,
    name: &'static str,
    words: &[&'static str],
) -> Result<&'static str, Issue> {
    let text = settings.text(name).map_or(words[0], str::trim);
    let matching = words.iter().copied().find(|word| word.eq_ignore_ascii_case(text));
    matching.ok_or_else(|| settings.malformed(name, &format!("one of {}", words.join(", "))))
}

fn brokers(settings: &Settings<'_>) -> Result<String, Issue> {
    let written = settings.required("brokers")?;
    let setting = |name: &str| (name == "brokers").then(|| written.to_owned());
    let addresses = type_catalog::addresses_in("pubsub.kafka", &setting);
    if addresses.is_empty() {
        return Err(settings.malformed("brokers", "hosts and ports, such as localhost:9092"));
    }
    Ok(addresses.iter().map(ToString::to_string).collect::<Vec<_>>().join(","))
}

/// A duration setting; a bare number counts in `unit`.
pub(super) fn time(
    settings: &Settings<'_>,
    name: &'static str,
    unit: Duration,
) -> Result<Option<Duration>, Issue> {
    let Some(text) = settings.text(name) else { return Ok(None) };
    match spellings::duration_or(text, unit) {
        Ok(Duration::ZERO) => Ok(None),
        Ok(time) if time <= TIME_MAX => Ok(Some(time)),
        _ => Err(settings.malformed(name, "a time up to a day, such as 3s")),
    }
}
