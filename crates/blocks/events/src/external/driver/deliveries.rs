//! Starts deliveries from an external broker, and settles, retries or dead-letters each message by its verdict.

use super::{DeadLettered, Driver, InFlightItems};
use crate::{
    consumers::{Delivery, ReadyMessages},
    dead_letter::{Cause, ORIGINAL, Provenance, REDRIVE_GROUP, without_expiration},
    dispatch::deliveries::{Outcome, attempt, spawn_delivery},
    envelope::Envelope,
    external::{
        Received,
        dead_letters::publish_fitting,
        held::{Held, HeldState},
        messages::Item,
    },
    fate::{Fate, Fates, History},
    message::NewMessage,
};
use outrigger_kernel::{Deadline, Mono, Wall, within};
use outrigger_keyspace::Stamp;
use outrigger_work::Tracked;
use std::{sync::Arc, time::Duration};
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// The timeout for publishing a dead letter, and the delay before that is tried again.
const DEAD_LETTER_WITHIN: Duration = Duration::from_secs(10);
const DEAD_LETTER_PAUSE: Duration = Duration::from_secs(5);
/// How soon a message that waits for its turn after a crash is looked at again.
const SUSPECT_PAUSE: Duration = Duration::from_millis(100);

impl Driver {
    pub(super) fn ready(&self) -> ReadyMessages {
        let (messages, (held, held_bytes)) = (self.messages.available(), self.messages.held());
        let bytes = held_bytes / held.max(1) * messages;
        ReadyMessages { messages, bytes, since: self.messages.since() }
    }

    pub(super) fn start_deliveries(&mut self) {
        loop {
            let now = self.world.mono();
            let Some((subscriber, max_messages)) = self.consumers.pick(self.ready(), now) else {
                return;
            };
            let deadline = Deadline(now.plus(subscriber.delivery_timeout));
            let mut items: Vec<Item> = Vec::with_capacity(max_messages);
            while items.len() < max_messages
                && let Some(mut item) = self.messages.take(items.last())
            {
                let only_for = item.message.metadata.remove(REDRIVE_GROUP);
                let receipt = self.messages.receipt(&item);
                if self.reader.as_ref().is_some_and(|reader| !reader.begin(receipt)) {
                    self.messages.revoke(&item);
                } else if only_for.is_some_and(|group| group != self.broker.group(self.group())) {
                    self.messages.done(&item);
                } else if let Some((cause, reason)) = self.messages.given_up(&item) {
                    self.give_up(item, cause, &reason);
                } else if let Some(damage) = item.message.damage.clone() {
                    self.give_up(item, Cause::Damaged, &damage);
                } else if item.message.expires_at.is_some_and(|at| at <= self.world.wall()) {
                    self.consumers.record_expired(&item.message.data);
                    self.give_up(item, Cause::Expired, "its time to live ran out");
                } else if item.crashes == 0 {
                    items.push(item);
                } else {
                    self.isolate(item, &mut items);
                    break;
                }
            }
            if items.is_empty() {
                continue;
            }
            let batch = items.iter().map(|item| self.delivery(item, deadline)).collect();
            self.consumers.handed(&subscriber, items.len());
            self.in_flight_count += items.len();
            self.deliveries += 1;
            let (number, commands) = (self.deliveries, self.commands.clone());
            let (consumer, timeout) =
                (Arc::clone(&subscriber.consumer), subscriber.delivery_timeout);
            let outcome = attempt(Arc::clone(&self.world), consumer, timeout, deadline, batch);
            let task = spawn_delivery(&*self.world, commands, number, outcome);
            let _listed = items.iter().find(|item| item.failed == 0).map(|item| {
                // A message is not late for a subscription that did not exist yet.
                let published_at = item.message.published_at.unwrap_or_else(|| self.world.wall());
                self.list(item, published_at.max(self.started_at), HeldState::InFlight)
            });
            self.in_flight.insert(number, InFlightItems { items, task: Some(task), _listed });
        }
    }

    fn list(&self, item: &Item, since: Wall, state: HeldState) -> Tracked<Held> {
        let (subscriber, id) = (Arc::clone(&self.subscriber), Arc::clone(&item.id));
        self.held.add(Held { subscriber, id, since, state })
    }

    fn list_failure(&self, item: &mut Item, state: HeldState) {
        let since = item.failure.take().map_or_else(|| self.world.wall(), |(since, _)| since);
        item.failure = Some((since, self.list(item, since, state)));
    }

    /// Lets `suspect`, which may have crashed the consumer, be the only message of a delivery while no other suspect is in
    /// flight. Otherwise it waits.
    fn isolate(&mut self, suspect: Item, delivery: &mut Vec<Item>) {
        let mut in_flight = self.in_flight.values().flat_map(|other| &other.items);
        if delivery.is_empty() && in_flight.all(|item| item.crashes == 0) {
            delivery.push(suspect);
        } else {
            self.put_back(vec![(suspect, Some(self.world.mono().plus(SUSPECT_PAUSE)))]);
        }
    }

    /// An id by which an app can recognise a repetition. The broker's own recurs in other topics, and in one that is created again.
    fn event_id(&self, Item { id, message, .. }: &Item) -> String {
        let published_at = message.published_at.map_or(0, |at| at.0);
        let seed = if message.id.is_empty() { self.salt } else { published_at };
        format!("{id}-{:016x}", xxh3_64_with_seed(self.topic.as_bytes(), seed))
    }

