//! Limits on workflows and activities: how many run at once, in one process and in all, and for how long.
//!
//! Global limits are permits in the store, held under a session of the process, so they are freed when the process
//! exits. An app without global limits pays nothing for them.

use crate::{hub::Hub, workers::Kind};
use outrigger_coordination::{
    LockError, LockRequest, Locks, Mode, PERMITS_MAX, RenewedSession, SessionRenewer,
};
use outrigger_kernel::{Deadline, World};
use outrigger_keyspace::limits::TRANSACTION_AGE_MAX;
use outrigger_work::RETRY_DELAY;
use std::{collections::BTreeMap, sync::Arc, time::Duration};
use tokio_util::sync::{CancellationToken, DropGuard};
use xxhash_rust::xxh3::xxh3_128;

/// The timeout of one request for a permit, which is then repeated.
const LOCK_TIMEOUT: Duration = Duration::from_secs(60);
/// How often the permit of a request with an unknown outcome is released.
const RELEASE_INTERVAL: Duration = Duration::from_secs(5);

/// The limits for turns and activities.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Limits {
    /// How many turns of workflows run at once.
    pub turns: Limit,
    /// How many activities run at once.
    pub activities: Limit,
    /// By name, how long after it was handed to a worker an activity fails.
    pub activity_timeouts: BTreeMap<String, Duration>,
}

/// The concurrency limits for one kind of work. Without a limit, only the capacity of the workers applies.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Limit {
    /// The limit for the workers of this process.
    pub per_process: Option<usize>,
    /// The limit across all processes, at most 1,000.
    pub global: Option<u32>,
    /// Limits across all processes, by workflow or activity name.
    pub by_name: BTreeMap<String, u32>,
}

impl Limits {
    /// The global limits on work of this kind and name, each with its name. The limit by name is first, so that waiting
    /// for it does not block work with other names.
    pub(crate) fn global<'a>(&self, kind: Kind, name: &'a str) -> Vec<(&'a str, u32)> {
        let limit = match kind {
            Kind::Turn => &self.turns,
            Kind::Activity => &self.activities,
        };
        let named = limit.by_name.get(name).map(|of| (name, *of));
        named.into_iter().chain(limit.global.map(|of| ("", of))).collect()
    }
}

/// Permits in the store, released on drop.
pub(crate) struct Permits {
    /// The session under which they were acquired.
    pub(crate) session: Arc<RenewedSession>,
    _keeper: DropGuard,
}

/// The session under which a process holds permits. It is not that of its claims, which is opened again after it has
/// expired.
#[derive(Clone)]
pub(crate) struct PermitSession {
    session: Arc<RenewedSession>,
    /// Until then, only work that has lost its permits with an earlier session acquires some.
    reserved: Deadline,
}

/// Permits under one session, released on drop.
struct Held {
    locks: Locks,
    world: Arc<dyn World>,
    owner: String,
    session: Arc<RenewedSession>,
    held: Vec<String>,
    /// Whether a request has no answer, so that its commit may still happen.
    is_uncertain: bool,
}

impl Hub {
    /// Acquires a permit of each of these global limits. `None` if the store has failed or the session has ended.
    ///
    /// All permits expire while the store is away. So they are acquired again for as long as the result is kept, and new
    /// work leaves a lease of time for that.
    pub(crate) async fn permits(
        self: &Arc<Self>,
        kind: Kind,
        limits: &[(&str, u32)],
    ) -> Option<Permits> {
        let lock = |(name, of): &(&str, u32)| {
            let key = format!("{}\n{}\n{name}", self.app, kind as usize);
            (format!("{:x}", xxh3_128(key.as_bytes())), (*of).clamp(1, PERMITS_MAX))
        };
        let hub = Arc::clone(self);
        let locks: Vec<_> = limits.iter().map(lock).collect();
        let PermitSession { session, reserved } = self.permit_session().await?;
        if !reserved.expired(self.world().mono()) {
            self.world().sleep(reserved.remaining(self.world().mono())).await;
        }
        let mut held = self.acquire(Arc::clone(&session), &locks).await?;
        let dropped = CancellationToken::new();
        let guard = dropped.clone().drop_guard();
        let keeping = async move {
            let renewing = async {
                loop {
                    hub.world().sleep(hub.ownership.lease / 8).await;
                    if !held.session.is_alive()
                        && let Some(new) = Box::pin(hub.permit_session()).await
                        && let Some(again) = Box::pin(hub.acquire(new.session, &locks)).await
                    {
                        held = again;
                    }
                }
            };
            dropped.run_until_cancelled(hub.until_stopped(renewing)).await;
        };
        drop(self.world().spawn("workflow permits", Box::pin(keeping)));
        Some(Permits { session, _keeper: guard })
    }

