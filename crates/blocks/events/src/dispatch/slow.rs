//! Finds the slow deliveries that keep a group from reading on, so that the messages behind them can be spilled.

use super::assignment::Assignment;
use crate::{
    delivery::Machine,
    ledger::{Ledger, Pending},
};
use outrigger_kernel::Mono;
use std::time::Duration;

/// A delivery is slow if it lasts from one check to the next. Behind faster ones a backlog shrinks, and is not worth copying.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct SlowDeliveries {
    /// `None` while the group is not held up.
    next_check_at: Option<Mono>,
    /// The number of the first delivery since the last check.
    first_recent: u64,
}

impl SlowDeliveries {
    pub(super) fn next_due(&self) -> Option<Mono> {
        self.next_check_at
    }

    /// Parks the messages of slow deliveries, if the group `would_spill` the messages behind them.
    pub(super) fn check(
        &mut self,
        assignment: &Assignment,
        ledger: &mut Ledger,
        machine: &Machine<Pending>,
        would_spill: bool,
    ) {
        // Reading on is useful only if a consumer has credit.
        let is_held_up =
            would_spill && machine.messages_in_flight() > 0 && machine.consumers.any_open();
        if !is_held_up {
            self.next_check_at = None;
            return;
        }

        let now = assignment.now();
        match self.next_check_at {
            Some(at) if now < at => return,
            Some(_) => ledger.park_slow(machine.messages_before(self.first_recent)),
            None => {}
        }
        self.next_check_at = Some(now.plus(CHECK_INTERVAL));
        self.first_recent = machine.next_number();
    }
}
