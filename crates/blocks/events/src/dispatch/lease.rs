//! A dispatcher starts deliveries only while its claim was confirmed a moment ago. After a pause of its process another one may
//! have the group, and this one would deliver old messages of a key after newer ones, until its next commit is refused.

use super::{assignment::Assignment, reads::READ_PAUSE};
use crate::{groups::claim::OwnClaim, ledger::Ledger, running::Running};
use outrigger_kernel::Mono;
use outrigger_keyspace::Level;
use std::time::Duration;

/// How long a confirmation holds: less than a silent process keeps its groups.
const LEASE: Duration = Duration::from_secs(5);

/// When the claim was read, and whether it was this dispatcher's; `None` if it could not be read.
pub(super) type Confirmed = Option<(Mono, bool)>;

pub(super) struct Lease {
    /// When the last request was sent that found the claim unchanged.
    confirmed_at: Option<Mono>,
    /// Whether that was recent enough at the last check.
    is_held: bool,
    /// Whether a change of the notices, which may be the challenge of another process, awaits its answer.
    is_challenged: bool,
    pub(super) confirming: Running<Confirmed>,
}

impl Lease {
    /// For a claim that was written at this time.
    pub(super) fn new(now: Mono) -> Self {
        Self { confirmed_at: Some(now), is_held: true, is_challenged: false, confirming: None }
    }

    /// Whether deliveries may start.
    pub(super) fn is_held(&self) -> bool {
        self.is_held
    }

    pub(super) fn challenge(&mut self) {
        self.is_challenged = true;
    }

    /// Commits the cursor, which keeps the group here, as soon as this dispatcher `can_deliver`. Until then it may lose the group.
    pub(super) fn answer_challenge(
        &mut self,
        ledger: &mut Ledger,
        can_deliver: impl FnOnce() -> bool,
    ) {
        if !self.is_challenged {
            return;
        }
        if can_deliver() {
            self.is_challenged = false;
            ledger.touch();
        } else {
            self.confirmed_at = None;
        }
    }

    /// Decides whether deliveries may start, and reads the claim if the dispatcher `has_work` that needs that.
    pub(super) fn check(&mut self, assignment: &Assignment, claimed: &OwnClaim, has_work: bool) {
        let now = assignment.now();
        let is_recent = self.confirmed_at.is_some_and(|at| now.since(at) < LEASE);
        self.is_held = assignment.context.peers.is_none() || is_recent;
        if self.is_held || !has_work || self.is_challenged || self.confirming.is_some() {
            return;
        }

        let space = assignment.space().clone();
        let claimed = claimed.clone();
        self.confirming = Some(Box::pin(async move {
            let read = async { space.snapshot(Level::Linearizable).await?.get(&claimed.key).await };
            let Ok(claim) = read.await else {
                space.world().sleep(READ_PAUSE).await;
                return None;
            };
            Some((now, claim.is_some_and(|claim| claim.revision == claimed.revision)))
        }));
    }

    /// Notes that a request which was sent `at` this time has found the claim unchanged.
    pub(super) fn confirm(&mut self, at: Mono) {
        self.confirmed_at = self.confirmed_at.max(Some(at));
    }
}
