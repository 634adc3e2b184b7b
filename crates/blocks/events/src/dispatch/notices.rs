//! Reads and applies a dispatcher's notices: changes to its group that others have committed. See [`crate::groups::notice`].

use super::{assignment::Assignment, reads::Reads};
use crate::{
    error::StoreError,
    groups::{
        claim::OwnClaim,
        notice::{self, Notices},
    },
    ledger::Ledger,
    names::TAIL_GROUP,
    running::Running,
    tables::{
        Attempts,
        limits::{DROPS, HANDLED_LATE},
    },
};
use outrigger_kernel::Wall;
use outrigger_keyspace::{KeyRange, Watch};
use std::time::Duration;

pub(super) struct NoticeReader {
    /// Signals changes that others made to the group.
    pub(super) watch: Watch,
    pub(super) reading: Running<Result<Notices, StoreError>>,
    /// Whether all notices signalled so far were read.
    is_caught_up: bool,
    /// The number of the last change caused by a notice.
    applied_to: u64,
    /// Whether the group is paused.
    is_paused: bool,
    /// Whether there may be an unread notice, as at the start and after a signal. It may be that of a pause, or of a drop.
    has_unread: bool,
}

impl NoticeReader {
    pub(super) fn new(assignment: &Assignment, is_paused: bool) -> Self {
        Self {
            watch: assignment
                .space()
                .watch(KeyRange::prefix(assignment.group_keys.notices.clone())),
            reading: None,
            is_caught_up: false,
            applied_to: 0,
            is_paused,
            has_unread: true,
        }
    }

    pub(super) fn is_caught_up(&self) -> bool {
        self.is_caught_up
    }

    /// Whether the group is paused, or an unread notice may forbid a delivery.
    pub(super) fn holds_deliveries(&self) -> bool {
        self.is_paused || self.has_unread
    }

    pub(super) fn on_signal(&mut self) {
        self.is_caught_up = false;
        self.has_unread = true;
    }

    /// Starts reading the notices that were signalled. `saved` is the number of the last committed change.
    pub(super) fn start(
        &mut self,
        assignment: &Assignment,
        reads: &Reads,
        claimed: &OwnClaim,
        saved: u64,
    ) {
        // Notices are there until the commit that deletes them: read before it, they would be applied twice.
        let wanted = !self.is_caught_up && self.reading.is_none() && saved >= self.applied_to;
        if !wanted || reads.is_backing_off() {
            return;
        }
        self.is_caught_up = true;
        let space = assignment.space().clone();
        let group = assignment.group_keys.clone();
        let drops = DROPS.key(&topic_names(assignment));
        self.reading =
            Some(Box::pin(notice::read(space, group, drops, claimed.clone(), reads.seen())));
    }

    /// Applies what was read. Returns whether the claim is gone.
    pub(super) fn on_read(
        &mut self,
        assignment: &Assignment,
        reads: &mut Reads,
        ledger: &mut Ledger,
        notices: Result<Notices, StoreError>,
    ) -> bool {
        let Notices { superseded, paused, drops, entries, more } = match notices {
            Ok(notices) => notices,
            Err(error) => {
                tracing::warn!(topic = %assignment.topic, %error, "notices could not be read");
                self.is_caught_up = false;
                reads.back_off(assignment.now());
                return false;
            }
        };
        self.is_paused = paused.unwrap_or(self.is_paused);
        if let Some(drops) = drops {
            // What a tail misses is not counted.
            let is_counted = !assignment.group.starts_with(TAIL_GROUP);
            ledger
                .note_drops(drops, is_counted.then(|| HANDLED_LATE.key(&topic_names(assignment))));
        }

        // Unless another signal has come during this read.
        self.has_unread &= !self.is_caught_up;
        let mono = assignment.now();
        let wall = assignment.space().world().wall();
        let any = !entries.is_empty();

        if !superseded {
            for (key, message) in entries {
                let due = |attempts: &Attempts| mono.plus(remaining_backoff(attempts, wall));
                let message =
                    message.map(|(stamp, attempts)| (stamp, attempts.clone(), due(&attempts)));
                ledger.noticed(key, message);
            }
        }

        if any {
            self.applied_to = ledger.verdict_count();
        }
        self.is_caught_up &= !more;
        superseded
    }
}

fn topic_names(assignment: &Assignment) -> (String, String) {
    (assignment.context.broker.to_string(), assignment.topic.to_string())
}

/// The remaining backoff of a failed message; never more than the original backoff, however far the clock jumped.
pub(super) fn remaining_backoff(attempts: &Attempts, now: Wall) -> Duration {
    let left = Wall(attempts.not_before_ms).since(now);
    left.min(Duration::from_millis(attempts.pause_ms))
}
