//! The read-only view of the service registry, and waiting for it to change.

use super::forward::{ForwardError, ForwardedRequest, ForwardedResponse};
use crate::{
    errors::{Fault, catalogue},
    host::Host,
};
use outrigger_coordination::{
    App, Instance,
    nodes::{NodeStatus, Skew},
};
use outrigger_kernel::{BoxFuture, Deadline, within};
use std::{fmt, sync::Arc, time::Duration};
use tokio::sync::watch;

/// A process in the registry.
#[derive(Clone, Debug, PartialEq)]
pub struct RegisteredNode {
    /// The process.
    pub instance: Instance,
    /// Its incarnation number, which identifies one start.
    pub incarnation: u64,
    /// Its apps.
    pub apps: Vec<App>,
    /// Its status in the failure detector; `None` for this process itself, and for one that sends no heartbeats.
    pub status: Option<NodeStatus>,
    /// Whether it is this process.
    pub own: bool,
}

/// The status of another host whose apps this process calls.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HostStatus {
    /// The address of its runtime.
    pub address: String,
    /// The time since its last response.
    pub silent_for: Duration,
    /// The offset of its clock from this host's, once measured.
    pub skew: Option<Skew>,
}

type Sender = dyn Fn(&str, ForwardedRequest) -> BoxFuture<'static, Result<ForwardedResponse, ForwardError>>
    + Send
    + Sync;

/// Read access to the registry, which the node maintains.
pub struct RegistryView {
    /// Returns all current processes.
    pub read: Box<dyn Fn() -> Vec<RegisteredNode> + Send + Sync>,
    /// Returns the other hosts.
    pub hosts: Box<dyn Fn() -> Vec<HostStatus> + Send + Sync>,
    /// Returns the hosts of the apps of this process.
    pub local_hosts: Box<dyn Fn() -> Vec<Arc<Host>> + Send + Sync>,
    /// Sends a request to the process with this id.
    pub send: Box<Sender>,
    /// Changes whenever a process or app joins, leaves, changes, is suspected or recovers.
    pub changes: watch::Receiver<u64>,
}

impl fmt::Debug for RegistryView {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "RegistryView({})", *self.changes.borrow())
    }
}

/// Returns the registry's revision and all processes. With `after`, first waits until the revision differs from the
/// given one, or until the given deadline.
pub(super) async fn read(
    host: &Host,
    after: Option<(u64, Deadline)>,
) -> Result<(u64, Vec<RegisteredNode>), Fault> {
    let view = host.registry.get().ok_or_else(|| {
        Fault::new(&catalogue::REGISTRY_UNAVAILABLE, "this runtime keeps no registry")
    })?;
    let mut changes = view.changes.clone();
    if let Some((seen, until)) = after {
        // On a timeout, or if the registry has stopped, the current state is returned.
        let changed =
            async { drop(changes.wait_for(|revision| *revision != seen).await.map(drop)) };
        let _ = within(&*host.world, until, changed).await;
    }
    // Read the revision first: a change in between is then reported twice, not missed.
    let revision = *changes.borrow_and_update();
    Ok((revision, (view.read)()))
}
