//! Fencing: conditions under which a commit happens only while a lock is held or a slot is owned.
//!
//! A lock's token and a slot's epoch are the same thing: the revision of the commit that gave it. So whatever rests on
//! ownership rests on one condition, whether a user's state or a block of this runtime is protected.

use crate::{Groups, Locks};
use outrigger_keyspace::{Space, TransactError, Tx};
use std::{fmt, sync::Arc};

/// A condition on a commit: that a lock is held with this token, or a slot owned in this epoch, until the commit.
///
/// Where what is owned and what it protects are in one store, an owner that is late cannot do harm: the commit finds that the
/// ownership has ended or changed hands, and does not happen. No clock is trusted for it but the store's own.
#[derive(Clone, Debug)]
pub struct Fence {
    claim: Claim,
    token: u64,
}

#[derive(Clone, Debug)]
enum Claim {
    Lock { locks: Locks, resource: String },
    Slot { groups: Groups, group: String, slot: u32 },
}

impl Fence {
    /// That the lock on `resource` is held with `token`.
    #[must_use]
    pub fn lock(locks: Locks, resource: &str, token: u64) -> Self {
        Self { claim: Claim::Lock { locks, resource: resource.to_owned() }, token }
    }

    /// That `slot` of `group` has the owner it had in `epoch`.
    #[must_use]
    pub fn slot(groups: Groups, group: &str, slot: u32, epoch: u64) -> Self {
        Self { claim: Claim::Slot { groups, group: group.to_owned(), slot }, token: epoch }
    }

    /// The lock's token, or the slot's epoch.
    #[must_use]
    pub fn token(&self) -> u64 {
        self.token
    }

    /// Whether a commit in `space` can carry it: what is owned and the work must be in one store.
    #[must_use]
    pub fn is_of(&self, space: &Space) -> bool {
        let own = match &self.claim {
            Claim::Lock { locks, .. } => locks.space(),
            Claim::Slot { groups, .. } => groups.space(),
        };
        Arc::ptr_eq(own.engine(), space.engine())
    }

    /// Whether it is still owned. To be asked in the transaction that does the work, which then commits only if it still is.
    ///
    /// # Errors
    /// When the store cannot be read.
    pub async fn holds<E>(&self, tx: &Tx) -> Result<bool, TransactError<E>> {
        match &self.claim {
            Claim::Lock { locks, resource } => locks.is_held(tx, resource, self.token).await,
            Claim::Slot { groups, group, slot } => {
                groups.is_owned(tx, group, *slot, self.token).await
            }
        }
    }
}

/// What is owned, in words.
impl fmt::Display for Fence {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.claim {
            Claim::Lock { resource, .. } => write!(f, "the lock on {resource:?}"),
            Claim::Slot { group, slot, .. } => write!(f, "slot {slot} of group {group:?}"),
        }
    }
}
