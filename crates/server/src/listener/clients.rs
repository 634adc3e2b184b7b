//! The listener of a gateway: clients that nobody vouches for, perhaps over TLS, whose connections may be upgraded.

use super::{
    Listener, Server, ShutdownSignal, builder, client,
    connection::{Limits, service},
    early_response::announcing_close,
    hosts::HANDSHAKE_WITHIN,
    serve_until_end,
    timeouts::{InFlight, RequestCount, TimeoutStream},
};
use crate::Host;
use http::{Request, Response, header::UPGRADE};
use hyper::{body::Incoming, upgrade::OnUpgrade};
use hyper_util::{rt::TokioIo, server::graceful::GracefulConnection};
use outrigger_calls::{Body, body};
use outrigger_kernel::{BoxFuture, Deadline, World, within};
use rustls::ServerConfig;
use std::{
    fmt::Display,
    net::{IpAddr, Ipv4Addr},
    sync::Arc,
    time::Duration,
};
use tokio::sync::{OwnedSemaphorePermit, oneshot};
use tokio_rustls::TlsAcceptor;
use tokio_util::{either::Either, sync::CancellationToken, task::task_tracker::TaskTrackerToken};

/// The streams of one HTTP/2 connection, and how long the client may leave a response unread.
const STREAMS: (u32, Duration) = (256, Duration::from_secs(60));
/// What a client may send over HTTP/2 before it is read: on one stream, and on a connection.
const WINDOWS: (u32, u32) = (256 << 10, 1 << 20);

/// The other end of a connection.
#[derive(Debug)]
pub struct Client {
    /// Its address.
    pub address: IpAddr,
    /// With TLS, the name that it has asked for, which may be empty.
    pub tls_name: Option<String>,
    _permit: Option<OwnedSemaphorePermit>,
}

/// Answers the requests at one port.
pub trait ClientRequests: Send + Sync + 'static {
    /// The configuration for a new connection, if the port has TLS.
    fn tls(&self) -> Option<Arc<ServerConfig>>;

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

/// Boxed, since the compiler cannot tell that a future which holds the library's connection may be sent.
fn serving(
    connection: impl GracefulConnection<Error: Display> + Send + 'static,
    world: Arc<dyn World>,
    shutdown: Arc<ShutdownSignal>,
) -> BoxFuture<'static, ()> {
    Box::pin(async move { serve_until_end(connection, &*world, &shutdown).await })
}

/// Serves `requests` within the limits of `host` until `stop`, then drains.
pub fn serve_clients(
    host: &Host,
    requests: Arc<dyn ClientRequests>,
    listener: Listener,
    stop: CancellationToken,
) -> BoxFuture<'static, ()> {
    let (world, limits) = (
        Arc::clone(&host.world),
        Limits { streams: STREAMS.0, unread: STREAMS.1, ..Limits::of(host) },
    );
    let (server, mut builder) =
        (Server::new(Arc::clone(&world), host.settings.drain, limits), builder(&world, limits));
    builder.http2().initial_stream_window_size(WINDOWS.0).initial_connection_window_size(WINDOWS.1);
    Box::pin(async move {
        let serve = |socket, permit| {
            let (world, shutdown, requests, builder) = (
                Arc::clone(&world),
                Arc::clone(&server.shutdown),
                Arc::clone(&requests),
                builder.clone(),
            );
            let (open, cut) = (server.open.clone(), shutdown.cut.clone());
            async move {
                let address =
                    client(&socket).map_or(Ipv4Addr::LOCALHOST.into(), |it| it.to_canonical());
                let (stream, tls_name) = match requests.tls() {
                    None => (Either::Left(socket), None),
                    Some(tls) => {
                        let until = Deadline::after(&*world, HANDSHAKE_WITHIN);
                        let accepting =
                            within(&*world, until, TlsAcceptor::from(tls).accept(socket));
                        let Some(Ok(Ok(stream))) =
                            shutdown.drain.run_until_cancelled(Box::pin(accepting)).await
                        else {
                            return;
                        };
                        let name = stream.get_ref().1.server_name().unwrap_or_default().to_owned();
                        (Either::Right(Box::new(stream)), Some(name))
                    }
                };
                let (client, count) = (
                    Arc::new(Client { address, tls_name, _permit: permit }),
                    Arc::<RequestCount>::default(),
                );
                let (stream, counted) = (
                    TimeoutStream::new(stream, Arc::clone(&count), Arc::clone(&world)),
                    Arc::clone(&count),
                );
                let answer = move |mut request: Request<Incoming>| {
                    if request.headers().contains_key(UPGRADE) {
                        let held = Arc::new((counted.begin(), Arc::clone(&client), open.token()));
                        let connection = hyper::upgrade::on(&mut request);
                        request.extensions_mut().insert(Upgrading {
                            connection,
                            cut: cut.clone(),
                            held,
                        });
                    }
                    let requests = Arc::clone(&requests);
                    let client = Arc::clone(&client);
                    announcing_close(request, move |request| requests.answer(client, request))
                };
                let served = {
                    let made = builder.serve_connection_with_upgrades(
                        TokioIo::new(stream),
                        service(count, answer),
                    );
                    serving(made.into_owned(), world, shutdown)
                };
                served.await;
            }
        };
        server
            .accept(listener, stop, Arc::clone(&server.permits), "client connection", serve)
            .await;
    })
}
