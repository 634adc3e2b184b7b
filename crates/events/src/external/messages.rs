//! The delivery state of the unsettled messages that a subscription has read from an external broker. Pure: no clock, no
//! I/O.
//!
//! ```text
//!   read --> waiting in its lane --take--> handed out --done--> settled, in the order of the lane
//!                  ^                            |
//!                  +----- after a pause <-------+ put back
//! ```
//!
//! A lane hands out its next messages once all that it has handed out are judged, so they never overtake each other, also
//! while one is tried again. A message without a lane has one to itself.
//!
//! When a reader is lost, what waits is forgotten: the next reader reads it again, or another member of the group does. What
//! is handed out goes on. By their ids those messages are recognised when they are read again, and not handed out twice.

use super::{Receipt, Received};
use outrigger_kernel::Mono;
use std::{
    collections::{BTreeSet, HashMap, VecDeque},
    sync::Arc,
};

/// Messages whose reader was lost so often without their being read again belong to another member.
const LOSSES_MAX: u8 = 2;

/// A message in memory.
#[derive(Debug)]
pub(super) struct Item {
    pub(super) id: Arc<str>,
    pub(super) message: Received,
    /// How many attempts failed so far.
    pub(super) failed: u32,
    since: Mono,
    lane: LaneId,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
enum LaneId {
    Shared(u64),
    /// Of one message.
    Own(u64),
}

#[derive(Default)]
struct Lane {
    waiting: VecDeque<Item>,
    /// How many are handed out.
    out: usize,
    /// A failed message is not tried again before.
    until: Option<Mono>,
    /// Whether it is in the queue of lanes that can be served.
    ready: bool,
    /// What the current reader has read and is not settled.
    unsettled: VecDeque<Arc<str>>,
}

/// What is known of a message that is not settled.
struct Known {
    receipt: Receipt,
    lane: LaneId,
    state: State,
    /// How many readers were lost since it was read.
    losses: u8,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    /// Waiting or handed out.
    Held,
    /// Handled, not settled yet.
    Done,
    /// Forgotten but for how many attempts failed.
    Failed(u32),
}

#[derive(Default)]
pub(super) struct Messages {
    known: HashMap<Arc<str>, Known>,
    lanes: HashMap<LaneId, Lane>,
    ready: VecDeque<LaneId>,
    /// How many messages wait in the lanes that are ready.
    available: usize,
    /// Lanes that wait for a time.
    pauses: BTreeSet<(Mono, LaneId)>,
    /// Done, and to be told to the reader.
    to_settle: Vec<(Arc<str>, Receipt)>,
    /// How many messages are in memory, and how many bytes they take.
    held: (usize, usize),
    count: u64,
}

impl Messages {
    /// Takes in a message that the current reader has read.
    pub(super) fn read(&mut self, message: Received, now: Mono) {
        self.count += 1;
        let id: Arc<str> = match &*message.id {
            "" => format!("#{}", self.count).into(),
            id => id.into(),
        };
        let mut failed = 0;
        let lane = match self.known.get_mut(&id) {
            Some(known) => {
                known.receipt = message.receipt;
                let again = std::mem::take(&mut known.losses) > 0;
                if !again {
                    return;
                }
                let lane = known.lane;
                let state = known.state;
                self.lanes.entry(lane).or_default().unsettled.push_back(Arc::clone(&id));
                match state {
                    State::Held => return,
                    State::Done => return self.advance(lane),
                    State::Failed(times) => failed = times,
                }
                known.state = State::Held;
                lane
            }
            None => {
                let lane = message.lane.map_or(LaneId::Own(self.count), LaneId::Shared);
                let receipt = message.receipt;
                let known = Known { receipt, lane, state: State::Held, losses: 0 };
                self.known.insert(Arc::clone(&id), known);
                self.lanes.entry(lane).or_default().unsettled.push_back(Arc::clone(&id));
                lane
            }
        };
        self.held.0 += 1;
        self.held.1 += message.data.len();
        let entry = self.lanes.entry(lane).or_default();
        entry.waiting.push_back(Item { id, message, failed, since: now, lane });
        if entry.ready {
            self.available += 1;
        } else {
            self.open(lane);
        }
    }

    /// How many messages can be handed out.
    pub(super) fn available(&self) -> usize {
        self.available
    }

    /// Since when the next of them waits.
    pub(super) fn since(&self) -> Option<Mono> {
        let lane = self.lanes.get(self.ready.front()?)?;
        lane.waiting.front().map(|item| item.since)
    }

