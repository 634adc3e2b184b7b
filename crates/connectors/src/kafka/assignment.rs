//! The partitions of a member, and what happens when it gains or loses some.
//!
//! A revoked partition is given up once the app has finished the messages that it has of it, and their offsets are committed.

use super::{
    client::Link,
    fault::RECREATED,
    inbox::{Inbox, State},
    offsets::PartitionId,
    origin::Origin,
    start::{self, Offsets},
};
use outrigger_kernel::Deadline;
use parking_lot::Mutex;
use rdkafka::{
    ClientContext, Offset, TopicPartitionList,
    config::RDKafkaLogLevel,
    consumer::{BaseConsumer, Consumer, ConsumerContext, Rebalance},
    error::{KafkaError, RDKafkaErrorCode as Code},
};
use std::{
    sync::{
        Arc, OnceLock,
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
    /// Set by each assignment, and by new partitions.
    pub(super) is_new: AtomicBool,
    /// Set before the member joins.
    pub(super) origin: OnceLock<Origin>,
    /// Held during a commit, so that none is still on its way when a partition is given up.
    committing: Mutex<()>,
}

impl Assignment {
    pub(super) fn new(link: Link, topic: String, inbox: Arc<Inbox>) -> Self {
        Self {
            link,
            topic,
            inbox,
            ends: Mutex::default(),
            is_new: AtomicBool::new(false),
            origin: OnceLock::new(),
            committing: Mutex::new(()),
        }
    }

    /// Ends the member with an error.
    pub(super) fn fail(&self, code: Code) {
        let fault = self.link.fault(code);
        self.inbox.update(|state| state.fault = state.fault.take().or(Some(fault)));
    }

    /// Commits the offsets that have advanced. After a failure they are still to be committed.
    pub(super) fn commit(&self, consumer: &BaseConsumer<Self>) {
        let Some(origin) = self.origin.get() else { return };
        if self.is_outdated() {
            return;
        }

        let _committing = self.committing.lock();
        let uncommitted = self.inbox.state().offsets.uncommitted();
        let offsets = uncommitted.iter().map(|(partition, offset, _)| (*partition, *offset));
        match start::commit(consumer, &self.topic, origin, offsets) {
            Ok(()) => self.inbox.state().offsets.mark_committed(&uncommitted),
            Err(code @ (Code::TopicAuthorizationFailed | Code::GroupAuthorizationFailed)) => {
                self.fail(code);
            }
            Err(code) => tracing::debug!(topic = self.topic, %code, "offsets are not committed"),
        }
    }

    /// Ends the member if its topic has been deleted and created again.
    pub(super) fn check_topic(&self, consumer: &BaseConsumer<Self>) {
        if let Some(origin) = self.origin.get()
            && origin.is_replaced(consumer.client(), &self.topic)
        {
            self.fail(RECREATED);
        }
    }

    fn is_outdated(&self) -> bool {
        self.inbox.state().fault.as_ref().is_some_and(|fault| fault.code == RECREATED)
    }

    /// Stops fetching `partitions`. That discards what the client has fetched ahead of them.
    pub(super) fn pause(&self, consumer: &BaseConsumer<Self>, partitions: &[PartitionId]) {
        if !partitions.is_empty() && consumer.pause(&self.list(partitions)).is_err() {
            self.fail(Code::State);
        }
    }

    pub(super) fn resume(&self, consumer: &BaseConsumer<Self>, partitions: &[PartitionId]) {
        if !partitions.is_empty() && consumer.resume(&self.list(partitions)).is_err() {
            self.fail(Code::State);
        }
    }

    fn list(&self, partitions: &[PartitionId]) -> TopicPartitionList {
        let mut list = TopicPartitionList::new();
        for partition in partitions {
            list.add_partition(&self.topic, *partition);
        }
        list
    }

    fn assign(&self, consumer: &BaseConsumer<Self>, assigned: &TopicPartitionList) {
        if !self.inbox.state().is_over() {
            self.check_topic(consumer);
        }

        let Some(origin) = self.origin.get() else { return };
        // The check may have ended the member.
        if self.inbox.state().is_over() {
            return;
        }
        if let Err(code) = self.position(consumer, origin, assigned) {
            return self.fail(code);
        }

        self.is_new.store(true, Ordering::Relaxed);
        self.inbox.update(|state| {
            numbers(assigned).into_iter().for_each(|partition| state.backlog.assign(partition));
            state.is_ready = true;
        });
    }

    /// Sees to it that the `assigned` partitions begin where they should.
    fn position(
        &self,
        consumer: &BaseConsumer<Self>,
        origin: &Origin,
        assigned: &TopicPartitionList,
    ) -> Result<(), Code> {
        let topic = &*self.topic;
        let mut ends = self.ends.lock();
        let highest = numbers(assigned).into_iter().chain(ends.keys().copied()).max();
        let count = highest.map_or(0, |highest| highest + 1);
        let (mut committed, disowned) = start::stored(consumer, topic, count, origin)?;
        for mut element in assigned.elements() {
            let partition = element.partition();
            if disowned.contains(&partition) {
                tracing::warn!(
                    topic,
                    partition,
                    "the group's offset is of an earlier topic; reading from the beginning"
                );
                committed.remove(&partition);
                ends.remove(&partition);
                // This holds even if the commit fails.
                element.set_offset(Offset::Offset(0)).map_err(|_| Code::State)?;
            }
        }

        match start::commit_missing(consumer, topic, origin, count, &committed, &ends) {
            Err(code) if !ends.is_empty() => return Err(code),
            // Without an offset the client begins at the beginning, which is right for these.
            Err(code) => tracing::debug!(topic, %code, "no first offsets are committed"),
            Ok(()) => self.link.has_answered(),
        }
        ends.clear();
        Ok(())
    }

    fn revoke(&self, consumer: &BaseConsumer<Self>, partitions: &[PartitionId]) {
        self.inbox.update(|state| {
            for partition in partitions {
                state.backlog.revoke(*partition);
                state.offsets.close(*partition);
            }
        });

        // Partitions that are lost have another owner already.
        if !consumer.assignment_lost() {
            if !self.wait_for_app(|state| state.offsets.is_draining()) {
                tracing::warn!(
                    topic = self.topic,
                    "a partition is given up while the app handles a message of it, which may be repeated"
                );
            }
            self.commit(consumer);
        }

        let _committing = self.committing.lock();
        self.inbox.update(|state| {
            partitions.iter().for_each(|partition| state.offsets.revoke(*partition))
        });
    }

    /// Blocks while the app `is_busy`. Returns `false` if that takes too long.
    pub(super) fn wait_for_app(&self, is_busy: fn(&State) -> bool) -> bool {
        let world = &*self.link.world;
        let due = Deadline::after(world, DRAIN_TIMEOUT);
        while self.inbox.wait_while(|state| is_busy(state) && !state.is_stopped) {
            if due.expired(world.mono()) {
                return false;
            }
        }
        true
    }
}

fn numbers(list: &TopicPartitionList) -> Vec<PartitionId> {
    list.elements().iter().map(|element| element.partition()).collect()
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
        // A pause would outlast the assignment.
        let paused = self.inbox.state().backlog.resume_all();
        self.resume(consumer, &paused);
        match rebalance {
            Rebalance::Assign(partitions) => self.assign(consumer, partitions),
            Rebalance::Revoke(partitions) => self.revoke(consumer, &numbers(partitions)),
            Rebalance::Error(_) => self.fail(Code::State),
        }
    }
}
