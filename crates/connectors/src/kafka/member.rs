//! A member of a consumer group, from finding its topic to leaving the group. One thread polls, and one commits.
//!
//! Kafka revokes the partitions of a member that does not poll in time. So the thread polls whether or not the app keeps up:
//! slowly while the inbox is full, and with the partitions paused once it has twice as much.
//!
//! The subscriptions of an app are members of one group, and all are interrupted when one joins or leaves. So a member joins
//! only once it has found its topic, and stays through all errors that can pass.

use super::{
    assignment::Assignment,
    client::{Link, TICK, code_of, find_topic, lock},
    cluster::{Cluster, History},
    fault::KafkaFault,
    inbox::Inbox,
    offsets::{OffsetTracker, PartitionId},
    record, start,
};
use crate::CONNECT_WITHIN;
use outrigger_kernel::Deadline;
use rdkafka::{
    Message,
    consumer::{BaseConsumer, Consumer},
    error::{KafkaError, RDKafkaErrorCode as Code},
};
use std::{
    sync::{Arc, atomic::Ordering},
    thread,
    time::Duration,
};

/// How long a new member waits for its assignment before it continues without one.
const JOIN_TIMEOUT: Duration = Duration::from_secs(20);
/// How long a subscription stays out of its group after it has failed as a member.
const REJOIN_DELAY: Duration = Duration::from_secs(15);
/// Most messages that are added to the inbox before the reader is woken.
const BATCH_MAX: usize = 256;

/// The errors that end a member. After one about a damaged message, the client would go on behind it.
const LASTING: [Code; 10] = [
    Code::Fatal,
    Code::TopicAuthorizationFailed,
    Code::GroupAuthorizationFailed,
    Code::InconsistentGroupProtocol,
    Code::InvalidGroupId,
    Code::InvalidSessionTimeout,
    Code::GroupMaxSizeReached,
    Code::BadMessage,
    Code::BadCompression,
    Code::NotImplemented,
];

/// Fills `inbox` until its reader stops or the member fails, and leaves the group. Blocks all that time.
pub(super) fn run(cluster: &Cluster, topic: String, group: String, inbox: &Arc<Inbox>) {
    let fail = |fault| inbox.update(|state| state.fault = Some(fault));
    let (key, world) = ((topic, group), &*cluster.context.world);
    let history = cluster.histories.get(&key).unwrap_or_default();
    if let Some((at, fault)) = history.failure
        && world.mono().since(at) < REJOIN_DELAY
    {
        return fail(fault);
    }
    let link = Link::new(&cluster.options, &cluster.context);
    let assignment = Assignment::new(link, key.0.clone(), Arc::clone(inbox));
    let consumer = match cluster.options.for_consumer(&key.1).create_with_context(assignment) {
        Ok(consumer) => consumer,
        Err(error) => return fail(KafkaFault::not_created(&error)),
    };
    let member = Member { cluster, key: &key, consumer: &consumer, assignment: consumer.context() };
    thread::scope(|scope| {
        let committing = thread::Builder::new().name("kafka commits".into());
        if let Err(error) = committing.spawn_scoped(scope, || member.commit()) {
            return fail(KafkaFault::no_thread(&error));
        }
        // Also after a panic, or the other thread would never end.
        let _stop = Stop(inbox);
        match member.subscribe(history.has_begun) {
            Ok(count) => member.read(count),
            Err(code) => member.assignment.fail(member.reason(code)),
        }
    });
}

/// Stops a member when it is dropped.
struct Stop<'a>(&'a Inbox);

impl Drop for Stop<'_> {
    fn drop(&mut self) {
        self.0.update(|state| state.is_stopped = true);
    }
}

struct Member<'a> {
    cluster: &'a Cluster,
    /// Topic and group.
    key: &'a (String, String),
    consumer: &'a BaseConsumer<Assignment>,
    assignment: &'a Assignment,
}

