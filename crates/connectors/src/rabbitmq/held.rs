//! The unacknowledged messages of a channel, and when they go back to their queue. Pure: no clock, no I/O.

use outrigger_events::{Receipt, Received};
use outrigger_kernel::Mono;
use std::{
    collections::{HashMap, HashSet, VecDeque},
    hash::{BuildHasher, RandomState},
    time::Duration,
};

/// How long a message waits for an app that is down.
const IDLE_WAIT_MAX: Duration = Duration::from_secs(10);
/// How many failed messages are recognised when they come back.
const RETURNED_MAX: usize = 10_000;

#[derive(Default)]
pub(super) struct Held {
    /// How long a message may wait; `None` for ever.
    pub(super) wait_max: Option<Duration>,
    pub(super) is_app_down: bool,
    pub(super) messages: HashMap<Receipt, Message>,
    /// Those that the reader has yet to pass on.
    pub(super) unread: VecDeque<Received>,
    /// Those that have first failed since the consumer was last replaced.
    pub(super) failing: HashSet<Receipt>,
    ids: HashSet<String>,
    /// The ids of failed messages that have gone back, by their fingerprint.
    returned: HashMap<u64, String>,
    hasher: RandomState,
}

pub(super) struct Message {
    id: String,
    /// The hash of its own id, or else of its body; `None` if it never goes back.
    fingerprint: Option<u64>,
    arrived_at: Mono,
    /// Whether it is being handled or settled.
    pub(super) is_busy: bool,
    pub(super) has_failed: bool,
    pub(super) is_rejected: bool,
}

impl Held {
    pub(super) fn add(&mut self, mut received: Received, arrived_at: Mono) {
        let identity =
            if received.id.is_empty() { &received.data[..] } else { received.id.as_bytes() };
        let fingerprint = self.wait_max.map(|_| self.hasher.hash_one(identity));
        let earlier_id = fingerprint.and_then(|fingerprint| self.returned.remove(&fingerprint));
        let has_failed = earlier_id.is_some();
        if has_failed {
            self.failing.insert(received.receipt);
        }

        // Without an id, a message would begin its attempts anew whenever it comes back.
        if received.id.is_empty() && self.wait_max.is_some() {
            let Receipt { group, number } = received.receipt;
            received.id = earlier_id.unwrap_or_else(|| format!("{group:x}-{number}"));
        }

        // A channel never gets a message that it holds. This is a second copy, which needs an acknowledgement of its own.
        if !self.ids.insert(received.id.clone()) {
            received.id.clear();
        }
        let id = received.id.clone();
        let message =
            Message { id, fingerprint, arrived_at, is_busy: false, has_failed, is_rejected: false };
        self.messages.insert(received.receipt, message);
        self.unread.push_back(received);
    }

    pub(super) fn remove(&mut self, receipt: Receipt) {
        self.failing.remove(&receipt);
        if let Some(message) = self.messages.remove(&receipt) {
            self.ids.remove(&message.id);
        }
    }

    /// Returns whether an attempt may begin: not if the message has gone back, or is about to.
    pub(super) fn begin(&mut self, receipt: Receipt, now: Mono) -> bool {
        self.is_app_down = false;
        let Some(message) = self.messages.get_mut(&receipt) else { return false };
        message.is_busy = self.wait_max.is_none_or(|max| now.since(message.arrived_at) < max);
        message.is_busy
    }

    /// Whether a message has been here for `time`.
    pub(super) fn has_older_than(&self, time: Duration, now: Mono) -> bool {
        self.messages.values().any(|message| now.since(message.arrived_at) >= time)
    }

    /// Removes the messages that have waited too long, and returns them in the order of their arrival.
    pub(super) fn take_stale(&mut self, now: Mono) -> Vec<Receipt> {
        let Some(max) = self.wait_max else { return Vec::new() };
        let max = if self.is_app_down { max.min(IDLE_WAIT_MAX) } else { max };
        let is_stale = |message: &Message| now.since(message.arrived_at) >= max;
        let waiting = self.messages.iter().filter(|(_, message)| !message.is_busy);
        if !waiting.clone().any(|(_, message)| is_stale(message)) {
            return Vec::new();
        }

        // What was read ahead goes with them, or it would overtake them.
        let leaving = waiting.filter(|(_, message)| is_stale(message) || !message.has_failed);
        let mut receipts = Vec::from_iter(leaving.map(|(receipt, _)| *receipt));
        receipts.sort_by_key(|receipt| receipt.number);
        if self.returned.len() >= RETURNED_MAX {
            self.returned.clear();
        }

        for receipt in &receipts {
            if let Some(Message { id, fingerprint: Some(hash), has_failed: true, .. }) =
                self.messages.get(receipt)
            {
                self.returned.insert(*hash, id.clone());
            }
            self.remove(*receipt);
        }
        self.unread.retain(|delivery| self.messages.contains_key(&delivery.receipt));
        receipts
    }
}

#[cfg(test)]
mod tests {
    use super::{Held, IDLE_WAIT_MAX, Mono, Receipt, Received};

    #[test]
    fn a_failed_message_without_an_id_is_recognised_once_when_it_comes_back() {
        let mut held = Held { wait_max: Some(IDLE_WAIT_MAX), ..Held::default() };
        let id_of = |held: &mut Held, number| {
            held.add(
                Received { receipt: Receipt { group: 0, number }, ..Received::default() },
                Mono(0),
            );
            held.unread.pop_back().unwrap().id
        };

        let first = id_of(&mut held, 1);
        held.messages.values_mut().for_each(|message| message.has_failed = true);
        held.take_stale(Mono(0).plus(IDLE_WAIT_MAX));
        assert_eq!(id_of(&mut held, 2), first);
        assert_ne!(id_of(&mut held, 3), first, "another message with the same body");
        assert_eq!(held.failing.len(), 1);
    }

    #[test]
    fn only_waiting_messages_go_back_and_sooner_while_the_app_is_down() {
        let wait_max = IDLE_WAIT_MAX * 2;
        let [soon, late] = [IDLE_WAIT_MAX, wait_max].map(|time| Mono(0).plus(time));
        let [busy, old, young] = [1, 2, 3].map(|number| Receipt { group: 0, number });
        for (is_app_down, due) in [(false, late), (true, soon)] {
            let mut held = Held { wait_max: Some(wait_max), ..Held::default() };
            for (receipt, at) in [(busy, Mono(0)), (old, Mono(0)), (young, soon)] {
                held.add(Received { receipt, ..Received::default() }, at);
            }
            assert!(held.begin(busy, soon) && !held.begin(old, late));
            assert!(held.take_stale(soon).is_empty());
            held.is_app_down = is_app_down;
            assert_eq!(held.take_stale(due), [old, young]);
            assert!(!held.begin(young, due));
        }
    }
}
