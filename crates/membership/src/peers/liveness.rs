//! [`Liveness`]: whether another process of the store is down. Calls, consumer groups and commands all go by these verdicts.
//!
//! | verdict | evidence | what follows |
//! |---|---|---|
//! | *suspected* | its heartbeats are overdue (`heartbeats.rs`, with the detector of [`outrigger_coordination::nodes`]) | calls prefer other instances; the registry shows it as `silent` |
//! | *given up* | it is suspected, and has sent nothing for [`GIVE_UP_AFTER`] | it may lose its part in consumer groups; an operator's request stops waiting for it |
//! | *gone* | its socket is missing or refuses connections, here and on every other host (`remote/locate.rs`) | it is removed from the registry (`members.rs`) |
//!
//! The first two are estimates, which the next heartbeat undoes. None of the three lets a process write in place of another: that
//! takes a new epoch in the store.

use super::routes::Routes;
use crate::sockets::Probe;
use outrigger_coordination::nodes::{GIVE_UP_AFTER, NodeStatus};
use outrigger_kernel::{Deadline, World};
use std::{collections::BTreeSet, sync::Arc, time::Duration};
use tokio::sync::watch;

/// The time between two probes while somebody waits for the end of a process.
const PROBE_INTERVAL: Duration = Duration::from_millis(250);

pub(super) struct Liveness {
    routes: Arc<Routes>,
    given_up: watch::Sender<BTreeSet<String>>,
    world: Arc<dyn World>,
}

impl Liveness {
    pub(super) fn new(routes: Arc<Routes>, world: Arc<dyn World>) -> Arc<Self> {
        Arc::new(Self { routes, given_up: watch::Sender::default(), world })
    }

    /// Whether `process` is gone. If that cannot be found out, it is not.
    pub(super) async fn is_gone(&self, process: &str) -> bool {
        match (self.routes.local.probe(process).await, self.routes.remote()) {
            (Probe::Open | Probe::Unknown, _) => false,
            (Probe::Missing | Probe::Refused, None) => true,
            (Probe::Missing, Some(remote)) => remote.is_gone(process).await,
            (Probe::Refused, Some(remote)) => {
                // The process may have been attached to this node, and have moved to another one.
                self.routes.local.remove_sockets(process);
                remote.is_gone(process).await
            }
        }
    }

    /// Waits until `process` has been gone for `time`. One that moves to another host of the store seems gone for a moment.
    pub(super) async fn until_gone_for(&self, process: &str, time: Duration) {
        let world = &*self.world;
        let mut certain_at = Deadline::after(world, time);
        loop {
            if !self.is_gone(process).await {
                certain_at = Deadline::after(world, time);
            } else if certain_at.expired(world.mono()) {
                return;
            }
            world.sleep(PROBE_INTERVAL).await;
        }
    }

    /// Notes which of the registered processes are given up. One that is removed from the registry meanwhile stays so.
    pub(super) fn record_silence(&self, statuses: Vec<NodeStatus>) {
        for status in statuses {
            let is_given_up = status.is_silent_for(GIVE_UP_AFTER);
            let id = status.id;
            let record = |processes: &mut BTreeSet<String>| {
                if is_given_up { processes.insert(id) } else { processes.remove(&id) }
            };
            self.given_up.send_if_modified(record);
        }
    }

    /// Returns while `process` is given up.
    pub(super) async fn until_given_up(&self, process: &str) {
        drop(self.given_up.subscribe().wait_for(|processes| processes.contains(process)).await);
    }

    /// Returns the processes that are given up, as soon as there are any.
    pub(super) async fn until_any_given_up(&self) -> BTreeSet<String> {
        let mut given_up = self.given_up.subscribe();
        given_up
            .wait_for(|processes| !processes.is_empty())
            .await
            .map(|processes| processes.clone())
            .unwrap_or_default()
    }
}
