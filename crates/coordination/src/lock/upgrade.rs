//! Lock upgrades: from a shared to an exclusive hold.
//!
//! A shared holder that requests the lock exclusively (and reentrantly) would wait for itself in the queue. So it is
//! upgraded as soon as it is the only holder, ahead of the whole queue, which waits for it anyway. Two holders that
//! both want to upgrade are a deadlock, and the second is rejected (`deadlock.rs`).
//!
//! An upgraded holder gets a new token, greater than those of all who shared the lock with it: they may have had the
//! same token, and not know yet that they have lost the lock. The old token is stale from then on.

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
