//! A listener for browsers, with or without TLS, whose requests a block answers itself.

use super::{
    Listener, Server, builder,
    connection::{Limits, connection},
    early_response::announcing_close,
    hosts::HANDSHAKE_WITHIN,
    serve_until_end,
};
use http::{Request, Response};
use hyper::body::Incoming;
use outrigger_calls::Body;
use outrigger_kernel::{BoxFuture, Deadline, World, within};
use rustls::ServerConfig;
use std::{sync::Arc, time::Duration};
use tokio_rustls::TlsAcceptor;
use tokio_util::{either::Either, sync::CancellationToken};

const LIMITS: Limits = Limits {
    // A browser sends the cookies of every app on the same host.
    header_bytes: 64 * 1024,
    streams: 64,
    connections: 512,
    unread: Duration::from_secs(60),
    keep_alive: super::connection::KEEP_ALIVE,
};

/// Answers a request.
pub type BrowserRequests =
    Arc<dyn Fn(Request<Body>) -> BoxFuture<'static, Response<Body>> + Send + Sync>;

/// Serves `listener` until `stop`.
pub fn serve_browsers(
    answer: BrowserRequests,
    tls: Option<Arc<ServerConfig>>,
    world: Arc<dyn World>,
    listener: Listener,
    stop: CancellationToken,
) -> BoxFuture<'static, ()> {
    let answer = move |request: Request<Incoming>| announcing_close(request, &*answer);
    Box::pin(async move {
        let server = Server::new(Arc::clone(&world), Duration::from_secs(1), LIMITS);
        let serve = |socket, permit| {
            let world = Arc::clone(&world);
            let shutdown = Arc::clone(&server.shutdown);
            let tls = tls.clone();
            let answer = answer.clone();
            async move {
                let _permit = permit;
                let stream = match tls {
                    None => Either::Left(socket),
                    Some(tls) => {
                        let until = Deadline::after(&*world, HANDSHAKE_WITHIN);
                        let accepting =
                            within(&*world, until, TlsAcceptor::from(tls).accept(socket));
                        let accepted =
                            shutdown.drain.run_until_cancelled(Box::pin(accepting)).await;
                        let Some(Ok(Ok(stream))) = accepted else { return };
                        Either::Right(stream)
                    }
                };
                let made = connection(&builder(&world, LIMITS), &world, stream, answer);
                serve_until_end(Box::pin(made), &*world, &shutdown).await;
            }
        };
        server
            .accept(listener, stop, Arc::clone(&server.permits), "browser connection", serve)
            .await;
    })
}