    fn delivery(&self, item: &Item, deadline: Deadline) -> Delivery {
        let message = &item.message;
        let published_at = message.published_at.unwrap_or_else(|| self.world.wall());
        Delivery {
            id: self.event_id(item),
            topic: Arc::clone(&self.topic),
            stamp: Stamp::default(),
            data: message.data.clone(),
            content_type: message.content_type.clone(),
            metadata: message.metadata.clone(),
            published_at,
            due_at: published_at,
            expires_at: message.expires_at,
            attempt: item.failed.saturating_add(1),
            deadline,
        }
    }

    pub(super) fn apply_verdicts(&mut self, delivery: u64, outcome: Outcome) {
        let Some(InFlightItems { items, .. }) = self.in_flight.remove(&delivery) else { return };
        let count = items.len();
        self.in_flight_count -= count;
        let subscriber = Arc::clone(&self.subscriber);
        let mut fates = Fates::new(&subscriber.options, self.consumers.is_leaving(&subscriber));
        let mut again = Vec::new();
        let mut abandoned = 0;
        for (mut item, verdict) in items.into_iter().zip(outcome.verdicts(count)) {
            let history = History {
                // A lane is a whole partition, whose messages need not depend on each other.
                key: None,
                failed: item.failed,
                crashes: item.crashes,
                redelivery: item.message.redelivery.as_ref(),
            };
            match fates.decide(history, verdict, || self.world.random()) {
                Fate::Handled => self.messages.done(&item),
                Fate::Released => {
                    abandoned += 1;
                    again.push((item, None));
                }
                Fate::Retried { pause, reason, has_crashed } => {
                    item.failed = item.failed.saturating_add(1);
                    item.crashes = item.crashes.saturating_add(has_crashed.into());
                    let state = HeldState::Failed(item.failed, reason);
                    self.list_failure(&mut item, state);
                    again.push((item, Some(self.world.mono().plus(pause))));
                }
                Fate::GivenUp { cause, reason } => self.give_up(item, cause, &reason),
            }
        }
        self.put_back(again);
        self.consumers.returned(&subscriber, count, abandoned, 1);
    }

    fn put_back(&mut self, items: Vec<(Item, Option<Mono>)>) {
        if let Some(reader) = &self.reader {
            items.iter().for_each(|(item, _)| reader.put_off(self.messages.receipt(item)));
        }
        self.messages.put_back(items);
    }

    /// Dead-letters `item`, or drops it if there is no dead-letter topic.
    fn give_up(&mut self, item: Item, cause: Cause, reason: &str) {
        let now = self.world.wall();
        let Received { data, content_type, mut metadata, original, .. } = item.message.clone();
        metadata.extend(original.map(|original| (ORIGINAL.to_owned(), original)));
        let is_expired = Envelope::parse(&data).is_ok_and(|event| event.is_expired(now));
        let cause = if is_expired { Cause::Expired } else { cause };
        let data = without_expiration(data);
        let mut dead_letter = NewMessage { data, content_type, metadata, ..NewMessage::default() };
        let attempts = cause.attempts(item.failed);
        let (topic, group, id) = (&*self.topic, self.group(), &*item.id);
        let Some(dead_letters) = self.subscriber.options.dead_letter_topic.clone() else {
            let cause = cause.word();
            tracing::warn!(topic, group, id, cause, reason, attempts, "message dropped for good");
            self.messages.done(&item);
            return;
        };
        Provenance { cause, reason, topic, group, id, attempts }
            .note(&mut dead_letter.metadata, now);
        self.messages.give_up(&item, cause, reason);
        let (broker, world) = (Arc::clone(&self.broker), Arc::clone(&self.world));
        let copies = self.copies.clone();
        self.dead_lettering.push(Box::pin(async move {
            let due = Deadline::after(&*world, DEAD_LETTER_WITHIN);
            let publishing = publish_fitting(&*broker, &dead_letters, &dead_letter, due);
            let result = match within(&*world, due, publishing).await {
                Ok(result) => result.map_err(|error| error.to_string()),
                Err(elapsed) => Err(elapsed.to_string()),
            };
            if let (Ok(()), Some(copies)) = (&result, copies) {
                copies.keep(&dead_letters, dead_letter).await;
            }
            (item, result)
        }));
    }

    /// Settles a message whose dead letter was published, and otherwise lets it wait for another publish.
    pub(super) fn on_dead_lettered(&mut self, (mut item, result): DeadLettered) {
        match result {
            Ok(()) => self.messages.done(&item),
            Err(error) => {
                let (topic, id) = (&*self.topic, &*item.id);
                let dead_letter_topic = self.subscriber.options.dead_letter_topic.as_deref();
                tracing::warn!(
                    topic,
                    id,
                    dead_letter_topic,
                    error,
                    "a dead letter could not be published; its event waits for that, and so do later events of its partition"
                );
                self.list_failure(&mut item, HeldState::DeadLetterFailed(error));
                let due = self.world.mono().plus(DEAD_LETTER_PAUSE);
                self.put_back(vec![(item, Some(due))]);
            }
        }
    }
}
