//! One attempt to acquire a lock, which grants it, refuses it, or puts the request into its queue.

use super::{
    Held, LockError, LockRequest, Locks, Mode,
    pending::PendingRequest,
    state::{HolderEntry, LockState},
    tables::{AT_ONCE, IndexRow, OWNER_WAITS, WAITERS, WAITS, WaiterRow},
    upgrade,
};
use outrigger_kernel::{BoxFuture, Deadline, Wall, whole_millis};
use outrigger_keyspace::{Record, Stamp, TransactError, Tx, Write};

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

    pub(super) async fn submit(
        &self,
        request: &LockRequest,
        pending: &PendingRequest,
        until: Option<Wall>,
        deadline: Deadline,
    ) -> Result<Option<Held>, LockError> {
        let body = async |tx: Tx| self.try_grant(&tx, request, pending.grant(), until).await;
        let (outcome, revision) = self.transact_with_revision(deadline, body).await?;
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
            if request.mode == Mode::Shared && state.has_max_shared_holders() {
                return Err(TransactError::Refused(LockError::TooManySharing));
            }
            return Ok(Outcome::Unavailable);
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
            ttl_ms: whole_millis(self.ttl),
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
