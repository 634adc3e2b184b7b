//! The mutual TLS listener for direct calls of the runtimes that share the store.
//!
//! They are trusted like processes of this machine ([`super::peers`]), since they could reach the same apps through the store's
//! host. One that is bound to a namespace can only call as that namespace.

use super::{
    Listener, Server, builder, connection,
    connection::{HOST_KEEP_ALIVE, Limits},
    hosts::{HANDSHAKE_WITHIN, HANDSHAKES_MAX},
    peers::{LIMITS, prove_namespace},
    serve_until_end,
};
use http::{Request, Response, StatusCode};
use hyper::body::Incoming;
use outrigger_calls::{Body, DirectRoute, ProvenNamespace, Relay, body};
use outrigger_identity::{HostCredential, Revocations, Workload};
use outrigger_kernel::{BoxFuture, Deadline, World, within};
use rustls::{ServerConfig, pki_types::CertificateDer};
use std::{sync::Arc, time::Duration};
use tokio::sync::Semaphore;
use tokio_rustls::TlsAcceptor;
use tokio_util::sync::CancellationToken;

/// What a request body holds while its app does not read it. Hosts that share a store are close, so this does not slow them down.
const STREAM_WINDOW: u32 = 256 << 10;

/// How long connections may take to close. The calls of a runtime that stops have ended before.
const DRAIN: Duration = Duration::from_secs(1);

/// Who may call directly.
#[derive(Clone, Debug)]
pub struct DirectCallers {
    /// The TLS configuration, which requires a client certificate.
    pub tls: Arc<ServerConfig>,
    /// Whether a chain that the configuration has accepted is that of a runtime that shares the store.
    pub admits: fn(&[CertificateDer<'static>]) -> bool,
    /// The certificate in that configuration, if an authority has issued it.
    pub workload: Option<Arc<Workload>>,
}

/// Answers the requests for [tunnels](DirectRoute::tunnel). That of a bound host has a [`ProvenNamespace`] among its extensions.
pub type Tunnels = Arc<dyn Fn(Request<Body>) -> Response<Body> + Send + Sync>;

/// Serves `callers` as the process `name` until `stop`. The connections of a host that `revocations` refuses are cut.
pub fn serve_direct(
    relay: Arc<Relay>,
    callers: (DirectCallers, Arc<Revocations>, &str),
    world: Arc<dyn World>,
    listener: Listener,
    stop: CancellationToken,
) -> BoxFuture<'static, ()> {
    let tunnels: Tunnels = Arc::new(|_| empty(StatusCode::NOT_FOUND));
    serve_direct_with(relay, tunnels, callers, world, listener, stop)
}

/// Like [`serve_direct`], and also serves `tunnels`.
pub fn serve_direct_with(
    relay: Arc<Relay>,
    tunnels: Tunnels,
    (callers, revocations, name): (DirectCallers, Arc<Revocations>, &str),
    world: Arc<dyn World>,
    listener: Listener,
    stop: CancellationToken,
) -> BoxFuture<'static, ()> {
    let probe: Arc<str> = format!("{}{name}", DirectRoute::PROBE_PATH).into();
    let answer = move |request| {
        answer(Arc::clone(&relay), Arc::clone(&tunnels), Arc::clone(&probe), request)
    };
    Box::pin(async move {
        let server = Server::new(Arc::clone(&world), DRAIN, LIMITS);
        let serve = |socket, handshake| {
            let world = Arc::clone(&world);
            let shutdown = Arc::clone(&server.shutdown);
            let DirectCallers { tls, admits, workload } = callers.clone();
            let answer = answer.clone();
            let revocations = Arc::clone(&revocations);
            async move {
                let until = Deadline::after(&*world, HANDSHAKE_WITHIN);
                let accepting = within(&*world, until, TlsAcceptor::from(tls).accept(socket));
                let accepted = shutdown.drain.run_until_cancelled(Box::pin(accepting)).await;
                drop(handshake);

                let Some(Ok(Ok(stream))) = accepted else { return };
                if let Some(chain) =
                    stream.get_ref().1.peer_certificates().filter(|chain| admits(chain))
                {
                    let refused = revocations.refused(chain, workload.as_ref());
                    let host = chain.first().and_then(|leaf| HostCredential::of(leaf));
                    let proven =
                        host.and_then(|host| Some(ProvenNamespace(host.namespace()?.into())));
                    let answer = move |mut request| {
                        if let Some(proven) = &proven {
                            prove_namespace(&mut request, proven);
                        }
                        answer(request)
                    };

                    let mut builder =
                        builder(&world, Limits { keep_alive: HOST_KEEP_ALIVE, ..LIMITS })
                            .http2_only();
                    builder.http2().initial_stream_window_size(STREAM_WINDOW);

                    let made = connection(&builder, &world, stream, answer);
                    tokio::select! {
                        biased;
                        why = refused => tracing::debug!("a direct connection is closed: {why}"),
                        () = serve_until_end(Box::pin(made), &*world, &shutdown) => {}
                    }
                }
            }
        };
        let handshakes = Arc::new(Semaphore::new(HANDSHAKES_MAX));
        server.accept(listener, stop, handshakes, "direct connection", serve).await;
    })
}

async fn answer(
    relay: Arc<Relay>,
    tunnels: Tunnels,
    probe: Arc<str>,
    request: Request<Incoming>,
) -> Response<Body> {
    if Relay::is_peer_request(request.headers()) {
        return relay.answer(request.map(body::streamed)).await;
    }
    if request.uri().path().starts_with(DirectRoute::TUNNEL_PATH) {
        return tunnels(request.map(body::streamed));
    }
    let is_own = request.uri().path() == &*probe;
    empty(if is_own { StatusCode::NO_CONTENT } else { StatusCode::NOT_FOUND })
}

fn empty(status: StatusCode) -> Response<Body> {
    let mut response = Response::new(body::empty());
    *response.status_mut() = status;
    response
}
