//! [`RegistryView`]: what a host knows of the other apps and processes that share its store.

use super::{
    Host,
    forwarded::{ForwardError, ForwardedRequest, ForwardedResponse},
};
use crate::peer_status::HostStatus;
use outrigger_coordination::{App, Instance, nodes::NodeStatus};
use outrigger_kernel::{BoxFuture, StorageName};
use std::{fmt, sync::Arc};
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

impl RegisteredNode {
    /// The names of its apps.
    pub fn storage_names(&self) -> impl Iterator<Item = StorageName> {
        self.apps.iter().map(|app| StorageName::new(&app.namespace, &app.id))
    }

    /// The same as texts.
    pub fn app_names(&self) -> impl Iterator<Item = String> {
        self.storage_names().map(String::from)
    }

    /// Whether its heartbeats have stopped.
    #[must_use]
    pub fn is_silent(&self) -> bool {
        self.status.as_ref().is_some_and(|status| status.suspected)
    }

    pub(crate) fn has_app(&self, app: &StorageName) -> bool {
        self.storage_names().any(|name| name == *app)
    }
}

/// The hosts of all apps of this process.
#[must_use]
pub fn local_hosts(host: &Arc<Host>) -> Vec<Arc<Host>> {
    let hosts = host.registry.get().map(|view| (view.local_hosts)()).unwrap_or_default();
    if hosts.is_empty() { vec![Arc::clone(host)] } else { hosts }
}

/// The other processes that share the store.
#[must_use]
pub fn other_processes(host: &Host) -> Vec<RegisteredNode> {
    let mut nodes = host.registry.get().map(|view| (view.read)()).unwrap_or_default();
    nodes.retain(|node| !node.own);
    nodes
}
