//! The delivery state of the unsettled messages that a subscription has read from an external broker. Pure: no clock, no
//! I/O.
//!
//! ```text
//!   read --> waiting in its lane --take--> in flight ---done--> settled, in the order of the lane
//!                  ^                            |
//!                  +----- after a pause <-------+ put back
//! ```
//!
//! A lane releases its next messages once all of its messages in flight have verdicts, so they never overtake each
//! other, even during retries. A message without a lane gets its own. Retries and first attempts take turns, so that messages which
//! keep failing do not starve the others.
//!
//! When a reader is lost, waiting messages are discarded: the next reader, or another member of the group, reads them
//! again. Deliveries in flight continue; their messages are recognised by id when they are read again, and not
//! delivered twice.

use super::held::Held;
use crate::{
    connector::{Receipt, Received},
    dead_letter::Cause,
    volume::Volume,
};
use outrigger_kernel::{Mono, Wall};
use outrigger_work::Tracked;
use std::{
    collections::{BTreeSet, HashMap, VecDeque},
    sync::Arc,
};
use xxhash_rust::xxh3::xxh3_64;

/// A message that was not read again after this many lost readers belongs to another member.
const LOSSES_MAX: u8 = 2;
/// With this many known messages, the failures of those that have not come back are forgotten.
const KNOWN_MAX: usize = 50_000;

/// A message in memory.
#[derive(Debug)]
pub(super) struct Item {
    pub(super) id: Arc<str>,
    pub(super) message: Received,
    /// How many attempts failed so far.
    pub(super) failed: u32,
    /// When it first failed since the current reader has read it, and its entry among the held messages.
    pub(super) failure: Option<(Wall, Tracked<Held>)>,
    /// When its dead letter first failed to be published, since the current reader has read it.
    pub(super) dead_letter_failed_at: Option<Mono>,
    since: Mono,
    lane: LaneId,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
enum LaneId {
    Shared(u64),
    /// The lane of a single unordered message.
    Own(u64),
}

#[derive(Default)]
struct ReceivedLane {
    waiting: VecDeque<Item>,
    /// How many messages are in flight.
    out: usize,
    /// The end of the backoff after a failure.
    until: Option<Mono>,
    /// Whether it is in the queue of lanes that can be served.
    ready: bool,
    /// The unsettled messages of the current reader.
    unsettled: VecDeque<Arc<str>>,
}

/// The state of an unsettled message.
struct MessageRecord {
    receipt: Receipt,
    /// A hash of its time and its data.
    fingerprint: u64,
    lane: LaneId,
    state: State,
    /// How many readers were lost since it was read.
    losses: u8,
    /// Why it was given up, if it was.
    given_up: Option<Box<(Cause, String)>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    /// Waiting or in flight.
    Held,
    /// Handled, not settled yet.
    Done,
    /// Discarded from memory, except for the number of failed attempts.
    Failed(u32),
}

#[derive(Default)]
pub(super) struct Messages {
    records: HashMap<Arc<str>, MessageRecord>,
    lanes: HashMap<LaneId, ReceivedLane>,
    /// The lanes that can be served, apart from those in `ready_retries`.
    ready: VecDeque<LaneId>,
    /// Those whose next message has failed before.
    ready_retries: VecDeque<LaneId>,
    /// Whether the lane that was served last was one of these.
    has_just_retried: bool,
    /// How many messages wait in the lanes that are ready.
    available: usize,
    /// Lanes in backoff, by its end.
    pauses: BTreeSet<(Mono, LaneId)>,
    /// Handled messages that the reader has yet to settle.
    to_settle: Vec<(Arc<str>, Receipt)>,
    /// The receipts of handled messages that only a lost reader has read. They stay known, since they may be read again.
    late: Vec<Receipt>,
    /// How many messages are in memory, and how many bytes they take.
    held: Volume,
    count: u64,
}

impl Messages {
    /// Adds a message that the current reader has read.
    pub(super) fn read(&mut self, message: Received, now: Mono) {
        self.count += 1;
        let fingerprint = xxh3_64(&message.data) ^ message.published_at.map_or(0, |at| at.0);
        let id: Arc<str> = match &*message.id {
            "" => format!("#{}", self.count).into(),
            // A topic that was deleted and created again gives the same ids to other messages.
            id if self.records.get(id).is_some_and(|held| held.fingerprint != fingerprint) => {
                format!("{id}@{fingerprint:x}").into()
            }
            id => id.into(),
        };

        let mut failed = 0;
        let lane = match self.records.get_mut(&id) {
            Some(record) => {
                record.receipt = message.receipt;
                let again = std::mem::take(&mut record.losses) > 0;
                if !again {
                    return;
                }

                let lane = record.lane;
                let state = record.state;
                self.lanes.entry(lane).or_default().unsettled.push_back(Arc::clone(&id));
                match state {
                    State::Held => return,
                    State::Done => return self.advance(lane),
                    State::Failed(times) => failed = times,
                }
                record.state = State::Held;
                lane
            }
            None => {
                let lane = message.lane.map_or(LaneId::Own(self.count), LaneId::Shared);
                let receipt = message.receipt;
                let state = State::Held;
                let given_up = None;
                let record =
                    MessageRecord { receipt, fingerprint, lane, state, losses: 0, given_up };
                self.records.insert(Arc::clone(&id), record);
                self.lanes.entry(lane).or_default().unsettled.push_back(Arc::clone(&id));
                lane
            }
        };
        self.held.count += 1;
        self.held.bytes += message.data.len();

        let entry = self.lanes.entry(lane).or_default();
        let item = Item {
            id,
            message,
            failed,
            failure: None,
            dead_letter_failed_at: None,
            since: now,
            lane,
        };
        entry.waiting.push_back(item);
        if entry.ready {
            self.available += 1;
        } else {
            self.open(lane);
        }
    }

