//! Concurrency limits for workflows and activities: per process, and across all processes that drive the app's instances.
//!
//! Global limits are permits in the store, held under the process's group session, so they are freed when the process
//! exits. An app without global limits pays nothing for them.

use crate::{hub::Hub, workers::Kind};
use outrigger_coordination::{LockError, LockRequest, Mode, PERMITS_MAX};
use outrigger_kernel::Deadline;
use std::{collections::BTreeMap, sync::Arc, time::Duration};
use xxhash_rust::xxh3::xxh3_128;

/// The timeout of one request for a permit, which is then repeated.
const LOCK_TIMEOUT: Duration = Duration::from_secs(60);
/// The delay before a retry after a store error.
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// Concurrency limits for turns and activities.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Limits {
    /// Turns of workflows.
    pub turns: Limit,
    /// Activities.
    pub activities: Limit,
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
    pub(crate) fn of(&self, kind: Kind) -> &Limit {
        match kind {
            Kind::Turn => &self.turns,
            Kind::Activity => &self.activities,
        }
    }
}

impl Hub {
    /// Acquires the permits that the global limits require for work of this kind and name. They are held until the
    /// result is dropped.
    pub(crate) async fn permit(self: &Arc<Self>, kind: Kind, name: &str) -> Option<Permit> {
        let limits = self.limits();
        let limit = limits.of(kind);
        let named = limit.by_name.get(name).map(|of| (name, *of));
        // The per-name permit first, so that waiting for it does not block work with other names.
        let required: Vec<(&str, u32)> =
            named.into_iter().chain(limit.global.map(|of| ("", of))).collect();
        if required.is_empty() {
            return None;
        }
        let mut permit = Permit { hub: Arc::clone(self), owner: self.new_id(), held: Vec::new() };
        for (name, of) in required {
            let key = format!("{}\n{}\n{name}", self.app, kind as usize);
            let resource = format!("{:x}", xxh3_128(key.as_bytes()));
            permit.acquire(resource, of.clamp(1, PERMITS_MAX)).await;
        }
        Some(permit)
    }
}

/// Permits in the store, released on drop.
pub(crate) struct Permit {
    hub: Arc<Hub>,
    owner: String,
    held: Vec<String>,
}

impl Permit {
    async fn acquire(&mut self, resource: String, of: u32) {
        let world = self.hub.world();
        loop {
            let session = self.hub.session();
            let request = LockRequest {
                resource: resource.clone(),
                owner: self.owner.clone(),
                ttl: LOCK_TIMEOUT,
                session: session.clone(),
                mode: Mode::Permit { of },
                reentrant: false,
            };
            // There is no session while the process joins the group, or after it has lost its membership.
            if session.is_some() {
                match self
                    .hub
                    .locks
                    .acquire(&request, Deadline::after(&**world, LOCK_TIMEOUT))
                    .await
                {
                    Ok(_) => return self.held.push(resource),
                    Err(LockError::TimedOut) => continue,
                    Err(error) => tracing::debug!(%error, "no permit for a workflow yet"),
                }
            }
            world.sleep(RETRY_DELAY).await;
        }
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        let (hub, owner) = (Arc::clone(&self.hub), std::mem::take(&mut self.owner));
        let held = std::mem::take(&mut self.held);
        let world = Arc::clone(hub.world());
        let releasing = async move {
            for resource in held {
                let deadline = Deadline::after(&**hub.world(), LOCK_TIMEOUT);
                if let Err(error) = hub.locks.release(&resource, &owner, None, deadline).await {
                    tracing::debug!(%error, "a permit could not be released; it is freed when this process ends");
                }
            }
        };
        drop(world.spawn("workflow permit", Box::pin(releasing)));
    }
}
