//! The brokers of a component, and its clients, which are created when they are first needed.

use super::{
    client::Link,
    fault::KafkaFault,
    options::Options,
    producer::{Producer, Record},
    registry::{Registry, SCHEMA_TYPE},
    start::Offsets,
};
use crate::{CONNECT_WITHIN, ConnectorContext};
use outrigger_events::PublishError;
use outrigger_kernel::Mono;
use outrigger_resources::{Issue, Settings};
use parking_lot::Mutex;
use quick_cache::sync::Cache;
use rdkafka::ClientConfig;
use std::{collections::BTreeSet, sync::Arc, time::Duration};

/// How long a ping waits for a broker.
const PING_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a question about a topic's settings waits.
const SETTING_TIMEOUT: Duration = Duration::from_secs(3);
/// The most records of one publish that are sent again alone.
const ALONE_MAX: usize = 100;
/// For how many subscriptions the past is kept.
const HISTORIES_MAX: usize = 1_000;

/// What became of the earlier readers of a topic in a group.
#[derive(Clone, Default)]
pub(super) struct History {
    /// Whether the subscription is older than all messages for which the group has no offset.
    pub(super) has_begun: bool,
    /// Where the topic ended when the first of them was opened. A reader may be given up while it waits for a rebalance.
    pub(super) ends: Offsets,
    /// When and why a reader has failed as a member of the group.
    pub(super) failure: Option<(Mono, KafkaFault)>,
}

/// Why a `valueSchemaType` cannot be served.
#[derive(Debug, thiserror::Error)]
pub(super) enum SchemaTypeError {
    #[error("{SCHEMA_TYPE} needs the setting schemaRegistryURL {origin}")]
    NoRegistry { origin: String },
    #[error("{SCHEMA_TYPE} is Avro or None, not {0:?}")]
    Unknown(String),
}

/// A Kafka cluster.
pub(super) struct Cluster {
    pub(super) options: Options,
    pub(super) context: ConnectorContext,
    /// By topic and group.
    pub(super) histories: Cache<(String, String), History>,
    registry: Option<Arc<Registry>>,
    producer: Mutex<Option<Arc<Producer>>>,
    /// The client for pings: it knows no topics, and needs no permission to write.
    ping_client: Mutex<Option<Arc<Producer>>>,
}

impl Cluster {
    /// Whether a reader has chosen where its group begins, and has yet to store that.
    pub(super) fn is_storing_first_position(&self) -> bool {
        self.histories.iter().any(|(_, history)| {
            !history.ends.is_empty() && !history.has_begun && history.failure.is_none()
        })
    }

    pub(super) fn open(
        settings: &Settings<'_>,
        context: &ConnectorContext,
    ) -> Result<Arc<Self>, Issue> {
        let cluster = Arc::new(Self {
            options: Options::read(settings, context)?,
            context: context.clone(),
            histories: Cache::new(HISTORIES_MAX),
            registry: Registry::open(settings, context)?.map(Arc::new),
            producer: Mutex::default(),
            ping_client: Mutex::default(),
        });
        context.offer_ping(&cluster, Self::ping);
        Ok(cluster)
    }

    /// Succeeds if any broker answers.
    async fn ping(self: Arc<Self>) -> Result<(), KafkaFault> {
        let pinging =
            async { self.client(&self.ping_client, Options::for_pings)?.ping(PING_TIMEOUT).await };
        pinging.await.map_err(|fault| self.locate(fault))
    }

    /// The names of all topics that the user may describe.
    pub(super) async fn topics(&self) -> Result<Vec<String>, KafkaFault> {
        let listing = async {
            self.client(&self.ping_client, Options::for_pings)?.topic_names(SETTING_TIMEOUT).await
        };
        listing.await.map_err(|fault| self.locate(fault))
    }

    /// Whether the brokers say that they compact `topic`.
    pub(super) async fn is_compacted(&self, topic: &str) -> bool {
        let setting = async {
            let client = self.client(&self.producer, Options::for_producer)?;
            client.topic_setting(topic, c"cleanup.policy", SETTING_TIMEOUT).await
        };
        let policy = setting.await.inspect_err(|fault| {
            tracing::warn!(topic, %fault, "it is not known whether the topic is compacted");
        });
        policy.is_ok_and(|policy| policy.contains("compact"))
    }