    /// How many messages are in memory, and how many bytes they take.
    pub(super) fn held(&self) -> (usize, usize) {
        self.held
    }

    /// Hands out the next message. Those of a lane that follow it can be had in the same delivery, `with` the last one handed
    /// out.
    pub(super) fn take(&mut self, with: Option<&Item>) -> Option<Item> {
        let following = with.and_then(|item| self.lanes.get_mut(&item.lane)?.waiting.pop_front());
        if let Some(item) = following {
            self.lanes.get_mut(&item.lane)?.out += 1;
            return Some(item);
        }
        let id = self.ready.pop_front()?;
        let lane = self.lanes.get_mut(&id)?;
        lane.ready = false;
        self.available -= lane.waiting.len();
        lane.out += 1;
        lane.waiting.pop_front()
    }

    /// The group is done with `item`.
    pub(super) fn done(&mut self, item: &Item) {
        self.returned(item);
        if let Some(known) = self.known.get_mut(&item.id) {
            known.state = State::Done;
        }
        self.advance(item.lane);
        self.open(item.lane);
    }

    /// These are to be handed out again, in this order, those with a time not before it.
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
            match self.known.get_mut(&item.id) {
                Some(known) if known.losses > 0 => known.state = State::Failed(item.failed),
                _ => {
                    self.held.0 += 1;
                    self.held.1 += item.message.data.len();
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

    /// What the reader is to be told; [`Messages::settled`] has to follow when it was.
    pub(super) fn take_done(&mut self) -> Vec<(Arc<str>, Receipt)> {
        std::mem::take(&mut self.to_settle)
    }

    /// The system knows that these are done.
    pub(super) fn settled(&mut self, ids: &[Arc<str>]) {
        for id in ids {
            self.known.remove(id);
        }
    }

    /// Whether all that is done is settled. With a reader that `reads`, what an earlier one had read and this one did not
    /// read again counts as settled: the system was told, and only its answer was lost.
    pub(super) fn is_settled(&self, reads: bool) -> bool {
        let open = |known: &Known| known.state == State::Done && !(reads && known.losses > 0);
        !self.known.values().any(open)
    }

    /// What the current reader has handed over and is worked on.
    pub(super) fn receipts(&self) -> Vec<Receipt> {
        let held = |known: &&Known| known.state == State::Held && known.losses == 0;
        self.known.values().filter(held).map(|known| known.receipt).collect()
    }

    /// The reader is gone.
    pub(super) fn lost(&mut self) {
        self.to_settle.clear();
        self.ready.clear();
        self.available = 0;
        for lane in self.lanes.values_mut() {
            lane.ready = false;
            lane.unsettled.clear();
            for item in lane.waiting.drain(..) {
                self.held.0 -= 1;
                self.held.1 -= item.message.data.len();
                if item.failed == 0 {
                    self.known.remove(&item.id);
                } else if let Some(known) = self.known.get_mut(&item.id) {
                    known.state = State::Failed(item.failed);
                }
            }
        }
        self.lanes.retain(|_, lane| lane.out > 0 || lane.until.is_some());
        self.known.retain(|_, known| {
            known.losses = known.losses.saturating_add(1);
            known.state == State::Held || known.losses <= LOSSES_MAX
        });
    }

    /// `item` is not handed out any more.
    fn returned(&mut self, item: &Item) {
        self.held.0 -= 1;
        self.held.1 -= item.message.data.len();
        if let Some(lane) = self.lanes.get_mut(&item.lane) {
            lane.out -= 1;
        }
    }

    /// Settles the messages of a lane up to the first that is not done.
    fn advance(&mut self, lane: LaneId) {
        let Some(lane) = self.lanes.get_mut(&lane) else { return };
        while let Some(known) = lane.unsettled.front().and_then(|id| self.known.get(id))
            && known.state == State::Done
            && let Some(id) = lane.unsettled.pop_front()
        {
            self.to_settle.push((id, known.receipt));
        }
    }

    /// Lets a lane be served if it can be, and forgets it if it is empty.
    fn open(&mut self, id: LaneId) {
        let Some(lane) = self.lanes.get_mut(&id) else { return };
        if lane.ready || lane.out > 0 || lane.until.is_some() {
            return;
        }
        if !lane.waiting.is_empty() {
            lane.ready = true;
            self.available += lane.waiting.len();
            self.ready.push_back(id);
        } else if lane.unsettled.is_empty() {
            self.lanes.remove(&id);
        }
    }
}
