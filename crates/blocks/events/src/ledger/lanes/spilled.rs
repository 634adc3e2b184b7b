//! The spilled messages of lanes; see `ledger/spill.rs`. While a message is on its way out of memory or back, it blocks its lane.

use super::{Held, Lane, Lanes, READ_AGAIN_BYTES_MAX, READ_AGAIN_MESSAGES_MAX, Turn};
use crate::ledger::pending::{Key, Pending};
use bytes::Bytes;
use outrigger_keyspace::Stamp;

/// Most messages that are spilled at once.
const SPILL_MESSAGES_MAX: usize = 1_000;
/// Most bytes of them; the last message may exceed this.
const SPILL_BYTES_MAX: usize = 1 << 20;

impl Lanes {
    /// How many messages are spilled.
    pub(crate) fn spilled(&self) -> usize {
        self.load.spilled
    }

    pub(crate) fn is_spilled(&self, key: &Key, stamp: Stamp) -> bool {
        let has = |lane: &Lane| lane.spilled.contains(stamp);
        self.spilled() > 0 && self.lanes.get(key).is_some_and(has)
    }

    /// Whether the first held message of `key` is a parked one.
    pub(crate) fn is_next_parked(&self, key: &Key) -> bool {
        let next = self.lanes.get(key).and_then(|lane| lane.held.front());
        next.is_some_and(|held| held.message.ordinal.is_none())
    }

    /// Whether messages of `key` are held, and cannot be spilled yet.
    pub(crate) fn holds_unspillable(&self, key: &Key) -> bool {
        self.lanes.get(key).is_some_and(|lane| !lane.held.is_empty() && !lane.is_stalled())
    }

    /// Lets the held messages of `key` be spilled, if it has no other messages in flight than so many `parked` ones.
    pub(crate) fn mark_slow(&mut self, key: &Key, parked: usize) {
        self.change(key, |lane| lane.is_slow = lane.out == parked);
    }

    pub(crate) fn add_spilled(&mut self, key: &Key, stamp: Stamp, bytes: usize) {
        self.change(key, |lane| lane.spilled.insert(stamp, bytes));
    }

    /// Takes held messages of stalled lanes that are only in the log, each with its size.
    pub(crate) fn take_for_spill(&mut self) -> Vec<(Pending, usize)> {
        let reading = std::mem::take(&mut self.reading);
        let mut taken = Vec::new();
        let mut count = 0;
        let mut bytes = 0;
        let mut is_wanted = |held: &Held| {
            let Pending { ordinal, deferred, .. } = held.message;
            let has_room = count < SPILL_MESSAGES_MAX && bytes < SPILL_BYTES_MAX;
            let is_wanted = has_room && ordinal.is_some() && deferred.is_none();
            if is_wanted {
                count += 1;
                bytes += held.bytes;
            }
            is_wanted
        };

        for key in self.stalled.clone() {
            self.change(&key, |lane| {
                // Messages that are being read stay in the log, so none may be spilled behind them.
                if lane.held.iter().any(|held| reading.contains_key(&held.message.stamp)) {
                    return;
                }
                for held in lane.remove_held(&mut is_wanted) {
                    lane.blocked.insert(held.message.stamp);
                    taken.push((held.message, held.bytes));
                }
            });
        }
        self.reading = reading;
        taken
    }

    /// Undoes [`Lanes::take_for_spill`] for one message.
    pub(crate) fn hold_again(&mut self, mut message: Pending, bytes: usize) -> Turn {
        let Some(key) = message.key.clone() else { return Turn::Wait };
        let stamp = message.stamp;
        message.value = Bytes::new();
        self.change(&key, |lane| {
            let at = lane.held.partition_point(|held| held.message.stamp < stamp);
            lane.held.insert(at, Held { message, in_memory: false, bytes });
        });
        self.unblock(&key, stamp)
    }

