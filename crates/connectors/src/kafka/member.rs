//! A member of a consumer group, from finding its topic to leaving the group. One thread polls, one commits, and one
//! watches the id and the partitions of the topic.
//!
//! Kafka revokes the partitions of a member that does not poll in time. So the thread polls whether or not the app keeps up:
//! it pauses each partition whose [backlog](super::backlog) is full.
//!
//! The subscriptions of an app are members of one group, and all are interrupted when one joins or leaves. So a member joins
//! only once it has found its topic, and stays through all errors that can pass.

use super::{
    assignment::Assignment,
    client::{Link, TICK, code_of, find_topic},
    cluster::{Cluster, History},
    fault::{KafkaFault, RECREATED},
    inbox::Inbox,
    origin::Origin,
    record::FetchedRecord,
    start,
};
use crate::CONNECT_WITHIN;
use outrigger_kernel::Deadline;
use rdkafka::{
    Offset,
    consumer::{BaseConsumer, Consumer},
    error::{KafkaError, RDKafkaErrorCode as Code},
};
use std::{
    sync::{
        Arc,
        atomic::{AtomicI32, Ordering},
    },
    thread,
    time::Duration,
};

/// How long a new member waits for its assignment before it continues without one.
const JOIN_TIMEOUT: Duration = Duration::from_secs(20);
/// How long a subscription stays out of its group after it has failed as a member.
const REJOIN_DELAY: Duration = Duration::from_secs(15);
/// Most records, and about the most bytes, that are added to the inbox at once.
const BATCH_RECORDS_MAX: usize = 256;
const BATCH_BYTES_MAX: usize = 64 * 1024;
/// After the reader was waited for in vain, full partitions are paused at once for this long.
const NO_WAITING_FOR: Duration = Duration::from_secs(1);
/// The longest time between two looks at the id of the topic.
const WATCH_INTERVAL: Duration = Duration::from_secs(5);
/// The timeout of a look at its partitions.
const REFRESH_TIMEOUT: Duration = Duration::from_secs(2);
/// How often the offsets are moved past the markers of transactions.
const SKIP_INTERVAL: Duration = Duration::from_millis(500);
/// The least time between two log lines about a batch that cannot be decompressed.
const STUCK_LOG_INTERVAL: Duration = Duration::from_secs(60);

/// The errors that end a member. After one about a damaged message the client would go on behind it, and the error does not
/// name the partition. At a batch that it cannot decompress, it stays by itself.
const LASTING: [Code; 9] = [
    Code::Fatal,
    Code::TopicAuthorizationFailed,
    Code::GroupAuthorizationFailed,
    Code::InconsistentGroupProtocol,
    Code::InvalidGroupId,
    Code::InvalidSessionTimeout,
    Code::GroupMaxSizeReached,
    Code::BadMessage,
    Code::NotImplemented,
];

