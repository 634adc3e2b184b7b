//! A topic of the embedded broker as a [`Source`]: what becomes of a message goes into the ledger, and so into the next commit.

use super::assignment::Assignment;
use crate::{
    claim_check::Download,
    consumer::Delivery,
    dead_letter::{self, Cause, Provenance, clipped},
    delivery::{History, ReadyMessages, Retry, Source, SourceMessage, Subscriber, Undeliverable},
    identity,
    ledger::{Ledger, Pending},
    tables::{Attempts, Group, Message, full_size, id},
    writes,
};
use outrigger_kernel::{Deadline, Wall, World, logical, sandbox::schedule_time, whole_millis};
use outrigger_keyspace::Stamp;
use std::{
    collections::BTreeMap,
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

/// The delay before a message is redelivered whose dead letter did not fit into the full store.
const NO_ROOM_PAUSE: Duration = Duration::from_secs(5);

impl SourceMessage for Pending {
    type Id = Stamp;

    fn id(&self) -> Stamp {
        self.stamp
    }

    fn history(&self) -> History<'_> {
        History { key: self.key.as_ref(), failed: self.failed, ..History::default() }
    }

    fn bytes(&self) -> usize {
        full_size(&self.value)
    }
}

/// A group's pass over its topic. A replay or a rebuild ends the dispatcher, and begins another pass.
#[derive(Clone, Copy)]
pub(super) struct Pass {
    /// When the group was registered or last replayed.
    pub(super) reads_since: Wall,
    rebuilt_at_revision: u64,
}

impl From<Group> for Pass {
    fn from(group: Group) -> Self {
        Self { reads_since: group.reads_since(), rebuilt_at_revision: group.rebuilt_at_revision }
    }
}

/// The messages of a dispatcher, for one step of its machine.
pub(super) struct LogSource<'a> {
    assignment: &'a Assignment,
    ledger: &'a mut Ledger,
    pass: Pass,
    holds_streams: bool,
    /// The payloads of opened messages that are in the claim check store.
    downloads: BTreeMap<Stamp, Download>,
}

impl<'a> LogSource<'a> {
    pub(super) fn new(
        assignment: &'a Assignment,
        ledger: &'a mut Ledger,
        pass: Pass,
        holds_streams: bool,
    ) -> Self {
        Self { assignment, ledger, pass, holds_streams, downloads: BTreeMap::new() }
    }

    /// The payloads that `batch` lacks, by index.
    pub(super) fn downloads_for(mut self, batch: &[Delivery]) -> Vec<(usize, Download)> {
        if self.downloads.is_empty() {
            return Vec::new();
        }
        let indexed = batch.iter().enumerate();
        indexed
            .filter_map(|(index, message)| Some((index, self.downloads.remove(&message.stamp)?)))
            .collect()
    }

    fn world(&self) -> &'a dyn World {
        &**self.assignment.space().world()
    }

    /// Records a failed attempt, and sets `message` aside until the next.
    fn park(&mut self, mut message: Pending, Retry { pause, reason, .. }: Retry) {
        let failed = message.failed.saturating_add(1);
        let now = self.world().wall();
        count(&self.assignment.counters.retried);
        if failed == 1 {
            message.value = dead_letter::note_first_failure(&message.value, &reason, now);
        }

        let record = Attempts {
            failed,
            not_before_ms: now.plus(pause).0,
            pause_ms: whole_millis(pause),
            reason: clipped(&reason).to_owned(),
            first_failed_ms: now.0,
            ..Attempts::default()
        };
        let due = schedule_time(self.world()).plus(pause);
        self.ledger.park(message, record, due);
    }
}

impl Source for LogSource<'_> {
    type Message = Pending;

    fn ready(&self) -> ReadyMessages {
        self.ledger.ready()
    }

    fn take(&mut self, previous: Option<&Pending>) -> Option<Pending> {
        loop {
            let message = self.ledger.take(previous)?;
            let is_dropped = self.ledger.dropped_to.is_some_and(|last| message.stamp <= last)
                && !dead_letter::was_given_up(&message.value);
            if !message.value.is_empty() && !is_dropped {
                return Some(message);
            }
            // It was erased, dropped at the topic's limit, or was a dead letter that has been redriven or discarded.
            self.ledger.settle(&message);
        }
    }

    fn open(&mut self, message: &Pending, deadline: Deadline) -> Result<Delivery, Undeliverable> {
        let Ok(mut stored) = Message::decode_stored(&message.value) else {
            let reason = "its stored bytes are not a message".to_owned();
            return Err(Undeliverable { cause: Cause::Damaged, reason });
        };

        // Advance the logical clock, so that the consumer's actions are ordered after the publish.
        logical::observe(self.world(), stored.stamp());
        let attempt = message.failed.saturating_add(1);
        if attempt > 1 {
            stored.metadata.remove(dead_letter::FIRST_FAILURE);
        }
        let was_given_up = stored.was_given_up();
        if was_given_up {
            stored.data = dead_letter::without_expiration(stored.data);
        }

        // Later events are new to the group, and need no mark.
        if message.stamp.revision <= self.pass.rebuilt_at_revision {
            stored.data = identity::of_rebuild(stored.data, self.pass.rebuilt_at_revision);
        }
        if let Some(blob) = stored.blob.take() {
            self.downloads.insert(message.stamp, Download { blob, was_given_up });
        }

        Ok(Delivery::of(
            stored,
            &self.assignment.topic,
            message.stamp,
            attempt,
            self.pass.reads_since,
            deadline,
        ))
    }

    /// By both clocks, since that of this host may be ahead.
    fn is_past(&self, time: Wall) -> bool {
        time <= self.world().wall() && time <= self.assignment.space().now()
    }

    fn settle(&mut self, message: Pending) {
        count(&self.assignment.counters.acked);
        self.ledger.settle(&message);
        self.ledger.note_handled(&message);
    }

    fn put_back(&mut self, messages: Vec<(Pending, Option<Retry>)>) {
        let mut released = Vec::new();
        for (message, retry) in messages {
            match retry {
                Some(retry) => self.park(message, retry),
                None => released.push(message),
            }
        }
        self.ledger.put_back(released);
    }

    fn give_up(&mut self, subscriber: &Subscriber, message: Pending, cause: Cause, reason: &str) {
        let Assignment { context, topic, group, counters, .. } = self.assignment;
        let attempts = cause.attempts(message.failed);
        let provenance =
            Provenance { cause, reason, topic, group, id: &id(message.stamp), attempts };
        if cause == Cause::Expired {
            count(&counters.expired);
        }
        self.ledger.note_handled(&message);

        let is_kept = subscriber
            .options
            .dead_letter_topic
            .as_ref()
            .is_some_and(|topic| context.dispatchers.keeps(topic));
        let (true, Some(keys)) = (is_kept, &subscriber.dead_letters) else {
            count(&counters.dropped);
            provenance.log_dropped();
            self.ledger.settle(&message);
            return;
        };
        count(&counters.dead_lettered);

        let value = dead_letter::write(&message.value, provenance, self.world().wall());
        let writes =
            vec![writes::append(keys, value), writes::count(keys, 1), writes::exists(keys)];
        let or_else = schedule_time(self.world()).plus(NO_ROOM_PAUSE);
        self.ledger.give_up(message, attempts, writes, or_else);
    }

    fn verdict_count(&self) -> u64 {
        self.ledger.verdict_count()
    }

    fn holds_streams(&self) -> bool {
        self.holds_streams
    }
}

fn count(counter: &AtomicU64) {
    counter.fetch_add(1, Ordering::Relaxed);
}
