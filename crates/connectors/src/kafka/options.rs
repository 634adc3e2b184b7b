//! The settings of a Kafka component.

use super::login;
use krafka::{Compression, auth::AuthConfig, consumer::PartitionAssignmentStrategy};
use outrigger_resources::{Issue, Settings, spellings, type_catalog};
use regex::Regex;
use std::time::Duration;

/// Upper bound of all durations.
const TIME_MAX: Duration = Duration::from_secs(24 * 3_600);
const SECOND: Duration = Duration::from_secs(1);

/// The settings that all Kafka components have in common.
#[derive(Clone)]
pub(super) struct Options {
    /// Broker addresses, separated by commas.
    pub(super) brokers: String,
    pub(super) client_id: String,
    pub(super) security: AuthConfig,
    /// The consumer group, where the component names one.
    pub(super) group: Option<String>,
    /// Whether a new group begins with the oldest message that is kept, rather than with the next one.
    pub(super) from_oldest: bool,
    /// Largest message that is sent, in bytes.
    pub(super) message_bytes_max: usize,
    pub(super) compression: Compression,
    /// How long a message is retried before its publish fails.
    pub(super) delivery_timeout: Duration,
    pub(super) fetch_bytes_min: i32,
    pub(super) partition_bytes_max: i32,
    pub(super) session_timeout: Duration,
    pub(super) heartbeat_interval: Duration,
    pub(super) strategies: Vec<PartitionAssignmentStrategy>,
    pub(super) metadata_age_max: Duration,
    /// Whether keys and headers are URL-encoded before they are passed to the app.
    pub(super) escapes_headers: bool,
    /// Header names that are neither sent nor passed to the app.
    pub(super) excluded_headers: Option<Regex>,
}

impl Options {
    pub(super) fn read(settings: &Settings<'_>) -> Result<Self, Issue> {
        let from_oldest = match lowercase(settings, "initialOffset").as_deref() {
            None | Some("newest" | "latest") => false,
            Some("oldest" | "earliest") => true,
            Some(_) => return Err(settings.malformed("initialOffset", "newest or oldest")),
        };
        let compression = match lowercase(settings, "compression").as_deref() {
            None | Some("none") => Compression::None,
            Some("gzip") => Compression::Gzip,
            Some("snappy") => Compression::Snappy,
            // Consumers decode either, and zstd has no encoder in Rust.
            Some("zstd" | "lz4") => Compression::Lz4,
            Some(_) => {
                let wanted = "none, gzip, snappy, lz4 or zstd";
                return Err(settings.malformed("compression", wanted));
            }
        };
        let excluded_headers = settings.text("excludeHeaderMetaRegex").map(Regex::new).transpose();
        let size = |name, default| {
            let found = settings.integer(name, 1..=i64::from(i32::MAX))?;
            Ok::<_, Issue>(found.and_then(|size| i32::try_from(size).ok()).unwrap_or(default))
        };
        // Accepted and ignored: versions are negotiated, and idle connections are closed.
        for unused in ["version", "channelBufferSize", "clientConnectionKeepAliveInterval"] {
            let _known = settings.text(unused);
        }
        Ok(Self {
            brokers: brokers(settings)?,
            client_id: settings.text("clientID").unwrap_or("outrigger").to_owned(),
            security: login::read(settings)?,
            group: settings.text("consumerGroup").map(str::to_owned),
            from_oldest,
            message_bytes_max: usize::try_from(size("maxMessageBytes", 1024 * 1024)?)
                .unwrap_or(usize::MAX),
            compression,
            delivery_timeout: time(settings, "deliveryTimeout", SECOND)?.unwrap_or(SECOND * 4),
            fetch_bytes_min: size("consumerFetchMin", 1)?,
            partition_bytes_max: size("consumerFetchDefault", 1024 * 1024)?,
            session_timeout: time(settings, "sessionTimeout", SECOND)?.unwrap_or(SECOND * 10),
            heartbeat_interval: time(settings, "heartbeatInterval", SECOND)?.unwrap_or(SECOND * 3),
            strategies: strategies(settings)?,
            metadata_age_max: time(
                settings,
                "clientConnectionTopicMetadataRefreshInterval",
                SECOND,
            )?
            .unwrap_or(SECOND * 300),
            escapes_headers: settings.switch("escapeHeaders")?.unwrap_or_default(),
            excluded_headers: excluded_headers.map_err(|_| {
                settings.malformed("excludeHeaderMetaRegex", "a regular expression")
            })?,
        })
    }
}

fn lowercase(settings: &Settings<'_>, name: &'static str) -> Option<String> {
    settings.text(name).map(|text| text.trim().to_ascii_lowercase())
}

fn brokers(settings: &Settings<'_>) -> Result<String, Issue> {
    let written = settings.required("brokers")?;
    let setting = |name: &str| (name == "brokers").then(|| written.to_owned());
    let found = type_catalog::addresses_in("pubsub.kafka", &setting);
    if found.is_empty() {
        return Err(settings.malformed("brokers", "hosts and ports, such as localhost:9092"));
    }
    Ok(found.iter().map(ToString::to_string).collect::<Vec<_>>().join(","))
}

/// The partition assignment strategies, in order of preference.
fn strategies(settings: &Settings<'_>) -> Result<Vec<PartitionAssignmentStrategy>, Issue> {
    use PartitionAssignmentStrategy::{CooperativeSticky, Range, RoundRobin};
    match lowercase(settings, "consumerGroupRebalanceStrategy").as_deref() {
        // Cooperative assignment keeps partitions in place during a rebalance. The group falls back to range assignment if
        // a member, such as Dapr, does not support it.
        None | Some("range" | "sticky") => Ok(vec![CooperativeSticky, Range]),
        Some("roundrobin") => Ok(vec![RoundRobin]),
        Some(_) => {
            Err(settings.malformed("consumerGroupRebalanceStrategy", "range, sticky or roundrobin"))
        }
    }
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
