//! Limits across all processes. They are permits in the store, held under a session of the process, so they are freed when the
//! process exits. An app without such limits pays nothing for them.

use super::class::Kind;
use crate::{
    names::{EngineName, new_id},
    sync::until_stopped,
};
use outrigger_coordination::{
    LockError, LockRequest, Locks, Mode, PERMITS_MAX, RenewedSession, SessionRenewer,
};
use outrigger_kernel::{Deadline, World};
use outrigger_keyspace::limits::TRANSACTION_AGE_MAX;
use outrigger_work::RETRY_DELAY;
use std::{sync::Arc, time::Duration};
use tokio_util::sync::{CancellationToken, DropGuard};
use xxhash_rust::xxh3::xxh3_128;

/// The timeout of one request for a permit, which is then repeated.
const LOCK_TIMEOUT: Duration = Duration::from_secs(60);
/// How often the permit of a request with an unknown outcome is released.
const RELEASE_INTERVAL: Duration = Duration::from_secs(5);

/// Permits in the store, released on drop.
pub(crate) struct Permits {
    /// The session under which they were acquired.
    pub(crate) session: Arc<RenewedSession>,
    _keeper: DropGuard,
}

/// The session under which a process holds permits. It is not that of its claims, which is opened again after it has
/// expired.
#[derive(Clone)]
struct PermitSession {
    session: Arc<RenewedSession>,
    /// Until then, only work that has lost its permits with an earlier session acquires some.
    reserved: Deadline,
}

/// Permits under one session, released on drop.
struct HeldPermits {
    locks: Locks,
    world: Arc<dyn World>,
    owner: String,
    session: Arc<RenewedSession>,
    held: Vec<String>,
    /// Whether a request has no answer, so that its commit may still happen.
    is_uncertain: bool,
}

/// Acquires the permits of one engine.
pub(crate) struct PermitSource {
    locks: Locks,
    world: Arc<dyn World>,
    engine: EngineName,
    /// The name of this process, and the lease of its session.
    member: String,
    lease: Duration,
    /// Ends the renewal of all permits.
    stop: CancellationToken,
    session: tokio::sync::Mutex<Option<PermitSession>>,
}

impl PermitSource {
    pub(crate) fn new(
        locks: Locks,
        world: Arc<dyn World>,
        engine: &EngineName,
        member: &str,
        lease: Duration,
        stop: CancellationToken,
    ) -> Self {
        Self {
            locks,
            world,
            engine: engine.clone(),
            member: member.to_owned(),
            lease,
            stop,
            session: tokio::sync::Mutex::default(),
        }
    }

    /// Acquires a permit of each of these global limits. `None` if the store has failed or the session has ended.
    ///
    /// All permits expire while the store is unreachable. So they are acquired again for as long as the result is kept, and new
    /// work leaves a lease of time for that.
    pub(crate) async fn permits(
        self: &Arc<Self>,
        kind: Kind,
        limits: &[(&str, u32)],
    ) -> Option<Permits> {
        let lock = |(name, of): &(&str, u32)| {
            let key = format!("{}\n{}\n{name}", self.engine, kind as usize);
            (format!("{:x}", xxh3_128(key.as_bytes())), (*of).clamp(1, PERMITS_MAX))
        };
        let source = Arc::clone(self);
        let locks: Vec<_> = limits.iter().map(lock).collect();
        let PermitSession { session, reserved } = self.permit_session().await?;
        if !reserved.expired(self.world.mono()) {
            self.world.sleep(reserved.remaining(self.world.mono())).await;
        }

        let mut held = self.acquire(Arc::clone(&session), &locks).await?;
        let dropped = CancellationToken::new();
        let guard = dropped.clone().drop_guard();
        let keeping = async move {
            let renewing = async {
                loop {
                    source.world.sleep(source.lease / 8).await;
                    if !held.session.is_alive()
                        && let Some(new) = Box::pin(source.permit_session()).await
                        && let Some(again) = Box::pin(source.acquire(new.session, &locks)).await
                    {
                        held = again;
                    }
                }
            };
            dropped.run_until_cancelled(until_stopped(&source.stop, renewing)).await;
        };
        drop(self.world.spawn("workflow permits", Box::pin(keeping)));
        Some(Permits { session, _keeper: guard })
    }

    /// Acquires a permit of each of `locks`, given with its number of permits.
    async fn acquire(
        &self,
        session: Arc<RenewedSession>,
        locks: &[(String, u32)],
    ) -> Option<HeldPermits> {
        let world = Arc::clone(&self.world);
        let owner = new_id(&*world);
        let mut permits = HeldPermits {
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
        let world = &*self.world;
        let lease = self.lease;
        let mut current = self.session.lock().await;
        if !current.as_ref().is_some_and(|current| current.session.is_alive()) {
            let renewer = SessionRenewer::new(self.locks.sessions().clone());
            let opening = renewer.open(&self.member, lease, Deadline::after(world, lease));
            let session = Arc::new(opening.await.ok()?);
            let reserved =
                Deadline::after(world, if current.is_some() { lease } else { Duration::ZERO });
            *current = Some(PermitSession { session, reserved });
        }
        current.clone()
    }

    /// Frees all permits of this process.
    pub(crate) async fn close_session(&self) {
        if let Some(PermitSession { session, .. }) = self.session.lock().await.take() {
            let deadline = Deadline::after(&*self.world, self.lease);
            // If this fails, the session expires.
            drop(self.locks.close_session(session.id(), deadline).await);
        }
    }
}

impl Drop for HeldPermits {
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
