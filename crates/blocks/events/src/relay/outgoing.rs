//! Publishes the delayed messages of an external broker, the outbox events that it has refused, and the dead letters that it has not taken.
//!
//! ```text
//!   delayed messages --due, one commit--> queue of topic and key --the owner--> external broker
//!                                                ^---------- deleted, fenced ---------+
//! ```
//!
//! One process owns the queues, and the processes compete for that only while a message is about due. Each topic is
//! published on its own, and a message stays at the head of its queue until the broker has it. So a failing topic delays
//! no other, a refused message only those of its key, and nothing overtakes during retries. A message is published twice
//! only if the owner dies, or gets no answer, before it has deleted it. An owner that keeps failing gives way, since
//! another process may have other settings or a better connection.

use super::{
    copies::{Copies, publish_fitting},
    gate::Gate,
    refusals::{LISTED, Refusals},
    round::publish_round,
    stalls::Stalls,
};
use crate::{
    connector::ExternalBroker,
    error::PublishError,
    later::{BATCH, Delayed},
    message::NewMessage,
    tables::{Later, Message, OUTGOING, outgoing_of_key},
    writes::store_delayed,
};
use bytes::Bytes;
use futures_util::{StreamExt, stream::FuturesUnordered};
use outrigger_kernel::{BoxFuture, Deadline, World, logical, within};
use outrigger_keyspace::{
    CommitError, Direction, KeyRange, Level, Record, Space, Stamp, StoreFault, TransactError, Tx,
    Write,
};
use outrigger_work::{LoopBackoff, Row, Scan, Slot, Slots, until_done};
use std::{collections::BTreeSet, sync::Arc, time::Duration};
use tokio::sync::{Semaphore, watch};
use tokio_util::sync::CancellationToken;

/// The lock store of the owners' groups. No component has a colon in its name.
const STORE: &str = "events:outgoing";
/// Most batches in flight, each of another topic.
const BATCHES_MAX: u32 = 64;
const COMMIT_WITHIN: Duration = Duration::from_secs(5);
/// How long an owner may take to finish its batches before it hands over.
const DRAIN: Duration = Duration::from_secs(40);
/// How long before a message is due the processes join the group, which takes up to a second to choose an owner.
const LEAD: Duration = Duration::from_secs(2);
/// How long a process stays in the group after the queues have become empty.
const LINGER: Duration = Duration::from_secs(5);
/// How long an owner may fail before another process gets the queues: at first, and at most if that does not help.
const FAILOVER_TIMEOUTS: LoopBackoff =
    LoopBackoff::new(Duration::from_secs(5), Duration::from_secs(60));
/// The first and the longest pause before a topic is tried again.
const BACKOFF: LoopBackoff = LoopBackoff::new(Duration::from_millis(100), Duration::from_secs(2));
const WHAT: &str = "delayed messages";

type Queued = Row<(String, String, u64, Stamp), Message>;

/// The delayed messages of one external broker.
pub(crate) struct Outgoing {
    pub(crate) delayed: Delayed,
    broker: Arc<dyn ExternalBroker>,
    pub(crate) refusals: Refusals,
    pub(crate) stalls: Arc<Stalls>,
    /// A permit for each batch in flight.
    batches: Semaphore,
    /// The topics that have a message whose last publish has failed.
    failing: watch::Sender<BTreeSet<String>>,
}

impl Outgoing {
    pub(crate) fn new(
        space: Space,
        name: &str,
        broker: Arc<dyn ExternalBroker>,
        dead_letters: Copies,
        stalls: Arc<Stalls>,
    ) -> Self {
        let batches = Semaphore::new(BATCHES_MAX as usize);
        Self {
            delayed: Delayed::new(space, name),
            broker,
            refusals: Refusals::new(dead_letters, Arc::clone(&stalls)),
            stalls,
            batches,
            failing: watch::Sender::default(),
        }
    }

