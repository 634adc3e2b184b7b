//! Releasing locks, and renewing them.

use super::{
    Held, LockError, Locks, check_names, check_ttl,
    state::{HolderEntry, LockState},
};
use outrigger_kernel::{BoxFuture, Deadline, whole_millis};
use outrigger_keyspace::Tx;
use std::time::Duration;

/// The result of a release.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Released {
    /// The lock is free, or has passed to the next in its queue.
    Free,
    /// The owner still holds it, reentrantly.
    Still {
        /// How many more times the owner has to release it.
        depth: u32,
    },
    /// The lock has no holder.
    NotHeld,
    /// Other owners hold it, or this owner with another token.
    HeldByOthers,
}

impl Locks {
    /// Releases the lock that `owner` holds; with `token`, only the hold with that token. The lock passes to the next
    /// waiter in the same commit.
    ///
    /// # Errors
    /// When the store cannot be read or written, or a name is invalid.
    pub fn release<'a>(
        &'a self,
        resource: &'a str,
        owner: &'a str,
        token: Option<u64>,
        deadline: Deadline,
    ) -> BoxFuture<'a, Result<Released, LockError>> {
        Box::pin(async move {
            check_names(resource, owner)?;
            let body = async |tx: Tx| {
                // A release must succeed even in a full store.
                tx.making_room();
                let mut state = LockState::read_with_next(self, &tx, resource).await?;
                if state.holders.is_empty() {
                    return Ok(Released::NotHeld);
                }

                // A lock that a restore has revoked is kept only for the sake of its former owner.
                let revoked = state.holders.iter().find(|holder| holder.row.is_revoked_from(owner));
                let Some(holder) = find(&state, owner, token).or_else(|| revoked.cloned()) else {
                    return Ok(Released::HeldByOthers);
                };
                Ok(match state.release(holder).await? {
                    0 => Released::Free,
                    depth => Released::Still { depth },
                })
            };
            self.transact(deadline, body).await
        })
    }

    /// Extends the lock to `ttl` from now. `None` if `owner` does not hold it (with `token`, if that is given): another
    /// owner may hold it by now. A lock under a session is held as long as the session lives, and stays unchanged.
    ///
    /// # Errors
    /// When the store cannot be read or written, or a name or the lifetime is invalid.
    pub fn renew<'a>(
        &'a self,
        resource: &'a str,
        owner: &'a str,
        token: Option<u64>,
        ttl: Duration,
        deadline: Deadline,
    ) -> BoxFuture<'a, Result<Option<Held>, LockError>> {
        Box::pin(async move {
            check_names(resource, owner)?;
            check_ttl(ttl)?;
            let body = async |tx: Tx| {
                let mut state = LockState::read(self, &tx, resource).await?;
                let Some(mut holder) = find(&state, owner, token) else { return Ok(None) };
                if !holder.row.session.is_empty() {
                    return Ok(Some(Held::of(&holder)));
                }
                holder.row.token = holder.token;
                holder.row.ttl_ms = whole_millis(ttl);
                holder.expires_at = state.now.plus(ttl);
                let held = Held::of(&holder);
                state.put_holder(holder);
                Ok(Some(held))
            };
            self.transact(deadline, body).await
        })
    }

    /// Forcibly releases the lock from all its holders, for operators. Returns the number of holders. Their tokens are
    /// stale from then on, which they learn when they use them.
    ///
    /// # Errors
    /// When the store cannot be read or written, or the name is invalid.
    pub async fn force(&self, resource: &str, deadline: Deadline) -> Result<usize, LockError> {
        check_names(resource, "-")?;
        let body = async |tx: Tx| {
            tx.making_room();
            let mut state = LockState::read_with_next(self, &tx, resource).await?;
            let slots: Vec<u64> = state.holders.iter().map(|holder| holder.slot).collect();
            slots.iter().for_each(|slot| state.remove_holder(*slot));
            state.grant_next().await?;
            Ok(slots.len())
        };
        self.transact(deadline, body).await
    }
}

/// The hold of `owner` with `token`; without a token, its oldest hold.
fn find(state: &LockState<'_>, owner: &str, token: Option<u64>) -> Option<HolderEntry> {
    let holds = state.holders.iter().filter(|holder| holder.row.owner == owner);
    let matching = holds.filter(|holder| token.is_none_or(|token| token == holder.token));
    matching.min_by_key(|holder| holder.token).cloned()
}