    /// How many messages are ready for delivery.
    pub(super) fn available(&self) -> usize {
        self.available
    }

    /// Since when the next of them waits.
    pub(super) fn since(&self) -> Option<Mono> {
        let next = self.ready.front().into_iter().chain(self.ready_retries.front());
        next.filter_map(|lane| Some(self.lanes.get(lane)?.waiting.front()?.since)).min()
    }

    /// How many of them are retries.
    pub(super) fn retries(&self) -> usize {
        self.ready_retries.len()
    }

    /// How many messages are in memory, and how many bytes they take.
    pub(super) fn held(&self) -> Volume {
        self.held
    }

    /// Takes the next message to deliver. `with` is the previous message of the same batch; later messages of its lane
    /// may join that batch.
    pub(super) fn take(&mut self, with: Option<&Item>) -> Option<Item> {
        let following = with.and_then(|item| self.lanes.get_mut(&item.lane)?.waiting.pop_front());
        if let Some(item) = following {
            self.lanes.get_mut(&item.lane)?.out += 1;
            return Some(item);
        }

        let is_retry = self.retries() > 0 && (self.ready.is_empty() || !self.has_just_retried);
        let id = if is_retry { self.ready_retries.pop_front() } else { self.ready.pop_front() }?;
        self.has_just_retried = is_retry;
        let lane = self.lanes.get_mut(&id)?;
        lane.ready = false;
        self.available -= lane.waiting.len();
        lane.out += 1;
        lane.waiting.pop_front()
    }

    /// Marks `item` as handled.
    pub(super) fn done(&mut self, item: &Item) {
        self.returned(item);
        if let Some(record) = self.records.get_mut(&item.id) {
            record.state = State::Done;
            if record.losses > 0 {
                self.late.push(record.receipt);
            }
        }
        self.advance(item.lane);
        self.open(item.lane);
    }

    /// The latest receipt of `item`, which may have been read again.
    pub(super) fn receipt(&self, item: &Item) -> Receipt {
        self.records.get(&item.id).map_or(item.message.receipt, |record| record.receipt)
    }

    /// Records that `item` must not be delivered any more, even if it is read again.
    pub(super) fn give_up(&mut self, item: &Item, cause: Cause, reason: &str) {
        if let Some(record) = self.records.get_mut(&item.id) {
            record.given_up = Some(Box::new((cause, reason.to_owned())));
        }
    }

