//! Isolation of possible poison messages. Which of a crashed consumer's messages caused the crash is not known, so they are
//! redelivered one at a time; other messages continue in parallel.

use crate::ledger::Pending;
use outrigger_keyspace::Stamp;
use std::collections::HashMap;

/// A message at which consumers died so often is to be given up.
const CRASHES_MAX: u32 = 3;

#[derive(Default)]
pub(super) struct Suspects {
    /// How often a consumer died at each, since this dispatcher began.
    crashes: HashMap<Stamp, u32>,
    /// The delivery that has one of them.
    out: Option<u64>,
    /// Those that wait for its end.
    aside: Vec<Pending>,
}

impl Suspects {
    /// Whether `message` may be part of a delivery, which is `empty` so far.
    pub(super) fn may_go(&self, message: &Pending, empty: bool) -> bool {
        !self.crashes.contains_key(&message.stamp) || (empty && self.out.is_none())
    }

    /// Keeps one that may not.
    pub(super) fn put_aside(&mut self, message: Pending) {
        self.aside.push(message);
    }

    /// `message` is part of `delivery`. Answers whether it is to be alone in it.
    pub(super) fn goes(&mut self, message: &Pending, delivery: u64) -> bool {
        let alone = self.crashes.contains_key(&message.stamp);
        if alone {
            self.out = Some(delivery);
        }
        alone
    }

    /// What can be handed out again.
    pub(super) fn next(&mut self) -> Vec<Pending> {
        if self.out.is_some() { Vec::new() } else { std::mem::take(&mut self.aside) }
    }

    pub(super) fn ended(&mut self, delivery: u64) {
        self.out = self.out.filter(|out| *out != delivery);
    }

    /// A consumer died at `message`. Answers whether that is enough.
    pub(super) fn crashed(&mut self, message: &Pending) -> bool {
        let crashes = self.crashes.entry(message.stamp).or_default();
        *crashes += 1;
        *crashes >= CRASHES_MAX
    }

    /// `message` is done or given up.
    pub(super) fn clear(&mut self, message: &Pending) {
        self.crashes.remove(&message.stamp);
    }
}
