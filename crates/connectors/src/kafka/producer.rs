//! The producer that all publishers of a component share.

use super::{
    client::{Link, TICK, code_of, find_topic, on_thread},
    fault::{KafkaFault, of_record},
    native,
    offsets::PartitionId,
    origin::leader_of,
    original::Nullable,
    partitioner::ByKey,
};
use bytes::Bytes;
use futures_util::{FutureExt, future::Shared};
use outrigger_kernel::{BoxFuture, Deadline};
use parking_lot::Mutex;
use rdkafka::{
    ClientConfig, ClientContext,
    config::RDKafkaLogLevel,
    error::{KafkaError, RDKafkaErrorCode as Code},
    message::{DeliveryResult, Header, OwnedHeaders},
    producer::{BaseProducer, BaseRecord, Producer as _, ProducerContext},
};
use std::{
    collections::BTreeMap,
    ffi::CStr,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};
use tokio::sync::oneshot;

/// A producer is replaced after this many failed lookups of topics: the client never forgets a name.
const FAILED_LOOKUPS_MAX: usize = 1_000;

type Outcome = Result<(), Undelivered>;
type Lookup = Shared<BoxFuture<'static, Result<(), KafkaFault>>>;

/// The error of a message.
pub(super) struct Undelivered {
    code: Code,
    /// Whether it may have been written all the same.
    is_uncertain: bool,
}

/// A client, and a thread that takes its events.
pub(super) struct Producer {
    client: Arc<BaseProducer<Reports, ByKey>>,
    /// The topics that exist or are being looked up.
    topics: Mutex<BTreeMap<String, Lookup>>,
    failed_lookups: AtomicUsize,
}

impl Producer {
    /// Creates the client, which connects in the background.
    pub(super) fn start(config: &ClientConfig, link: Link) -> Result<Self, KafkaFault> {
        let created = config.create_with_context(Reports { link, partitioner: ByKey::default() });
        let client: Arc<BaseProducer<Reports, ByKey>> =
            Arc::new(created.map_err(|error| KafkaFault::not_created(&error))?);
        let polled = Arc::clone(&client);
        drop(on_thread("kafka producer", move || {
            // This thread has the last reference, and so is the one that blocks in the drop.
            while Arc::strong_count(&polled) > 1 {
                polled.context().link.renew_token(polled.client());
                polled.poll(TICK);
            }
            Ok(())
        })?);
        Ok(Self { client, topics: Mutex::default(), failed_lookups: AtomicUsize::new(0) })
    }

    /// Whether it has to be replaced.
    pub(super) fn is_spent(&self) -> bool {
        self.client.client().fatal_error().is_some()
            || self.failed_lookups.load(Ordering::Relaxed) >= FAILED_LOOKUPS_MAX
    }

    /// Succeeds if any broker answers within `timeout`.
    pub(super) async fn ping(self: Arc<Self>, timeout: Duration) -> Result<(), KafkaFault> {
        let answer = on_thread("kafka ping", move || {
            native::ping(self.client.client(), timeout).map_err(|code| self.fault(code))?;
            self.link().has_answered();
            Ok(())
        });
        answer?.await
    }

    /// The names of all topics.
    pub(super) async fn topic_names(
        self: Arc<Self>,
        timeout: Duration,
    ) -> Result<Vec<String>, KafkaFault> {
        let answer = on_thread("kafka topics", move || {
            let metadata = self.client.client().fetch_metadata(None, timeout);
            let metadata = metadata.map_err(|error| self.fault(code_of(&error)))?;
            self.link().has_answered();
            Ok(Vec::from_iter(metadata.topics().iter().map(|topic| topic.name().to_owned())))
        });
        answer?.await
    }

    /// The value of a setting of `topic`; empty if it has none.
    pub(super) async fn topic_setting(
        self: Arc<Self>,
        topic: &str,
        setting: &'static CStr,
        timeout: Duration,
    ) -> Result<String, KafkaFault> {
        let topic = topic.to_owned();
        let answer = on_thread("kafka setting", move || {
            let client = self.client.client();
            leader_of(client, &topic, timeout)
                .and_then(|broker| native::topic_setting(client, broker, &topic, setting, timeout))
                .map_err(|code| self.fault(code))
        });
        answer?.await
    }

