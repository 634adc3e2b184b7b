//! Observing a lock without acquiring it.

use super::{
    COMMIT_TIMEOUT, LockError, Locks, Mode, WAIT_MAX, WAITING_MAX, check_names,
    state::{HolderEntry, LockState},
    tables::{HOLDERS, HolderRow, WAITERS},
};
use crate::names::names;
use outrigger_kernel::{BoxFuture, Deadline, Wall, within};
use outrigger_keyspace::Tx;
use std::time::Duration;

/// The shortest time that an observer waits for an expiry before it reads again.
const POLL_INTERVAL_MIN: Duration = Duration::from_millis(1);

/// A holder of a lock.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Holder {
    /// Its owner.
    pub owner: String,
    /// The mode.
    pub mode: Mode,
    /// Its fencing token.
    pub token: u64,
    /// How many times its owner has acquired it.
    pub depth: u32,
    /// When it was granted, by the store's clock.
    pub since: Wall,
    /// When it expires unless it is renewed.
    pub expires_at: Wall,
}

/// The status of a lock.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LockStatus {
    /// Its holders, ordered by token.
    pub holders: Vec<Holder>,
    /// The owners in its queue, in order, up to the requested number.
    pub waiting: Vec<String>,
}

impl Locks {
    /// The first `max` resources with this prefix that have a holder or a queue, or had one under a session that has just ended.
    ///
    /// # Errors
    /// When the store cannot be read.
    pub async fn resources(&self, prefix: &str, max: usize) -> Result<Vec<String>, LockError> {
        let range_of = |name: &str| HOLDERS.range(&(self.store(), name.to_owned()));
        let name_of = |key: &[u8]| match HOLDERS.decode_key(key) {
            Ok((_, resource, ..)) => Ok(resource),
            Err(_) => WAITERS.decode_key(key).map(|(_, resource, ..)| resource),
        };
        let range = HOLDERS.range(&(self.store(),));
        Ok(names(&self.space, range, prefix, max, range_of, name_of).await?)
    }

    /// The current status of a lock, with at most `waiting` entries of its queue.
    ///
    /// # Errors
    /// When the store cannot be read, or the name is invalid.
    pub fn status<'a>(
        &'a self,
        resource: &'a str,
        waiting: usize,
    ) -> BoxFuture<'a, Result<LockStatus, LockError>> {
        Box::pin(async move {
            check_names(resource, "-")?;
            let deadline = Deadline::after(&**self.space.world(), COMMIT_TIMEOUT);
            let body = async |tx: Tx| {
                let state = LockState::read(self, &tx, resource).await?;
                let waiters = state.waiters(waiting.clamp(1, WAITING_MAX)).await?;
                let waiting = waiters.into_iter().take(waiting).map(|(_, row)| row.owner).collect();
                let mut holders: Vec<Holder> = state.holders.iter().map(Holder::of).collect();
                holders.sort_by_key(|holder| holder.token);
                Ok(LockStatus { holders, waiting })
            };
            self.transact(deadline, body).await
        })
    }

    /// Long-polls the status: returns when the lock's greatest token differs from `seen`, or at `deadline`. An expiry
    /// is noticed too, even if the queue is empty.
    ///
    /// # Errors
    /// When the store cannot be read, or the name is invalid.
    pub async fn observe(
        &self,
        resource: &str,
        seen: u64,
        waiting: usize,
        deadline: Deadline,
    ) -> Result<LockStatus, LockError> {
        let world = &**self.space.world();
        // Watch before the first read, so that no change is missed.
        let mut changes = self.space.watch(self.holders_of(resource));
        loop {
            let status = self.status(resource, waiting).await?;
            if status.token() != seen || deadline.expired(world.mono()) {
                return Ok(status);
            }
            let now = self.space.now();
            let ends = status.holders.iter().map(|holder| holder.expires_at.since(now)).min();
            let next = Deadline::after(world, ends.unwrap_or(WAIT_MAX).max(POLL_INTERVAL_MIN));
            let _changed = within(world, deadline.earliest(next), changes.changed()).await;
        }
    }
}

impl LockStatus {
    /// The greatest fencing token of its holders; 0 while it is free.
    #[must_use]
    pub fn token(&self) -> u64 {
        self.holders.iter().map(|holder| holder.token).max().unwrap_or(0)
    }
}

impl Holder {
    fn of(holder: &HolderEntry) -> Self {
        let HolderRow { owner, mode, depth, since_ms, .. } = &holder.row;
        Self {
            owner: owner.clone(),
            mode: Mode::from_number(*mode),
            token: holder.token,
            depth: *depth,
            since: Wall(*since_ms),
            expires_at: holder.expires_at,
        }
    }
}
