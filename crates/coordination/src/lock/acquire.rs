//! Acquiring a lock: at once, or by waiting in its queue; and undoing a request that is cancelled.

use super::{
    Held, LockError, LockRequest, Locks, Mode, WAIT_MAX, WAITING_MAX,
    state::{HolderEntry, LockState, Refused},
    tables::{AT_ONCE, OWNER_WAITS, OwnedRow, WAITERS, WAITS, WaiterRow},
    upgrade,
};
use outrigger_kernel::{Deadline, Wall};
use outrigger_keyspace::{Record, Stamp, TransactError, Tx, Write};
use std::{
    sync::{Arc, OnceLock},
    time::Duration,
};

/// How long leaving the queue may take; the entry expires by itself.
const LEAVE_WITHIN: Duration = Duration::from_secs(5);
/// How long a commit may be under way whose sender has gone.
const UNDER_WAY: Duration = Duration::from_secs(1);

/// What a request for a lock came to.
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
    /// At the end of the queue, or before all others, with a stamp of its own.
    Queued {
        ahead: Option<Stamp>,
    },
}

impl Locks {
    /// Acquires the lock if it is free and its queue is empty. `None` when it is not to be had now. Dropping the future releases
    /// the lock if it was granted a moment before.
    ///
    /// # Errors
    /// See [`LockError`].
    pub async fn try_acquire(
        &self,
        request: &LockRequest,
        deadline: Deadline,
    ) -> Result<Option<Held>, LockError> {
        request.check()?;
        let pending = PendingRequest::new(self, request);
        let answer = self.submit(request, &pending, None, deadline).await;
        pending.answered(answer)
    }

    /// Acquires the lock, waiting in its queue until `deadline`. Dropping the future leaves the queue, and releases the lock
    /// if it was granted a moment before.
    ///
    /// # Errors
    /// [`LockError::TimedOut`] when it was not to be had, [`LockError::Deadlock`] when it never would be.
    pub async fn acquire(
        &self,
        request: &LockRequest,
        deadline: Deadline,
    ) -> Result<Held, LockError> {
        // Without an entry in the queue first: most locks are free.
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

    /// Acquires the lock if it is to be had; else enters the queue, if there is a time until when.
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
        let wanted = request.waiter(grant);
        let Some(ends) = state.ends(&wanted).await? else {
            return Err(TransactError::Refused(LockError::SessionGone));
        };
        let upgrades =
            request.reentrant && request.mode == Mode::Exclusive && state.is_shared_by(&wanted);
        if upgrades && let Some(shared) = state.left_to(&wanted) {
            state.remove_ended();
            let (expires_at, depth) = state.upgrade(shared, &wanted, ends);
            return Ok(Outcome::Granted { expires_at, depth });
        }
        if state.is_free_for(request.mode) {
            if !state.has_waiters().await? {
                state.remove_ended();
                let slot = if request.mode == Mode::Exclusive { AT_ONCE } else { grant };
                state.grant(&wanted, ends, slot);
                return Ok(Outcome::Granted { expires_at: ends, depth: 1 });
            }
            // Free, and a queue: no process was there to see the last lifetime end.
            state.grant_next().await?;
        } else {
            // What is written from here on is an entry in the queue, and a machine that loses that has lost its waiting process too.
            tx.relaxed();
        }
        let Some(until) = until else {
            // Free for sharing, but for the number of those that share it.
            let full = request.mode == Mode::Shared && state.is_full_of_sharers();
            let refused = || TransactError::Refused(LockError::TooManySharing);
            return if full { Err(refused()) } else { Ok(Outcome::Unavailable) };
        };
        if let Some(steps) = state.deadlock(&request.owner, request.mode).await? {
            return Err(TransactError::Refused(LockError::Deadlock(steps)));
        }
        let ahead = upgrades.then(|| upgrade::stamp(grant));
        let (store, resource) = (self.store(), request.resource.clone());
        match ahead {
            Some(stamp) => {
                tx.put(
                    &WAITERS,
                    &(store.clone(), resource.clone(), WAITS, stamp),
                    &wanted,
                    Some(until),
                );
            }
            None => tx.write(Write::PutStamped {
                prefix: WAITERS.start_with(&(store.clone(), resource.clone(), WAITS)),
                suffix: bytes::Bytes::new(),
                value: wanted.encode_record(),
                expires_at: Some(until),
            }),
        }
        let key = (store, request.owner.clone(), resource, grant);
        tx.put(&OWNER_WAITS, &key, &OwnedRow { session: wanted.session }, Some(until));
        Ok(Outcome::Queued { ahead })
    }
}

