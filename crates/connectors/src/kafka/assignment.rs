//! The partitions of a member, and what happens when it gains or loses some.
//!
//! A revoked partition is given up once the app has finished the messages that it has of it, and their offsets are committed.

use super::{
    client::{Link, lock},
    inbox::Inbox,
    offsets::{OffsetTracker, PartitionId},
    start::{self, Offsets},
};
use outrigger_kernel::Deadline;
use rdkafka::{
    ClientContext, TopicPartitionList,
    config::RDKafkaLogLevel,
    consumer::{BaseConsumer, Consumer, ConsumerContext, Rebalance},
    error::{KafkaError, RDKafkaErrorCode as Code},
};
use std::{
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

/// How long a revocation waits for the app. The member fetches nothing meanwhile.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(60);

/// A member's assignment. The client calls it, on the polling thread, for each rebalance.
pub(super) struct Assignment {
    pub(super) link: Link,
    pub(super) topic: String,
    pub(super) inbox: Arc<Inbox>,
    /// The result of [`start::ends`], until it is committed.
    pub(super) ends: Mutex<Offsets>,
    /// Set by each assignment.
    pub(super) is_new: AtomicBool,
    /// The partitions that are paused.
    paused: Mutex<Option<TopicPartitionList>>,
    /// Held during a commit, so that none is still on its way when a partition is given up.
    committing: Mutex<()>,
}

impl Assignment {
    pub(super) fn new(link: Link, topic: String, inbox: Arc<Inbox>) -> Self {
        let (ends, is_new, paused, committing) = Default::default();
        Self { link, topic, inbox, ends, is_new, paused, committing }
    }

    /// Ends the member with an error.
    pub(super) fn fail(&self, code: Code) {
        let fault = self.link.fault(code);
        self.inbox.update(|state| state.fault = state.fault.take().or(Some(fault)));
    }

    /// Commits the offsets that have advanced. After a failure they are still to be committed.
    pub(super) fn commit(&self, consumer: &BaseConsumer<Self>) {
        let _committing = lock(&self.committing);
        let uncommitted = self.inbox.state().offsets.uncommitted();
        let offsets = uncommitted.iter().map(|(partition, offset, _)| (*partition, *offset));
        match start::commit(consumer, &self.topic, offsets) {
            Ok(()) => self.inbox.state().offsets.mark_committed(&uncommitted),
            Err(code @ (Code::TopicAuthorizationFailed | Code::GroupAuthorizationFailed)) => {
                self.fail(code);
            }
            Err(code) => tracing::debug!(topic = self.topic, %code, "offsets are not committed"),
        }
    }

    /// Stops fetching, or goes on with it. A pause discards what the client has fetched ahead.
    pub(super) fn set_paused(&self, consumer: &BaseConsumer<Self>, is_paused: bool) {
        let mut paused = lock(&self.paused);
        let result = if !is_paused {
            paused.take().map_or(Ok(()), |partitions| consumer.resume(&partitions))
        } else if paused.is_none() {
            consumer.assignment().and_then(|all| consumer.pause(paused.insert(all)))
        } else {
            Ok(())
        };
        if result.is_err() {
            self.fail(Code::State);
        }
    }

    fn assign(&self, consumer: &BaseConsumer<Self>, partitions: &[PartitionId]) {
        if self.inbox.state().is_over() {
            return;
        }
        let count = partitions.iter().max().map_or(0, |highest| highest + 1);
        let mut ends = lock(&self.ends);
        match start::commit_missing(consumer, &self.topic, count, &ends) {
            Err(code) if !ends.is_empty() => return self.fail(code),
            // Without an offset the client begins at the beginning, which is right for these.
            Err(code) => {
                tracing::debug!(topic = self.topic, %code, "no first offsets are committed")
            }
            Ok(()) => self.link.has_answered(),
        }
        ends.clear();
        self.is_new.store(true, Ordering::Relaxed);
        self.inbox.update(|state| state.is_ready = true);
    }

    fn revoke(&self, consumer: &BaseConsumer<Self>, partitions: &[PartitionId]) {
        self.inbox.update(|state| partitions.iter().for_each(|one| state.offsets.close(*one)));
        // Partitions that are lost have another owner already.
        if !consumer.assignment_lost() {
            if !self.wait_for_app(OffsetTracker::is_draining) {
                tracing::warn!(
                    topic = self.topic,
                    "a partition is given up while the app handles a message of it, which may be repeated"
                );
            }
            self.commit(consumer);
        }
        let _committing = lock(&self.committing);
        self.inbox.update(|state| partitions.iter().for_each(|one| state.offsets.revoke(*one)));
    }

    /// Blocks while the app `is_busy`. Returns `false` if that takes too long.
    pub(super) fn wait_for_app(&self, is_busy: fn(&OffsetTracker) -> bool) -> bool {
        let world = &*self.link.world;
        let due = Deadline::after(world, DRAIN_TIMEOUT);
        while self.inbox.wait_while(|state| is_busy(&state.offsets) && !state.is_stopped) {
            if due.expired(world.mono()) {
                return false;
            }
        }
        true
    }
}

impl ClientContext for Assignment {
    fn log(&self, level: RDKafkaLogLevel, facility: &str, line: &str) {
        self.link.log(level, facility, line);
    }

    /// The poll returns the same.
    fn error(&self, _: KafkaError, _: &str) {}
}

impl ConsumerContext for Assignment {
    fn pre_rebalance(&self, consumer: &BaseConsumer<Self>, rebalance: &Rebalance<'_>) {
        // A pause would outlast the assignment, and not cover new partitions.
        self.set_paused(consumer, false);
        let numbers = |list: &TopicPartitionList| -> Vec<PartitionId> {
            list.elements().iter().map(|one| one.partition()).collect()
        };
        match rebalance {
            Rebalance::Assign(partitions) => self.assign(consumer, &numbers(partitions)),
            Rebalance::Revoke(partitions) => self.revoke(consumer, &numbers(partitions)),
            Rebalance::Error(_) => self.fail(Code::State),
        }
    }
}
