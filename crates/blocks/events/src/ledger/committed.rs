//! What a commit means for the messages in it, by the purpose for which each was copied: the store has taken it, or has refused it.

use super::{
    Ledger, Rollback,
    changes::{Change, Heavy, Purpose},
};

impl Ledger {
    /// Applies a change that was committed.
    pub(super) fn apply(&mut self, change: Change) {
        if let Some((key, stamp)) = change.ends {
            let turn = self.lanes().unblock(&key, stamp);
            self.follow(turn);
        }

        let Some(Heavy { message, due, purpose }) = change.heavy else { return };
        if let Some(ordinal) = message.ordinal {
            self.settle_in_log(ordinal, &message);
        }
        match purpose {
            Purpose::Retry => drop(self.parked_until.insert((due, message.stamp))),
            Purpose::Overtake => self.overtook(message),
            Purpose::Spill => self.spill_committed(&message),
            Purpose::Slow => self.slow_committed(message),
            Purpose::GiveUp => {}
        }
    }

    /// Rolls back the last plan, which was refused. The messages of its heavy changes are retried later; the rest goes
    /// into the next plan.
    pub(crate) fn refused(&mut self, rollback: Rollback) {
        self.cursor_dirty |= self.cursor_underway;
        for heavy in self.changes.get_or_insert_default().back(rollback) {
            match heavy.purpose {
                Purpose::Overtake => self.stays_in_log(heavy.message.stamp),
                Purpose::Spill => self.spill_refused(heavy.message),
                Purpose::Slow => self.slow_refused(heavy.message.stamp),
                Purpose::Retry | Purpose::GiveUp => self.defer(heavy.message, heavy.due),
            }
        }
    }
}