/// Fills `inbox` until its reader stops or the member fails, and leaves the group. Blocks all that time.
pub(super) fn run(cluster: &Cluster, topic: String, group: String, inbox: &Arc<Inbox>) {
    let fail = |fault| inbox.update(|state| state.fault = Some(fault));
    let key = (topic.clone(), group.clone());
    let world = &*cluster.context.world;
    let history = cluster.histories.get(&key).unwrap_or_default();
    if let Some((at, fault)) = history.failure
        && world.mono().since(at) < REJOIN_DELAY
    {
        return fail(fault);
    }

    let link = Link::new(&cluster.options, &cluster.context);
    let assignment = Assignment::new(link, topic, Arc::clone(inbox));
    let consumer: BaseConsumer<_> =
        match cluster.options.for_consumer(&group).create_with_context(assignment) {
            Ok(consumer) => consumer,
            Err(error) => return fail(KafkaFault::not_created(&error)),
        };
    let assignment = &**consumer.context();
    let partition_count = AtomicI32::new(0);
    let member =
        Member { cluster, history_key: &key, consumer: &consumer, assignment, partition_count };
    thread::scope(|scope| {
        // Also after a panic, or the other threads would never end.
        let _stop = Stop(inbox);
        let named = |name: &str| thread::Builder::new().name(name.into());
        let started = named("kafka commits").spawn_scoped(scope, || member.commit());
        let started =
            started.and_then(|_| named("kafka topic").spawn_scoped(scope, || member.watch()));
        if let Err(error) = started {
            return fail(KafkaFault::no_thread(&error));
        }

        match member.subscribe(history.has_begun) {
            Ok(()) => member.read(),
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
    /// Topic and group, under which the cluster keeps its history.
    history_key: &'a (String, String),
    consumer: &'a BaseConsumer<Assignment>,
    assignment: &'a Assignment,
    /// How many partitions the topic had when the member joined.
    partition_count: AtomicI32,
}

impl Member<'_> {
    fn subscribe(&self, has_begun: bool) -> Result<(), Code> {
        let topic = &*self.assignment.topic;
        let world = &*self.cluster.context.world;
        let due = Deadline::after(world, CONNECT_WITHIN);
        let count = find_topic(self.consumer.client(), world, topic, due).inspect_err(|code| {
            if *code == Code::UnknownTopicOrPartition {
                self.remember(|history| history.has_begun = true);
            }
        })?;
        let skips = !self.cluster.options.from_oldest && !has_begun;
        let due = Deadline::after(world, CONNECT_WITHIN);
        let (origin, ends) = loop {
            // In this order: an offset must not have the id of a later topic.
            let answer = Origin::ask(self.consumer.client(), topic).and_then(|origin| {
                start::ends(self.consumer, topic, count, &origin, skips).map(|ends| (origin, ends))
            });
            match answer {
                // A new topic may have no leader yet, and a new cluster no coordinator.
                Err(code) if !LASTING.contains(&code) && !due.expired(world.mono()) => {
                    thread::sleep(TICK);
                }
                answer => break answer?,
            }
        };
        self.assignment.origin.get_or_init(|| origin);
        self.remember(|history| {
            if history.ends.is_empty() {
                history.ends.clone_from(&ends);
            }
            // A partition that was added meanwhile has no end, and is read from its beginning.
            let first = |(partition, end): (_, i64)| {
                Some((partition, end.min(*history.ends.get(&partition)?)))
            };
            *self.assignment.ends.lock() = ends.into_iter().filter_map(first).collect();
        });
        if !self.assignment.inbox.state().is_over() {
            self.consumer.subscribe(&[topic]).map_err(|error| code_of(&error))?;
        }
        self.partition_count.store(count, Ordering::Relaxed);
        Ok(())
    }

    /// Why a call has failed before the member has joined. The call itself may only have timed out; the events say more.
    fn reason(&self, code: Code) -> Code {
        let events = std::iter::from_fn(|| self.consumer.poll(TICK / 10)).take(BATCH_RECORDS_MAX);
        let errors = events.filter_map(Result::err).map(|error| code_of(&error));
        errors.fold(code, |reason, next| if LASTING.contains(&next) { next } else { reason })
    }

    fn read(&self) {
        let inbox = &*self.assignment.inbox;
        let world = &*self.cluster.context.world;
        let mut joining = Some(Deadline::after(world, JOIN_TIMEOUT));
        let mut has_begun = false;
        let mut waits_again_at = world.mono();
        let mut skip_at = world.mono();
        let mut log_at = world.mono();
        loop {
            let state = inbox.state();
            let is_over = state.is_over();
            let is_ready = state.is_ready;
            drop(state);
            if is_ready && !has_begun && self.assignment.ends.lock().is_empty() {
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
                self.follow_partitions();
            }

            // What a pause discards is fetched twice, so a quick reader is waited for. A slow one would hold up all partitions.
            if waits_again_at <= world.mono() && !inbox.wait_for_room() {
                waits_again_at = world.mono().plus(NO_WAITING_FOR);
            }

            let mut state = inbox.state();
            let full = state.backlog.pause();
            let roomy = state.backlog.resume();
            let bytes_max = BATCH_BYTES_MAX.min(state.backlog.share() / 4);
            drop(state);
            self.assignment.pause(self.consumer, &full);
            self.assignment.resume(self.consumer, &roomy);
            match self.fetch(bytes_max) {
                Some(error) if code_of(&error) != Code::BadCompression => self.note(&error),
                Some(error) => {
                    let error = self.stall(code_of(&error));
                    if log_at <= world.mono() {
                        log_at = world.mono().plus(STUCK_LOG_INTERVAL);
                        tracing::error!(topic = self.assignment.topic, %error, "a partition cannot be read");
                    }
                }
                None if skip_at <= world.mono() => {
                    skip_at = world.mono().plus(SKIP_INTERVAL);
                    self.skip_markers();
                }
                None => {}
            }
        }

        let fault = inbox.state().fault.clone().filter(|fault| fault.code != RECREATED);
        let failure = fault.map(|fault| (world.mono(), fault));
        self.remember(|history| history.failure = failure);
    }

    /// Leaves the group and joins it again if the number of partitions has changed.
    ///
    /// A member that only asks for a new assignment is given the old one unless it leads the group, and the leader may read
    /// another topic and notice nothing.
    fn follow_partitions(&self) {
        let topic = &*self.assignment.topic;
        let world = &*self.cluster.context.world;
        match find_topic(
            self.consumer.client(),
            world,
            topic,
            Deadline::after(world, CONNECT_WITHIN),
        ) {
            Ok(count) if count != self.partition_count.load(Ordering::Relaxed) => {
                self.partition_count.store(count, Ordering::Relaxed);
                self.consumer.unsubscribe();
                if let Err(error) = self.consumer.subscribe(&[topic]) {
                    self.assignment.fail(code_of(&error));
                }
            }
            Ok(_) | Err(Code::UnknownTopicOrPartition) => {}
            Err(_) => self.assignment.is_new.store(true, Ordering::Relaxed),
        }
    }

    /// Waits for an event of the client, and moves a batch of the records that it has into the inbox. Returns the error that
    /// follows them, if any.
    fn fetch(&self, bytes_max: usize) -> Option<KafkaError> {
        let inbox = &*self.assignment.inbox;
        let mut records = Vec::new();
        let mut bytes = 0;
        let mut wait = TICK;
        let mut error = None;
        while records.len() < BATCH_RECORDS_MAX && bytes <= bytes_max && error.is_none() {
            match self.consumer.poll(std::mem::take(&mut wait)) {
                Some(Ok(record)) => {
                    let record = FetchedRecord::copy(&record);
                    bytes += record.weight;
                    records.push(record);
                }
                Some(Err(failure)) => error = Some(failure),
                // Also after each rebalance, so no record outlasts the assignment that it was fetched in.
                None => break,
            }
        }

        if !records.is_empty() {
            let state = inbox.state();
            let starts_over = records.iter().any(|record| state.backlog.starts_over(record));
            drop(state);
            if starts_over {
                // If they are of a new topic, the next member would deliver them again.
                self.assignment.check_topic(self.consumer);
            }
            inbox.push(records);
        }
        error
    }

    /// Lets the group's offsets pass what the client has read and kept to itself: the markers of transactions, and aborted
    /// records. All other records before its position must be in the inbox.
    fn skip_markers(&self) {
        let Ok(positions) = self.consumer.position() else { return };
        let state = &mut *self.assignment.inbox.state();
        for element in positions.elements() {
            if let Offset::Offset(position) = element.offset()
                && state.backlog.is_taken(element.partition())
            {
                state.offsets.skip_to(element.partition(), position);
            }
        }
    }

    /// Records a failure that the member waits out.
    fn stall(&self, code: Code) -> KafkaFault {
        let fault = self.cluster.locate(KafkaFault::of(code, None));
        let now = self.cluster.context.world.wall();
        self.assignment.inbox.state().stall.fail(now, fault.to_string());
        fault
    }

    fn note(&self, error: &KafkaError) {
        let code = code_of(error);
        let topic = &*self.assignment.topic;
        if code == Code::BadMessage {
            // So that the group's offset comes to point at the damaged message.
            self.assignment
                .wait_for_app(|state| !state.backlog.is_empty() || state.offsets.has_in_flight());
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
            let is_last = !self.assignment.inbox.sleep(TICK);
            self.assignment.commit(self.consumer);
            if is_last {
                return;
            }
        }
    }

    /// Notices new partitions, and a new topic of the same name, even if the client reads on in it without an error.
    fn watch(&self) {
        let interval = WATCH_INTERVAL.min(self.cluster.options.metadata_interval);
        let topic = &*self.assignment.topic;
        let world = &*self.cluster.context.world;
        let mut refresh = Deadline::after(world, self.cluster.options.metadata_interval);
        while self.assignment.inbox.sleep(interval) {
            self.assignment.check_topic(self.consumer);
            if refresh.expired(world.mono()) {
                refresh = Deadline::after(world, self.cluster.options.metadata_interval);
                let due = Deadline::after(world, REFRESH_TIMEOUT);
                match find_topic(self.consumer.client(), world, topic, due) {
                    Ok(count) if count != self.partition_count.load(Ordering::Relaxed) => {
                        self.assignment.is_new.store(true, Ordering::Relaxed);
                    }
                    Err(code @ Code::UnknownTopicOrPartition) => drop(self.stall(code)),
                    _ => {}
                }
            }
        }
    }

    fn remember(&self, change: impl FnOnce(&mut History)) {
        let mut history = self.cluster.histories.get(self.history_key).unwrap_or_default();
        change(&mut history);
        self.cluster.histories.insert(self.history_key.clone(), history);
    }
}
