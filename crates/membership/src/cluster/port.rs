//! The port of a node. Inside TLS it serves Raft and [greetings] for holders of the cluster's secret, and HTTP/2 for runtimes that
//! reach the processes of this data folder. Those may have a host's token instead, and are cut off when it is revoked or expires.
//! A client without a certificate can only ask for that of a [pod](outrigger_credentials::pod).

use super::greetings;
use crate::{cluster_file::ClusterFile, remote::StoreServer};
use futures_util::FutureExt;
use http::{Request, Response};
use hyper::{body::Incoming, server::conn::http2, service::service_fn};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use outrigger_calls::Body;
use outrigger_credentials::pod::Admission;
use outrigger_engine_raft::{Cluster, answer_with_clock, answer_without_cluster, tls};
use outrigger_identity::{HostCredential, Revocations};
use outrigger_kernel::{BoxFuture, Deadline, World, within};
use outrigger_server::{HOST_PING, REFUSAL_CONNECTION_MAX, refuse_host};
use outrigger_settings::cluster::host_and_port;
use rustls::{ServerConfig, server::Acceptor};
use socket2::{SockRef, TcpKeepalive};
use std::{
    convert::Infallible,
    future::ready,
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
    sync::{Arc, OnceLock},
    time::Duration,
};
use tokio::{
    net::{TcpListener, TcpStream},
    sync::{OwnedSemaphorePermit, Semaphore},
};
use tokio_rustls::{LazyConfigAcceptor, server::TlsStream};
use tokio_util::sync::CancellationToken;

/// Maximum number of concurrent TLS handshakes.
const HANDSHAKES_MAX: usize = 256;
/// Maximum number of concurrent requests on one connection.
const STREAMS_MAX: u32 = 1_024;
/// Idle time before TCP keep-alive probes start.
const KEEP_ALIVE: Duration = Duration::from_secs(30);

pub(super) struct ClusterPort {
    /// Set once the node has founded or joined a cluster.
    pub(super) node: OnceLock<Arc<Cluster>>,
    /// Set once the node has the data.
    pub(super) store: OnceLock<(Arc<StoreServer>, Arc<Revocations>)>,
    pub(super) stop: CancellationToken,
    /// Whether the folder had data when the port was opened.
    has_data: bool,
    tls: Arc<ServerConfig>,
    /// Set once the node has the data, if it admits pods.
    admission: OnceLock<Admission>,
    world: Arc<dyn World>,
}

impl ClusterPort {
    pub(super) async fn open(
        file: &ClusterFile,
        listen: Option<IpAddr>,
        has_data: bool,
        world: Arc<dyn World>,
    ) -> io::Result<Arc<Self>> {
        let listener = bind(&file.address, listen).await;
        let listener = listener.map_err(|error| {
            io::Error::other(format!("cannot listen on {}: {error}", file.address))
        })?;
        let (_, mut config) = file.credentials().for_nodes()?;
        config.alpn_protocols.push(b"h2".to_vec());
        config.alpn_protocols.push(greetings::PROTOCOL.to_vec());

        let port = Arc::new(Self {
            node: OnceLock::new(),
            store: OnceLock::new(),
            stop: CancellationToken::new(),
            has_data,
            tls: Arc::new(config),
            admission: OnceLock::new(),
            world,
        });
        port.spawn("cluster port", Arc::clone(&port).accept(listener));
        Ok(port)
    }

    /// Begins to give certificates to pods.
    pub(super) fn admit_pods(&self, admission: Admission) {
        drop(self.admission.set(admission));
    }

    /// Runs `work` until the port is closed.
    pub(super) fn spawn(
        &self,
        name: &'static str,
        work: impl Future<Output = ()> + Send + 'static,
    ) {
        let work = self.stop.clone().run_until_cancelled_owned(Box::pin(work));
        drop(self.world.spawn(name, Box::pin(work.map(drop))));
    }

    async fn accept(self: Arc<Self>, listener: TcpListener) {
        let handshakes = Arc::new(Semaphore::new(HANDSHAKES_MAX));
        while let Ok(permit) = Arc::clone(&handshakes).acquire_owned().await {
            let Ok((stream, from)) = listener.accept().await else {
                self.world.sleep(Duration::from_millis(100)).await;
                continue;
            };
            let served = Arc::clone(&self).serve(stream, permit);
            self.spawn(
                "cluster connection",
                served.map(move |ended| {
                    tracing::debug!(%from, ?ended, "a connection to the cluster port has ended");
                }),
            );
        }
    }

