//! A runtime without data follows the nodes of its cluster to their new [locations](crate::cluster::locations).
//!
//! The reports come with the description of the store, which the runtime gets from its node every second.

use super::{Nodes, StoreHosts};
use crate::cluster::locations::{CHECK_INTERVAL, Greeter, Greeting, LOCATIONS};
use futures_util::StreamExt;
use outrigger_kernel::BoxFuture;
use std::{io, net::SocketAddr, sync::Arc, time::Duration};

impl StoreHosts {
    /// Keeps the locations of the nodes up to date. In a cluster it never returns.
    pub(in super::super) async fn follow_moves(&self) {
        if !self.is_cluster {
            return;
        }
        loop {
            LOCATIONS.check(Vec::new(), self, &*self.world).await;
            self.world.sleep(CHECK_INTERVAL).await;
        }
    }

    /// Notes the locations in a description of this process's cluster.
    pub(super) fn note_locations(&self, nodes: &Nodes) {
        if let Some(greeting) = &nodes.greeting {
            LOCATIONS.hear(greeting, self.world.mono());
        }
    }
}

impl Greeter for StoreHosts {
    // So the many runtimes of a cluster send nothing extra while no node moves.
    const TRUSTS_REPORTS_FOR: Duration = Duration::from_secs(3);

    fn greet(&self, location: SocketAddr) -> BoxFuture<'_, io::Result<Greeting>> {
        Box::pin(async move {
            // A client of its own leaves no channel to a wrong address behind.
            let client = Self::one(Vec::new(), Arc::clone(&self.tls), Arc::clone(&self.world));
            let response = client.get_from(vec![location.to_string()], "nodes").next().await;
            let (_, body) = response.ok_or(io::ErrorKind::NotConnected)?;
            let nodes: Nodes = serde_json::from_slice(&body?)?;
            nodes.greeting.ok_or_else(|| io::ErrorKind::Unsupported.into())
        })
    }
}
