//! The Unix socket server for other processes of this machine and user: calls to the apps of this process, and protocol
//! upgrades.
//!
//! A call that arrives here has already passed the API in the caller's process: its policy, its headers, its trace.
//! None of that is repeated; the call goes on to the app, under the app's own rules ([`Relay`]).

use super::{
    Listener, Server, Socket, builder,
    connection::{Limits, connection},
    early_response::announcing_close,
    fast_path::Handler,
    timeouts::TimeoutStream,
};
use crate::names;
use http::{HeaderValue, Request, Response, StatusCode, header};
use hyper::{body::Incoming, upgrade::Upgraded};
use hyper_util::{rt::TokioIo, server::conn::auto::upgrade::downcast};
use outrigger_calls::{Body, ProvenNamespace, Relay, app_namespace, body, header_value};
use outrigger_kernel::{BoxFuture, World};
use std::{sync::Arc, time::Duration};
use tokio::net::UnixStream;
use tokio_util::{either::Either, sync::CancellationToken};

/// The limits for peer processes: higher than for an app, since a process calls for all of its apps.
pub(super) const LIMITS: Limits = Limits {
    header_bytes: 1024 * 1024,
    streams: 4096,
    connections: 8192,
    unread: Duration::from_secs(60 * 60),
    keep_alive: super::connection::KEEP_ALIVE,
};

/// Serves a connection after its upgrade.
pub type Upgrade = Box<dyn FnOnce(UnixStream) -> BoxFuture<'static, ()> + Send>;

/// Returns the handler for an upgrade to the named protocol, or the status with which to refuse it.
pub type Upgrades = Arc<dyn Fn(&str) -> Result<Upgrade, StatusCode> + Send + Sync>;

/// Serves calls of other processes to the apps of this one, and `upgrades`, until `stop`, then drains for at most `drain`.
/// Upgraded connections are not drained: their handlers decide when they end.
pub fn serve_peers(
    relay: Arc<Relay>,
    upgrades: Upgrades,
    world: Arc<dyn World>,
    listener: Listener,
    stop: CancellationToken,
    drain: Duration,
) -> BoxFuture<'static, ()> {
    let builder = builder(&world, LIMITS);
    let server = Server::new(Arc::clone(&world), drain, LIMITS);
    let handler_for = move |_: &Socket| -> Box<Handler> {
        let relayed = relaying(Arc::clone(&relay));
        let upgrades = Arc::clone(&upgrades);
        let world = Arc::clone(&world);
        Box::new(move |request| {
            if Relay::is_peer_request(request.headers()) {
                return relayed(request);
            }
            Box::pin(std::future::ready(upgrade(&upgrades, &*world, request)))
        })
    };
    Box::pin(server.serve_web(builder, listener, stop, "peer connection", handler_for))
}

/// Serves the calls that the store relays from a host that is bound to `namespace`. That host gets no upgrades.
pub fn serve_guest(
    relay: Arc<Relay>,
    namespace: &str,
    world: &Arc<dyn World>,
    stream: UnixStream,
) -> BoxFuture<'static, ()> {
    let proven = ProvenNamespace(namespace.into());
    let handler = relaying(relay);
    let answer = move |mut request: Request<Incoming>| {
        prove_namespace(&mut request, &proven);
        announcing_close(request, &handler)
    };
    let socket: Socket = Either::Right(stream);
    let served = connection(&builder(world, LIMITS), world, socket, answer);
    Box::pin(async { drop(served.await) })
}

fn relaying(relay: Arc<Relay>) -> Box<Handler> {
    Box::new(move |request| {
        let relay = Arc::clone(&relay);
        Box::pin(async move { relay.answer(request).await })
    })
}

/// Attaches what the certificate of the sender proves, and lets the app see no other namespace of the caller.
pub(super) fn prove_namespace(request: &mut Request<Incoming>, proven: &ProvenNamespace) {
    let headers = request.headers_mut();
    let names_caller = headers.remove(names::CALLER_NAMESPACE).is_some()
        || headers.contains_key(names::CALLER_APP_ID);
    if names_caller && let Ok(namespace) = header_value(app_namespace(&proven.0)) {
        headers.insert(names::CALLER_NAMESPACE, namespace);
    }
    request.extensions_mut().insert(proven.clone());
}

/// Handles a request that is not a call: a protocol upgrade, or else an error.
fn upgrade(upgrades: &Upgrades, world: &dyn World, mut request: Request<Body>) -> Response<Body> {
    let protocol = request.headers().get(header::UPGRADE).cloned();
    let protocol_name = protocol.as_ref().and_then(|protocol| protocol.to_str().ok());
    let serve = match protocol_name
        .map_or(Err(StatusCode::NOT_FOUND), |protocol| upgrades(protocol))
    {
        Ok(serve) => serve,
        Err(status) => {
            // A hint for a person who tries this socket with curl.
            let hint = "This socket is for processes of Outrigger. The API is served at the ports that `outrigger list` shows.\n";
            let mut answer = Response::new(body::full(hint));
            *answer.status_mut() = status;
            return answer;
        }
    };

    let upgraded = hyper::upgrade::on(&mut request);
    let serving = async move {
        if let Some(stream) = upgraded.await.ok().and_then(socket) {
            serve(stream).await;
        }
    };
    drop(world.spawn("upgraded peer connection", Box::pin(serving)));

    let mut answer = Response::new(body::empty());
    *answer.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
    answer.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("upgrade"));
    answer.headers_mut().extend(protocol.map(|protocol| (header::UPGRADE, protocol)));
    answer
}

/// The bare socket, without the HTTP timeouts; `None` if the client sent data before the upgrade response.
fn socket(upgraded: Upgraded) -> Option<UnixStream> {
    let parts = downcast::<TokioIo<TimeoutStream<Socket>>>(upgraded).ok()?;
    match parts.io.into_inner().into_inner() {
        Either::Right(stream) if parts.read_buf.is_empty() => Some(stream),
        _ => None,
    }
}
