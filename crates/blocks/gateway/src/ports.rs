//! [`Gateway`]: a table of routes with its ports and certificates. A reload keeps the ports that stay, so it drops no connection.

use crate::{
    client::Network,
    serve::{self, Ingress},
    table::Table,
    tcp::{self, Relay},
    tls::Tls,
};
use http::Request;
use outrigger_calls::Body;
use outrigger_command::failure::{Exit, Failure};
use outrigger_kernel::BoxFuture;
use outrigger_server::{
    Client, ClientRequests, Component, Components, Host, Listener, RawConnection, http::Reply,
    serve_clients,
};
use parking_lot::Mutex;
use rustls::ServerConfig;
use socket2::SockRef;
use std::{
    collections::BTreeMap,
    net::{IpAddr, SocketAddr},
    path::PathBuf,
    sync::Arc,
};
use tokio::net::{TcpListener, TcpSocket};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

/// How many connections may wait to be accepted.
const BACKLOG: u32 = 4_096;

/// The settings of a gateway that no resource has.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GatewaySettings {
    /// Where it listens if there is no `Gateway` resource.
    pub listen: SocketAddr,
    /// The folder with a folder for each certificate.
    pub tls_dir: PathBuf,
    /// The proxies whose forwarding headers count.
    pub trusted_proxies: Vec<Network>,
}

/// The routes that an app serves to clients.
#[derive(Debug)]
pub struct Gateway {
    pub(crate) table: Table,
    settings: GatewaySettings,
    pub(crate) tls: Tls,
    ports: BTreeMap<SocketAddr, Arc<Port>>,
}

impl Component for Gateway {}

#[derive(Debug)]
struct Port {
    /// Taken when it begins to be served.
    listener: Mutex<Option<TcpListener>>,
    /// The port that the system has chosen, if the address leaves that to it.
    number: u16,
    stop: CancellationToken,
}

/// A port in use. A reload may change its protocol, so that is looked up for each connection.
struct Served {
    host: Arc<Host>,
    address: SocketAddr,
    relay: Arc<Relay>,
}

fn bind(address: SocketAddr) -> std::io::Result<Arc<Port>> {
    outrigger_platform::ensure_port_is_unshared(address)?;
    let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    socket.set_reuseaddr(true)?;
    // On every port, since a reload may change its protocol. Connections for HTTP set a limit of their own.
    tcp::limit_unsent_bytes(&SockRef::from(&socket));
    socket.bind(address)?;
    Ok(Arc::new(Port {
        number: socket.local_addr()?.port(),
        listener: Mutex::new(Some(socket.listen(BACKLOG)?)),
        stop: CancellationToken::new(),
    }))
}

impl Gateway {
    /// Reads the certificates of `table`, and binds the ports that `previous` does not have. They are served once it is a component.
    ///
    /// # Errors
    /// If a certificate cannot be used, or a port is taken.
    pub fn open(
        table: Table,
        settings: &GatewaySettings,
        previous: Option<&Arc<Self>>,
    ) -> Result<Self, Failure> {
        let tls = Tls::open(&table, &settings.tls_dir, previous.map(|gateway| &gateway.tls))?;
        let mut ports = BTreeMap::new();
        for address in table.ports.keys().chain(table.tcp.ports.keys()) {
            if table.has_proxy_protocol(address) && settings.trusted_proxies.is_empty() {
                return Err(Failure::new(
                    "OUTR-0156",
                    Exit::Usage,
                    "the Gateway asks for the PROXY protocol, and no proxy is trusted",
                )
                .help("name the addresses of the load balancer with --trusted-proxies"));
            }

            let port = match previous.and_then(|gateway| gateway.ports.get(address)) {
                Some(port) => Arc::clone(port),
                None => bind(*address).map_err(|why| {
                    let what = format!("the gateway cannot listen at {address}");
                    Failure::new("OUTR-0004", Exit::Conflict, what).why(why).help(
                        "choose another port, in the Gateway resource or else with --gateway-listen",
                    )
                })?,
            };
            ports.insert(*address, port);
        }
        Ok(Self { table, settings: settings.clone(), tls, ports })
    }

    /// The gateway among `components`.
    #[must_use]
    pub fn among(components: &Components) -> Option<&Arc<Self>> {
        components.of().values().next()
    }

    /// The first of the ports at which it listens for HTTP or HTTPS.
    #[must_use]
    pub fn first_port(&self) -> Option<u16> {
        self.ports.get(self.table.ports.keys().next()?).map(|port| port.number)
    }

    /// Its table.
    #[must_use]
    pub fn table(&self) -> &Table {
        &self.table
    }

    /// Serves its new ports, and drains those that only `previous` has.
    pub(crate) fn serve(
        &self,
        host: &Arc<Host>,
        previous: Option<&Arc<Self>>,
        relay: &Arc<Relay>,
        (serving, stop): (&TaskTracker, &CancellationToken),
    ) {
        let gone = previous
            .iter()
            .flat_map(|gateway| &gateway.ports)
            .filter(|(address, _)| !self.ports.contains_key(address));
        for (_, port) in gone {
            port.stop.cancel();
        }

        for (address, port) in &self.ports {
            let Some(listener) = port.listener.lock().take() else {
                continue;
            };
            let scheme = match self.table.tcp.ports.get(address) {
                Some(port) if port.is_tls => "tls",
                Some(_) => "tcp",
                None if self.tls.config(address).is_some() => "https",
                None => "http",
            };
            tracing::info!(target: "outrigger::notice", "the gateway listens at {scheme}://{address}");

            let requests = Arc::new(Served {
                host: Arc::clone(host),
                address: *address,
                relay: Arc::clone(relay),
            });
            let stop_port = port.stop.clone();
            let stop_gateway = stop.clone();
            let mut served =
                serve_clients(host, requests, Listener::Tcp(listener), stop_port.clone());
            let until_stopped = async move {
                if stop_gateway.run_until_cancelled(&mut served).await.is_none() {
                    stop_port.cancel();
                    served.await;
                }
            };
            drop(host.world.spawn("gateway", Box::pin(serving.track_future(until_stopped))));
        }
    }
}

impl ClientRequests for Served {
    fn tls(&self) -> Option<Arc<ServerConfig>> {
        Gateway::among(&self.host.components.load())?.tls.config(&self.address)
    }

    fn expects_proxy_header(&self, peer: IpAddr) -> bool {
        Gateway::among(&self.host.components.load()).is_some_and(|gateway| {
            gateway.table.has_proxy_protocol(&self.address)
                && Network::any_has(&gateway.settings.trusted_proxies, peer)
        })
    }

    fn is_raw(&self) -> bool {
        self.relay.has_port(&self.address)
    }

    fn take_over(&self, connection: RawConnection) {
        self.relay.take_over(&self.host, self.address, connection);
    }

    fn answer(
        self: Arc<Self>,
        client: Arc<Client>,
        request: Request<Body>,
    ) -> BoxFuture<'static, Reply> {
        let gateway = Gateway::among(&self.host.components.load())
            .cloned()
            .expect("the app of a gateway always has one");
        Box::pin(async move {
            let ingress = Ingress {
                address: &self.address,
                table: &gateway.table,
                tls: &gateway.tls,
                trusted_proxies: &gateway.settings.trusted_proxies,
            };
            serve::answer(&self.host, &ingress, &client, request).await
        })
    }
}
