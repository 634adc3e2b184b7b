//! Reads and applies a dispatcher's notices: changes to its group that others have committed. See [`crate::notice`].

use super::{Dispatcher, READ_PAUSE};
use crate::{
    error::StoreError,
    notice::{self, Notices},
    tables::Attempts,
};
use outrigger_kernel::Wall;
use std::time::Duration;

impl Dispatcher {
    pub(super) fn start_reading_notices(&mut self) {
        // Notices are there until the commit that deletes them: read before it, they would be applied twice.
        let wanted = self.reading_notices.is_none() && self.saved >= self.notices_applied_to;
        if !wanted || self.retry_read_at.is_some() {
            return;
        }
        self.notices_read = true;
        let space = self.start.shared.space.clone();
        let group = self.group_keys.clone();
        let reading_notices = notice::read(space, group, self.claimed.clone(), self.seen);
        self.reading_notices = Some(Box::pin(reading_notices));
    }

    pub(super) fn on_notices(&mut self, notices: Result<Notices, StoreError>) {
        let Notices { superseded, paused, entries, more } = match notices {
            Ok(notices) => notices,
            Err(error) => {
                tracing::warn!(topic = %self.start.topic, %error, "notices could not be read");
                self.notices_read = false;
                self.retry_read_at = Some(self.now().plus(READ_PAUSE));
                return;
            }
        };
        self.superseded |= superseded;
        self.paused = paused.unwrap_or(self.paused);
        // Unless another signal has come during this read.
        self.may_be_paused &= !self.notices_read;
        let world = self.start.shared.space.world();
        let mono = self.now();
        let wall = world.wall();
        let any = !entries.is_empty();
        for (key, message) in entries.into_iter().filter(|_| !superseded) {
            let due = |attempts: &Attempts| mono.plus(remaining_backoff(attempts, wall));
            let message =
                message.map(|(stamp, attempts)| (stamp, attempts.clone(), due(&attempts)));
            self.ledger.noticed(key, message);
        }
        if any {
            self.notices_applied_to = self.ledger.verdict_count();
        }
        self.notices_read &= !more;
    }
}

/// The remaining backoff of a failed message; never more than the original backoff, however far the clock jumped.
pub(super) fn remaining_backoff(attempts: &Attempts, now: Wall) -> Duration {
    let left = Wall(attempts.not_before_ms).since(now);
    left.min(Duration::from_millis(attempts.pause_ms))
}
