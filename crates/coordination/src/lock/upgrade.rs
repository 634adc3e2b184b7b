//! Lock upgrades: from a shared to an exclusive hold.
//!
//! An owner that shares a lock and asks for it alone (as reentrant) would wait for itself in the queue. So it has the lock alone as
//! soon as no other holds it, before the whole queue, which waits for what it holds already. Two that want this of each other are a
//! deadlock, and the second one is refused (`deadlock.rs`).
//!
//! An exclusive holder has a new token, greater than those of all who shared the lock with it: they may have had the same
//! one, and not know yet that they have lost it. The old token is stale from then on.

use super::{
    state::{HolderEntry, LockState},
    tables::{HolderRow, WaiterRow},
};
use outrigger_kernel::Wall;
use outrigger_keyspace::Stamp;

/// The stamp of a holder that waits to hold the lock alone: before all others, since no commit has revision 0.
pub(super) fn stamp(grant: u64) -> Stamp {
    // Hardly ever is there more than one; should two have the same stamp, each writes its entry again when it renews it.
    Stamp { revision: 0, index: (grant & 0xffff) as u16 }
}

/// Whether a stamp is one of those.
pub(super) fn is_ahead(stamp: Stamp) -> bool {
    stamp.revision == 0
}

impl LockState<'_> {
    /// Whether `waiter` is one of the holders, by the same session.
    pub(super) fn is_shared_by(&self, waiter: &WaiterRow) -> bool {
        self.holders.iter().any(|holder| is_of(holder, waiter))
    }

    /// The entry of `waiter`, if it is the only holder.
    pub(super) fn left_to(&self, waiter: &WaiterRow) -> Option<HolderEntry> {
        match &*self.holders {
            [holder] if is_of(holder, waiter) => Some(holder.clone()),
            _ => None,
        }
    }

    /// Makes the only holder an exclusive one, until `expires_at` at least. Answers until when, and how often it is held.
    pub(super) fn upgrade(
        &mut self,
        shared: HolderEntry,
        waiter: &WaiterRow,
        expires_at: Wall,
    ) -> (Wall, u32) {
        self.remove_holder(shared.slot);
        // Never shorter than it was: the first request counts on that.
        let expires_at = expires_at.max(shared.expires_at);
        let depth = shared.row.depth.saturating_add(1);
        let (mode, grant, ttl_ms) = (waiter.mode, waiter.grant, waiter.ttl_ms);
        let row = HolderRow { mode, grant, ttl_ms, depth, token: 0, ..shared.row };
        // Where the waiting request looks.
        self.put_holder(HolderEntry { slot: grant, row, token: 0, expires_at });
        (expires_at, depth)
    }
}

fn is_of(holder: &HolderEntry, waiter: &WaiterRow) -> bool {
    holder.row.owner == waiter.owner && holder.row.session == waiter.session
}