impl LockRequest {
    /// Its entry in the queue.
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

/// An owner that holds the lock acquires it once more, if the request is reentrant.
fn reenter(state: &mut LockState<'_>, request: &LockRequest) -> Option<Outcome> {
    if !request.reentrant {
        return None;
    }
    let fits = |holder: &&HolderEntry| {
        let held = Mode::of_number(holder.row.mode);
        holder.row.owner == request.owner
            && (held == request.mode || held == Mode::Exclusive)
            && holder.row.session == request.session.as_deref().unwrap_or_default()
    };
    let mut holder = state.holders.iter().find(fits)?.clone();
    holder.row.depth = holder.row.depth.saturating_add(1);
    holder.row.token = holder.token;
    // Never shorter than it was: the first request counts on that.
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

/// A request that has no answer yet, perhaps with an entry in the queue. Dropped without an answer, it is undone: its entry is
/// removed, and the lock released.
pub(super) struct PendingRequest {
    locks: Locks,
    request: LockRequest,
    grant: u64,
    stamp: OnceLock<Stamp>,
    in_queue: bool,
    ended: bool,
}

/// What has become of a request that was in the queue.
pub(super) enum RequestState {
    Holding(Held),
    Waiting,
    /// Neither in the queue nor holding the lock.
    Gone,
}

impl PendingRequest {
    /// One that does not wait.
    pub(super) fn new(locks: &Locks, request: &LockRequest) -> Self {
        let (locks, request, grant) = (locks.clone(), request.clone(), locks.grant());
        Self { locks, request, grant, stamp: OnceLock::new(), in_queue: false, ended: false }
    }

    /// One that does.
    pub(super) fn in_queue(locks: &Locks, request: &LockRequest) -> Result<Self, LockError> {
        locks.queue.enter(locks, &request.resource)?;
        let mut pending = Self::new(locks, request);
        pending.in_queue = true;
        Ok(pending)
    }

    /// The number of this request.
    pub(super) fn grant(&self) -> u64 {
        self.grant
    }

    /// It is in the queue, at `stamp`.
    pub(super) fn queued(&self, stamp: Stamp) {
        // Only ever set by the one commit that writes the entry.
        let _first = self.stamp.set(stamp);
    }

    /// Where it is in the queue, once that is known.
    pub(super) fn stamp(&self) -> Option<Stamp> {
        self.stamp.get().copied()
    }

    /// There is an answer, and unless it is uncertain, nothing to be undone.
    pub(super) fn answered<T>(self, answer: Result<T, LockError>) -> Result<T, LockError> {
        if !matches!(&answer, Err(error) if error.is_uncertain()) {
            self.end();
        }
        answer
    }

    /// Nothing of it is left in the store that is not wanted.
    pub(super) fn end(mut self) {
        self.ended = true;
    }

    /// Leaves the queue. Answers the lock if that was granted meanwhile.
    pub(super) async fn leave(mut self) -> Result<Option<Held>, LockError> {
        let left = leave(&self.locks, &self.request, self.grant, self.stamp(), false).await;
        self.ended = left.is_ok();
        left
    }
}

impl Drop for PendingRequest {
    fn drop(&mut self) {
        if self.in_queue {
            self.locks.queue.leave(&self.request.resource);
        }
        if self.ended {
            return;
        }
        // The caller has hung up; the entry would hold up those behind until it expires.
        let (locks, request) = (self.locks.clone(), self.request.clone());
        let (grant, stamp) = (self.grant, self.stamp());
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

/// Removes a request from the queue. If the lock was granted to it already, that is answered, or with `and_lock` undone.
async fn leave(
    locks: &Locks,
    request: &LockRequest,
    grant: u64,
    stamp: Option<Stamp>,
    and_lock: bool,
) -> Result<Option<Held>, LockError> {
    let world = &**locks.space.world();
    let left = async || {
        let deadline = Deadline::after(world, LEAVE_WITHIN);
        let body = async |tx: Tx| withdraw(locks, &tx, request, grant, stamp, and_lock).await;
        Ok::<_, LockError>(locks.transact(deadline, body).await?.0)
    };
    let mut before = left().await?;
    if stamp.is_none() && matches!(before, RequestState::Gone) {
        // The caller went away before it heard that it is in the queue. The commit may still be under way.
        world.sleep(UNDER_WAY).await;
        before = left().await?;
    }
    match before {
        RequestState::Holding(held) => Ok(Some(held)),
        RequestState::Gone => Ok(None),
        RequestState::Waiting => {
            // Those behind may have waited for this one only. After the commit, since a transaction does not see its own writes.
            locks.grant_next(&request.resource).await?;
            Ok(None)
        }
    }
}

/// Removes the entry of a request. Answers what the request was until then.
async fn withdraw(
    locks: &Locks,
    tx: &Tx,
    request: &LockRequest,
    grant: u64,
    stamp: Option<Stamp>,
    and_lock: bool,
) -> Result<RequestState, Refused> {
    tx.making_room();
    let mut state = LockState::read(locks, tx, &request.resource).await?;
    if let Some(holder) = state.holders.iter().find(|holder| holder.row.grant == grant).cloned() {
        if !and_lock {
            return Ok(RequestState::Holding(Held::of(&holder)));
        }
        // What the owner had before this request stays its own.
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