    /// Queues a record, after it has waited up to `timeout` for a topic that is new to it. The future that it returns is ready
    /// once the brokers have the record.
    pub(super) async fn enqueue(
        self: &Arc<Self>,
        topic: &str,
        record: &Record,
        timeout: Duration,
    ) -> Result<oneshot::Receiver<Outcome>, KafkaFault> {
        self.find(topic, timeout)?.await?;
        match self.try_enqueue(topic, record) {
            // The client judges these by what it knew, and the topic may have changed since.
            Err(Code::UnknownPartition | Code::UnknownTopic | Code::TopicAuthorizationFailed) => {
                self.topics.lock().remove(topic);
                self.find(topic, timeout)?.await?;
                self.try_enqueue(topic, record)
            }
            queued => queued,
        }
        .map_err(|code| self.fault(of_record(code, record.partition)))
    }

    /// Waits for the outcome of a queued record.
    pub(super) async fn written(
        &self,
        record: &Record,
        outcome: oneshot::Receiver<Outcome>,
    ) -> Result<(), KafkaFault> {
        let unreported = Undelivered { code: Code::Fail, is_uncertain: true };
        outcome.await.unwrap_or(Err(unreported)).map_err(|Undelivered { code, is_uncertain }| {
            let mut fault = self.fault(of_record(code, record.partition));
            fault.is_uncertain = is_uncertain;
            fault
        })
    }

    fn try_enqueue(
        &self,
        topic: &str,
        record: &Record,
    ) -> Result<oneshot::Receiver<Outcome>, Code> {
        let (sender, receiver) = oneshot::channel();
        let add = |headers: OwnedHeaders, (key, value): &(String, Nullable)| {
            headers.insert(Header { key, value: value.as_deref() })
        };
        let count = record.headers.len();
        let headers = || record.headers.iter().fold(OwnedHeaders::new_with_capacity(count), add);
        let native = BaseRecord {
            topic,
            partition: record.partition,
            payload: record.value.as_deref(),
            key: record.key.as_deref(),
            timestamp: None,
            headers: (count > 0).then(headers),
            delivery_opaque: Box::new(sender),
        };
        self.client.send(native).map(|()| receiver).map_err(|(error, _)| code_of(&error))
    }

    /// Looks a topic up, unless it is known. Without that, the messages for a missing topic would only time out.
    fn find(self: &Arc<Self>, topic: &str, timeout: Duration) -> Result<Lookup, KafkaFault> {
        let mut topics = self.topics.lock();
        if let Some(lookup) = topics.get(topic) {
            return Ok(lookup.clone());
        }

        let this = Arc::clone(self);
        let name = topic.to_owned();
        let lookup = on_thread("kafka lookup", move || {
            let world = &*this.link().world;
            let partition_count =
                find_topic(this.client.client(), world, &name, Deadline::after(world, timeout));
            partition_count.map(|_| this.link().has_answered()).map_err(|code| {
                this.topics.lock().remove(&name);
                this.failed_lookups.fetch_add(1, Ordering::Relaxed);
                this.fault(code)
            })
        });
        Ok(topics.entry(topic.to_owned()).or_insert(lookup?.boxed().shared()).clone())
    }

    fn link(&self) -> &Link {
        &self.client.context().link
    }

    fn fault(&self, code: Code) -> KafkaFault {
        // A fatal error fails all messages with a code that does not say why.
        let is_vague = [Code::Fatal, Code::PurgeQueue, Code::PurgeInflight].contains(&code);
        if is_vague && let Some((cause, _)) = self.client.client().fatal_error() {
            return self.link().fault(cause);
        }
        self.link().fault(code)
    }
}

/// What the client calls.
struct Reports {
    link: Link,
    partitioner: ByKey,
}

impl ClientContext for Reports {
    fn log(&self, level: RDKafkaLogLevel, facility: &str, line: &str) {
        self.link.log(level, facility, line);
    }

    /// The log has the same.
    fn error(&self, _: KafkaError, _: &str) {}
}

impl ProducerContext<ByKey> for Reports {
    type DeliveryOpaque = Box<oneshot::Sender<Outcome>>;

    fn delivery(&self, result: &DeliveryResult<'_>, publisher: Self::DeliveryOpaque) {
        let outcome = match result {
            Ok(_) => {
                self.link.has_answered();
                Ok(())
            }
            Err((error, message)) => Err(Undelivered {
                code: code_of(error),
                is_uncertain: native::may_be_written(message),
            }),
        };
        let _gone = publisher.send(outcome);
    }

    fn get_custom_partitioner(&self) -> Option<&ByKey> {
        Some(&self.partitioner)
    }
}

/// A record to send.
pub(super) struct Record {
    /// `None` for a tombstone.
    pub(super) value: Option<Bytes>,
    pub(super) key: Nullable,
    pub(super) partition: Option<PartitionId>,
    pub(super) headers: Vec<(String, Nullable)>,
}
