//! Isolation of possible poison messages. Which of a crashed consumer's messages caused the crash is not known, so they are
//! redelivered one at a time; other messages continue in parallel.

use crate::ledger::Pending;
use outrigger_keyspace::Stamp;
use std::collections::HashMap;

#[derive(Default)]
pub(super) struct Suspects {
    /// Consumer crashes per message, since this dispatcher started.
    crashes: HashMap<Stamp, u32>,
    /// The delivery in flight that has a suspect.
    out: Option<u64>,
    /// Suspects that wait for that delivery to end.
    held_back: Vec<Pending>,
}

impl Suspects {
    /// Whether `message` may join a delivery; `empty` says whether that has no messages yet.
    pub(super) fn may_deliver(&self, message: &Pending, empty: bool) -> bool {
        !self.crashes.contains_key(&message.stamp) || (empty && self.out.is_none())
    }

    /// Holds back a suspect that may not be delivered now.
    pub(super) fn hold_back(&mut self, message: Pending) {
        self.held_back.push(message);
    }

    /// Records that `message` is part of `delivery`. Returns whether it must be the only message in it.
    pub(super) fn mark_in_flight(&mut self, message: &Pending, delivery: u64) -> bool {
        let alone = self.crashes.contains_key(&message.stamp);
        if alone {
            self.out = Some(delivery);
        }
        alone
    }

    /// Takes the suspects that were held back, unless one is in flight.
    pub(super) fn next(&mut self) -> Vec<Pending> {
        if self.out.is_some() { Vec::new() } else { std::mem::take(&mut self.held_back) }
    }

    pub(super) fn ended(&mut self, delivery: u64) {
        self.out = self.out.filter(|out| *out != delivery);
    }

    /// How often a consumer has crashed on `message`.
    pub(super) fn crashes_of(&self, message: &Pending) -> u32 {
        self.crashes.get(&message.stamp).copied().unwrap_or_default()
    }

    /// Counts a consumer crash on `message`.
    pub(super) fn crashed(&mut self, message: &Pending) {
        *self.crashes.entry(message.stamp).or_default() += 1;
    }

    /// Forgets a message that was acknowledged or given up.
    pub(super) fn clear(&mut self, message: &Pending) {
        self.crashes.remove(&message.stamp);
    }
}
