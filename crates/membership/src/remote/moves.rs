//! A runtime without data follows the nodes of its cluster to their new [locations](crate::locations).
//!
//! The reports come with the description of the store, which the runtime gets from its node every second.

use super::{hosts::StoreHosts, protocol::Nodes};
use crate::locations::{CHECK_INTERVAL, Greeter, Greeting, LOCATIONS};
use futures_util::StreamExt;
use outrigger_kernel::{BoxFuture, World};
use std::{io, net::SocketAddr, time::Duration};

/// Keeps the locations of the nodes up to date. In a cluster it never returns.
pub(super) async fn follow(hosts: &StoreHosts, world: &dyn World) {
    if !hosts.is_cluster {
        return;
    }
    loop {
        LOCATIONS.check(Vec::new(), hosts, world).await;
        world.sleep(CHECK_INTERVAL).await;
    }
}

impl Greeter for StoreHosts {
    // So the many runtimes of a cluster send nothing extra while no node moves.
    const TRUSTS_REPORTS_FOR: Duration = Duration::from_secs(3);

    fn greet(&self, location: SocketAddr) -> BoxFuture<'_, io::Result<Greeting>> {
        Box::pin(async move {
            // A client of its own leaves no channel to a wrong address behind.
            let client = self.separate();
            let response = client.get_from(vec![location.to_string()], "nodes").next().await;
            let (_, body) = response.ok_or(io::ErrorKind::NotConnected)?;
            let nodes: Nodes = serde_json::from_slice(&body?)?;
            nodes.greeting.ok_or_else(|| io::ErrorKind::Unsupported.into())
        })
    }
}
