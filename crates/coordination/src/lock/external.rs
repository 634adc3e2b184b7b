//! Locks in external systems, such as Redis: the trait that connectors implement, and its adapter.
//!
//! They are plain locks with a lifetime. What more our own can do (sharing, queues, sessions, fencing tokens) is refused, see
//! [`LockError::Elsewhere`]. Waiting for one means to try again and again, in no order.

use super::{Held, LockError, LockRequest, Mode, Released, check_names, check_ttl};
use outrigger_kernel::{BoxFuture, Deadline, World, within};
use outrigger_keyspace::StoreFault;
use outrigger_resilience::Backoff;
use std::{sync::Arc, time::Duration};

/// Pauses between two tries of a request that waits.
const AGAIN: Backoff =
    Backoff::EqualJitter { base: Duration::from_millis(20), max: Duration::from_millis(500) };

/// The locks that another system keeps.
pub trait ExternalLocks: Send + Sync + 'static {
    /// Locks `resource` for `owner` alone and for `ttl`, if it is free; whether it was.
    ///
    /// # Errors
    /// When the system did not do it.
    fn try_acquire<'a>(
        &'a self,
        resource: &'a str,
        owner: &'a str,
        ttl: Duration,
    ) -> BoxFuture<'a, Result<bool, LockError>>;

    /// Gives the lock that `owner` holds another `ttl` from now on; whether it holds it.
    ///
    /// # Errors
    /// When the system did not do it.
    fn renew<'a>(
        &'a self,
        resource: &'a str,
        owner: &'a str,
        ttl: Duration,
    ) -> BoxFuture<'a, Result<bool, LockError>>;

    /// Releases the lock, if `owner` holds it.
    ///
    /// # Errors
    /// When the system did not do it.
    fn release<'a>(
        &'a self,
        resource: &'a str,
        owner: &'a str,
    ) -> BoxFuture<'a, Result<Released, LockError>>;

    /// What it can do, such as `RENEW`.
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
            (Some(_), ..) => return Err(LockError::Elsewhere("sessions")),
            (_, Mode::Shared, _) => return Err(LockError::Elsewhere("shared locks")),
            (_, Mode::Permit { .. }, _) => return Err(LockError::Elsewhere("semaphores")),
            (.., true) => return Err(LockError::Elsewhere("reentrant locks")),
        }
        let LockRequest { resource, owner, ttl, .. } = request;
        let held = held_until(world, *ttl);
        let taken = in_time(world, deadline, locks.try_acquire(resource, owner, *ttl)).await?;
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
            if let Some(held) = self.try_acquire(request, deadline).await? {
                return Ok(held);
            }
            tries = tries.saturating_add(1);
            let left = deadline.remaining(world.mono());
            if left.is_zero() {
                return Err(LockError::TimedOut);
            }
            world.sleep(AGAIN.delay(tries, world.random()).min(left)).await;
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
        no_token(token)?;
        let held = held_until(world, ttl);
        let renewed = in_time(world, deadline, locks.renew(resource, owner, ttl)).await?;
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
        no_token(token)?;
        in_time(self.world, deadline, self.locks.release(resource, owner)).await
    }
}

/// Counted from before the system was asked, so that no holder goes on past the end.
fn held_until(world: &dyn World, ttl: Duration) -> Held {
    Held { token: 0, expires_at: world.wall().plus(ttl), depth: 1 }
}

fn no_token(token: Option<u64>) -> Result<(), LockError> {
    token.map_or(Ok(()), |_| Err(LockError::Elsewhere("fencing tokens")))
}

async fn in_time<T>(
    world: &dyn World,
    deadline: Deadline,
    work: impl Future<Output = Result<T, LockError>>,
) -> Result<T, LockError> {
    within(world, deadline, work).await.unwrap_or(Err(LockError::Store(StoreFault::Elapsed)))
}
