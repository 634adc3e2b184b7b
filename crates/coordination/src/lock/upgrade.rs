//! Lock upgrades: from a shared to an exclusive hold.
//!
//! A shared holder that requests the lock exclusively (and reentrantly) would wait for itself in the queue. So it is
//! upgraded as soon as it is the only holder, ahead of the whole queue, which waits for it anyway. Two holders that
//! both want to upgrade are a deadlock, and the second is rejected (`deadlock.rs`).
//!
//! An upgraded holder gets a new token, greater than those of all who shared the lock with it: they may have had the
//! same token, and not know yet that they have lost the lock. The old token is stale from then on.

use super::{
    state::{HolderEntry, LockState},
    tables::{HolderRow, WaiterRow},
};
use outrigger_kernel::Wall;
use outrigger_keyspace::Stamp;

/// The queue stamp of a holder that waits to upgrade: before all others, since no commit has revision 0.
pub(super) fn stamp(grant: u64) -> Stamp {
    // There is rarely more than one; should two have the same stamp, each rewrites its entry when it renews it.
    Stamp { revision: 0, index: (grant & 0xffff) as u16 }
}

/// Whether a stamp is that of an upgrade.
pub(super) fn is_ahead(stamp: Stamp) -> bool {
    stamp.revision == 0
}

impl LockState<'_> {
    /// Whether `waiter` is one of the holders, with the same session.
    pub(super) fn is_shared_by(&self, waiter: &WaiterRow) -> bool {
        self.holders.iter().any(|holder| is_of(holder, waiter))
    }

    /// The entry of `waiter`, if it is the only holder.
    pub(super) fn sole_holder(&self, waiter: &WaiterRow) -> Option<HolderEntry> {
        match &*self.holders {
            [holder] if is_of(holder, waiter) => Some(holder.clone()),
            _ => None,
        }
    }

    /// Upgrades the only holder to exclusive, until `expires_at` at least. Returns its expiry and depth.
    pub(super) fn upgrade(
        &mut self,
        shared: HolderEntry,
        waiter: &WaiterRow,
        expires_at: Wall,
    ) -> (Wall, u32) {
        self.remove_holder(shared.slot);
        // Never shorten the lifetime: the first request relies on it.
        let expires_at = expires_at.max(shared.expires_at);
        let depth = shared.row.depth.saturating_add(1);
        let mode = waiter.mode;
        let grant = waiter.grant;
        let ttl_ms = waiter.ttl_ms;
        let row = HolderRow { mode, grant, ttl_ms, depth, token: 0, ..shared.row };
        // Under the key that the waiting request watches.
        self.put_holder(HolderEntry { slot: grant, row, token: 0, expires_at });
        (expires_at, depth)
    }
}

fn is_of(holder: &HolderEntry, waiter: &WaiterRow) -> bool {
    holder.row.owner == waiter.owner && holder.row.session == waiter.session
}
