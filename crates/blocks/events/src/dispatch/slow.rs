//! Finds the slow deliveries that keep a group from reading on, so that the messages behind them can be spilled.

use super::Dispatcher;
use crate::delivery::Outcome;
use outrigger_kernel::Mono;
use std::time::Duration;

/// A delivery is slow if it lasts from one check to the next. Behind faster ones a backlog shrinks, and is not worth copying.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct SlowDeliveries {
    /// `None` while the group is not held up.
    pub(super) next_check_at: Option<Mono>,
    /// The number of the first delivery since the last check.
    first_recent: u64,
    /// Deliveries that have ended while their messages were being parked.
    pub(super) postponed: Vec<(u64, Outcome)>,
}

impl Dispatcher {
    pub(super) fn check_slow_deliveries(&mut self) {
        // Reading on is useful only if a consumer has credit.
        let is_held_up = self.overfull
            && self.machine.messages_in_flight() > 0
            && self.machine.consumers.any_open();
        if !is_held_up || self.full_until.is_some() {
            self.slow.next_check_at = None;
            return;
        }
        let now = self.now();
        match self.slow.next_check_at {
            Some(at) if now < at => return,
            Some(_) => self.ledger.park_slow(self.machine.messages_before(self.slow.first_recent)),
            None => {}
        }
        self.slow.next_check_at = Some(now.plus(CHECK_INTERVAL));
        self.slow.first_recent = self.machine.next_number();
    }

    pub(super) fn finish_postponed(&mut self) {
        for (number, outcome) in std::mem::take(&mut self.slow.postponed) {
            self.finish(number, outcome);
        }
    }
}