    /// Drops from memory the spilled messages that were loaded, but are now behind a failed one. Returns their stamps.
    pub(crate) fn unload(&mut self) -> Vec<Stamp> {
        let mut stamps = Vec::new();
        for key in self.stalled.clone() {
            self.change(&key, |lane| {
                let Some(&blocked) = lane.blocked.first() else { return };
                let is_wanted = |Held { message, .. }: &Held| {
                    message.ordinal.is_none() && message.failed == 0 && message.stamp > blocked
                };
                for held in lane.remove_held(is_wanted) {
                    lane.spilled.insert(held.message.stamp, held.bytes);
                    stamps.push(held.message.stamp);
                }
            });
        }
        stamps
    }

    /// Takes the first spilled messages of `key`, each with its size.
    pub(crate) fn take_spilled(&mut self, key: &Key, only_one: bool) -> Vec<(Stamp, usize)> {
        let is_full = self.load.bytes >= self.bytes_max;
        let count_max = if only_one || is_full { 1 } else { READ_AGAIN_MESSAGES_MAX };
        self.change(key, |lane| {
            let mut taken = Vec::new();
            let mut bytes = 0;
            while taken.len() < count_max
                && bytes <= READ_AGAIN_BYTES_MAX
                && let Some((stamp, size)) = lane.spilled.pop_first()
            {
                bytes += size;
                lane.blocked.insert(stamp);
                taken.push((stamp, size));
            }
            taken
        })
    }

    /// The turns of the lanes whose next message is spilled.
    pub(crate) fn resume_spilled(&mut self) -> Vec<Turn> {
        let ready = self.lanes.iter().filter(|(_, lane)| lane.is_next_spilled());
        let mut keys: Vec<Key> = ready.map(|(key, _)| key.clone()).collect();
        // The order of a hash map would make a simulation unrepeatable.
        keys.sort();
        keys.into_iter().map(Turn::Spilled).collect()
    }
}

impl Lane {
    /// Whether it holds messages that may wait for long: behind a failed, slow or spilled one.
    pub(super) fn is_stalled(&self) -> bool {
        !self.held.is_empty()
            && (self.is_slow || !self.blocked.is_empty() || !self.spilled.is_empty())
    }

    pub(super) fn is_next_spilled(&self) -> bool {
        self.spilled.first().is_some_and(|spilled| {
            self.blocked.first().is_none_or(|blocked| spilled < *blocked)
                && self.held.front().is_none_or(|held| spilled < held.message.stamp)
        })
    }

    fn remove_held(&mut self, mut is_wanted: impl FnMut(&Held) -> bool) -> Vec<Held> {
        // In place, by one turn of the ring: a full lane has megabytes, and is spilled in many small parts.
        let mut removed = Vec::new();
        for _ in 0..self.held.len() {
            let Some(held) = self.held.pop_front() else { break };
            if is_wanted(&held) {
                removed.push(held);
            } else {
                self.held.push_back(held);
            }
        }
        for held in removed.iter().filter(|held| held.in_memory) {
            self.in_memory_count -= 1;
            self.in_memory_bytes -= held.bytes;
        }

        // The lane lives as long as its key fails, and many keys may fail at once.
        if self.held.len() < self.held.capacity() / 4 {
            self.held.shrink_to(self.held.len() * 2);
        }
        removed
    }
}

#[cfg(test)]
mod tests {
    use super::{Lane, Pending};
    use bytes::Bytes;
    use outrigger_kernel::Mono;
    use outrigger_keyspace::Stamp;

    #[test]
    fn a_lane_keeps_no_memory_for_its_spilled_messages() {
        let mut lane = Lane::default();
        for revision in 0..1_000 {
            let message = Pending {
                stamp: Stamp { revision, index: 0 },
                ordinal: Some(revision),
                failed: 0,
                deferred: None,
                since: Mono(0),
                key: None,
                urgent: false,
                value: Bytes::new(),
            };
            lane.hold(message, usize::MAX);
        }

        let spilled = lane.remove_held(|held| held.message.stamp.revision >= 5);

        assert_eq!(spilled.len(), 995);
        assert!(lane.held.capacity() < 20, "room for {}", lane.held.capacity());
    }
}