    /// Acquires a permit of each of `locks`, given with its number of permits.
    async fn acquire(&self, session: Arc<RenewedSession>, locks: &[(String, u32)]) -> Option<Held> {
        let world = Arc::clone(self.world());
        let owner = self.new_id();
        let mut permits = Held {
            locks: self.locks.clone(),
            world,
            owner,
            session,
            held: Vec::new(),
            is_uncertain: true,
        };
        for (resource, of) in locks {
            let request = LockRequest {
                resource: resource.clone(),
                owner: permits.owner.clone(),
                ttl: LOCK_TIMEOUT,
                session: Some(permits.session.id().to_owned()),
                mode: Mode::Permit { of: *of },
                reentrant: false,
            };
            // Listed first, since a request that fails may have been granted.
            permits.held.push(request.resource.clone());
            let deadline = Deadline::after(&*permits.world, LOCK_TIMEOUT);
            if let Err(error) = self.locks.acquire(&request, deadline).await {
                tracing::debug!(%error, "no permit for a workflow yet");
                permits.is_uncertain = matches!(error, LockError::Store(_));
                return None;
            }
        }
        permits.is_uncertain = false;
        Some(permits)
    }

    async fn permit_session(&self) -> Option<PermitSession> {
        let world = &**self.world();
        let lease = self.ownership.lease;
        let mut known = self.permit_session.lock().await;
        if !known.as_ref().is_some_and(|known| known.session.is_alive()) {
            let renewer = SessionRenewer::new(self.locks.sessions().clone());
            let opening =
                renewer.open(self.ownership.member(), lease, Deadline::after(world, lease));
            let session = Arc::new(opening.await.ok()?);
            let reserved =
                Deadline::after(world, if known.is_some() { lease } else { Duration::ZERO });
            *known = Some(PermitSession { session, reserved });
        }
        known.clone()
    }

    /// Frees all permits of this process.
    pub(crate) async fn close_permit_session(&self) {
        if let Some(PermitSession { session, .. }) = self.permit_session.lock().await.take() {
            let deadline = Deadline::after(&**self.world(), self.ownership.lease);
            // If this fails, the session expires.
            drop(self.locks.close_session(session.id(), deadline).await);
        }
    }
}

impl Drop for Held {
    fn drop(&mut self) {
        let locks = self.locks.clone();
        let world = Arc::clone(&self.world);
        let owner = std::mem::take(&mut self.owner);
        let held = std::mem::take(&mut self.held);
        // A request that has failed may still be committed, or be in the queue and get its permit later.
        let late =
            if self.is_uncertain { LOCK_TIMEOUT + TRANSACTION_AGE_MAX } else { Duration::ZERO };
        let over = Deadline::after(&*world, late);
        let releasing = async move {
            loop {
                let is_last = late.is_zero() || over.expired(world.mono());
                for resource in &held {
                    // The session may live for months, so a permit that is not released would lower the limit.
                    let deadline = || Deadline::after(&*world, LOCK_TIMEOUT);
                    while let Err(LockError::Store(_)) =
                        locks.release(resource, &owner, None, deadline()).await
                    {
                        world.sleep(RETRY_DELAY).await;
                    }
                }
                if is_last {
                    return;
                }
                world.sleep(RELEASE_INTERVAL).await;
            }
        };
        drop(self.world.spawn("workflow permit", Box::pin(releasing)));
    }
}
