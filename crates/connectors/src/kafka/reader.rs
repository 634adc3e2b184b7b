//! A member of a consumer group.
//!
//! Kafka revokes the partitions of a member that does not poll in time. So a background task polls whether or not the app
//! keeps up, and pauses the partitions when it does not.

use super::{
    assignment::{Assignment, Fetched, RebalanceListener},
    cluster::Cluster,
    fault::KafkaFault,
    offsets::Epoch,
    record,
    registry::Registry,
};
use krafka::{
    CloseOptions, Kafka, KrafkaError, Offset, PartitionId,
    admin::{DescribeClusterOptions, DescribeTopicsOptions},
    consumer::{AutoOffsetReset, Consumer},
    error::ErrorCode,
};
use outrigger_events::{Reader, Receipt, Received};
use outrigger_kernel::{BoxFuture, Deadline, TaskHandle, World, within};
use std::{
    collections::VecDeque,
    future::pending,
    sync::{Arc, Mutex, PoisonError, atomic::Ordering},
    time::Duration,
};
use tokio::sync::{Mutex as AsyncMutex, mpsc};

/// How long a new member waits for its assignment before it continues without one.
const JOIN_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a new topic may be unknown, or without a leader.
pub(super) const NEW_TOPIC_TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout of an empty poll.
const POLL: Duration = Duration::from_secs(2);
/// How long the app may keep messages waiting before the partitions are paused.
const PAUSE_AFTER: Duration = Duration::from_secs(1);
/// Shortest time between two offset commits.
const COMMIT_INTERVAL: Duration = Duration::from_millis(100);
/// First and longest delay after a failed request.
pub(super) const BACKOFF: (Duration, Duration) =
    (Duration::from_millis(50), Duration::from_secs(1));
/// Interval of the check for failed brokers.
const FAILURE_CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// How long leaving the group may take.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum size of a fetch response, unless a single message is larger.
const FETCH_BYTES_MAX: i32 = 8 * 1024 * 1024;
/// How long a broker waits for a first message before it returns an empty response.
const FETCH_MAX_WAIT: Duration = Duration::from_millis(500);
/// The fetch wait with several brokers: a poll returns only once all of them have responded.
const FETCH_MAX_WAIT_IN_CLUSTER: Duration = Duration::from_millis(50);

/// Joins `group` and reads `topic`; with a `registry`, values are decoded.
pub(super) async fn open(
    cluster: &Arc<Cluster>,
    topic: &str,
    group: &str,
    registry: Option<Arc<Registry>>,
) -> Result<KafkaReader, KafkaFault> {
    // A separate connection: a broker serves one request at a time on each, and a long poll would block
    // all others.
    let kafka = cluster.connect().await?;
    let fault = |error: KrafkaError| cluster.fault(&error);
    let options = &cluster.options;
    let known = kafka.admin().describe_cluster(DescribeClusterOptions::default()).await;
    let has_several = known.map_err(fault)?.brokers.len() > 1;
    let assignment = Arc::new(Assignment::new(topic, Arc::clone(&cluster.context.world)));
    let consumer = kafka
        .consumer(group)
        .enable_auto_commit(false)
        .auto_offset_reset(if options.from_oldest {
            AutoOffsetReset::Earliest
        } else {
            AutoOffsetReset::Latest
        })
        .fetch_min_bytes(options.fetch_bytes_min)
        .fetch_max_bytes(FETCH_BYTES_MAX.max(options.partition_bytes_max))
        .max_partition_fetch_bytes(options.partition_bytes_max)
        .fetch_max_wait(if has_several { FETCH_MAX_WAIT_IN_CLUSTER } else { FETCH_MAX_WAIT })
        .session_timeout(options.session_timeout)
        .heartbeat_interval(options.heartbeat_interval)
        .partition_assignment_strategies(options.strategies.clone())
        .rebalance_listener(RebalanceListener(Arc::clone(&assignment)))
        .idle_poll_backoff(BACKOFF.0)
        .metrics_push(false);
    let consumer = Arc::new(consumer.build().await.map_err(fault)?);
    let _first = assignment.consumer.set(Arc::downgrade(&consumer));
    let world = &cluster.context.world;
    let topic_deadline = Deadline::after(&**world, NEW_TOPIC_TIMEOUT);
    let finding = async {
        tokio::select! {
            found = find(&consumer, topic, &**world) => found,
            Some(error) = denied(&kafka, topic) => Err(error),
        }
    };
    let found = within(&**world, topic_deadline, finding).await;
    found.unwrap_or_else(|_| Err(KrafkaError::unknown_topic(topic))).map_err(fault)?;
    if let Ok(Some(error)) = within(&**world, topic_deadline, denied(&kafka, topic)).await {
        return Err(fault(error));
    }
    consumer.subscribe([topic]).await.map_err(fault)?;

    let mut first = Vec::new();
    let joining = async {
        while !assignment.has_joined.load(Ordering::Acquire) {
            first.extend(assignment.track(consumer.poll(POLL).await?));
        }
        Ok(())
    };
    let joined = within(&**world, Deadline::after(&**world, JOIN_TIMEOUT), joining).await;
    joined.unwrap_or(Ok(())).map_err(fault)?;

    let (sender, receiver) = mpsc::channel(1);
    let poller = Poller {
        cluster: Arc::clone(cluster),
        cluster_client: has_several.then_some(kafka),
        consumer: Arc::clone(&consumer),
        assignment: Arc::clone(&assignment),
        sender,
    };
    let task = world.spawn("kafka reader", Box::pin(poller.run(first)));
    Ok(KafkaReader {
        cluster: Arc::clone(cluster),
        consumer,
        assignment,
        registry,
        incoming: AsyncMutex::new(Incoming { receiver, waiting: VecDeque::new() }),
        task: Mutex::new(Some(task)),
    })
}

