//! Locks in external systems, such as Redis: the trait that connectors implement, and its adapter.
//!
//! External locks are exclusive locks with a lifetime. The other features of embedded locks (sharing, queues, sessions,
//! fencing tokens) are rejected with [`LockError::Unsupported`]. Waiting is polling, with no fairness.

use super::{Held, LockError, LockRequest, Mode, Released, check_names, check_ttl};
use outrigger_kernel::{BoxFuture, Deadline, World, within};
use outrigger_keyspace::StoreFault;
use outrigger_resilience::Backoff;
use std::{sync::Arc, time::Duration};

/// The backoff between the attempts of a waiting request.
const POLL_BACKOFF: Backoff =
    Backoff::EqualJitter { base: Duration::from_millis(20), max: Duration::from_millis(500) };
/// The least time that an attempt of a waiting request has for its response.
const ATTEMPT_TIMEOUT_MIN: Duration = Duration::from_secs(3);

/// An external lock store.
pub trait ExternalLocks: Send + Sync + 'static {
    /// Locks `resource` exclusively for `owner` and for `ttl`, if it is free. Returns whether it was acquired.
    ///
    /// # Errors
    /// When the external system fails.
    fn try_acquire<'a>(
        &'a self,
        resource: &'a str,
        owner: &'a str,
        ttl: Duration,
    ) -> BoxFuture<'a, Result<bool, LockError>>;

    /// Extends the lock of `owner` to `ttl` from now. Returns whether `owner` holds it.
    ///
    /// # Errors
    /// When the external system fails.
    fn renew<'a>(
        &'a self,
        resource: &'a str,
        owner: &'a str,
        ttl: Duration,
    ) -> BoxFuture<'a, Result<bool, LockError>>;

    /// Releases the lock, if `owner` holds it.
    ///
    /// # Errors
    /// When the external system fails.
    fn release<'a>(
        &'a self,
        resource: &'a str,
        owner: &'a str,
    ) -> BoxFuture<'a, Result<Released, LockError>>;

    /// Its capabilities, such as `RENEW`.
    fn capabilities(&self) -> &'static [&'static str];
}

/// An external lock store with the operations of [`Locks`](super::Locks): validates requests, enforces deadlines, and waits
/// by polling.
pub(super) struct Adapter<'a> {
    locks: &'a dyn ExternalLocks,
    world: &'a dyn World,
}

impl<'a> Adapter<'a> {
    pub(super) fn new(locks: &'a Arc<dyn ExternalLocks>, world: &'a Arc<dyn World>) -> Self {
        Self { locks: &**locks, world: &**world }
    }

    pub(super) async fn try_acquire(
        &self,
        request: &LockRequest,
        deadline: Deadline,
    ) -> Result<Option<Held>, LockError> {
        let Self { locks, world } = *self;
        request.check()?;
        match (&request.session, request.mode, request.reentrant) {
            (None, Mode::Exclusive, false) => {}
            (Some(_), ..) => return Err(LockError::Unsupported("sessions")),
            (_, Mode::Shared, _) => return Err(LockError::Unsupported("shared locks")),
            (_, Mode::Permit { .. }, _) => return Err(LockError::Unsupported("semaphores")),
            (.., true) => return Err(LockError::Unsupported("reentrant locks")),
        }

        let LockRequest { resource, owner, ttl, .. } = request;
        let held = held_until(world, *ttl);
        let taken =
            with_deadline(world, deadline, locks.try_acquire(resource, owner, *ttl)).await?;
        Ok(taken.then_some(held))
    }

    pub(super) async fn acquire(
        &self,
        request: &LockRequest,
        deadline: Deadline,
    ) -> Result<Held, LockError> {
        let world = self.world;
        let mut tries = 0_u32;
        loop {
            // An attempt that is cut off at the end of the wait could take the lock without its owner knowing.
            let respond_by = deadline.max(Deadline::after(world, ATTEMPT_TIMEOUT_MIN));
            if let Some(held) = self.try_acquire(request, respond_by).await? {
                return Ok(held);
            }
            tries = tries.saturating_add(1);
            let left = deadline.remaining(world.mono());
            if left.is_zero() {
                return Err(LockError::TimedOut);
            }
            world.sleep(POLL_BACKOFF.delay(tries, world.random()).min(left)).await;
        }
    }

    pub(super) async fn renew(
        &self,
        resource: &str,
        owner: &str,
        token: Option<u64>,
        ttl: Duration,
        deadline: Deadline,
    ) -> Result<Option<Held>, LockError> {
        let Self { locks, world } = *self;
        check_names(resource, owner)?;
        check_ttl(ttl)?;
        reject_token(token)?;
        let held = held_until(world, ttl);
        let renewed = with_deadline(world, deadline, locks.renew(resource, owner, ttl)).await?;
        Ok(renewed.then_some(held))
    }

    pub(super) async fn release(
        &self,
        resource: &str,
        owner: &str,
        token: Option<u64>,
        deadline: Deadline,
    ) -> Result<Released, LockError> {
        check_names(resource, owner)?;
        reject_token(token)?;
        with_deadline(self.world, deadline, self.locks.release(resource, owner)).await
    }
}

/// The expiry is counted from before the request is sent, so that no holder continues past the real expiry.
fn held_until(world: &dyn World, ttl: Duration) -> Held {
    Held { token: 0, expires_at: world.wall().plus(ttl), depth: 1 }
}

fn reject_token(token: Option<u64>) -> Result<(), LockError> {
    if token.is_some() {
        return Err(LockError::Unsupported("fencing tokens"));
    }
    Ok(())
}

async fn with_deadline<T>(
    world: &dyn World,
    deadline: Deadline,
    work: impl Future<Output = Result<T, LockError>>,
) -> Result<T, LockError> {
    within(world, deadline, work).await.unwrap_or(Err(LockError::Store(StoreFault::Elapsed)))
}