    async fn serve(
        self: Arc<Self>,
        stream: TcpStream,
        permit: OwnedSemaphorePermit,
    ) -> io::Result<()> {
        stream.set_nodelay(true)?;
        SockRef::from(&stream).set_tcp_keepalive(&TcpKeepalive::new().with_time(KEEP_ALIVE))?;
        let until = Deadline::after(&*self.world, tls::HANDSHAKE_TIMEOUT);
        let hello = Box::pin(LazyConfigAcceptor::new(Acceptor::default(), stream));
        let hello = within(&*self.world, until, hello).await.map_err(io::Error::other)??;
        let is_enrolment = hello
            .client_hello()
            .alpn()
            .is_some_and(|protocols| protocols.eq([tls::enrolment::PROTOCOL]));
        if is_enrolment && let Some(admission) = self.admission.get() {
            return Box::pin(admission.serve(hello, permit)).await;
        }

        let stream = within(&*self.world, until, hello.into_stream(Arc::clone(&self.tls)))
            .await
            .map_err(io::Error::other)??;
        drop(permit);

        let (_, session) = stream.get_ref();
        let chain = session.peer_certificates().unwrap_or_default();
        let is_greeting = session.alpn_protocol() == Some(greetings::PROTOCOL);
        if is_greeting || session.alpn_protocol() == Some(tls::PROTOCOL) {
            // The handshake has admitted hosts too, but these protocols are for those who know the secret.
            if !tls::is_node(chain) {
                return Err(io::ErrorKind::PermissionDenied.into());
            }
            if is_greeting {
                let respond = |request: Vec<u8>| ready(greetings::respond(&request, &*self.world));
                return Box::pin(tls::serve(stream, respond)).await;
            }
            return tls::serve(stream, |request| self.handle_raft(request)).await;
        }

        let (store, revocations) = self.store.get().cloned().ok_or(io::ErrorKind::NotConnected)?;
        if let Err(refused) = revocations.check(chain) {
            let until = Deadline::after(&*self.world, REFUSAL_CONNECTION_MAX);
            let why = refused.clone();
            let refusing = serve_runtime(stream, move |_| ready(refuse_host(&why)));
            drop(within(&*self.world, until, refusing).await);
            return Err(io::Error::other(refused));
        }

        let refused = revocations.refused(chain, None);
        let host = chain.first().and_then(|leaf| HostCredential::of(leaf));
        tokio::select! {
            biased;
            why = refused => {
                tracing::warn!("a connection from another host is closed: {why} ({})", why.code());
                Ok(())
            }
            ended = serve_runtime(stream, move |request| Arc::clone(&store).handle(host.clone(), request)) => {
                ended.map_err(io::Error::other)
            }
        }
    }

    async fn handle_raft(&self, request: Vec<u8>) -> Vec<u8> {
        match self.node.get() {
            Some(node) => node.answer(request).await,
            None => answer_with_clock(&request, self.world.wall())
                .unwrap_or_else(|| answer_without_cluster(&request, self.has_data)),
        }
    }
}

fn serve_runtime<F: Future<Output = Response<Body>> + Send + 'static>(
    stream: TlsStream<TcpStream>,
    handle: impl Fn(Request<Incoming>) -> F + Send + 'static,
) -> BoxFuture<'static, hyper::Result<()>> {
    let service = service_fn(move |request| handle(request).map(Ok::<_, Infallible>));
    let mut builder = http2::Builder::new(TokioExecutor::new());
    // A stream whose reader is stopped must not use up the window of the others.
    builder.max_concurrent_streams(STREAMS_MAX).initial_connection_window_size(1 << 30);
    builder
        // No runtime reads it, and the dates would fill the connection's header table.
        .auto_date_header(false)
        .timer(TokioTimer::new())
        .keep_alive_interval(HOST_PING.0)
        .keep_alive_timeout(HOST_PING.1);
    Box::pin(builder.serve_connection(TokioIo::new(stream), service))
}

/// Binds `listen` if it is given, else the node's address if that is local, else (a host name, NAT) all addresses.
async fn bind(address: &str, listen: Option<IpAddr>) -> io::Result<TcpListener> {
    let (host, port) = host_and_port(address);
    if let Some(listen) = listen {
        return TcpListener::bind((listen, port)).await;
    }
    if host == "localhost" || host.parse::<IpAddr>().is_ok() {
        match TcpListener::bind(address).await {
            Err(error) if error.kind() == io::ErrorKind::AddrNotAvailable => {}
            bound => return bound,
        }
    }

    match TcpListener::bind((Ipv6Addr::UNSPECIFIED, port)).await {
        Ok(listener) => Ok(listener),
        Err(_) => TcpListener::bind((Ipv4Addr::UNSPECIFIED, port)).await,
    }
}

#[cfg(test)]
mod tests {
    use super::{ClusterFile, ClusterPort, tls};
    use outrigger_engine_raft::Transport;
    use outrigger_kernel::{TokioWorld, Wall, World};
    use outrigger_settings::cluster::Secret;
    use std::{net::TcpListener, sync::Arc};

    #[tokio::test]
    async fn raft_is_spoken_with_the_secret_and_not_with_the_token_of_a_host() {
        let secret = "s".repeat(32);
        let world = TokioWorld::new();
        let address = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().to_string();
        let file = ClusterFile {
            address: address.clone(),
            secret: Secret(secret.clone()),
            previous_secret: None,
            cluster: None,
            nodes: Vec::new(),
            election_timeout_ms: None,
        };

        let _port = ClusterPort::open(&file, None, false, Arc::clone(&world) as _).await.unwrap();
        let key = tls::HostKey::issue(&secret, "south", Wall(world.wall().0 + 60_000)).unwrap();
        for (credentials, is_node) in
            [(file.credentials(), true), (tls::Credentials::Host(key), false)]
        {
            let (mut config, _) = credentials.for_nodes().unwrap();
            config.alpn_protocols = vec![super::greetings::PROTOCOL.to_vec()];
            let client = tls::Client::new(config.clone(), Arc::clone(&world) as _);
            assert_eq!(client.call(&address, b"null".to_vec()).await.is_ok(), is_node);
            config.alpn_protocols = vec![tls::PROTOCOL.to_vec()];
            let client = tls::Client::new(config, Arc::clone(&world) as _);
            assert_eq!(outrigger_engine_raft::status(&client, &address).await.is_ok(), is_node);
        }
    }
}
