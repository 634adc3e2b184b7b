//! How nodes exchange their [locations](crate::locations): each sends its greeting to all others, and gets theirs in response.
//!
//! This is a protocol of its own on the cluster's port, because it has to work before a node has joined. A node of 0.2 or 0.3
//! refuses the connection, and is found through DNS.

use crate::{
    cluster_file::ClusterFile,
    locations::{CHECK_INTERVAL, Greeter, Greeting, LOCATIONS},
};
use outrigger_engine_raft::{Member, Transport, tls};
use outrigger_kernel::{BoxFuture, World};
use outrigger_settings::cluster::host_and_port;
use std::{
    io,
    net::{IpAddr, SocketAddr},
    sync::Arc,
    time::Duration,
};

/// The name of the protocol in TLS (ALPN). Its messages are JSON, framed like those of Raft.
pub(super) const PROTOCOL: &[u8] = b"outrigger-greeting/1";

/// The client that greets the other nodes; `None` unless this node is known by a name and listens on one IP address.
pub(super) fn greeter(
    file: &ClusterFile,
    listen: Option<IpAddr>,
    world: &Arc<dyn World>,
) -> io::Result<Option<tls::Client>> {
    let (host, number) = host_and_port(&file.address);
    let Some(listen) = listen else { return Ok(None) };
    if listen.is_unspecified() || host.parse::<IpAddr>().is_ok() {
        return Ok(None);
    }
    LOCATIONS.set_own(&file.address, SocketAddr::new(listen, number));
    let (mut config, _) = file.credentials().for_nodes()?;
    config.alpn_protocols = vec![PROTOCOL.to_vec()];
    Ok(Some(tls::Client::new(config, Arc::clone(world))))
}

/// Greets the `seeds` and the current `members`. Never returns.
pub(super) async fn keep_greeting(
    client: tls::Client,
    seeds: Vec<String>,
    members: impl Fn() -> Vec<Member>,
    world: Arc<dyn World>,
) {
    loop {
        let mut wanted = seeds.clone();
        wanted.extend(members().into_iter().map(|member| member.address));
        LOCATIONS.check(wanted, &client, &*world).await;
        world.sleep(CHECK_INTERVAL).await;
    }
}

/// The response to the greeting of a node.
pub(super) fn respond(request: &[u8], world: &dyn World) -> Vec<u8> {
    if let Ok(greeting) = serde_json::from_slice::<Greeting>(request) {
        LOCATIONS.hear(&greeting, world.mono());
    }
    own_greeting()
}

fn own_greeting() -> Vec<u8> {
    serde_json::json!(LOCATIONS.greeting()).to_string().into_bytes()
}

impl Greeter for tls::Client {
    // Otherwise two nodes would go on confirming a dead one to each other.
    const TRUSTS_REPORTS_FOR: Duration = Duration::ZERO;

    fn greet(&self, location: SocketAddr) -> BoxFuture<'_, io::Result<Greeting>> {
        Box::pin(async move {
            let response = self.call(&location.to_string(), own_greeting()).await?;
            Ok(serde_json::from_slice(&response)?)
        })
    }
}
