//! The partitions of a member, and what happens when it gains or loses some.
//!
//! A revoked partition is given up once the app has finished the messages that it has of it, and their offsets are committed.

use super::{
    offsets::{Epoch, OffsetTracker},
    reader::{BACKOFF, NEW_TOPIC_TIMEOUT},
};
use krafka::{
    KrafkaError, Offset, PartitionId,
    consumer::{
        Consumer, ConsumerRebalanceListener, ConsumerRecord, OffsetAndMetadata, TopicPartition,
    },
};
use outrigger_kernel::{Deadline, World, within};
use std::{
    sync::{
        Arc, Mutex, MutexGuard, OnceLock, PoisonError, Weak,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};
use tokio::sync::Notify;

/// How long a revocation waits for the app. The member fetches nothing meanwhile.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(60);

/// A record, with the epoch in which it was fetched.
pub(super) type Fetched = (Epoch, ConsumerRecord);

/// A member's assignment and its offsets.
pub(super) struct Assignment {
    world: Arc<dyn World>,
    pub(super) topic: Box<str>,
    offsets: Mutex<OffsetTracker>,
    pub(super) consumer: OnceLock<Weak<Consumer>>,
    pub(super) has_joined: AtomicBool,
    /// Signals an acknowledgement.
    pub(super) settled: Notify,
}

impl Assignment {
    pub(super) fn new(topic: &str, world: Arc<dyn World>) -> Self {
        Self {
            world,
            topic: topic.into(),
            offsets: Mutex::default(),
            consumer: OnceLock::new(),
            has_joined: AtomicBool::new(false),
            settled: Notify::new(),
        }
    }

    pub(super) fn offsets(&self) -> MutexGuard<'_, OffsetTracker> {
        self.offsets.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn track(&self, records: Vec<ConsumerRecord>) -> Vec<Fetched> {
        let mut offsets = self.offsets();
        records.into_iter().map(|one| (offsets.track(one.partition, one.offset), one)).collect()
    }

    /// Commits the offsets that have advanced.
    pub(super) async fn commit(&self, consumer: &Consumer) -> Result<(), KrafkaError> {
        let uncommitted = self.offsets().uncommitted();
        if !uncommitted.is_empty() {
            self.commit_offsets(consumer, &uncommitted).await?;
            self.offsets().mark_committed(&uncommitted);
        }
        Ok(())
    }

    async fn commit_offsets(
        &self,
        consumer: &Consumer,
        positions: &[(PartitionId, Offset)],
    ) -> Result<(), KrafkaError> {
        let named = positions.iter().map(|(partition, offset)| {
            (TopicPartition::new(&*self.topic, *partition), OffsetAndMetadata::new(*offset))
        });
        consumer.commit_offsets(named).await
    }

    /// Commits an initial offset for each partition of a new group, so that it misses nothing from now on, even if it reads nothing until
    /// another member has the partition.
    async fn commit_initial(&self, partitions: &[TopicPartition]) -> Result<(), KrafkaError> {
        let Some(consumer) = self.consumer.get().and_then(Weak::upgrade) else { return Ok(()) };
        let names = partitions.iter().map(|one| (one.topic(), one.partition()));
        let known = consumer.committed(&names.collect::<Vec<_>>()).await?;
        let mut positions = Vec::new();
        for one in partitions {
            if known.contains_key(&(one.topic().to_owned(), one.partition())) {
                continue;
            }
            // A new topic may have no leader yet.
            let position = async {
                loop {
                    match consumer.position(one.topic(), one.partition()).await {
                        Some(offset) => return offset,
                        None => self.world.sleep(BACKOFF.0).await,
                    }
                }
            };
            let soon = Deadline::after(&*self.world, NEW_TOPIC_TIMEOUT);
            positions
                .extend(within(&*self.world, soon, position).await.map(|at| (one.partition(), at)));
        }
        if positions.is_empty() { Ok(()) } else { self.commit_offsets(&consumer, &positions).await }
    }
}

/// Handles rebalances.
pub(super) struct RebalanceListener(pub(super) Arc<Assignment>);

impl ConsumerRebalanceListener for RebalanceListener {
    async fn on_partitions_assigned(&self, partitions: &[TopicPartition]) {
        if let Err(error) = self.0.commit_initial(partitions).await {
            tracing::warn!(topic = &*self.0.topic, %error, "the initial offsets of a new group are not committed");
        }
        self.0.has_joined.store(true, Ordering::Release);
    }

    async fn on_partitions_revoked(&self, partitions: &[TopicPartition]) {
        partitions.iter().for_each(|one| self.0.offsets().close(one.partition()));
        let world = &*self.0.world;
        let drained = async {
            while self.0.offsets().is_draining() {
                world.sleep(BACKOFF.0).await;
            }
        };
        if within(world, Deadline::after(world, DRAIN_TIMEOUT), drained).await.is_err() {
            tracing::warn!(
                topic = &*self.0.topic,
                "a partition is given up while the app handles a message of it, which will be repeated"
            );
        }
        if let Some(consumer) = self.0.consumer.get().and_then(Weak::upgrade)
            && let Err(error) = self.0.commit(&consumer).await
        {
            tracing::debug!(topic = &*self.0.topic, %error, "messages may be read again");
        }
        self.on_partitions_lost(partitions).await;
    }

    async fn on_partitions_lost(&self, partitions: &[TopicPartition]) {
        let mut offsets = self.0.offsets();
        partitions.iter().for_each(|one| offsets.revoke(one.partition()));
    }
}
