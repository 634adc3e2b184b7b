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
    locks: Locks,
    world: Arc<dyn World>,
    owner: String,
    /// The session under which they are held.
    pub(crate) session: Arc<RenewedSession>,
    held: Vec<String>,
    /// Whether a request has failed whose commit may still happen.
    is_uncertain: bool,
}

impl Hub {
    /// Acquires a permit of each of these global limits. `None` if the store has failed or the session has ended.
    pub(crate) async fn permits(&self, kind: Kind, limits: &[(&str, u32)]) -> Option<Permits> {
        let (locks, world) = (self.locks.clone(), Arc::clone(self.world()));
        let (owner, session) = (self.new_id(), self.permit_session().await?);
        let mut permits =
            Permits { locks, world, owner, session, held: Vec::new(), is_uncertain: false };
        for (name, of) in limits {
            let key = format!("{}\n{}\n{name}", self.app, kind as usize);
            let request = LockRequest {
                resource: format!("{:x}", xxh3_128(key.as_bytes())),
                owner: permits.owner.clone(),
                ttl: LOCK_TIMEOUT,
                session: Some(permits.session.id().to_owned()),
                mode: Mode::Permit { of: (*of).clamp(1, PERMITS_MAX) },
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
        Some(permits)
    }

    /// The session for permits. It is not that of the claims, which is opened again after it has expired.
    async fn permit_session(&self) -> Option<Arc<RenewedSession>> {
        let mut session = self.permit_session.lock().await;
        if !session.as_ref().is_some_and(|session| session.is_alive()) {
            let renewer = SessionRenewer::new(self.locks.sessions().clone());
            let deadline = Deadline::after(&**self.world(), LOCK_TIMEOUT);
            let opened = renewer.open(self.ownership.member(), self.ownership.lease, deadline);
            *session = opened.await.ok().map(Arc::new);
        }
        session.clone()
    }

    /// Frees all permits of this process.
    pub(crate) async fn close_permit_session(&self) {
        if let Some(session) = self.permit_session.lock().await.take() {
            let deadline = Deadline::after(&**self.world(), self.ownership.lease);
            // If this fails, the session expires.
            drop(self.locks.close_session(session.id(), deadline).await);
        }
    }
}

impl Drop for Permits {
    fn drop(&mut self) {
        let (locks, world) = (self.locks.clone(), Arc::clone(&self.world));
        let (owner, held) = (std::mem::take(&mut self.owner), std::mem::take(&mut self.held));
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
