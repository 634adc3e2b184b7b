//! A subscription at another system's broker as a [`Source`]. Failed messages wait in memory, and a dead letter is published
//! before its message is settled.

use crate::{
    connector::{ExternalBroker, Reader, Received},
    consumer::Delivery,
    dead_letter::{Cause, ORIGINAL, Provenance, REDRIVE_GROUP, without_expiration},
    delivery::{History, ReadyMessages, Retry, Source, SourceMessage, Subscriber, Undeliverable},
    envelope::Envelope,
    external::{
        held::{Held, HeldState},
        messages::{Item, Messages},
    },
    message::NewMessage,
    relay::{Copies, Outgoing, publish_fitting},
};
use futures_util::stream::FuturesUnordered;
use outrigger_kernel::{BoxFuture, Deadline, Mono, Wall, World, within};
use outrigger_keyspace::Stamp;
use outrigger_work::{Tracked, Tracker};
use std::{sync::Arc, time::Duration};
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// The timeout for publishing a dead letter, and the delay before that is tried again.
const DEAD_LETTER_WITHIN: Duration = Duration::from_secs(10);
const DEAD_LETTER_PAUSE: Duration = Duration::from_secs(5);
/// How long a dead letter that the broker does not take holds back its partition. It then waits in the runtime's store.
const DEAD_LETTER_STORED_AFTER: Duration = Duration::from_secs(20);
/// Verdicts are not numbered here: all have this number, and count as stored once all messages are settled.
pub(super) const ALL_VERDICTS: u64 = 1;

/// A message that was given up, and the result of publishing its dead letter.
type DeadLettered = (Item, Result<(), String>);

impl SourceMessage for Item {
    type Id = Arc<str>;

    fn id(&self) -> Arc<str> {
        Arc::clone(&self.id)
    }

    /// It has no key: a lane is a whole partition, whose messages need not depend on each other.
    fn history(&self) -> History<'_> {
        History {
            failed: self.failed,
            redelivery: self.message.redelivery.as_ref(),
            ..History::default()
        }
    }

    fn bytes(&self) -> usize {
        self.message.data.len()
    }
}

/// The messages that a driver has read.
pub(super) struct ReaderSource {
    pub(super) broker: Arc<dyn ExternalBroker>,
    pub(super) world: Arc<dyn World>,
    pub(super) subscriber: Arc<Subscriber>,
    pub(super) copies: Option<Copies>,
    pub(super) outgoing: Option<Arc<Outgoing>>,
    pub(super) held: Tracker<Held>,
    pub(super) topic: Arc<str>,
    pub(super) messages: Messages,
    /// Tells the messages without an id from those that another driver has numbered.
    pub(super) salt: u64,
    pub(super) reader: Option<Arc<dyn Reader>>,
    pub(super) dead_lettering: FuturesUnordered<BoxFuture<'static, DeadLettered>>,
}

impl Source for ReaderSource {
    type Message = Item;

    fn ready(&self) -> ReadyMessages {
        let messages = self.messages.available();
        let held = self.messages.held();
        ReadyMessages {
            messages,
            bytes: held.bytes / held.count.max(1) * messages,
            since: self.messages.since(),
        }
    }

    fn take(&mut self, previous: Option<&Item>) -> Option<Item> {
        loop {
            let mut item = self.messages.take(previous)?;
            let only_for = item.message.metadata.remove(REDRIVE_GROUP);
            let receipt = self.messages.receipt(&item);
            if self.reader.as_ref().is_some_and(|reader| !reader.begin(receipt)) {
                self.messages.revoke(&item);
            } else if only_for
                .is_some_and(|group| group != self.broker.group(&self.subscriber.options.group))
                || self.is_forbidden(&item)
            {
                self.messages.done(&item);
            } else {
                return Some(item);
            }
        }
    }

    fn open(&mut self, item: &Item, deadline: Deadline) -> Result<Delivery, Undeliverable> {
        // Its dead letter could not be published the last time.
        if let Some((cause, reason)) = self.messages.given_up(item) {
            return Err(Undeliverable { cause, reason });
        }
        match item.message.damage.clone() {
            Some(reason) => Err(Undeliverable { cause: Cause::Damaged, reason }),
            None => Ok(self.delivery(item, deadline)),
        }
    }

    fn is_past(&self, time: Wall) -> bool {
        time <= self.world.wall()
    }

    fn settle(&mut self, item: Item) {
        self.messages.done(&item);
    }

    fn put_back(&mut self, items: Vec<(Item, Option<Retry>)>) {
        let with_due = |(mut item, retry): (Item, Option<Retry>)| {
            let Some(Retry { pause, reason, .. }) = retry else { return (item, None) };
            item.failed = item.failed.saturating_add(1);
            let state = HeldState::Failed(item.failed, reason);
            self.list_failure(&mut item, state);
            (item, Some(self.world.mono().plus(pause)))
        };
        let items = items.into_iter().map(with_due).collect();
        self.requeue(items);
    }

