//! Waiting in the queue of a lock.
//!
//! An entry lasts for a minute and is renewed while its request waits, so dead waiters leave the queue soon, however
//! long they would have waited. A request whose entry is gone without a lock is queued again: the lock was granted and
//! expired before the request noticed, or the store was unavailable for longer than an entry lasts.

use super::{
    COMMIT_TIMEOUT, Held, LockError, LockRequest, Locks, WAIT_MAX,
    pending::{PendingRequest, RequestState},
    state::LockState,
    tables::{HOLDERS, HOLDS, IndexRow, OWNER_WAITS, WAITERS, WAITS},
};
use outrigger_kernel::{BoxFuture, Deadline, Wall, within};
use outrigger_keyspace::{Durability, Tx};
use std::time::Duration;

/// How long an entry lasts unless it is renewed.
const ENTRY_TTL: Duration = Duration::from_secs(60);
/// How often an entry is renewed.
pub(super) const RENEW_INTERVAL: Duration = Duration::from_secs(20);
/// How long an entry outlives its deadline: its request may be about to leave by itself.
const ENTRY_SLACK: Duration = Duration::from_secs(5);
/// The pause before a retry after a transient store error.
pub(super) const RETRY_AFTER: Duration = Duration::from_millis(200);

impl Locks {
    /// Waits in the queue until `deadline`. `None` when the entry is gone without a lock.
    pub(super) async fn wait_in_queue(
        &self,
        request: &LockRequest,
        deadline: Deadline,
    ) -> Result<Option<Held>, LockError> {
        let world = &**self.space.world();
        let pending = PendingRequest::in_queue(self, request)?;
        // Watch before the entry is written: the lock may be granted in the next moment.
        let key = (self.store(), request.resource.clone(), HOLDS, pending.grant());
        let mut granted = self.space.watch(HOLDERS.range(&key));
        match self.submit(request, &pending, Some(self.entry_expiry(deadline)), deadline).await {
            Ok(None) => {}
            // Granted at once, or failed.
            result => return pending.finish(result),
        }

        let mut renew_at = Deadline::after(world, RENEW_INTERVAL);
        loop {
            let until = deadline.earliest(renew_at);
            let session_ends = match self.session_ends(request).await {
                Err(error) if error.is_transient() => Some(Deadline::after(world, RETRY_AFTER)),
                ends => ends?,
            };
            let until = session_ends.map_or(until, |ends| until.earliest(ends));
            let waited = within(world, until, granted.changed()).await;
            if waited.is_err() && deadline.expired(world.mono()) {
                // If the lock was granted at the last moment, return it.
                let held = pending.leave().await?.ok_or(LockError::TimedOut)?;
                return Ok(Some(held));
            }

            let renewed = renew_at.expired(world.mono()).then(|| self.entry_expiry(deadline));
            match self.request_state(request, &pending, renewed).await {
                Ok(RequestState::Waiting) if renewed.is_none() => {}
                Ok(RequestState::Waiting) => renew_at = Deadline::after(world, RENEW_INTERVAL),
                Ok(RequestState::Holding(held)) => {
                    pending.disarm();
                    return Ok(Some(held));
                }
                Ok(RequestState::Gone) => {
                    pending.disarm();
                    return Ok(None);
                }
                // The notification that woke this request does not come again, so poll after a pause.
                Err(error) if error.is_transient() => {
                    renew_at = Deadline::after(world, RETRY_AFTER);
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// The expiry of an entry that is written now, for a request that waits until `deadline`.
    pub(super) fn entry_expiry(&self, deadline: Deadline) -> Wall {
        let left = deadline.remaining(self.space.world().mono()).saturating_add(ENTRY_SLACK);
        self.space.now().plus(left.min(ENTRY_TTL))
    }

    /// The state of a queued request. If it still waits and `renewed` is given, its entry is extended until then.
    async fn request_state(
        &self,
        request: &LockRequest,
        pending: &PendingRequest,
        renewed: Option<Wall>,
    ) -> Result<RequestState, LockError> {
        let key = (self.store(), request.owner.clone(), request.resource.clone(), pending.grant());
        let body = async |tx: Tx| {
            let state = LockState::read(self, &tx, &request.resource).await?;
            let mut holders = state.holders.iter();
            if let Some(holder) = holders.find(|holder| holder.row.grant == pending.grant()) {
                return Ok(RequestState::Holding(Held::of(holder)));
            }

            // Expired rows may be visible until the next commit.
            let waits = tx.get(&OWNER_WAITS, &key).await?.and_then(|(_, value)| value.expires_at);
            if waits.is_none_or(|at| at <= state.now) {
                return Ok(RequestState::Gone);
            }

            if let (Some(_), Some(stamp)) = (renewed, pending.stamp()) {
                // Queue entries must be renewed even in a full store.
                tx.making_room();
                let waiter = request.waiter(pending.grant());
                let waits = IndexRow { session: waiter.session.clone() };
                let at = (self.store(), request.resource.clone(), WAITS, stamp);
                tx.put(&WAITERS, &at, &waiter, renewed);
                tx.put(&OWNER_WAITS, &key, &waits, renewed);
            }
            Ok(RequestState::Waiting)
        };
        let deadline = Deadline::after(&**self.space.world(), COMMIT_TIMEOUT);
        self.relaxed().transact(deadline, body).await
    }

    /// A handle with relaxed durability, for renewals, which need not wait for the disk.
    pub(super) fn relaxed(&self) -> Self {
        let space = self.space.clone().with_durability(Durability::Relaxed);
        Self { space, ..self.clone() }
    }

    /// Acquires the lock, waiting in its queue until `deadline`. Dropping the future leaves the queue, and releases the lock
    /// if it was granted a moment before.
    ///
    /// # Errors
    /// [`LockError::TimedOut`] if it was not granted by `deadline`, [`LockError::Deadlock`] if it never would be.
    pub fn acquire<'a>(
        &'a self,
        request: &'a LockRequest,
        deadline: Deadline,
    ) -> BoxFuture<'a, Result<Held, LockError>> {
        Box::pin(async move {
            // Try without a queue entry first: most locks are free.
            if let Some(held) = self.try_acquire(request, deadline).await? {
                return Ok(held);
            }

            let world = &**self.space.world();
            let deadline = deadline.earliest(Deadline::after(world, WAIT_MAX));
            loop {
                if let Some(held) = self.wait_in_queue(request, deadline).await? {
                    return Ok(held);
                }
                if deadline.expired(world.mono()) {
                    return Err(LockError::TimedOut);
                }
            }
        })
    }
}
