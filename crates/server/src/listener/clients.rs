//! The listener of a gateway: clients that nobody vouches for, perhaps over TLS, whose connections may be upgraded.

use super::{
    Listener, Server, Socket, builder, client,
    connection::Limits,
    hosts::HANDSHAKE_WITHIN,
    proxy_protocol,
    timeouts::{InFlight, RequestCount},
};
use crate::{Host, RareHeaders};
use http::{HeaderValue, Request, Response, header::UPGRADE};
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use outrigger_calls::{Body, body, header_value};
use outrigger_kernel::{BoxFuture, Deadline, within};
use rustls::{ServerConfig, pki_types::CertificateDer};
use std::{
    io,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    sync::Arc,
    time::Duration,
};
use tokio::{
    net::TcpStream,
    sync::{OwnedSemaphorePermit, oneshot},
};
use tokio_rustls::{TlsAcceptor, server::TlsStream};
use tokio_util::{either::Either, sync::CancellationToken, task::task_tracker::TaskTrackerToken};

/// The streams of one HTTP/2 connection.
const STREAMS_MAX: u32 = 256;
/// How long the client may leave a response unread.
const UNREAD_MAX: Duration = Duration::from_secs(60);
/// What a client may send on one HTTP/2 stream before it is read.
const STREAM_WINDOW: u32 = 256 << 10;
/// The same for a connection.
const CONNECTION_WINDOW: u32 = 1 << 20;
/// What waits for a slow client: in the kernel for a connection, and here for each HTTP/2 stream.
const KERNEL_UNSENT_BYTES: u32 = 64 << 10;
const STREAM_UNSENT_BYTES: usize = 16 << 10;

/// The other end of a connection.
#[derive(Debug)]
pub struct Client {
    /// Its address.
    pub address: IpAddr,
    /// The same as a header's value.
    pub address_text: HeaderValue,
    /// With TLS, the name that it has asked for, which may be empty.
    pub tls_name: Option<String>,
    /// Its certificate chain, which the port's configuration has accepted; empty if it has none.
    pub certificates: Vec<CertificateDer<'static>>,
    _permit: Option<OwnedSemaphorePermit>,
}

/// A connection that is not served as HTTP. Nothing but a header of the PROXY protocol has been read from it.
#[derive(Debug)]
pub struct RawConnection {
    /// Its socket.
    pub socket: TcpStream,
    /// The address of the client.
    pub source: SocketAddr,
    /// The address that the client has connected to, if a proxy has named it.
    proxied_destination: Option<SocketAddr>,
    /// It counts towards the limit of its port for as long as it has this.
    _permit: Option<OwnedSemaphorePermit>,
}

impl RawConnection {
    /// Fails if the client has reset the connection already.
    fn new(socket: TcpStream, permit: Option<OwnedSemaphorePermit>) -> io::Result<Self> {
        let source = canonical(socket.peer_addr()?);
        Ok(Self { socket, source, proxied_destination: None, _permit: permit })
    }

    async fn read_proxy_header(mut self) -> io::Result<Self> {
        if let Some(proxied) = proxy_protocol::read_addresses(&mut self.socket).await? {
            self.source = canonical(proxied.source);
            self.proxied_destination = Some(proxied.destination);
        }
        Ok(self)
    }

    /// The address that the client has connected to.
    ///
    /// # Errors
    /// On some systems, if the connection has ended.
    pub fn destination(&self) -> io::Result<SocketAddr> {
        match self.proxied_destination {
            Some(address) => Ok(canonical(address)),
            None => self.socket.local_addr().map(canonical),
        }
    }
}

fn canonical(mut address: SocketAddr) -> SocketAddr {
    address.set_ip(address.ip().to_canonical());
    address
}

/// Answers the requests at one port.
pub trait ClientRequests: Send + Sync + 'static {
    /// The configuration for a new connection, if the port has TLS.
    fn tls(&self) -> Option<Arc<ServerConfig>>;

    /// Whether a connection from this address begins with the PROXY protocol.
    fn expects_proxy_header(&self, _peer: IpAddr) -> bool {
        false
    }

    /// Whether a new connection goes to [`Self::take_over`], and is not served as HTTP.
    fn is_raw(&self) -> bool {
        false
    }

    /// Serves a connection from now on. It outlasts the port, whose drain does not wait for it.
    fn take_over(&self, _connection: RawConnection) {}

    /// Answers a request. One that asks for an upgrade has the extension [`Upgrading`].
    fn answer(
        self: Arc<Self>,
        client: Arc<Client>,
        request: Request<Body>,
    ) -> BoxFuture<'static, Response<Body>>;
}

/// The connection of a request, once that is answered with 101.
#[derive(Clone, Debug)]
pub struct Upgrading {
    connection: OnUpgrade,
    cut: CancellationToken,
    /// The connection goes on counting as open and in use, and a drain waits for it.
    held: Arc<(InFlight, Arc<Client>, TaskTrackerToken)>,
}

impl Upgrading {
    /// Gives `received` what the client sends, and sends it `content`, until that ends or the time to drain is over.
    pub async fn relay(self, received: oneshot::Sender<Body>, content: Body) {
        let Ok(upgraded) = self.connection.clone().await else { return };
        self.held.0.note_upgrade();
        let (reader, writer) = tokio::io::split(TokioIo::new(upgraded));
        drop(received.send(body::from_reader(reader)));
        self.cut.run_until_cancelled(body::write_to(content, writer)).await;
    }
}

