//! Concurrency limits for workflows and activities: per process, and across all processes that drive the app's instances.
//!
//! The latter are permits in the store, held under the session by which a process drives instances. So those of a process that
//! ends are free again. An app without such limits pays nothing for them.

use crate::{hub::Hub, workers::Kind};
use outrigger_coordination::{LockError, LockRequest, Mode, PERMITS_MAX};
use outrigger_kernel::Deadline;
use std::{collections::BTreeMap, sync::Arc, time::Duration};
use xxhash_rust::xxh3::xxh3_128;

/// How long one request for a permit waits; another one follows.
const WAIT: Duration = Duration::from_secs(60);
/// The pause after the store did not do its part.
const PAUSE: Duration = Duration::from_millis(500);

/// How much may run at once.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Limits {
    /// Turns of workflows.
    pub turns: Limit,
    /// Activities.
    pub activities: Limit,
}

/// How much of one kind of work may run at once; none stands for as much as the workers can.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Limit {
    /// By the workers of this process.
    pub per_process: Option<usize>,
    /// By those of all processes, up to 1,000.
    pub global: Option<u32>,
    /// The same for the workflows or activities of one name.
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
    /// Waits until work of this kind and name may be done, as far as all processes together are limited. It counts until the
    /// answer is dropped.
    pub(crate) async fn permit(self: &Arc<Self>, kind: Kind, name: &str) -> Option<Permit> {
        let limits = self.limits();
        let limit = limits.of(kind);
        let named = limit.by_name.get(name).map(|of| (name, *of));
        // That of the name first: what waits for it keeps nothing from others.
        let wanted: Vec<(&str, u32)> =
            named.into_iter().chain(limit.global.map(|of| ("", of))).collect();
        if wanted.is_empty() {
            return None;
        }
        let mut permit = Permit { hub: Arc::clone(self), owner: self.new_id(), held: Vec::new() };
        for (name, of) in wanted {
            let what = format!("{}\n{}\n{name}", self.app, kind as usize);
            let resource = format!("{:x}", xxh3_128(what.as_bytes()));
            permit.acquire(resource, of.clamp(1, PERMITS_MAX)).await;
        }
        Some(permit)
    }
}

/// The right to do some work. Given up when it is dropped.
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
                ttl: WAIT,
                session: session.clone(),
                mode: Mode::Permit { of },
                reentrant: false,
            };
            // Without a session the process is just joining the others, or has lost them.
            if session.is_some() {
                match self.hub.locks.acquire(&request, Deadline::after(&**world, WAIT)).await {
                    Ok(_) => return self.held.push(resource),
                    Err(LockError::TimedOut) => continue,
                    Err(error) => tracing::debug!(%error, "no permit for a workflow yet"),
                }
            }
            world.sleep(PAUSE).await;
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
                let deadline = Deadline::after(&**hub.world(), WAIT);
                if let Err(error) = hub.locks.release(&resource, &owner, None, deadline).await {
                    tracing::debug!(%error, "a permit ends with its process");
                }
            }
        };
        drop(world.spawn("workflow permit", Box::pin(releasing)));
    }
}