    /// Why `item` was given up, if it was.
    pub(super) fn given_up(&self, item: &Item) -> Option<(Cause, String)> {
        self.records.get(&item.id)?.given_up.as_deref().cloned()
    }

    /// The messages that the reader has yet to settle and that were given up, each with the cause.
    pub(super) fn given_up_to_settle(&self) -> impl Iterator<Item = (Receipt, Cause)> {
        let cause = |id: &Arc<str>| Some(self.records.get(id)?.given_up.as_ref()?.0);
        self.to_settle.iter().filter_map(move |(id, receipt)| Some((*receipt, cause(id)?)))
    }

    /// Forgets `item`, which was just taken, and the messages that wait behind it with receipts of the same group. If it
    /// has failed or was given up, that is remembered: the lane may come back.
    pub(super) fn revoke(&mut self, item: &Item) {
        let group = self.receipt(item).group;
        self.returned(item);
        let revoked = self.records.remove(&item.id);

        if let Some(lane) = self.lanes.get_mut(&item.lane) {
            lane.waiting.retain(|next| {
                let stays =
                    self.records.get(&next.id).is_none_or(|record| record.receipt.group != group);
                if !stays {
                    self.records.remove(&next.id);
                    self.held.count -= 1;
                    self.held.bytes -= next.message.data.len();
                }
                stays
            });
            lane.unsettled.retain(|id| self.records.contains_key(id));
        }

        if let Some(record) = revoked.filter(|record| item.failed > 0 || record.given_up.is_some())
        {
            if self.records.len() >= KNOWN_MAX {
                self.records.retain(|_, record| !matches!(record.state, State::Failed(_)));
            }
            let record = MessageRecord { state: State::Failed(item.failed), losses: 1, ..record };
            self.records.insert(Arc::clone(&item.id), record);
        }
        self.advance(item.lane);
        self.open(item.lane);
    }

    /// Requeues `items` in this order, each with the earliest time of its retry, if any.
    pub(super) fn put_back(&mut self, items: Vec<(Item, Option<Mono>)>) {
        let lanes: BTreeSet<LaneId> = items.iter().map(|(item, _)| item.lane).collect();
        for (item, due) in items.into_iter().rev() {
            self.returned(&item);
            let lane = self.lanes.entry(item.lane).or_default();
            if let Some(due) = due.max(lane.until) {
                if let Some(before) = lane.until.replace(due) {
                    self.pauses.remove(&(before, item.lane));
                }
                self.pauses.insert((due, item.lane));
            }

            match self.records.get_mut(&item.id) {
                Some(record) if record.losses > 0 => record.state = State::Failed(item.failed),
                _ => {
                    self.held.count += 1;
                    self.held.bytes += item.message.data.len();
                    lane.waiting.push_front(item);
                }
            }
        }
        lanes.into_iter().for_each(|lane| self.open(lane));
    }

    /// When the next pause is over.
    pub(super) fn next_due(&self) -> Option<Mono> {
        self.pauses.first().map(|(due, _)| *due)
    }

    /// Ends the pauses that are over.
    pub(super) fn wake(&mut self, now: Mono) {
        while let Some(&(due, id)) = self.pauses.first()
            && due <= now
        {
            self.pauses.pop_first();
            if let Some(lane) = self.lanes.get_mut(&id) {
                lane.until = None;
            }
            self.open(id);
        }
    }

    /// Takes the messages that the reader is to settle; [`Messages::settled`] must follow once it has.
    pub(super) fn take_done(&mut self) -> Vec<(Arc<str>, Receipt)> {
        std::mem::take(&mut self.to_settle)
    }

    /// Takes the receipts of handled messages that only a lost reader has read.
    pub(super) fn take_late(&mut self) -> Vec<Receipt> {
        std::mem::take(&mut self.late)
    }

    /// Forgets messages that the external broker has settled.
    pub(super) fn settled(&mut self, ids: &[Arc<str>]) {
        for id in ids {
            self.records.remove(id);
        }
    }

    /// Whether all handled messages are settled. If the current reader `reads`, a message that it did not read again
    /// counts as settled: the broker received the earlier acknowledgement, and only its response was lost.
    pub(super) fn is_settled(&self, reads: bool) -> bool {
        let open =
            |record: &MessageRecord| record.state == State::Done && !(reads && record.losses > 0);
        !self.records.values().any(open)
    }

