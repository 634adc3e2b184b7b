//! Acquiring a lock: at once, or by waiting in its queue; and undoing a request that is cancelled.

use super::{
    Held, LockError, LockRequest, Locks, Mode, WAIT_MAX, WAITING_MAX,
    state::{HolderEntry, LockState, Refused},
    tables::{AT_ONCE, IndexRow, OWNER_WAITS, WAITERS, WAITS, WaiterRow},
    upgrade,
};
use outrigger_kernel::{BoxFuture, Deadline, Wall};
use outrigger_keyspace::{Record, Stamp, TransactError, Tx, Write};
use std::{
    sync::{Arc, OnceLock},
    time::Duration,
};

/// Timeout of leaving the queue; after it, the entry is left to expire.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a commit may still be in flight after its caller was cancelled.
const IN_FLIGHT_MAX: Duration = Duration::from_secs(1);

/// The outcome of one attempt to acquire a lock.
enum Outcome {
    Granted {
        expires_at: Wall,
        depth: u32,
    },
    Reentered {
        token: u64,
        expires_at: Wall,
        depth: u32,
    },
    Unavailable,
    /// Queued at the end; or, for an upgrade, at the front with the stamp `ahead`.
    Queued {
        ahead: Option<Stamp>,
    },
}

impl Locks {
    /// Acquires the lock if it is free and its queue is empty; otherwise returns `None`. Dropping the future releases
    /// the lock if it was granted a moment before.
    ///
    /// # Errors
    /// See [`LockError`].
    pub fn try_acquire<'a>(
        &'a self,
        request: &'a LockRequest,
        deadline: Deadline,
    ) -> BoxFuture<'a, Result<Option<Held>, LockError>> {
        Box::pin(async move {
            request.check()?;
            let pending = PendingRequest::new(self, request);
            let result = self.submit(request, &pending, None, deadline).await;
            pending.finish(result)
        })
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

    pub(super) async fn submit(
        &self,
        request: &LockRequest,
        pending: &PendingRequest,
        until: Option<Wall>,
        deadline: Deadline,
    ) -> Result<Option<Held>, LockError> {
        let body = async |tx: Tx| self.try_grant(&tx, request, pending.grant(), until).await;
        let (outcome, revision) = self.transact(deadline, body).await?;
        if let Outcome::Queued { ahead } = outcome {
            pending.queued(ahead.unwrap_or(Stamp { revision, index: 0 }));
        }
        Ok(outcome.held(revision))
    }

    /// Grants the lock if it is available; else, if `until` is given, adds a queue entry that expires then.
    async fn try_grant(
        &self,
        tx: &Tx,
        request: &LockRequest,
        grant: u64,
        until: Option<Wall>,
    ) -> Result<Outcome, TransactError<LockError>> {
        let mut state = LockState::read_with_next(self, tx, &request.resource).await?;
        if let Some(outcome) = reenter(&mut state, request) {
            return Ok(outcome);
        }
        let waiter = request.waiter(grant);
        let Some(ends) = state.ends(&waiter).await? else {
            return Err(TransactError::Refused(LockError::SessionGone));
        };
        let upgrades =
            request.reentrant && request.mode == Mode::Exclusive && state.is_shared_by(&waiter);
        if upgrades && let Some(shared) = state.sole_holder(&waiter) {
            state.remove_ended();
            let (expires_at, depth) = state.upgrade(shared, &waiter, ends);
            return Ok(Outcome::Granted { expires_at, depth });
        }
        if state.is_free_for(request.mode) {
            if !state.has_waiters().await? {
                state.remove_ended();
                let slot = if request.mode == Mode::Exclusive { AT_ONCE } else { grant };
                state.grant(&waiter, ends, slot);
                return Ok(Outcome::Granted { expires_at: ends, depth: 1 });
            }
            // The lock is free but has waiters: no process has noticed that the last holder expired.
            state.grant_next().await?;
        } else {
            // From here on only a queue entry is written, and a machine crash that loses it ends the waiting process
            // too.
            tx.relaxed();
        }
        let Some(until) = until else {
            // The lock would be available for sharing, but has the maximum number of holders.
            let full = request.mode == Mode::Shared && state.has_max_shared_holders();
            let refused = || TransactError::Refused(LockError::TooManySharing);
            return if full { Err(refused()) } else { Ok(Outcome::Unavailable) };
        };
        if let Some(steps) = state.deadlock(&request.owner, request.mode).await? {
            return Err(TransactError::Refused(LockError::Deadlock(steps)));
        }
        let ahead = upgrades.then(|| upgrade::stamp(grant));
        let store = self.store();
        let resource = request.resource.clone();
        match ahead {
            Some(stamp) => {
                tx.put(
                    &WAITERS,
                    &(store.clone(), resource.clone(), WAITS, stamp),
                    &waiter,
                    Some(until),
                );
            }
            None => tx.write(Write::PutStamped {
                prefix: WAITERS.start_with(&(store.clone(), resource.clone(), WAITS)),
                suffix: bytes::Bytes::new(),
                value: waiter.encode_record(),
                expires_at: Some(until),
            }),
        }
        let key = (store, request.owner.clone(), resource, grant);
        tx.put(&OWNER_WAITS, &key, &IndexRow { session: waiter.session }, Some(until));
        Ok(Outcome::Queued { ahead })
    }
}

