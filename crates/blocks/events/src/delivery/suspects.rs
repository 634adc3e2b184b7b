//! Isolation of possible poison messages. Which of a crashed consumer's messages caused the crash is not known, so they are
//! redelivered one at a time; other messages continue in parallel.

use super::SourceMessage;
use outrigger_kernel::Mono;
use std::{collections::HashMap, time::Duration};

/// For how long a suspect keeps the others waiting. Its handler may hang.
const ALONE_FOR: Duration = Duration::from_secs(30);

/// Most suspects that are remembered. One that another member of the group has handled stays until then.
const REMEMBERED_MAX: usize = 100_000;

pub(super) struct Suspects<M: SourceMessage> {
    /// How often a consumer has crashed while it had each message.
    crashes: HashMap<M::Id, u32>,
    /// The delivery in flight that has a suspect, and until when it is the only one.
    in_flight: Option<(u64, Mono)>,
    /// Suspects that wait for that delivery to end.
    held_back: Vec<M>,
}

impl<M: SourceMessage> Default for Suspects<M> {
    fn default() -> Self {
        Self { crashes: HashMap::new(), in_flight: None, held_back: Vec::new() }
    }
}

impl<M: SourceMessage> Suspects<M> {
    pub(super) fn crashes_of(&self, message: &M) -> u32 {
        self.crashes.get(&message.id()).copied().unwrap_or_default()
    }

    /// Counts a crash of the consumer that had `message`.
    pub(super) fn crashed(&mut self, message: &M) {
        if self.crashes.len() >= REMEMBERED_MAX {
            self.crashes.clear();
        }
        *self.crashes.entry(message.id()).or_default() += 1;
    }

    /// Forgets a message that was acknowledged or given up.
    pub(super) fn clear(&mut self, message: &M) {
        if !self.crashes.is_empty() {
            self.crashes.remove(&message.id());
        }
    }

    pub(super) fn has_one_in_flight(&self) -> bool {
        self.in_flight.is_some()
    }

    /// Records that `delivery` has a suspect.
    pub(super) fn started(&mut self, delivery: u64, now: Mono) {
        self.in_flight = Some((delivery, now.plus(ALONE_FOR)));
    }

    /// When those that are held back stop waiting.
    pub(super) fn wait_ends_at(&self) -> Option<Mono> {
        if self.held_back.is_empty() { None } else { self.in_flight.map(|(_, until)| until) }
    }

    /// Stops waiting for a suspect that has had its time.
    pub(super) fn end_wait(&mut self, now: Mono) {
        self.in_flight.take_if(|(_, until)| *until <= now);
    }

    pub(super) fn ended(&mut self, delivery: u64) {
        self.in_flight.take_if(|(number, _)| *number == delivery);
    }

    /// Holds back a suspect that may not be delivered now.
    pub(super) fn hold_back(&mut self, message: M) {
        self.held_back.push(message);
    }

    /// Takes the suspects that were held back, unless one is in flight.
    pub(super) fn release(&mut self) -> Vec<M> {
        if self.has_one_in_flight() { Vec::new() } else { std::mem::take(&mut self.held_back) }
    }
}
