//! The lazy connection to the brokers, and the producer that all publishers share.

use super::{
    fault::KafkaFault,
    options::Options,
    partitioner::ByKey,
    registry::{Registry, SCHEMA_TYPE},
};
use crate::{CONNECT_WITHIN, ConnectorContext};
use arc_swap::ArcSwapOption;
use krafka::{
    Kafka, KrafkaError, Record,
    admin::DescribeFeaturesOptions,
    producer::{Acks, Producer},
};
use outrigger_events::PublishError;
use outrigger_kernel::{Deadline, Mono, within};
use outrigger_resources::{Issue, Settings};
use std::{sync::Arc, time::Duration};
use tokio::sync::Mutex;

/// Connect timeout of one broker: shorter than that of the whole bootstrap.
const BROKER_CONNECT_TIMEOUT: Duration = Duration::from_secs(4);
/// How long a ping waits for one broker, before it connects anew to any.
const PING_TIMEOUT: Duration = Duration::from_secs(1);
/// Request timeout.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a publish waits for the metadata of its topic, or for room in the buffer.
const BLOCK_MAX: Duration = Duration::from_secs(4);

/// A Kafka cluster.
pub(super) struct Cluster {
    pub(super) options: Options,
    pub(super) context: ConnectorContext,
    registry: Option<Arc<Registry>>,
    producer: ArcSwapOption<Producer>,
    /// Held while a producer is created; time and cause of the last failure.
    failed: Mutex<Option<(Mono, KafkaFault)>>,
    /// The client for pings.
    pinged: ArcSwapOption<Kafka>,
}

impl Cluster {
    pub(super) fn open(
        settings: &Settings<'_>,
        context: &ConnectorContext,
    ) -> Result<Arc<Self>, Issue> {
        let cluster = Arc::new(Self {
            options: Options::read(settings)?,
            context: context.clone(),
            registry: Registry::open(settings, context)?.map(Arc::new),
            producer: ArcSwapOption::empty(),
            failed: Mutex::default(),
            pinged: ArcSwapOption::empty(),
        });
        context.offer_ping(&cluster, Self::ping);
        Ok(cluster)
    }

    /// Succeeds if any broker answers.
    async fn ping(self: Arc<Self>) -> Result<(), String> {
        if let Some(kafka) = self.pinged.swap(None) {
            let (world, admin) = (&*self.context.world, kafka.admin());
            let asking = Box::pin(admin.describe_features(DescribeFeaturesOptions::default()));
            if let Ok(Ok(_)) = within(world, Deadline::after(world, PING_TIMEOUT), asking).await {
                self.pinged.store(Some(kafka));
                return Ok(());
            }
        }
        let kafka = Box::pin(self.connect()).await.map_err(|fault| fault.to_string())?;
        self.pinged.store(Some(Arc::new(kafka)));
        Ok(())
    }

    /// The schema registry, if this `valueSchemaType` asks for one.
    pub(super) fn registry(&self, kind: Option<&str>) -> Result<Option<Arc<Registry>>, String> {
        match kind.map(str::to_ascii_lowercase).as_deref() {
            None | Some("none") => Ok(None),
            Some("avro") => self.registry.clone().map(Some).ok_or_else(|| {
                format!(
                    "{SCHEMA_TYPE} needs the setting schemaRegistryURL {}",
                    self.context.origin()
                )
            }),
            Some(other) => Err(format!("{SCHEMA_TYPE} is Avro or None, not {other:?}")),
        }
    }

    /// Connects a new client.
    pub(super) async fn connect(&self) -> Result<Kafka, KafkaFault> {
        self.connect_with(REQUEST_TIMEOUT).await
    }

    async fn connect_with(&self, request_timeout: Duration) -> Result<Kafka, KafkaFault> {
        let Options { brokers, client_id, security, metadata_age_max, .. } = &self.options;
        let connecting = Kafka::builder(brokers)
            .client_id(client_id)
            .security(security.clone())
            .connect_timeout(BROKER_CONNECT_TIMEOUT.min(request_timeout))
            .request_timeout(request_timeout)
            .metadata_max_age(*metadata_age_max)
            .allow_auto_create_topics(true)
            .connect();
        let world = &*self.context.world;
        match within(world, Deadline::after(world, CONNECT_WITHIN), connecting).await {
            Ok(connected) => connected.map_err(|error| self.fault(&error)),
            Err(_) => Err(KafkaFault::timeout(brokers, &self.context.origin())),
        }
    }

    /// Sends records in their order, and waits until the brokers have them.
    pub(super) async fn send(&self, records: Vec<Record>) -> Result<(), PublishError> {
        let producer = match self.producer.load_full() {
            Some(producer) => producer,
            // Boxed: the future is large, and would be part of every publish.
            None => Box::pin(self.first_producer()).await?,
        };
        let (mut published, mut faults) = (vec![false; records.len()], Vec::new());
        let mut sent = Vec::with_capacity(records.len());
        for record in records {
            match producer.enqueue(record).await {
                Ok(delivery) => sent.push(delivery),
                Err(error) => {
                    faults.push(self.fault(&error));
                    break;
                }
            }
        }
        for (delivery, is_published) in sent.into_iter().zip(&mut published) {
            *is_published = delivery.await.map_err(|error| faults.push(self.fault(&error))).is_ok();
        }
        if faults.iter().any(|fault| fault.is_fatal) {
            self.producer.compare_and_swap(&Some(producer), None);
        }
        match faults.into_iter().map(PublishError::from).min_by_key(PublishError::is_refusal) {
            None => Ok(()),
            Some(PublishError::External(why)) if published.contains(&true) => {
                Err(PublishError::Partly { published, why })
            }
            Some(error) => Err(error),
        }
    }

    pub(super) fn fault(&self, error: &KrafkaError) -> KafkaFault {
        KafkaFault::of(&self.options.brokers, &self.context.origin(), error)
    }

    async fn first_producer(&self) -> Result<Arc<Producer>, KafkaFault> {
        let called_at = self.context.world.mono();
        let mut failed = self.failed.lock().await;
        if let Some(producer) = self.producer.load_full() {
            return Ok(producer);
        }
        // All callers that waited for an attempt share its failure, instead of retrying one after the other.
        if let Some((_, fault)) = failed.as_ref().filter(|(at, _)| *at >= called_at) {
            return Err(fault.clone());
        }
        let created = self.new_producer().await.map(Arc::new);
        match &created {
            Ok(producer) => self.producer.store(Some(Arc::clone(producer))),
            Err(fault) => *failed = Some((self.context.world.mono(), fault.clone())),
        }
        created
    }

    async fn new_producer(&self) -> Result<Producer, KafkaFault> {
        let delivery_timeout = self.options.delivery_timeout;
        // The client requires that one request fits into the delivery timeout.
        let kafka = self.connect_with(REQUEST_TIMEOUT.min(delivery_timeout)).await?;
        let producer = kafka
            .producer()
            .acks(Acks::All)
            .compression(self.options.compression)
            .linger(Duration::ZERO)
            .batch_size(64 * 1024)
            .delivery_timeout(delivery_timeout)
            .max_block(BLOCK_MAX)
            .partitioner(ByKey::default())
            .metrics_push(false);
        producer.build().await.map_err(|error| self.fault(&error))
    }
}