    /// Keeps `messages`, each with its topic, until they are due.
    pub(crate) async fn keep(&self, messages: Vec<(&str, NewMessage)>) -> Result<(), CommitError> {
        let Delayed { space, name, .. } = &self.delayed;
        let now = logical::stamp(self.world(), self.world().wall());
        let keep = |(topic, message): (&str, NewMessage)| {
            let due = message.not_before.unwrap_or(now.wall());
            store_delayed(name, Later::new(topic, Message::new(message, now).encode_record()), due)
        };
        space.write(messages.into_iter().map(keep).collect()).await?;
        Ok(())
    }

    /// Whether queued messages outlast this process.
    pub(crate) fn is_durable(&self) -> bool {
        self.refusals.is_durable()
    }

    /// Those of `keys` that have messages queued for `topic`.
    pub(crate) async fn queued_keys<'a>(
        &self,
        topic: &str,
        keys: BTreeSet<&'a str>,
    ) -> Result<BTreeSet<&'a str>, StoreFault> {
        let snapshot = self.delayed.space.snapshot(Level::Linearizable).await?;
        let mut queued = BTreeSet::new();
        let has_rows = async |range| {
            snapshot.scan(&range, 1, Direction::Forward).await.map(|page| !page.entries.is_empty())
        };
        if has_rows(self.queues_of(topic)).await? {
            for key in keys {
                if has_rows(KeyRange::prefix(outgoing_of_key(&self.delayed.name, topic, key)))
                    .await?
                {
                    queued.insert(key);
                }
            }
        }
        Ok(queued)
    }

    /// Appends `messages` to the queues of their keys.
    pub(crate) async fn enqueue(
        &self,
        topic: &str,
        messages: Vec<NewMessage>,
    ) -> Result<(), CommitError> {
        let now = logical::stamp(self.world(), self.world().wall());
        let writes =
            messages.into_iter().map(|message| self.append(topic, &Message::new(message, now)));
        self.delayed.space.write(writes.collect()).await.map(drop)
    }

    /// Queues a dead letter that the broker has not taken, and lists it. The copy is durable on return, since it is all that remains if
    /// the broker never takes the letter.
    pub(crate) async fn keep_dead_letter(
        &self,
        topic: &str,
        letter: NewMessage,
    ) -> Result<(), PublishError> {
        let mut queued = letter.clone();
        queued.metadata.insert(LISTED.to_owned(), String::new());
        self.enqueue(topic, vec![queued]).await?;
        self.refusals.dead_letters.store(topic, letter).await
    }

    /// Publishes one batch. The messages of a refused batch come again one by one, and a dead letter is then made to fit.
    fn send<'a>(
        &'a self,
        topic: &'a str,
        mut batch: Vec<NewMessage>,
        due: Deadline,
    ) -> BoxFuture<'a, Result<(), PublishError>> {
        let letters =
            batch.iter_mut().filter_map(|message| message.metadata.remove(LISTED)).count();
        if letters == 1 && batch.len() == 1 {
            return Box::pin(
                async move { publish_fitting(&*self.broker, topic, &batch[0], due).await },
            );
        }
        self.broker.publish_stored(topic, batch, due)
    }

    fn append(&self, topic: &str, message: &Message) -> Write {
        Write::PutStamped {
            prefix: outgoing_of_key(&self.delayed.name, topic, &message.key),
            suffix: Bytes::new(),
            value: message.encode_record(),
            expires_at: None,
        }
    }

    /// Publishes due messages until `closing`, and then finishes the batches in flight. `unscoped` is the broker's name
    /// without its namespace, if it has one.
    pub(crate) async fn run(
        self: Arc<Self>,
        unscoped: Option<String>,
        gate: Arc<Gate>,
        closing: CancellationToken,
    ) {
        let enqueue = |(topic, message): (String, Message)| self.append(&topic, &message);
        let is_overdue = async {
            closing.cancelled().await;
            self.world().sleep(DRAIN).await;
        };
        tokio::select! {
            biased;
            () = self.take_part(&gate, &closing) => {}
            () = self.delayed.run(|batch| batch.into_iter().map(enqueue).collect()) => {}
            () = self.delayed.adopt(unscoped.as_deref().unwrap_or_default()), if unscoped.is_some() => {}
            () = is_overdue => {}
        }
    }

    /// Once `gate` is open, is a member of the owners' group whenever messages are queued or about to be.
    async fn take_part(self: &Arc<Self>, gate: &Gate, closing: &CancellationToken) {
        closing.run_until_cancelled(gate.opened.cancelled()).await;
        let Delayed { space, name, .. } = &self.delayed;
        let until_busy = || self.delayed.until_due_within(LEAD, true);
        let until_idle = || self.delayed.until_due_within(LEAD, false);
        let mut timeouts = FAILOVER_TIMEOUTS;
        while closing.run_until_cancelled(until_busy()).await.is_some() {
            let is_idle = async {
                loop {
                    until_idle().await;
                    let linger = Deadline::after(self.world(), LINGER);
                    if within(self.world(), linger, until_busy()).await.is_err() {
                        return;
                    }
                }
            };

            let slots = Slots::new(space, STORE, name, 1).with_drain(DRAIN);
            let timeout = timeouts.fail();
            let mut no_batches = None;
            let stop = async {
                tokio::select! {
                    biased;
                    () = closing.cancelled() => {}
                    () = is_idle => {}
                    () = self.until_failing_beside_others(&slots, timeout) => {}
                }
                no_batches = self.batches.acquire_many(BATCHES_MAX).await.ok();
            };
            slots.run(stop, |slot| Arc::clone(self).own(slot)).await;
            if self.failing.send_replace(BTreeSet::new()).is_empty() {
                timeouts.reset();
            } else {
                closing.run_until_cancelled(self.world().sleep(LEAD)).await;
            }
        }
    }

    async fn until_failing_beside_others(&self, slots: &Slots, timeout: Duration) {
        let mut changes = self.failing.subscribe();
        loop {
            drop(changes.wait_for(|topics| !topics.is_empty()).await);
            let until = Deadline::after(self.world(), timeout);
            let is_failing =
                within(self.world(), until, changes.wait_for(BTreeSet::is_empty)).await.is_err();
            if is_failing && slots.has_others().await {
                return;
            }
        }
    }

    async fn first_topic(&self, range: KeyRange) -> Result<Option<String>, StoreFault> {
        let snapshot = self.delayed.space.snapshot(Level::Linearizable).await?;
        let page = snapshot.scan(&range, 1, Direction::Forward).await?;
        let first = page.entries.first().map(|first| OUTGOING.decode_key(&first.key));
        Ok(first.transpose()?.map(|(_, topic, ..)| topic))
    }

    /// The owner's task: publishes every topic that has queued messages.
    async fn own(self: Arc<Self>, slot: Slot) {
        let mut changes = self.delayed.space.watch(self.queues());
        let mut busy = BTreeSet::new();
        let mut topics = FuturesUnordered::new();
        while !slot.draining.is_cancelled() {
            let mut left = self.queues();
            while let Some(topic) =
                until_done(self.world(), WHAT, || self.first_topic(left.clone())).await
            {
                left.start = self.queues_of(&topic).end.unwrap_or_default();
                if busy.insert(topic.clone()) {
                    topics.push(self.publish_topic(topic, &slot));
                }
            }

            tokio::select! {
                biased;
                Some(topic) = topics.next() => drop(busy.remove(&topic)),
                _ = changes.changed() => {}
                () = slot.draining.cancelled() => {}
            }
        }
        while topics.next().await.is_some() {}
    }

    /// Goes through the queues of `topic` until nothing fails, and returns the topic.
    async fn publish_topic(&self, topic: String, slot: &Slot) -> String {
        let mut backoff = BACKOFF;
        // A refusal is logged even if it follows an outage.
        let mut was_refusal = None;
        loop {
            let Err(error) = self.pass(&topic, slot).await else {
                self.failing.send_if_modified(|topics| {
                    !slot.draining.is_cancelled() && topics.remove(&topic)
                });
                break;
            };
            self.failing.send_if_modified(|topics| topics.insert(topic.clone()));
            if was_refusal.replace(error.is_refusal()) != Some(error.is_refusal()) {
                let broker = &self.delayed.name;
                tracing::warn!(broker, topic, %error, "stored events could not be published; retrying");
            }

            let pause = backoff.wait(self.world());
            if slot.draining.run_until_cancelled(pause).await.is_none() {
                break;
            }
        }
        topic
    }

    /// Publishes the queued messages of `topic`, and passes over those that are refused.
    async fn pass(&self, topic: &str, slot: &Slot) -> Result<(), PublishError> {
        let mut left = self.queues_of(topic);
        let mut outcome = Ok(());
        let send = |batch, due| self.send(topic, batch, due);
        loop {
            let _in_flight = self.batches.acquire().await;
            let mut batch = self.read(left.clone()).await?;
            let Some(last) = batch.last() else { return outcome };
            if slot.draining.is_cancelled() {
                return outcome;
            }

            let last_key = last.value.key.clone();
            left = left.after(&last.stored_key);
            batch.sort_by_key(|row| row.key.3);

            let (rows, messages): (Vec<_>, Vec<_>) =
                batch.into_iter().map(|row| (row.stored_key, NewMessage::from(row.value))).unzip();
            let stalls = Some(&*self.stalls);
            let refusals = Some(&self.refusals);
            let results =
                publish_round(self.world(), topic, &messages, send, stalls, refusals).await;
            let mut published = Vec::new();
            for ((row, message), result) in rows.into_iter().zip(messages).zip(results) {
                if result.is_ok() {
                    published.push(row);
                    continue;
                }
                outcome = result;
                // The queue of the last key may go on beyond the batch, and must wait.
                if !last_key.is_empty() && message.key == last_key {
                    let queue = outgoing_of_key(&self.delayed.name, topic, &last_key);
                    left.start = KeyRange::prefix(queue).end.unwrap_or(left.start);
                }
            }

            let delete = || self.delete(&published, slot);
            if !published.is_empty() && !until_done(self.world(), WHAT, delete).await {
                // The slot is lost; its task is about to be aborted.
                slot.draining.cancelled().await;
            }
            if outcome.as_ref().is_err_and(|error| !error.is_refusal()) {
                return outcome;
            }
        }
    }

    async fn read(&self, range: KeyRange) -> Result<Vec<Queued>, StoreFault> {
        let snapshot = self.delayed.space.snapshot(Level::Linearizable).await?;
        Scan::new(&*snapshot, &OUTGOING, range).limit(BATCH).rows().await
    }

    /// Deletes published messages. Returns false if the slot has another owner.
    async fn delete(&self, keys: &[Bytes], slot: &Slot) -> Result<bool, StoreFault> {
        let delete = async |tx: Tx| {
            let holds = slot.fence.holds::<StoreFault>(&tx).await?;
            if holds {
                tx.making_room();
                keys.iter().for_each(|key| tx.write(Write::Delete { key: key.clone() }));
            }
            Ok(holds)
        };
        let deadline = Deadline::after(self.world(), COMMIT_WITHIN);
        let deleted = self.delayed.space.transact(deadline, delete).await;
        Ok(deleted.map_err(TransactError::into_error)?.0)
    }

    fn queues(&self) -> KeyRange {
        OUTGOING.range(&(self.delayed.name.clone(),))
    }

    fn queues_of(&self, topic: &str) -> KeyRange {
        OUTGOING.range(&(self.delayed.name.clone(), topic.to_owned()))
    }

    fn world(&self) -> &dyn World {
        &**self.delayed.space.world()
    }
}
