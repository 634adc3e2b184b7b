//! Fencing: conditions under which a commit happens only while a lock is held or a slot is owned.
//!
//! A lock's token and a slot's epoch are the same thing: the revision of the commit that granted it. So one kind of
//! condition protects everything that depends on ownership, a user's state as well as the blocks of this runtime.

use crate::{Groups, Locks};
use outrigger_keyspace::{Space, TransactError, Tx};
use std::fmt;

/// A condition on a commit: that a lock is held with this token, or a slot owned in this epoch, until the commit.
///
/// If the lock or slot and the data that it protects are in one store, a stale owner can do no harm: its commit finds
/// that the ownership has ended or changed, and fails. Only the store's own clock is trusted.
#[derive(Clone, Debug)]
pub struct Fence {
    claim: Claim,
    token: u64,
}

#[derive(Clone, Debug)]
enum Claim {
    Lock { locks: Locks, resource: String },
    Slot { groups: Groups, group: String, slot: u32, until_taken: bool },
}

impl Fence {
    /// Requires that the lock on `resource` is held with `token`.
    #[must_use]
    pub fn lock(locks: Locks, resource: &str, token: u64) -> Self {
        Self { claim: Claim::Lock { locks, resource: resource.to_owned() }, token }
    }

    /// Requires that `slot` of `group` is still owned in `epoch`.
    #[must_use]
    pub fn slot(groups: Groups, group: &str, slot: u32, epoch: u64) -> Self {
        Self {
            claim: Claim::Slot { groups, group: group.to_owned(), slot, until_taken: false },
            token: epoch,
        }
    }

    /// Lets a transaction that has found the slot owned commit until the slot is released or taken by another, even if the
    /// membership ends meanwhile. Two owners still never both commit, and renewals cause no conflicts.
    #[must_use]
    pub fn until_taken(mut self) -> Self {
        if let Claim::Slot { until_taken, .. } = &mut self.claim {
            *until_taken = true;
        }
        self
    }

    /// The lock's token, or the slot's epoch.
    #[must_use]
    pub fn token(&self) -> u64 {
        self.token
    }

    /// Whether the lock or slot is stored in `space`, so that a commit there can be fenced by it.
    #[must_use]
    pub fn is_of(&self, space: &Space) -> bool {
        let claim_space = match &self.claim {
            Claim::Lock { locks, .. } => locks.space(),
            Claim::Slot { groups, .. } => groups.space(),
        };
        claim_space.has_same_keys(space)
    }

    /// Whether the lock or slot is still owned. Call it in the transaction to protect, which then commits only if that
    /// stays so.
    ///
    /// # Errors
    /// When the store cannot be read.
    pub async fn holds<E>(&self, tx: &Tx) -> Result<bool, TransactError<E>> {
        match &self.claim {
            Claim::Lock { locks, resource } => locks.is_held(tx, resource, self.token).await,
            Claim::Slot { groups, group, slot, until_taken } => {
                groups.is_owned(tx, group, *slot, self.token, *until_taken).await
            }
        }
    }
}

/// Describes the lock or slot, for error messages.
impl fmt::Display for Fence {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.claim {
            Claim::Lock { resource, .. } => write!(f, "the lock on {resource:?}"),
            Claim::Slot { group, slot, .. } => write!(f, "slot {slot} of group {group:?}"),
        }
    }
}
