//! An HTTP server, with or without TLS, and its limits.

use crate::certificate::Credentials;
use bytes::Bytes;
use http::{HeaderValue, Request, Response, StatusCode, header::CONTENT_TYPE};
use http_body_util::{BodyExt, Full, combinators::UnsyncBoxBody};
use hyper::{body::Incoming, service::service_fn};
use hyper_util::{
    rt::{TokioExecutor, TokioIo, TokioTimer},
    server::conn::auto::Builder,
};
use outrigger_kernel::{BoxFuture, Deadline, World, within};
use serde_json::Value;
use std::{
    convert::Infallible,
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    pin::pin,
    sync::Arc,
    time::Duration,
};
use tokio::{
    net::{TcpListener, TcpStream},
    sync::{Semaphore, watch},
};
use tokio_rustls::TlsAcceptor;
use tokio_util::{either::Either, sync::CancellationToken, task::TaskTracker};

/// Each sidecar keeps a connection open. Further connections wait.
const CONNECTIONS_MAX: usize = 32_768;
const STREAMS_MAX: u32 = 128;
const HEADER_BYTES_MAX: usize = 64 << 10;
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// Longer than the 90 seconds for which the API server reuses an idle connection, so that no review meets a closing one.
const IDLE_TIMEOUT: Duration = Duration::from_secs(120);
const PING_INTERVAL: Duration = Duration::from_secs(20);
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

pub(crate) type Body = UnsyncBoxBody<Bytes, Infallible>;

pub(crate) trait Handler: Send + Sync {
    fn handle(&self, peer: IpAddr, request: Request<Incoming>) -> BoxFuture<'_, Response<Body>>;
}

#[derive(Clone)]
pub(crate) struct Server {
    pub(crate) world: Arc<dyn World>,
    pub(crate) handler: Arc<dyn Handler>,
    pub(crate) credentials: Option<watch::Receiver<Credentials>>,
    /// Closes the port, and each connection once its requests are done.
    pub(crate) stopping: CancellationToken,
    pub(crate) connections: TaskTracker,
}

/// Listens on all addresses of both families, or of IPv4 where there is no IPv6.
pub(crate) async fn listen(port: u16) -> io::Result<TcpListener> {
    let addresses: [SocketAddr; 2] =
        [(Ipv6Addr::UNSPECIFIED, port).into(), (Ipv4Addr::UNSPECIFIED, port).into()];
    TcpListener::bind(&addresses[..]).await
}

impl Server {
    pub(crate) fn start(self, listener: TcpListener) {
        let world = Arc::clone(&self.world);
        let task = async move {
            self.stopping.run_until_cancelled(self.accept(listener)).await;
        };
        drop(world.spawn("controller-port", Box::pin(task)));
    }

    async fn accept(&self, listener: TcpListener) {
        let slots = Arc::new(Semaphore::new(CONNECTIONS_MAX));
        while let Ok(slot) = Arc::clone(&slots).acquire_owned().await {
            let (stream, peer) = match listener.accept().await {
                Ok(accepted) => accepted,
                Err(error) => {
                    tracing::warn!("cannot accept a connection: {error}");
                    self.world.sleep(ACCEPT_PAUSE).await;
                    continue;
                }
            };

            let server = self.clone();
            let task = self.connections.track_future(async move {
                if let Err(error) = server.serve(stream, peer.ip()).await {
                    tracing::debug!("the connection from {peer} failed: {error}");
                }
                drop(slot);
            });
            drop(self.world.spawn("controller-connection", Box::pin(task)));
        }
    }

    async fn serve(&self, stream: TcpStream, peer: IpAddr) -> io::Result<()> {
        stream.set_nodelay(true)?;
        let mut is_http2 = false;
        let stream = match &self.credentials {
            Some(credentials) => {
                let acceptor = TlsAcceptor::from(Arc::clone(&credentials.borrow().tls));
                let deadline = Deadline::after(&*self.world, HANDSHAKE_TIMEOUT);
                // Boxed, or its size would stay with the task for as long as the connection lasts.
                let stream = Box::pin(within(&*self.world, deadline, acceptor.accept(stream)))
                    .await
                    .map_err(io::Error::other)??;
                is_http2 = stream.get_ref().1.alpn_protocol() == Some(b"h2");
                Either::Left(Box::new(stream))
            }
            None => Either::Right(stream),
        };

        let handler = Arc::clone(&self.handler);
        let service =
            service_fn(move |request| -> BoxFuture<'static, Result<Response<Body>, Infallible>> {
                let handler = Arc::clone(&handler);
                Box::pin(async move { Ok(handler.handle(peer, request).await) })
            });
        let builder = builder(is_http2);
        let mut connection = pin!(builder.serve_connection(TokioIo::new(stream), service));
        tokio::select! {
            outcome = connection.as_mut() => return outcome.map_err(io::Error::other),
            () = self.stopping.cancelled() => {}
        }
        connection.as_mut().graceful_shutdown();
        connection.await.map_err(io::Error::other)
    }
}

/// The protocol is not detected from the first bytes, because the wait for those would have no timeout.
fn builder(is_http2: bool) -> Builder<TokioExecutor> {
    let mut builder = Builder::new(TokioExecutor::new());
    builder
        .http1()
        .timer(TokioTimer::new())
        .header_read_timeout(IDLE_TIMEOUT)
        .max_buf_size(HEADER_BYTES_MAX);
    builder
        .http2()
        .timer(TokioTimer::new())
        .keep_alive_interval(PING_INTERVAL)
        .max_concurrent_streams(STREAMS_MAX);
    if is_http2 { builder.http2_only() } else { builder.http1_only() }
}

pub(crate) fn json(status: StatusCode, body: &Value) -> Response<Body> {
    response(status, "application/json", body.to_string())
}

pub(crate) fn text(status: StatusCode, body: impl Into<String>) -> Response<Body> {
    response(status, "text/plain; charset=utf-8", body.into())
}

fn response(status: StatusCode, media_type: &'static str, body: String) -> Response<Body> {
    let mut response = Response::new(Full::new(Bytes::from(body)).boxed_unsync());
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(media_type));
    response
}
