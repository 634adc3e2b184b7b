//! What the peers need to know of this process.

use outrigger_calls::{Directory, Invoker, Relay};
use outrigger_coordination::App;
use outrigger_events::Broker;
use outrigger_kernel::World;
use outrigger_namespaces::process_name;
use outrigger_server::{Host, Upgrade, placement::PlacementWatch};
use std::{
    sync::{Arc, Weak},
    time::Duration,
};

/// The apps of this process.
pub trait LocalApps: Send + Sync {
    /// The apps, as they are announced in the registry.
    fn listings(&self) -> Vec<App>;

    /// Their APIs, for an operator's request that another process passes on.
    fn apis(&self) -> Vec<Arc<Host>>;

    /// The broker that other processes know by `name`, if it is open here.
    fn shared_broker(&self, name: &str) -> Option<Arc<Broker>>;

    /// Another process has come, gone or changed, has become suspected, or has recovered.
    fn on_peers_changed(&self);

    /// This process was paused, its clock has jumped, or nobody hears it. So others may have taken over what it holds.
    fn on_own_fault(&self);
}

/// Finds the handler of an upgrade protocol by its name.
pub type Protocols = Arc<dyn Fn(&str) -> Option<Upgrade> + Send + Sync>;

/// This process, as it serves the others.
#[derive(Clone)]
pub struct ThisProcess {
    /// Weak, since their owner also owns the peers.
    pub apps: Weak<dyn LocalApps>,
    /// Has the apps of this process, and gets those of the others.
    pub directory: Arc<Directory>,
    /// Calls the apps of this process.
    pub invoker: Arc<Invoker>,
    /// What its socket speaks besides the protocols of this crate.
    pub protocols: Protocols,
    /// How long calls in flight get at shutdown.
    pub grace: Duration,
    /// Its clocks and tasks.
    pub world: Arc<dyn World>,
}

impl ThisProcess {
    /// Passes the calls of other processes to the apps.
    pub(super) fn relay(&self) -> Arc<Relay> {
        Arc::new(Relay::new(Arc::clone(&self.directory), Arc::clone(&self.invoker)))
    }

    /// Whether the owner of its apps still exists.
    pub(super) fn has_apps(&self) -> bool {
        self.apps.strong_count() > 0
    }
}

/// The range of the store in which the apps of this process live.
#[derive(Clone)]
pub struct OwnRange {
    /// The namespace that the process would have to itself, if that was created.
    pub sole_namespace: Option<String>,
    /// Whether that namespace is isolated, and which others it may call.
    pub placement: PlacementWatch,
}

impl OwnRange {
    /// Whether `process` can be one of this range. What is stored in an isolated range may name any, since bound hosts write it.
    pub(super) fn may_have(&self, process: &str) -> bool {
        !self.placement.borrow().is_isolated()
            || self
                .sole_namespace
                .as_ref()
                .is_some_and(|namespace| process_name::is_of(process, namespace))
    }
}