    /// The schema registry, if this `valueSchemaType` asks for one.
    pub(super) fn registry(
        &self,
        kind: Option<&str>,
    ) -> Result<Option<Arc<Registry>>, SchemaTypeError> {
        match kind.map(str::to_ascii_lowercase).as_deref() {
            None | Some("none") => Ok(None),
            Some("avro") => self
                .registry
                .clone()
                .map(Some)
                .ok_or_else(|| SchemaTypeError::NoRegistry { origin: self.context.origin() }),
            Some(other) => Err(SchemaTypeError::Unknown(other.to_owned())),
        }
    }

    /// Sends records in their order, and waits until the brokers have them.
    pub(super) async fn send(&self, topic: &str, records: &[Record]) -> Result<(), PublishError> {
        let producer = self.client(&self.producer, Options::for_producer);
        let producer = producer.map_err(|fault| self.locate(fault))?;
        let timeout = self.options.delivery_timeout.min(CONNECT_WITHIN);
        let mut queued = Vec::with_capacity(records.len());
        let mut outage = None;
        for record in records {
            let outcome = match outage {
                Some(fault) => Err(fault),
                None => producer.enqueue(topic, record, timeout).await,
            };

            outage = outcome.as_ref().err().cloned().filter(is_outage);
            queued.push(outcome);
        }

        let mut results = Vec::with_capacity(records.len());
        for (record, outcome) in records.iter().zip(queued) {
            results.push(async { producer.written(record, outcome?).await }.await);
        }

        for at in to_send_alone(records, &results) {
            let queued = producer.enqueue(topic, &records[at], timeout).await;
            results[at] = async { producer.written(&records[at], queued?).await }.await;
            if results[at].as_ref().is_err_and(is_outage) {
                break;
            }
        }
        let located = |result: Result<(), _>| result.map_err(|fault| self.locate(fault).into());
        PublishError::of_each(results.into_iter().map(located).collect())
    }

    /// A fault with the names of the brokers and of the component.
    pub(super) fn locate(&self, fault: KafkaFault) -> KafkaFault {
        fault.at(&self.options.brokers, &self.context.origin())
    }

    /// The client in `slot`, or a new one.
    fn client(
        &self,
        slot: &Mutex<Option<Arc<Producer>>>,
        config: fn(&Options) -> ClientConfig,
    ) -> Result<Arc<Producer>, KafkaFault> {
        let mut slot = slot.lock();
        if let Some(client) = slot.as_ref().filter(|client| !client.is_spent()) {
            return Ok(Arc::clone(client));
        }
        let link = Link::new(&self.options, &self.context);
        let client = Producer::start(&config(&self.options), link)?;
        Ok(Arc::clone(slot.insert(Arc::new(client))))
    }
}

/// Whether `fault` is about the brokers, and not about one record.
fn is_outage(fault: &KafkaFault) -> bool {
    !PublishError::from(fault.clone()).is_refusal()
}

/// The places of the records that may have failed only because Kafka refuses a batch as a whole. One that a later record of its
/// key has passed stays failed, so that its publisher learns of that.
fn to_send_alone(records: &[Record], results: &[Result<(), KafkaFault>]) -> Vec<usize> {
    if records.len() < 2 || results.iter().all(Result::is_ok) {
        return Vec::new();
    }

    let mut places = Vec::new();
    let mut passed = BTreeSet::new();
    for (at, (record, result)) in records.iter().zip(results).enumerate().rev() {
        let key = record.key.as_deref();
        match result {
            Ok(()) => passed.extend(key),
            Err(fault) if fault.is_of_batch() && key.is_none_or(|key| !passed.contains(key)) => {
                places.push(at);
            }
            Err(_) => {}
        }
    }
    places.into_iter().rev().take(ALONE_MAX).collect()
}

#[cfg(test)]
#[test]
fn the_records_of_a_refused_batch_are_sent_alone_unless_their_key_has_gone_on() {
    use rdkafka::error::RDKafkaErrorCode::{
        InvalidDifferentRecord, MessageSizeTooLarge, QueueFull,
    };

    let record = |key: &str| Record {
        value: None,
        key: Some(key.as_bytes().into()),
        partition: None,
        headers: Vec::new(),
    };
    let large = Some(MessageSizeTooLarge);
    let other = Some(InvalidDifferentRecord);
    let results = [large, large, other, None, Some(QueueFull)];
    let results = results.map(|code| code.map_or(Ok(()), |code| Err(KafkaFault::of(code, None))));
    assert_eq!(to_send_alone(&["a", "b", "c", "a", "d"].map(record), &results), [1, 2]);
}