impl Member<'_> {
    /// Returns the number of partitions that the topic has.
    fn subscribe(&self, has_begun: bool) -> Result<PartitionId, Code> {
        let (topic, world) = (&*self.key.0, &*self.cluster.context.world);
        let due = Deadline::after(world, CONNECT_WITHIN);
        let count = find_topic(self.consumer.client(), world, topic, due).inspect_err(|code| {
            if *code == Code::UnknownTopicOrPartition {
                self.remember(|history| history.has_begun = true);
            }
        })?;
        let skips = !self.cluster.options.from_oldest && !has_begun;
        let due = Deadline::after(world, CONNECT_WITHIN);
        *lock(&self.assignment.ends) = loop {
            match start::ends(self.consumer, topic, count, skips) {
                // A new topic may have no leader yet, and a new cluster no coordinator.
                Err(code) if !LASTING.contains(&code) && !due.expired(world.mono()) => {
                    thread::sleep(TICK);
                }
                ends => break ends?,
            }
        };
        if !self.assignment.inbox.state().is_over() {
            self.consumer.subscribe(&[topic]).map_err(|error| code_of(&error))?;
        }
        Ok(count)
    }

    /// Why a call has failed before the member has joined. The call itself may only have timed out; the events say more.
    fn reason(&self, code: Code) -> Code {
        let events = std::iter::from_fn(|| self.consumer.poll(TICK / 10)).take(BATCH_MAX);
        let errors = events.filter_map(Result::err).map(|error| code_of(&error));
        errors.fold(code, |reason, next| if LASTING.contains(&next) { next } else { reason })
    }

    fn read(&self, mut partition_count: PartitionId) {
        let (inbox, world) = (&*self.assignment.inbox, &*self.cluster.context.world);
        let mut joining = Some(Deadline::after(world, JOIN_TIMEOUT));
        let mut has_begun = false;
        loop {
            let is_full = inbox.wait_while(|state| state.is_full() && !state.is_over());
            let state = inbox.state();
            let (is_over, is_overfull, is_ready) =
                (state.is_over(), state.is_overfull(), state.is_ready);
            drop(state);
            if is_ready && !has_begun && lock(&self.assignment.ends).is_empty() {
                has_begun = true;
                self.remember(|history| history.has_begun = true);
            }
            if is_over {
                break;
            }
            if joining.take_if(|due| due.expired(world.mono())).is_some() {
                inbox.update(|state| state.is_ready = true);
            }
            if self.assignment.is_new.swap(false, Ordering::Relaxed) {
                self.follow_partitions(&mut partition_count);
            }
            if is_overfull || !is_full {
                self.assignment.set_paused(self.consumer, is_overfull);
            }
            self.fetch(if is_full { Duration::from_millis(1) } else { TICK });
        }
        let failure = inbox.state().fault.clone().map(|fault| (world.mono(), fault));
        self.remember(|history| history.failure = failure);
    }

    /// Leaves the group and joins it again if the topic no longer has `count` partitions.
    ///
    /// The client notices that by itself and asks for a new assignment. But unless it leads the group it is given the old one,
    /// and the leader may read another topic and notice nothing.
    fn follow_partitions(&self, count: &mut PartitionId) {
        let (topic, world) = (&*self.key.0, &*self.cluster.context.world);
        match find_topic(
            self.consumer.client(),
            world,
            topic,
            Deadline::after(world, CONNECT_WITHIN),
        ) {
            Ok(found) if found != *count => {
                *count = found;
                self.consumer.unsubscribe();
                if let Err(error) = self.consumer.subscribe(&[topic]) {
                    self.assignment.fail(code_of(&error));
                }
            }
            Ok(_) | Err(Code::UnknownTopicOrPartition) => {}
            Err(_) => self.assignment.is_new.store(true, Ordering::Relaxed),
        }
    }

    /// Waits for an event of the client, and moves the messages that it has into the inbox while there is room.
    fn fetch(&self, mut wait: Duration) {
        let (inbox, mut has_pushed) = (&*self.assignment.inbox, false);
        for _ in 0..BATCH_MAX {
            let record = match self.consumer.poll(std::mem::take(&mut wait)) {
                Some(Ok(record)) => record,
                Some(Err(error)) => {
                    self.note(&error);
                    break;
                }
                None => break,
            };
            has_pushed = true;
            let message = record::incoming(&self.key.0, &record, &self.cluster.options);
            if !inbox.push(record.partition(), record.offset(), message) {
                break;
            }
        }
        if has_pushed {
            inbox.changed.notify_one();
        }
    }

    fn note(&self, error: &KafkaError) {
        let (code, topic) = (code_of(error), &*self.key.0);
        if matches!(code, Code::BadMessage | Code::BadCompression) {
            // So that the group's offset comes to point at the damaged message.
            self.assignment.inbox.changed.notify_one();
            self.assignment.wait_for_app(OffsetTracker::has_in_flight);
        }
        if LASTING.contains(&code) || matches!(error, KafkaError::MessageConsumptionFatal(_)) {
            self.assignment.fail(code);
        } else if code == Code::UnknownTopicOrPartition {
            tracing::warn!(topic, "the topic is gone; it is read again once it is created");
        } else {
            tracing::debug!(topic, %error, "the client retries");
        }
    }

    /// Commits and renews the token until the member ends.
    fn commit(&self) {
        loop {
            self.assignment.link.renew_token(self.consumer.client());
            let is_last = !self.assignment.inbox.sleep();
            self.assignment.commit(self.consumer);
            if is_last {
                return;
            }
        }
    }

    fn remember(&self, change: impl FnOnce(&mut History)) {
        let mut history = self.cluster.histories.get(self.key).unwrap_or_default();
        change(&mut history);
        self.cluster.histories.insert(self.key.clone(), history);
    }
}