    /// The receipts of the current reader's waiting and in-flight messages, and `with_lost` of those that outlast their reader.
    pub(super) fn receipts(&self, with_lost: bool) -> Vec<Receipt> {
        let held = |record: &&MessageRecord| {
            record.state == State::Held && (with_lost || record.losses == 0)
        };
        self.records.values().filter(held).map(|record| record.receipt).collect()
    }

    /// Whether a message waits that the system would not deliver again if it were given back.
    pub(super) fn has_last_delivery(&self) -> bool {
        let waiting = self.lanes.values().flat_map(|lane| &lane.waiting);
        waiting
            .filter_map(|item| item.message.redelivery.as_ref())
            .any(|redelivery| redelivery.is_last)
    }

    /// Discards the state of a lost reader.
    pub(super) fn lost(&mut self) {
        self.to_settle.clear();
        self.ready.clear();
        self.ready_retries.clear();
        self.available = 0;
        for lane in self.lanes.values_mut() {
            lane.ready = false;
            lane.unsettled.clear();
            for item in lane.waiting.drain(..) {
                self.held.count -= 1;
                self.held.bytes -= item.message.data.len();
                match self.records.get_mut(&item.id) {
                    Some(record) if item.failed > 0 || record.given_up.is_some() => {
                        record.state = State::Failed(item.failed);
                    }
                    _ => drop(self.records.remove(&item.id)),
                }
            }
        }

        self.lanes.retain(|_, lane| lane.out > 0 || lane.until.is_some());
        self.records.retain(|_, record| {
            record.losses = record.losses.saturating_add(1);
            record.state == State::Held || record.losses <= LOSSES_MAX
        });
        let done = self.records.values().filter(|record| record.state == State::Done);
        self.late = done.map(|record| record.receipt).collect();
    }

    /// Records that `item` is no longer in flight.
    fn returned(&mut self, item: &Item) {
        self.held.count -= 1;
        self.held.bytes -= item.message.data.len();
        if let Some(lane) = self.lanes.get_mut(&item.lane) {
            lane.out -= 1;
        }
    }

    /// Settles the messages of a lane up to the first that is not done.
    fn advance(&mut self, lane: LaneId) {
        let Some(lane) = self.lanes.get_mut(&lane) else { return };
        while let Some(record) = lane.unsettled.front().and_then(|id| self.records.get(id))
            && record.state == State::Done
            && let Some(id) = lane.unsettled.pop_front()
        {
            self.to_settle.push((id, record.receipt));
        }
    }

    /// Marks a lane as ready if it can deliver, and removes it if it is empty.
    fn open(&mut self, id: LaneId) {
        let Some(lane) = self.lanes.get_mut(&id) else { return };
        if lane.ready || lane.out > 0 || lane.until.is_some() {
            return;
        }
        if let Some(next) = lane.waiting.front() {
            lane.ready = true;
            self.available += lane.waiting.len();
            let queue = if next.failed > 0 { &mut self.ready_retries } else { &mut self.ready };
            queue.push_back(id);
        } else if lane.unsettled.is_empty() {
            self.lanes.remove(&id);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{Messages, Mono, Received, Wall};

    #[test]
    fn a_revoked_message_comes_back_with_its_count_of_failures() {
        let mut messages = Messages::default();
        for failed in 0..3 {
            messages.read(Received { id: "a".to_owned(), ..Received::default() }, Mono(0));
            let mut item = messages.take(None).unwrap();
            assert_eq!(item.failed, failed);
            item.failed += 1;
            messages.revoke(&item);
        }
    }

    #[test]
    fn a_message_with_the_id_of_an_older_one_is_not_taken_for_a_repetition() {
        let mut messages = Messages::default();
        for (at, data) in [(1, "a"), (1, "a"), (2, "a"), (2, "a"), (1, "b")] {
            let id = "0-0".to_owned();
            let published_at = Some(Wall(at));
            messages.read(
                Received { id, published_at, data: data.into(), ..Received::default() },
                Mono(0),
            );
        }
        assert_eq!(messages.available(), 3);
    }
}