/// Waits until the brokers know `topic`.
async fn find(consumer: &Consumer, topic: &str, world: &dyn World) -> Result<(), KrafkaError> {
    loop {
        match consumer.fetch_metadata(Some(topic)).await {
            Ok(found) if found.topics.iter().any(|known| !known.partitions.is_empty()) => {
                return Ok(());
            }
            Ok(_) | Err(KrafkaError::UnknownTopic { .. }) => world.sleep(BACKOFF.0).await,
            Err(error) => return Err(error),
        }
    }
}

/// The error if the user may not read `topic`. A consumer does not report that: the topic is merely absent, or empty.
async fn denied(kafka: &Kafka, topic: &str) -> Option<KrafkaError> {
    // Bits of the authorized operations. Servers that do not compute them leave `DESCRIBE` unset too.
    const READ: i32 = 1 << 3;
    const DESCRIBE: i32 = 1 << 8;
    const DENIED: ErrorCode = ErrorCode::TopicAuthorizationFailed;
    let described = kafka.admin().describe_topics([topic], DescribeTopicsOptions::default()).await;
    let is_denied = match described.ok()?.remove(topic)? {
        Ok(found) => found.authorized_operations? & (READ | DESCRIBE) == DESCRIBE,
        Err(error) => matches!(error, KrafkaError::Broker { code: DENIED, .. }),
    };
    is_denied.then(|| KrafkaError::Broker { code: DENIED, message: topic.to_owned() })
}

/// The background task that polls and commits.
struct Poller {
    cluster: Arc<Cluster>,
    /// The client, if the cluster has several brokers, so that another one may lead a partition later.
    cluster_client: Option<Kafka>,
    consumer: Arc<Consumer>,
    assignment: Arc<Assignment>,
    sender: mpsc::Sender<Result<Vec<Fetched>, String>>,
}

impl Poller {
    async fn run(self, first: Vec<Fetched>) {
        tokio::select! {
            Err(error) = self.read(first) => {
                let _gone = self.sender.send(Err(self.cluster.fault(&error).to_string())).await;
            }
            () = self.commit() => {}
            () = self.recover() => {}
        }
    }

    fn world(&self) -> &dyn World {
        &*self.cluster.context.world
    }

    async fn read(&self, mut ready: Vec<Fetched>) -> Result<(), KrafkaError> {
        let mut is_paused = false;
        loop {
            if ready.is_empty() {
                ready = self.poll(POLL).await?;
                continue;
            }
            let deadline = Deadline::after(self.world(), PAUSE_AFTER);
            match within(self.world(), deadline, self.sender.reserve()).await {
                Ok(Ok(permit)) => {
                    permit.send(Ok(std::mem::take(&mut ready)));
                    if std::mem::take(&mut is_paused) {
                        self.consumer
                            .resume(&self.assignment.topic, &self.partitions().await)
                            .await;
                    }
                }
                // The reader was dropped.
                Ok(Err(_)) => return pending().await,
                Err(_) => {
                    self.consumer.pause(&self.assignment.topic, &self.partitions().await).await;
                    is_paused = true;
                    // Only newly assigned partitions can return records.
                    ready.extend(self.poll(Duration::from_millis(1)).await?);
                }
            }
        }
    }

    async fn partitions(&self) -> Vec<PartitionId> {
        self.consumer.assignment().await.remove(&*self.assignment.topic).unwrap_or_default()
    }

