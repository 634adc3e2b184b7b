//! [`PendingRequest`]: a request for a lock that is under way, and that is undone if it is cancelled.

use super::{
    Held, LockError, LockRequest, Locks, WAITING_MAX,
    state::{LockState, Refused},
    tables::{OWNER_WAITS, WAITERS, WAITS},
};
use outrigger_kernel::Deadline;
use outrigger_keyspace::{Stamp, Tx};
use std::{
    sync::{Arc, OnceLock},
    time::Duration,
};

/// Timeout of leaving the queue; after it, the entry is left to expire.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a commit may still be in flight after its caller was cancelled.
const IN_FLIGHT_MAX: Duration = Duration::from_secs(1);

/// Guards a request that has no result yet, and may have a queue entry. If it is dropped without a result, the request
/// is undone: its entry is removed, and the lock released.
pub(super) struct PendingRequest {
    locks: Locks,
    request: LockRequest,
    grant: u64,
    stamp: OnceLock<Stamp>,
    in_queue: bool,
    disarmed: bool,
}

impl PendingRequest {
    /// Guards a request that does not wait.
    pub(super) fn new(locks: &Locks, request: &LockRequest) -> Self {
        let request = request.clone();
        let grant = locks.new_request_id();
        let locks = locks.clone();
        Self { locks, request, grant, stamp: OnceLock::new(), in_queue: false, disarmed: false }
    }

    /// Guards a request that waits, and registers it with the lock's queue task.
    pub(super) fn in_queue(locks: &Locks, request: &LockRequest) -> Result<Self, LockError> {
        locks.queue.enter(locks, &request.resource)?;
        let mut pending = Self::new(locks, request);
        pending.in_queue = true;
        Ok(pending)
    }

    /// The random id of this request.
    pub(super) fn grant(&self) -> u64 {
        self.grant
    }

    /// Records that the request was queued at `stamp`.
    pub(super) fn queued(&self, stamp: Stamp) {
        // Only ever set by the one commit that writes the entry.
        let _first = self.stamp.set(stamp);
    }

    /// Its position in the queue, once that is known.
    pub(super) fn stamp(&self) -> Option<Stamp> {
        self.stamp.get().copied()
    }

    /// Passes `result` through, and disarms the guard unless the outcome is uncertain.
    pub(super) fn finish<T>(self, result: Result<T, LockError>) -> Result<T, LockError> {
        if !matches!(&result, Err(error) if error.is_uncertain()) {
            self.disarm();
        }
        result
    }

    /// Disarms the guard: nothing has to be undone.
    pub(super) fn disarm(mut self) {
        self.disarmed = true;
    }

    /// Leaves the queue. Returns the lock if it was granted meanwhile.
    pub(super) async fn leave(mut self) -> Result<Option<Held>, LockError> {
        let left =
            leave(&self.locks, &self.request, self.grant, self.stamp(), IfGranted::Keep).await;
        self.disarmed = left.is_ok();
        left
    }
}

impl Drop for PendingRequest {
    fn drop(&mut self) {
        if self.in_queue {
            self.locks.queue.leave(&self.request.resource);
        }
        if self.disarmed {
            return;
        }

        // The caller was cancelled; the entry would block later waiters until it expires.
        let locks = self.locks.clone();
        let request = self.request.clone();
        let grant = self.grant;
        let stamp = self.stamp();
        let world = Arc::clone(self.locks.space.world());
        let leaving = async move {
            if let Err(error) = leave(&locks, &request, grant, stamp, IfGranted::Release).await {
                let resource = request.resource;
                tracing::debug!(resource, %error, "an entry of a lock's queue is left to expire");
            }
        };
        drop(world.spawn("lock queue left", Box::pin(leaving)));
    }
}

/// The state of a request that was queued.
pub(super) enum RequestState {
    Holding(Held),
    Waiting,
    /// Neither in the queue nor holding the lock.
    Gone,
}

/// What becomes of a lock that was granted to a request just before it left the queue.
#[derive(Clone, Copy, PartialEq, Eq)]
enum IfGranted {
    Keep,
    Release,
}

/// Removes a request from the queue. Returns the lock if it was granted already, and is kept.
async fn leave(
    locks: &Locks,
    request: &LockRequest,
    grant: u64,
    stamp: Option<Stamp>,
    if_granted: IfGranted,
) -> Result<Option<Held>, LockError> {
    let world = &**locks.space.world();
    let try_leave = async || {
        let deadline = Deadline::after(world, LEAVE_TIMEOUT);
        let body = async |tx: Tx| withdraw(locks, &tx, request, grant, stamp, if_granted).await;
        locks.transact(deadline, body).await
    };
    let mut before = try_leave().await?;
    if stamp.is_none() && matches!(before, RequestState::Gone) {
        // The caller was cancelled before its commit returned, so the commit may still be in flight.
        world.sleep(IN_FLIGHT_MAX).await;
        before = try_leave().await?;
    }

    match before {
        RequestState::Holding(held) => Ok(Some(held)),
        RequestState::Gone => Ok(None),
        RequestState::Waiting => {
            // Later waiters may have been blocked only by this one. A separate transaction, since a transaction does
            // not see its own writes.
            locks.grant_next(&request.resource).await?;
            Ok(None)
        }
    }
}

/// Removes the queue entry of a request. Returns the request's previous state.
async fn withdraw(
    locks: &Locks,
    tx: &Tx,
    request: &LockRequest,
    grant: u64,
    stamp: Option<Stamp>,
    if_granted: IfGranted,
) -> Result<RequestState, Refused> {
    tx.making_room();
    let mut state = LockState::read(locks, tx, &request.resource).await?;
    if let Some(holder) = state.holders.iter().find(|holder| holder.row.grant == grant).cloned() {
        if if_granted == IfGranted::Keep {
            return Ok(RequestState::Holding(Held::of(&holder)));
        }
        // Release once only: earlier reentrant holds of the owner stay.
        state.release(holder).await?;
        return Ok(RequestState::Gone);
    }

    let key = (locks.store(), request.owner.clone(), request.resource.clone(), grant);
    if tx.get(&OWNER_WAITS, &key).await?.is_none() {
        return Ok(RequestState::Gone);
    }

    tx.delete(&OWNER_WAITS, &key);
    match stamp {
        Some(stamp) => {
            let (store, _, resource, _) = key;
            tx.delete(&WAITERS, &(store, resource, WAITS, stamp));
        }
        None => {
            for (stamp, waiter) in state.waiters(WAITING_MAX).await? {
                if waiter.grant == grant {
                    state.remove_waiter(stamp, &waiter);
                }
            }
        }
    }
    Ok(RequestState::Waiting)
}