    fn give_up(&mut self, subscriber: &Subscriber, item: Item, cause: Cause, reason: &str) {
        let now = self.world.wall();
        let Received { data, content_type, mut metadata, original, .. } = item.message.clone();
        metadata.extend(original.map(|original| (ORIGINAL.to_owned(), original)));
        let is_expired = Envelope::parse(&data).is_ok_and(|event| event.is_expired(now));
        let cause = if is_expired { Cause::Expired } else { cause };
        let data = without_expiration(data);
        let mut dead_letter = NewMessage { data, content_type, metadata, ..NewMessage::default() };
        let attempts = cause.attempts(item.failed);
        let group = &subscriber.options.group;
        let topic = self.topic_of(&item);
        let provenance = Provenance { cause, reason, topic: &topic, group, id: &item.id, attempts };
        self.messages.give_up(&item, cause, reason);

        let Some(dead_letters) = subscriber.options.dead_letter_topic.clone() else {
            if self.broker.takes_back(cause) {
                let topic = &*topic;
                tracing::warn!(topic, group, id = &*item.id, reason, "message left to the broker");
            } else {
                provenance.log_dropped();
            }
            self.messages.done(&item);
            return;
        };
        provenance.note(&mut dead_letter.metadata, now);

        let broker = Arc::clone(&self.broker);
        let world = Arc::clone(&self.world);
        let copies = self.copies.clone();
        let is_overdue = item
            .dead_letter_failed_at
            .is_some_and(|at| self.world.mono().since(at) >= DEAD_LETTER_STORED_AFTER);
        let fallback = self.outgoing.clone().filter(|outgoing| is_overdue && outgoing.is_durable());
        self.dead_lettering.push(Box::pin(async move {
            let due = Deadline::after(&*world, DEAD_LETTER_WITHIN);
            let publishing = publish_fitting(&*broker, &dead_letters, &dead_letter, due);
            let result = match within(&*world, due, publishing).await {
                Ok(result) => result.map_err(|error| error.to_string()),
                Err(elapsed) => Err(elapsed.to_string()),
            };
            if let (Err(error), Some(outgoing)) = (&result, fallback) {
                let due = Deadline::after(&*world, DEAD_LETTER_WITHIN);
                let storing = outgoing.keep_dead_letter(&dead_letters, dead_letter.clone());
                if let Ok(Ok(())) = within(&*world, due, storing).await {
                    let topic = &*dead_letters;
                    tracing::warn!(topic, error, "a dead letter waits in the store for the broker");
                    return (item, Ok(()));
                }
            }

            if let (Ok(()), Some(copies)) = (&result, copies) {
                copies.keep(&dead_letters, dead_letter).await;
            }
            (item, result)
        }));
    }

    fn verdict_count(&self) -> u64 {
        ALL_VERDICTS
    }
}

impl ReaderSource {
    pub(super) fn list(&self, item: &Item, since: Wall, state: HeldState) -> Tracked<Held> {
        let subscriber = Arc::clone(&self.subscriber);
        let id = Arc::clone(&item.id);
        self.held.add(Held { subscriber, id, since, state })
    }

    fn list_failure(&self, item: &mut Item, state: HeldState) {
        let since = item.failure.take().map_or_else(|| self.world.wall(), |(since, _)| since);
        item.failure = Some((since, self.list(item, since, state)));
    }

    /// The topic to which `item` was published. It is not that of the subscription if that is a topic filter.
    fn topic_of(&self, item: &Item) -> Arc<str> {
        self.broker.topic_of(&item.message).map_or_else(|| Arc::clone(&self.topic), Arc::from)
    }

    /// Whether a topic filter has read `item` from a topic that the consumer may not have. It must not join a delivery, whose
    /// failure could make a dead letter of it.
    fn is_forbidden(&self, item: &Item) -> bool {
        let topic = self.broker.topic_of(&item.message);
        topic.is_some_and(|topic| !self.subscriber.consumer.may_receive(topic))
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
            topic: self.topic_of(item),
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

    fn requeue(&mut self, items: Vec<(Item, Option<Mono>)>) {
        if let Some(reader) = &self.reader {
            items.iter().for_each(|(item, _)| reader.put_off(self.messages.receipt(item)));
        }
        self.messages.put_back(items);
    }

    /// Settles a message whose dead letter was published, and otherwise lets it wait for another publish.
    pub(super) fn on_dead_lettered(&mut self, (mut item, result): DeadLettered) {
        match result {
            Ok(()) => self.messages.done(&item),
            Err(error) => {
                let topic = &*self.topic;
                let id = &*item.id;
                let dead_letter_topic = self.subscriber.options.dead_letter_topic.as_deref();
                tracing::warn!(
                    topic,
                    id,
                    dead_letter_topic,
                    error,
                    "a dead letter could not be published; its event waits for that, and so do later events of its partition"
                );
                item.dead_letter_failed_at.get_or_insert(self.world.mono());
                self.list_failure(&mut item, HeldState::DeadLetterFailed(error));
                let due = self.world.mono().plus(DEAD_LETTER_PAUSE);
                self.requeue(vec![(item, Some(due))]);
            }
        }
    }
}
