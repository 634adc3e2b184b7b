//! Listeners, the accept loop, and graceful shutdown of connections.
//!
//! hyper handles the protocols: HTTP/1.1 and HTTP/2 (without TLS) on one port, told apart by the first bytes. This
//! module adds a [`fast_path`] for plain requests, the connection limit, the [`timeouts`], and shutdown.
//!
//! Shutdown is graceful: no new connections are accepted; every open one finishes its requests and tells its client;
//! after [`crate::Settings::drain`] the remaining ones are closed. [`serve_http`] and [`serve_grpc`] return when that
//! is done, so that their caller knows when it may stop the services that requests need.
//!
//! The servers that most requests pass return boxed futures. The body of an `async fn` is compiled by the crate that polls it, and
//! the node's crate is optimised for size, which would then apply to hyper and to the whole path of a request.

mod authenticated;
mod browsers;
mod clients;
mod connection;
mod date;
mod direct;
mod early_response;
mod fast_path;
mod hosts;
mod peers;
mod proxy_protocol;
mod quota;
mod refused_head;
mod scrape;
mod streams;
mod timeouts;
mod unread_response;
mod web;

use crate::{
    Surface,
    host::Host,
    pipeline::{grpc::GrpcRouter, http::handle_from},
};
use connection::{Builder, Limits, builder, connection, serve_until_end};
use fast_path::Handler;
use hyper::{Request, body::Incoming};
use hyper_util::server::graceful::GracefulConnection;
use outrigger_command::supervise::is_short_of_open_files;
use outrigger_kernel::{BoxFuture, Deadline, World, within};
use socket2::{SockRef, TcpKeepalive};
use std::{
    fmt,
    future::Future,
    net::IpAddr,
    os::fd::AsFd,
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};
use tokio::{
    net::{TcpListener, TcpStream, UnixListener, UnixStream},
    sync::{OwnedSemaphorePermit, Semaphore},
};
use tokio_util::{either::Either, sync::CancellationToken, task::TaskTracker};
use web::WebServer;

pub use browsers::{BrowserRequests, serve_browsers};
pub use clients::{Client, ClientRequests, RawConnection, Upgrading, serve_clients};
pub use connection::{HOST_KEEP_ALIVE, HOST_PING, KeepAlive};
pub use direct::{DirectCallers, Tunnels, serve_direct, serve_direct_with};
pub use hosts::{
    REFUSAL_CONNECTION_MAX, REFUSAL_HEADER, SniResolver, SniTarget, StoreRequests, refuse_host,
    serve_hosts,
};
pub use peers::{Upgrade, Upgrades, serve_guest, serve_peers};
pub use scrape::serve_metrics;

/// How long to wait before accepting again when the machine is out of file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);
/// The least time between two warnings of that.
const ACCEPT_WARNING_INTERVAL: Duration = Duration::from_secs(10);

/// The idle time before TCP keep-alive probes begin.
const KEEP_ALIVE_AFTER: Duration = Duration::from_secs(60);

type Socket = Either<TcpStream, UnixStream>;

/// A bound listener. The node binds it, because it knows how to report a failure.
#[derive(Debug)]
pub enum Listener {
    /// A TCP port.
    Tcp(TcpListener),
    /// A Unix domain socket.
    Unix(UnixListener),
}

impl Listener {
    async fn accept(&self) -> std::io::Result<Socket> {
        let descriptor = match self {
            Self::Tcp(listener) => listener.as_fd(),
            Self::Unix(listener) => listener.as_fd(),
        };
        if is_short_of_open_files(descriptor) {
            let why = "nearly all files that this process may open are in use; raise `ulimit -n`";
            return Err(std::io::Error::other(why));
        }

        match self {
            Self::Tcp(listener) => {
                let (stream, _) = listener.accept().await?;
                // A connection has the options of its listener, unless it was waiting before those were set.
                if !stream.nodelay().unwrap_or(false) {
                    set_options(&SockRef::from(&stream));
                    set_options(&SockRef::from(listener));
                }
                Ok(Either::Left(stream))
            }
            Self::Unix(listener) => Ok(Either::Right(listener.accept().await?.0)),
        }
    }
}