/// What precedes HTTP on a connection: the PROXY protocol and TLS.
async fn handshake(
    mut socket: Socket,
    requests: &dyn ClientRequests,
    permit: Option<OwnedSemaphorePermit>,
) -> io::Result<(Either<Socket, Box<TlsStream<Socket>>>, Client)> {
    let mut address = match (client(&socket), &socket) {
        (Some(address), _) => address.to_canonical(),
        // A connection that was reset must not pass for a local one.
        (None, Either::Left(_)) => return Err(io::ErrorKind::NotConnected.into()),
        (None, Either::Right(_)) => Ipv4Addr::LOCALHOST.into(),
    };
    if let Either::Left(tcp) = &mut socket {
        drop(outrigger_platform::limit_unsent_bytes(
            &socket2::SockRef::from(&*tcp),
            KERNEL_UNSENT_BYTES,
        ));
        if requests.expects_proxy_header(address)
            && let Some(proxied) = proxy_protocol::read_addresses(tcp).await?
        {
            address = proxied.source.ip().to_canonical();
        }
    }

    let address_text = header_value(address.to_string()).map_err(io::Error::other)?;
    let mut client =
        Client { address, address_text, tls_name: None, certificates: Vec::new(), _permit: permit };
    let Some(tls) = requests.tls() else { return Ok((Either::Left(socket), client)) };
    let stream = TlsAcceptor::from(tls).accept(socket).await?;
    let (_, session) = stream.get_ref();
    client.tls_name = Some(session.server_name().unwrap_or_default().to_owned());
    client.certificates = session.peer_certificates().unwrap_or_default().to_vec();
    Ok((Either::Right(Box::new(stream)), client))
}

/// Gives a connection to [`ClientRequests::take_over`]. If a header of the PROXY protocol comes first, the result does that.
fn hand_over(
    server: &Server,
    requests: &Arc<dyn ClientRequests>,
    socket: TcpStream,
    permit: Option<OwnedSemaphorePermit>,
) -> Option<BoxFuture<'static, ()>> {
    let connection = RawConnection::new(socket, permit).inspect_err(log_failed_handshake).ok()?;
    if !requests.expects_proxy_header(connection.source.ip()) {
        requests.take_over(connection);
        return None;
    }

    let world = Arc::clone(&server.world);
    let shutdown = Arc::clone(&server.shutdown);
    let requests = Arc::clone(requests);
    Some(Box::pin(async move {
        let until = Deadline::after(&*world, HANDSHAKE_WITHIN);
        let reading = within(&*world, until, connection.read_proxy_header());
        match shutdown.drain.run_until_cancelled(reading).await {
            Some(Ok(Ok(connection))) => requests.take_over(connection),
            Some(Ok(Err(error))) => log_failed_handshake(&error),
            _ => {}
        }
    }))
}

fn log_failed_handshake(error: &io::Error) {
    tracing::debug!(%error, "a client's handshake has failed");
}

/// Serves `requests` within the limits of `host` until `stop`, then drains.
pub fn serve_clients(
    host: &Host,
    requests: Arc<dyn ClientRequests>,
    listener: Listener,
    stop: CancellationToken,
) -> BoxFuture<'static, ()> {
    let world = Arc::clone(&host.world);
    let limits = Limits { streams: STREAMS_MAX, unread: UNREAD_MAX, ..Limits::of(host) };
    let server = Server::new(Arc::clone(&world), host.settings.drain, limits);
    let mut builder = builder(&world, limits);
    builder
        .http2()
        .initial_stream_window_size(STREAM_WINDOW)
        .initial_connection_window_size(CONNECTION_WINDOW)
        .max_send_buf_size(STREAM_UNSENT_BYTES);

    let web = server.web_server(builder);
    Box::pin(async move {
        let serve_http = |socket: Socket, permit| {
            let world = Arc::clone(&world);
            let shutdown = Arc::clone(&server.shutdown);
            let requests = Arc::clone(&requests);
            let web = Arc::clone(&web);
            let open = server.open.clone();
            let cut = shutdown.cut.clone();
            async move {
                let until = Deadline::after(&*world, HANDSHAKE_WITHIN);
                let accepting =
                    Box::pin(within(&*world, until, handshake(socket, &*requests, permit)));
                let (stream, client) = match shutdown.drain.run_until_cancelled(accepting).await {
                    Some(Ok(Ok(accepted))) => accepted,
                    Some(Ok(Err(error))) => return log_failed_handshake(&error),
                    _ => return,
                };

                let client = Arc::new(client);
                let count = Arc::<RequestCount>::default();
                let counted = Arc::clone(&count);
                let answer = move |mut request: Request<Body>| {
                    if request.headers().has_rare(&UPGRADE) {
                        let held = Arc::new((counted.begin(), Arc::clone(&client), open.token()));
                        let connection = hyper::upgrade::on(&mut request);
                        request.extensions_mut().insert(Upgrading {
                            connection,
                            cut: cut.clone(),
                            held,
                        });
                    }
                    Arc::clone(&requests).answer(Arc::clone(&client), request)
                };
                Box::pin(web.serve(stream, count, Box::new(answer))).await;
            }
        };
        let serve = |socket: Socket, permit| match socket {
            Either::Left(tcp) if requests.is_raw() => {
                hand_over(&server, &requests, tcp, permit).map(Either::Left)
            }
            socket => Some(Either::Right(serve_http(socket, permit))),
        };
        let permits = Arc::clone(&server.permits);
        server.accept_or_hand_over(listener, stop, permits, "client connection", serve).await;
    })
}
