//! Reads a topic as one member of a group.
//!
//! Kafka shares the partitions out among the members, and takes them from one that does not ask for messages in time. So a
//! task of its own asks, whether the app keeps up or not; when it does not, the partitions are paused meanwhile.

use super::{cluster::Cluster, fault::Fault, ledger::Ledger, record, registry::Registry};
use krafka::{
    CloseOptions, Kafka, KrafkaError, Offset, PartitionId,
    admin::DescribeClusterOptions,
    consumer::{
        AutoOffsetReset, Consumer, ConsumerRebalanceListener, ConsumerRecord, OffsetAndMetadata,
        TopicPartition,
    },
};
use outrigger_events::{Reader, Receipt, Received};
use outrigger_kernel::{BoxFuture, Deadline, TaskHandle, World, within};
use std::{
    collections::VecDeque,
    future::pending,
    sync::{
        Arc, Mutex, MutexGuard, OnceLock, PoisonError, Weak,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};
use tokio::sync::{Mutex as Slot, Notify, mpsc};

/// How long a new member waits for its share of the partitions before it goes on without knowing it.
const JOIN_WITHIN: Duration = Duration::from_secs(30);
/// How long a topic that was just made may be unknown, or without a leader.
const MADE_WITHIN: Duration = Duration::from_secs(5);
/// How long one request for messages lasts when there are none.
const POLL: Duration = Duration::from_secs(2);
/// How long the app may keep messages waiting before the partitions are paused.
const PATIENCE: Duration = Duration::from_secs(1);
/// How often Kafka is told what is done, at most.
const COMMIT_PAUSE: Duration = Duration::from_millis(100);
/// The first and the longest pause after a request that failed.
const PAUSES: (Duration, Duration) = (Duration::from_millis(50), Duration::from_secs(1));
/// How often it is looked whether brokers have failed.
const FAILURES_CHECK: Duration = Duration::from_millis(500);
/// How long leaving the group may take.
const LEAVE_WITHIN: Duration = Duration::from_secs(2);
/// Most bytes that one broker sends at once, but for a single message that is larger.
const FETCH_BYTES_MAX: i32 = 8 * 1024 * 1024;
/// How long a broker waits for a first message before it answers that there is none.
const FETCH_WAITS: Duration = Duration::from_millis(500);
/// The same where there are several: the client goes on only once all of them have answered.
const FETCH_WAITS_OF_SEVERAL: Duration = Duration::from_millis(50);

/// Joins `group` and reads `topic`; with a `registry`, values are decoded.
pub(super) async fn open(
    cluster: &Arc<Cluster>,
    topic: &str,
    group: &str,
    registry: Option<Arc<Registry>>,
) -> Result<KafkaReader, Fault> {
    // A connection of its own: a broker answers one request at a time on each, and one that waits for messages would hold up
    // all others.
    let kafka = cluster.connect().await?;
    let fault = |error: KrafkaError| cluster.fault(&error);
    let options = &cluster.options;
    let known = kafka.admin().describe_cluster(DescribeClusterOptions::default()).await;
    let has_several = known.map_err(fault)?.brokers.len() > 1;
    let share = Arc::new(Share::new(topic, Arc::clone(&cluster.means.world)));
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
        .fetch_max_wait(if has_several { FETCH_WAITS_OF_SEVERAL } else { FETCH_WAITS })
        .session_timeout(options.session_timeout)
        .heartbeat_interval(options.heartbeat_interval)
        .partition_assignment_strategies(options.strategies.clone())
        .rebalance_listener(Changes(Arc::clone(&share)))
        .idle_poll_backoff(PAUSES.0)
        .metrics_push(false);
    let consumer = Arc::new(consumer.build().await.map_err(fault)?);
    let _first = share.consumer.set(Arc::downgrade(&consumer));
    let world = &cluster.means.world;
    let made = Deadline::after(&**world, MADE_WITHIN);
    let found = within(&**world, made, find(&consumer, topic, &**world)).await;
    found.unwrap_or_else(|_| Err(KrafkaError::unknown_topic(topic))).map_err(fault)?;
    consumer.subscribe([topic]).await.map_err(fault)?;

    let mut first = Vec::new();
    let joining = async {
        while !share.has_joined.load(Ordering::Acquire) {
            first.extend(consumer.poll(POLL).await?);
        }
        Ok(())
    };
    let joined = within(&**world, Deadline::after(&**world, JOIN_WITHIN), joining).await;
    joined.unwrap_or(Ok(())).map_err(fault)?;
    share.take(&first);

    let (sender, receiver) = mpsc::channel(1);
    let pump = Pump {
        cluster: Arc::clone(cluster),
        several: has_several.then_some(kafka),
        consumer: Arc::clone(&consumer),
        share: Arc::clone(&share),
        sender,
    };
    let task = world.spawn("kafka reader", Box::pin(pump.run(first)));
    Ok(KafkaReader {
        cluster: Arc::clone(cluster),
        consumer,
        share,
        registry,
        incoming: Slot::new(Incoming { receiver, waiting: VecDeque::new() }),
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
            Ok(_) | Err(KrafkaError::UnknownTopic { .. }) => world.sleep(PAUSES.0).await,
            Err(error) => return Err(error),
        }
    }
}

/// What a member has of its topic.
struct Share {
    world: Arc<dyn World>,
    topic: Box<str>,
    ledger: Mutex<Ledger>,
    consumer: OnceLock<Weak<Consumer>>,
    has_joined: AtomicBool,
    /// Something was settled.
    settled: Notify,
}

impl Share {
    fn new(topic: &str, world: Arc<dyn World>) -> Self {
        Self {
            world,
            topic: topic.into(),
            ledger: Mutex::default(),
            consumer: OnceLock::new(),
            has_joined: AtomicBool::new(false),
            settled: Notify::new(),
        }
    }

    fn ledger(&self) -> MutexGuard<'_, Ledger> {
        self.ledger.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn take(&self, records: &[ConsumerRecord]) {
        let mut ledger = self.ledger();
        records.iter().for_each(|record| ledger.take(record.partition, record.offset));
    }

    /// Tells Kafka up to where the group is done.
    async fn commit(&self, consumer: &Consumer) -> Result<(), KrafkaError> {
        let news = self.ledger().news();
        if !news.is_empty() {
            self.place(consumer, &news).await?;
            self.ledger().told(&news);
        }
        Ok(())
    }

    async fn place(
        &self,
        consumer: &Consumer,
        places: &[(PartitionId, Offset)],
    ) -> Result<(), KrafkaError> {
        let named = places.iter().map(|(partition, offset)| {
            (TopicPartition::new(&*self.topic, *partition), OffsetAndMetadata::new(*offset))
        });
        consumer.commit_offsets(named).await
    }

    /// Gives a new group a place in each partition, so that it misses nothing from now on, even if it reads nothing until
    /// another member has the partition.
    async fn begin(&self, partitions: &[TopicPartition]) -> Result<(), KrafkaError> {
        let Some(consumer) = self.consumer.get().and_then(Weak::upgrade) else { return Ok(()) };
        let names = partitions.iter().map(|one| (one.topic(), one.partition()));
        let known = consumer.committed(&names.collect::<Vec<_>>()).await?;
        let mut places = Vec::new();
        for one in partitions {
            if known.contains_key(&(one.topic().to_owned(), one.partition())) {
                continue;
            }
            // A topic that was just made may have no leader yet.
            let placed = async {
                loop {
                    match consumer.position(one.topic(), one.partition()).await {
                        Some(offset) => return offset,
                        None => self.world.sleep(PAUSES.0).await,
                    }
                }
            };
            let soon = Deadline::after(&*self.world, MADE_WITHIN);
            places.extend(within(&*self.world, soon, placed).await.map(|at| (one.partition(), at)));
        }
        if places.is_empty() { Ok(()) } else { self.place(&consumer, &places).await }
    }
}

/// Hears when the group shares the partitions out anew.
struct Changes(Arc<Share>);

impl ConsumerRebalanceListener for Changes {
    async fn on_partitions_assigned(&self, partitions: &[TopicPartition]) {
        if let Err(error) = self.0.begin(partitions).await {
            tracing::warn!(topic = &*self.0.topic, %error, "a new group has no place in the topic yet");
        }
        self.0.has_joined.store(true, Ordering::Release);
    }

    async fn on_partitions_revoked(&self, partitions: &[TopicPartition]) {
        if let Some(consumer) = self.0.consumer.get().and_then(Weak::upgrade)
            && let Err(error) = self.0.commit(&consumer).await
        {
            tracing::debug!(topic = &*self.0.topic, %error, "messages may be read again");
        }
        self.on_partitions_lost(partitions).await;
    }

    async fn on_partitions_lost(&self, partitions: &[TopicPartition]) {
        let mut ledger = self.0.ledger();
        partitions.iter().for_each(|one| ledger.give_up(one.partition()));
    }
}

/// Asks for messages, and tells Kafka what is done.
struct Pump {
    cluster: Arc<Cluster>,
    /// The client, where another broker may lead a partition later.
    several: Option<Kafka>,
    consumer: Arc<Consumer>,
    share: Arc<Share>,
    sender: mpsc::Sender<Result<Vec<ConsumerRecord>, String>>,
}

impl Pump {
    async fn run(self, first: Vec<ConsumerRecord>) {
        tokio::select! {
            Err(error) = self.read(first) => {
                let _gone = self.sender.send(Err(self.cluster.fault(&error).to_string())).await;
            }
            () = self.commit() => {}
            () = self.recover() => {}
        }
    }

    fn world(&self) -> &dyn World {
        &*self.cluster.means.world
    }

    async fn read(&self, mut ready: Vec<ConsumerRecord>) -> Result<(), KrafkaError> {
        let mut is_paused = false;
        loop {
            if ready.is_empty() {
                ready = self.poll(POLL).await?;
                continue;
            }
            let patience = Deadline::after(self.world(), PATIENCE);
            match within(self.world(), patience, self.sender.reserve()).await {
                Ok(Ok(room)) => {
                    room.send(Ok(std::mem::take(&mut ready)));
                    if std::mem::take(&mut is_paused) {
                        self.consumer.resume(&self.share.topic, &self.partitions().await).await;
                    }
                }
                // Nobody reads any more.
                Ok(Err(_)) => return pending().await,
                Err(_) => {
                    self.consumer.pause(&self.share.topic, &self.partitions().await).await;
                    is_paused = true;
                    // There is something only of partitions that have just come.
                    ready.extend(self.poll(Duration::from_millis(1)).await?);
                }
            }
        }
    }

    async fn partitions(&self) -> Vec<PartitionId> {
        self.consumer.assignment().await.remove(&*self.share.topic).unwrap_or_default()
    }

    /// The next messages, or none. Goes on as long as trying again can help.
    async fn poll(&self, wait: Duration) -> Result<Vec<ConsumerRecord>, KrafkaError> {
        let mut pause = PAUSES.0;
        loop {
            match self.consumer.poll(wait).await {
                Ok(records) => {
                    self.share.take(&records);
                    return Ok(records);
                }
                Err(error) if error.is_retriable() => {
                    tracing::debug!(topic = &*self.share.topic, %error, "asking Kafka again");
                    self.world().sleep(pause).await;
                    pause = (pause * 2).min(PAUSES.1);
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// Asks brokers that have failed again soon, and for new leaders of their partitions. The client by itself waits for up to
    /// 30 s between attempts, and asks the same broker each time.
    async fn recover(&self) {
        let (mut known, mut failed_before) = (0, false);
        loop {
            self.world().sleep(FAILURES_CHECK).await;
            let failures = self.consumer.metrics().consumer.errors;
            let has_failed = std::mem::replace(&mut known, failures) != failures;
            if has_failed {
                let topic = &*self.share.topic;
                if !failed_before {
                    tracing::warn!(topic, "a broker failed; asking again until one has the topic");
                } else if let Some(kafka) = &self.several {
                    kafka.rebootstrap().await;
                }
                for partition in self.partitions().await {
                    // Going to where it is ends the wait.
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
            self.share.settled.notified().await;
            if let Err(error) = self.share.commit(&self.consumer).await {
                tracing::debug!(topic = &*self.share.topic, %error, "telling Kafka again what is done");
                self.share.settled.notify_one();
            }
            self.world().sleep(COMMIT_PAUSE).await;
        }
    }
}

/// A member of a group.
pub(super) struct KafkaReader {
    cluster: Arc<Cluster>,
    consumer: Arc<Consumer>,
    share: Arc<Share>,
    registry: Option<Arc<Registry>>,
    incoming: Slot<Incoming>,
    task: Mutex<Option<TaskHandle>>,
}

struct Incoming {
    receiver: mpsc::Receiver<Result<Vec<ConsumerRecord>, String>>,
    waiting: VecDeque<ConsumerRecord>,
}

impl KafkaReader {
    /// Ends the task; `false` if that was done before.
    fn stop(&self) -> bool {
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
            // Others have those whose partition went to them.
            next.retain(|record| self.share.ledger().has(record.partition, record.offset));
            let next = next.into_iter().map(|one| record::incoming(one, &self.cluster.options));
            let mut next: Vec<Received> = next.collect();
            if let Some(registry) = &self.registry {
                for message in &mut next {
                    Box::pin(registry.decode(message)).await?;
                }
            }
            Ok(next)
        })
    }

    fn settle(&self, receipts: Vec<Receipt>) -> BoxFuture<'_, Result<(), String>> {
        let mut ledger = self.share.ledger();
        for Receipt { group, number } in receipts {
            if let (Ok(partition), Ok(offset)) = (group.try_into(), number.try_into()) {
                ledger.settle(partition, offset);
            }
        }
        drop(ledger);
        self.share.settled.notify_one();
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
            drop(self.cluster.means.world.spawn("kafka reader leaves", Box::pin(leaving)));
        }
    }
}

/// Says what is done and leaves the group, so that others have the partitions at once.
async fn leave(consumer: &Consumer) {
    if let Err(error) = consumer.close_with(CloseOptions::new().timeout(LEAVE_WITHIN)).await {
        tracing::debug!(%error, "Kafka finds out by itself that a reader has gone");
    }
}