impl LockRequest {
    /// The request's queue entry.
    pub(super) fn waiter(&self, grant: u64) -> WaiterRow {
        WaiterRow {
            owner: self.owner.clone(),
            mode: self.mode.number(),
            ttl_ms: u64::try_from(self.ttl.as_millis()).unwrap_or(u64::MAX),
            grant,
            session: self.session.clone().unwrap_or_default(),
        }
    }
}

/// Lets a holder acquire the lock once more, if the request is reentrant.
fn reenter(state: &mut LockState<'_>, request: &LockRequest) -> Option<Outcome> {
    if !request.reentrant {
        return None;
    }
    let fits = |holder: &&HolderEntry| {
        let held = Mode::from_number(holder.row.mode);
        holder.row.owner == request.owner
            && (held == request.mode || held == Mode::Exclusive)
            && holder.row.session == request.session.as_deref().unwrap_or_default()
    };
    let mut holder = state.holders.iter().find(fits)?.clone();
    holder.row.depth = holder.row.depth.saturating_add(1);
    holder.row.token = holder.token;
    // Never shorten the lifetime: the first request relies on it.
    if request.session.is_none() {
        holder.expires_at = holder.expires_at.max(state.now.plus(request.ttl));
    }
    let outcome = Outcome::Reentered {
        token: holder.token,
        expires_at: holder.expires_at,
        depth: holder.row.depth,
    };
    state.put_holder(holder);
    Some(outcome)
}

impl Outcome {
    fn held(&self, revision: u64) -> Option<Held> {
        match *self {
            Self::Granted { expires_at, depth } => {
                Some(Held { token: revision, expires_at, depth })
            }
            Self::Reentered { token, expires_at, depth } => Some(Held { token, expires_at, depth }),
            Self::Unavailable | Self::Queued { .. } => None,
        }
    }
}

impl Held {
    pub(super) fn of(holder: &HolderEntry) -> Self {
        Self { token: holder.token, expires_at: holder.expires_at, depth: holder.row.depth }
    }
}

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

/// The state of a request that was queued.
pub(super) enum RequestState {
    Holding(Held),
    Waiting,
    /// Neither in the queue nor holding the lock.
    Gone,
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
        let left = leave(&self.locks, &self.request, self.grant, self.stamp(), false).await;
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
            if let Err(error) = leave(&locks, &request, grant, stamp, true).await {
                let resource = request.resource;
                tracing::debug!(resource, %error, "an entry of a lock's queue is left to expire");
            }
        };
        drop(world.spawn("lock queue left", Box::pin(leaving)));
    }
}

/// Removes a request from the queue. If it was granted the lock already, returns the lock, or with `release_lock`
/// releases it.
async fn leave(
    locks: &Locks,
    request: &LockRequest,
    grant: u64,
    stamp: Option<Stamp>,
    release_lock: bool,
) -> Result<Option<Held>, LockError> {
    let world = &**locks.space.world();
    let try_leave = async || {
        let deadline = Deadline::after(world, LEAVE_TIMEOUT);
        let body = async |tx: Tx| withdraw(locks, &tx, request, grant, stamp, release_lock).await;
        Ok::<_, LockError>(locks.transact(deadline, body).await?.0)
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
    release_lock: bool,
) -> Result<RequestState, Refused> {
    tx.making_room();
    let mut state = LockState::read(locks, tx, &request.resource).await?;
    if let Some(holder) = state.holders.iter().find(|holder| holder.row.grant == grant).cloned() {
        if !release_lock {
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
        Some(stamp) => tx.delete(&WAITERS, &(key.0, key.2, WAITS, stamp)),
        None => {
            let waiters = state.waiters(WAITING_MAX).await?;
            let own = waiters.iter().filter(|(_, waiter)| waiter.grant == grant);
            own.for_each(|(stamp, waiter)| state.remove_waiter(*stamp, waiter));
        }
    }
    Ok(RequestState::Waiting)
}
