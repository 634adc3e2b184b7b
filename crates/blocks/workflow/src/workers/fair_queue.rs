//! [`FairQueue`]: higher priorities first, the keys of one priority in turn, and the items of one key in their order.
//!
//! Each item gets the number of a round when it is pushed: the one after its key's last, and at least the one after the round
//! that is being served. So a key waits for at most two items of each other key, however many those have queued.

use crate::record::Lane;
use std::{
    cmp::Reverse,
    collections::{BTreeMap, HashMap},
};

/// The position of an item in a [`FairQueue`]. It does not change while the item is queued.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Position {
    priority: Reverse<i32>,
    round: u64,
    number: u64,
}

pub(crate) struct FairQueue<T> {
    items: BTreeMap<Position, (Lane, T)>,
    backlogs: HashMap<Lane, Backlog>,
    pushed: u64,
}

/// The items of one lane.
#[derive(Default)]
struct Backlog {
    count: usize,
    last_round: u64,
}

impl<T> Default for FairQueue<T> {
    fn default() -> Self {
        Self { items: BTreeMap::new(), backlogs: HashMap::new(), pushed: 0 }
    }
}

impl<T> FairQueue<T> {
    pub(crate) fn push(&mut self, lane: Lane, item: T) {
        let priority = Reverse(lane.priority);
        let first = self.items.range(Position { priority, round: 0, number: 0 }..).next();
        let current_round = match first {
            Some((first, _)) if first.priority == priority => first.round,
            _ => 0,
        };
        let backlog = self.backlogs.entry(lane).or_default();
        backlog.count += 1;

        // Not the current round itself: a steady supply of new keys would keep it from ending.
        backlog.last_round = backlog.last_round.max(current_round) + 1;
        self.pushed += 1;
        let position = Position { priority, round: backlog.last_round, number: self.pushed };
        self.items.insert(position, (lane, item));
    }

    pub(crate) fn remove(&mut self, position: Position) -> Option<T> {
        let (lane, item) = self.items.remove(&position)?;
        if let Some(backlog) = self.backlogs.get_mut(&lane) {
            backlog.count -= 1;
            if backlog.count == 0 {
                self.backlogs.remove(&lane);
            }
        }
        Some(item)
    }

    pub(crate) fn pop(&mut self) -> Option<T> {
        let first = *self.items.first_key_value()?.0;
        self.remove(first)
    }

    /// The items, in the order in which they are to be served.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (Position, &T)> {
        self.items.iter().map(|(position, (_, item))| (*position, item))
    }

    pub(crate) fn len(&self) -> usize {
        self.items.len()
    }

    pub(crate) fn highest_priority(&self) -> Option<i32> {
        self.items.first_key_value().map(|(position, _)| position.priority.0)
    }
}

#[cfg(test)]
mod tests {
    use super::FairQueue;
    use crate::record::Lane;

    #[test]
    fn priorities_go_first_and_keys_take_turns() {
        let mut queue = FairQueue::default();
        for item in ["a1", "a2", "a3", "a4"] {
            queue.push(Lane { key: 1, priority: 0 }, item);
        }
        queue.push(Lane { key: 3, priority: -1 }, "low");
        queue.push(Lane { key: 2, priority: 0 }, "b1");
        queue.push(Lane { key: 2, priority: 0 }, "b2");
        queue.push(Lane { key: 1, priority: 5 }, "high");
        let served: Vec<_> = std::iter::from_fn(|| queue.pop()).collect();
        assert_eq!(served, ["high", "a1", "a2", "b1", "a3", "b2", "a4", "low"]);
        assert!(queue.backlogs.is_empty());
    }

    #[test]
    fn new_keys_do_not_starve_a_backlog() {
        let mut queue = FairQueue::default();
        (0..100).for_each(|_| queue.push(Lane::default(), true));
        let mut of_backlog = 0;
        for key in 1..=20 {
            queue.push(Lane { key, priority: 0 }, false);
            of_backlog += usize::from(queue.pop().unwrap());
        }
        assert!(of_backlog >= 5, "{of_backlog}");
    }
}
