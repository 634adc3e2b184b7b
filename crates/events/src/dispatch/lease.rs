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
    /// Decides whether deliveries may start, and reads the claim if messages need that.
    pub(super) fn check_lease(&mut self) {
        let (shared, now) = (&self.start.shared, self.now());
        self.has_lease = shared.peers.is_none() || now.since(self.confirmed_at) < LEASE;
        let has_work = self.ledger.waiting() > 0 || !self.caught_up || self.reading.is_some();
        if self.has_lease || !has_work || self.confirming.is_some() {
            return;
        }
        let (space, claimed) = (shared.space.clone(), self.claimed.clone());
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
            Some((at, true)) => self.confirmed_at = self.confirmed_at.max(at),
            Some((_, false)) => self.superseded = true,
            None => {}
        }
    }
}
