//! What a node shows to its [peers](outrigger_membership::peers): its apps, and the protocols of its socket.

pub use outrigger_membership::{peers::running, sockets::connect};

use crate::{Node, siblings, stop_request, topic_tail, workflow_stores};
use outrigger_coordination::App;
use outrigger_events::Broker;
use outrigger_locks::api::LockComponent;
use outrigger_membership::peers::{LocalApps, STORE_PROTOCOL, ThisProcess};
use outrigger_server::{Host, Upgrade};
use std::sync::{Arc, Weak};

impl Node {
    pub(crate) fn as_process(self: &Arc<Self>) -> ThisProcess {
        let node = Arc::downgrade(self);
        ThisProcess {
            apps: node.clone(),
            directory: Arc::clone(&self.directory),
            invoker: Arc::clone(&self.invoker),
            protocols: Arc::new(move |protocol| handler(node.clone(), protocol)),
            grace: self.settings.grace,
            world: Arc::clone(&self.world),
        }
    }

    /// Marks the sessions of all apps as suspect after a pause or clock jump of this process: each must be confirmed or
    /// given up.
    fn suspect_sessions(&self) {
        for sidecar in self.sidecars().iter() {
            let components = sidecar.host().components.load();
            let embedded = components
                .of::<LockComponent>()
                .values()
                .flat_map(|store| store.locks.embedded("sessions"));
            embedded.for_each(|locks| locks.sessions().suspect());
        }
    }
}

fn handler(node: Weak<Node>, protocol: &str) -> Option<Upgrade> {
    let serve = match protocol {
        topic_tail::PROTOCOL => topic_tail::serve,
        siblings::PROTOCOL => siblings::serve,
        stop_request::PROTOCOL => stop_request::serve,
        STORE_PROTOCOL => workflow_stores::serve,
        _ => return None,
    };
    Some(Box::new(move |stream| serve(node, stream)))
}

impl LocalApps for Node {
    fn listings(&self) -> Vec<App> {
        self.hosted_apps()
    }

    fn apis(&self) -> Vec<Arc<Host>> {
        self.local_hosts()
    }

    fn shared_broker(&self, name: &str) -> Option<Arc<Broker>> {
        self.engines.shared_broker(name)
    }

    fn on_peers_changed(&self) {
        self.registered.send_modify(|number| *number += 1);
    }

    fn on_own_fault(&self) {
        self.suspect_sessions();
    }
}