/// Sets the options of every client's connection. That fails if the client has reset it already; the first read then ends it.
fn set_options(socket: &SockRef<'_>) {
    // Keep-alive detects a client whose machine or network has vanished.
    let keepalive =
        TcpKeepalive::new().with_time(KEEP_ALIVE_AFTER).with_interval(KEEP_ALIVE_AFTER / 4);
    drop(socket.set_tcp_keepalive(&keepalive));

    // No Nagle's algorithm: small responses are sent at once. This comes last, since it shows that a socket has all options.
    drop(socket.set_tcp_nodelay(true));
}

/// The address of the other end; `None` on a Unix socket.
fn client(socket: &Socket) -> Option<IpAddr> {
    match socket {
        Either::Left(stream) => stream.peer_addr().ok().map(|address| address.ip()),
        Either::Right(_) => None,
    }
}

/// Serves the HTTP API of `host` until `stop`, then drains.
pub fn serve_http(
    host: Arc<Host>,
    surface: Surface,
    listener: Listener,
    stop: CancellationToken,
) -> BoxFuture<'static, ()> {
    let limits = Limits::of(&host);
    let server = Server::new(Arc::clone(&host.world), host.settings.drain, limits);
    let builder = builder(&host.world, limits);
    let handler_for = move |socket: &Socket| -> Box<Handler> {
        let host = Arc::clone(&host);
        let client = client(socket);
        Box::new(move |request| handle_from(client, Arc::clone(&host), surface, request))
    };
    Box::pin(server.serve_web(builder, listener, stop, "http connection", handler_for))
}

/// Serves the gRPC API of `host`, and the proxy to other apps, until `stop`, then drains.
pub fn serve_grpc(
    host: Arc<Host>,
    listener: Listener,
    stop: CancellationToken,
) -> BoxFuture<'static, ()> {
    let limits = Limits::of(&host);
    let builder = builder(&host.world, limits).http2_only();
    let world = Arc::clone(&host.world);
    let server = Server::new(Arc::clone(&world), host.settings.drain, limits);
    let router = GrpcRouter::new(host, stop.clone());
    let connect = move |socket| {
        let open = Arc::new(());
        let router = router.for_connection(&open);
        let answer = move |request: Request<Incoming>| {
            // The connection keeps it, and its calls do not.
            let _open = &open;
            let method = router.method(request.uri().path());
            if method.is_some_and(|(_, rpc)| rpc.is_light) {
                streams::mark_light();
            }
            Arc::clone(&router).answer(method, request)
        };
        connection(&builder, &world, socket, answer)
    };
    Box::pin(server.serve(listener, stop, "grpc connection", connect))
}

/// The connections of one listener.
struct Server {
    world: Arc<dyn World>,
    drain: Duration,
    head_bytes_max: usize,
    permits: Arc<Semaphore>,
    open: TaskTracker,
    shutdown: Arc<ShutdownSignal>,
}

/// The signals that shut connections down.
#[derive(Default)]
struct ShutdownSignal {
    /// Whether shutdown has begun. Every poll of every connection reads this; the tokens have a lock and are too slow
    /// for that.
    begun: AtomicBool,
    /// Cancelled to start a graceful shutdown.
    drain: CancellationToken,
    /// Cancelled when the drain time is over, to close the remaining connections.
    cut: CancellationToken,
}

impl ShutdownSignal {
    fn has_begun(&self) -> bool {
        self.begun.load(Ordering::Acquire)
    }
}

impl Server {
    fn new(world: Arc<dyn World>, drain: Duration, limits: Limits) -> Self {
        let permits = limits.connections.clamp(1, Semaphore::MAX_PERMITS);
        let permits = Arc::new(Semaphore::new(permits));
        Self {
            world,
            drain,
            head_bytes_max: limits.http1_head_bytes(),
            permits,
            open: TaskTracker::new(),
            shutdown: Arc::default(),
        }
    }

    fn web_server(&self, builder: Builder) -> Arc<WebServer> {
        let world = Arc::clone(&self.world);
        Arc::new(WebServer {
            builder,
            head_bytes_max: self.head_bytes_max,
            world,
            shutdown: Arc::clone(&self.shutdown),
        })
    }

    /// Serves HTTP/1.1 and HTTP/2 without TLS until `stop`, then drains.
    async fn serve_web(
        self,
        builder: Builder,
        listener: Listener,
        stop: CancellationToken,
        name: &'static str,
        handler_for: impl Fn(&Socket) -> Box<Handler>,
    ) {
        let web = self.web_server(builder);
        let serve = |socket, permit| {
            let handler = handler_for(&socket);
            let web = Arc::clone(&web);
            async move {
                let _permit = permit;
                web.serve(socket, Arc::default(), handler).await;
            }
        };
        self.accept(listener, stop, Arc::clone(&self.permits), name, serve).await;
    }

