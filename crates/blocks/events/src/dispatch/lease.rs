//! A dispatcher starts deliveries only while its claim was confirmed a moment ago. After a pause of its process another one may
//! have the group, and this one would deliver old messages of a key after newer ones, until its next commit is refused.

use super::{Dispatcher, READ_PAUSE};
use outrigger_kernel::Mono;
use outrigger_keyspace::Level;
use std::time::Duration;

/// How long a confirmation holds: less than a silent process keeps its groups.
const LEASE: Duration = Duration::from_secs(5);

/// When the claim was read, and whether it was this dispatcher's; `None` if it could not be read.
pub(super) type Confirmed = Option<(Mono, bool)>;

impl Dispatcher {
    /// Commits the cursor, which keeps the group here, as soon as this dispatcher can deliver. Until then it may lose the group.
    pub(super) fn answer_challenge(&mut self) {
        if !self.is_challenged {
            return;
        }
        if self.machine.consumers.any_active()
            || self.machine.messages_in_flight() > 0
            || self.adoption.is_pending()
        {
            self.is_challenged = false;
            self.ledger.touch();
        } else {
            self.confirmed_at = None;
        }
    }

    /// Decides whether deliveries may start, and reads the claim if messages need that.
    pub(super) fn check_lease(&mut self) {
        let shared = &self.start.shared;
        let now = self.now();
        let is_recent = self.confirmed_at.is_some_and(|at| now.since(at) < LEASE);
        self.has_lease = shared.peers.is_none() || is_recent;
        let has_work =
            self.ledger.ready().messages > 0 || !self.caught_up || self.reading.is_some();
        if self.has_lease || !has_work || self.is_challenged || self.confirming.is_some() {
            return;
        }
        let space = shared.space.clone();
        let claimed = self.claimed.clone();
        self.confirming = Some(Box::pin(async move {
            let read = async { space.snapshot(Level::Linearizable).await?.get(&claimed.key).await };
            let Ok(claim) = read.await else {
                space.world().sleep(READ_PAUSE).await;
                return None;
            };
            Some((now, claim.is_some_and(|claim| claim.revision == claimed.revision)))
        }));
    }

    pub(super) fn on_confirmed(&mut self, confirmed: Confirmed) {
        match confirmed {
            Some((at, true)) => self.confirmed_at = self.confirmed_at.max(Some(at)),
            Some((_, false)) => self.superseded = true,
            None => {}
        }
    }
}