    /// The next records, or none. Retries retriable errors.
    async fn poll(&self, wait: Duration) -> Result<Vec<Fetched>, KrafkaError> {
        let mut backoff = BACKOFF.0;
        loop {
            match self.consumer.poll(wait).await {
                Ok(records) => return Ok(self.assignment.track(records)),
                Err(error) if error.is_retriable() => {
                    tracing::debug!(topic = &*self.assignment.topic, %error, "polling Kafka again");
                    self.world().sleep(backoff).await;
                    backoff = (backoff * 2).min(BACKOFF.1);
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// Shortens the backoff after a broker failure, and refreshes the partition leaders. The client by itself waits for up to
    /// 30 s between attempts, and asks the same broker each time.
    async fn recover(&self) {
        let (mut known, mut failed_before) = (0, false);
        loop {
            self.world().sleep(FAILURE_CHECK_INTERVAL).await;
            let failures = self.consumer.metrics().consumer.errors;
            let has_failed = std::mem::replace(&mut known, failures) != failures;
            if has_failed {
                let topic = &*self.assignment.topic;
                if !failed_before {
                    tracing::warn!(topic, "a broker failed; asking again until one has the topic");
                } else if let Some(kafka) = &self.cluster_client {
                    kafka.rebootstrap().await;
                }
                for partition in self.partitions().await {
                    // A seek to the current position resets the backoff.
                    if let Some(offset) = self.consumer.position(topic, partition).await {
                        drop(self.consumer.seek(topic, partition, offset).await);
                    }
                }
            }
            failed_before = has_failed;
        }
    }

    async fn commit(&self) {
        loop {
            self.assignment.settled.notified().await;
            if let Err(error) = self.assignment.commit(&self.consumer).await {
                tracing::debug!(topic = &*self.assignment.topic, %error, "committing offsets again");
                self.assignment.settled.notify_one();
            }
            self.world().sleep(COMMIT_INTERVAL).await;
        }
    }
}

/// A member of a group.
pub(super) struct KafkaReader {
    cluster: Arc<Cluster>,
    consumer: Arc<Consumer>,
    assignment: Arc<Assignment>,
    registry: Option<Arc<Registry>>,
    incoming: AsyncMutex<Incoming>,
    task: Mutex<Option<TaskHandle>>,
}

struct Incoming {
    receiver: mpsc::Receiver<Result<Vec<Fetched>, String>>,
    waiting: VecDeque<Fetched>,
}

impl KafkaReader {
    /// Aborts the poller task; `false` if it was already stopped.
    fn stop(&self) -> bool {
        self.assignment.offsets().put_off_all();
        let task = self.task.lock().unwrap_or_else(PoisonError::into_inner).take();
        task.map(TaskHandle::abort).is_some()
    }
}

impl Reader for KafkaReader {
    fn next(&self, max: usize) -> BoxFuture<'_, Result<Vec<Received>, String>> {
        Box::pin(async move {
            let mut incoming = self.incoming.lock().await;
            if incoming.waiting.is_empty() {
                let read = incoming.receiver.recv().await;
                incoming.waiting =
                    read.unwrap_or_else(|| Err("the reader has ended".into()))?.into();
            }
            let count = max.min(incoming.waiting.len());
            let mut next: Vec<_> = incoming.waiting.drain(..count).collect();
            // Drop records of revoked partitions.
            next.retain(|(epoch, record)| {
                self.assignment.offsets().is_in_flight(record.partition, record.offset, *epoch)
            });
            let next = next.into_iter().map(|(epoch, record)| {
                let mut message = record::incoming(record, &self.cluster.options);
                message.receipt.group |= u64::from(epoch) << Epoch::BITS;
                message
            });
            let mut next: Vec<Received> = next.collect();
            if let Some(registry) = &self.registry {
                for message in &mut next {
                    Box::pin(registry.decode(message)).await?;
                }
            }
            Ok(next)
        })
    }

    fn begin(&self, receipt: Receipt) -> bool {
        position(receipt).is_some_and(|(partition, offset, epoch)| {
            self.assignment.offsets().begin(partition, offset, epoch)
        })
    }

    fn put_off(&self, receipt: Receipt) {
        if let Some((partition, offset, _)) = position(receipt) {
            self.assignment.offsets().put_off(partition, offset);
        }
    }

    fn settle(&self, receipts: Vec<Receipt>) -> BoxFuture<'_, Result<(), String>> {
        let mut offsets = self.assignment.offsets();
        for (partition, offset, _) in receipts.into_iter().filter_map(position) {
            offsets.settle(partition, offset);
        }
        drop(offsets);
        self.assignment.settled.notify_one();
        Box::pin(async { Ok(()) })
    }

    fn give_back(&self, _receipts: Vec<Receipt>) -> BoxFuture<'_, ()> {
        Box::pin(async {
            if self.stop() {
                leave(&self.consumer).await;
            }
        })
    }
}

impl Drop for KafkaReader {
    fn drop(&mut self) {
        if self.stop() {
            let consumer = Arc::clone(&self.consumer);
            let leaving = async move { leave(&consumer).await };
            drop(self.cluster.context.world.spawn("kafka reader leaves", Box::pin(leaving)));
        }
    }
}

/// What a receipt stands for. Its group has the epoch in the upper half, and the partition in the lower.
fn position(Receipt { group, number }: Receipt) -> Option<(PartitionId, Offset, Epoch)> {
    let (partition, epoch) = (group & u64::from(Epoch::MAX), group >> Epoch::BITS);
    Some((partition.try_into().ok()?, number.try_into().ok()?, epoch.try_into().ok()?))
}

/// Leaves the group, so that its partitions are reassigned at once.
async fn leave(consumer: &Consumer) {
    if let Err(error) = consumer.close_with(CloseOptions::new().timeout(LEAVE_TIMEOUT)).await {
        tracing::debug!(%error, "the reader could not leave its group; Kafka will remove it after a timeout");
    }
}