    /// Serves the connection that `connect` makes of each socket until `stop`, then drains.
    async fn serve<C: GracefulConnection<Error: fmt::Display> + Send + 'static>(
        self,
        listener: Listener,
        stop: CancellationToken,
        name: &'static str,
        connect: impl Fn(Socket) -> C,
    ) {
        let permits = Arc::clone(&self.permits);
        let serve = |socket, permit| {
            let connection = Box::pin(connect(socket));
            let shutdown = Arc::clone(&self.shutdown);
            let world = Arc::clone(&self.world);
            async move {
                let _permit = permit;
                serve_until_end(connection, &*world, &shutdown).await;
            }
        };
        self.accept(listener, stop, permits, name, serve).await;
    }

    /// Accepts connections until `stop`, each in a task of its own; then drains. Past the number of `permits`, clients wait in
    /// the listener's queue.
    async fn accept<F: Future<Output = ()> + Send + 'static>(
        &self,
        listener: Listener,
        stop: CancellationToken,
        permits: Arc<Semaphore>,
        name: &'static str,
        serve: impl Fn(Socket, Option<OwnedSemaphorePermit>) -> F,
    ) {
        let serve = move |socket, permit| Some(serve(socket, permit));
        self.accept_or_hand_over(listener, stop, permits, name, serve).await;
    }

    /// As [`Self::accept`], but `serve` returns `None` for a connection that needs no task of this server.
    async fn accept_or_hand_over<F: Future<Output = ()> + Send + 'static>(
        &self,
        listener: Listener,
        stop: CancellationToken,
        permits: Arc<Semaphore>,
        name: &'static str,
        serve: impl Fn(Socket, Option<OwnedSemaphorePermit>) -> Option<F>,
    ) {
        let next = async || {
            // The semaphore is never closed.
            let permit = Arc::clone(&permits).acquire_owned().await.ok();
            Ok::<_, std::io::Error>((listener.accept().await?, permit))
        };
        let mut stopped = pin!(stop.cancelled());
        let mut next_warning = self.world.mono();
        loop {
            let next = tokio::select! {
                biased;
                () = &mut stopped => break,
                next = next() => next,
            };
            match next {
                Ok((socket, permit)) => {
                    if let Some(serving) = serve(socket, permit) {
                        drop(self.world.spawn(name, Box::pin(self.open.track_future(serving))));
                    }
                }
                Err(error) => {
                    if self.world.mono() >= next_warning {
                        next_warning = self.world.mono().plus(ACCEPT_WARNING_INTERVAL);
                        tracing::warn!(%error, "could not accept a connection");
                    }
                    self.world.sleep(ACCEPT_PAUSE).await;
                }
            }
        }
        drop(listener);
        self.drain().await;
    }

    /// Shuts every connection down gracefully, and closes those that remain after the drain time.
    async fn drain(&self) {
        self.shutdown.begun.store(true, Ordering::Release);
        self.shutdown.drain.cancel();
        self.open.close();
        let deadline = Deadline::after(&*self.world, self.drain);
        if within(&*self.world, deadline, self.open.wait()).await.is_err() {
            tracing::warn!("connections did not end within {:?} and are cut", self.drain);
        }
        self.shutdown.cut.cancel();
    }
}

#[cfg(test)]
mod tests {
    use super::{KEEP_ALIVE_AFTER, Listener};
    use socket2::SockRef;
    use tokio::net::{TcpListener, TcpStream};
    use tokio_util::either::Either;

    #[tokio::test]
    async fn connections_have_their_options_however_early_they_come() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let listener = Listener::Tcp(listener);

        // The first two wait before any is accepted, and the third inherits its options.
        let mut clients = vec![TcpStream::connect(address).await.unwrap()];
        for _ in 0..3 {
            clients.push(TcpStream::connect(address).await.unwrap());
            let Either::Left(stream) = listener.accept().await.unwrap() else { unreachable!() };
            let socket = SockRef::from(&stream);
            assert!(socket.tcp_nodelay().unwrap());
            assert!(socket.keepalive().unwrap());
            assert_eq!(socket.tcp_keepalive_time().unwrap(), KEEP_ALIVE_AFTER);
            assert_eq!(socket.tcp_keepalive_interval().unwrap(), KEEP_ALIVE_AFTER / 4);
        }
    }
}
