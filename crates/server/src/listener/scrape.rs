//! The metrics port: serves `/metrics` to Prometheus.

use super::{
    Listener, Server, builder,
    connection::{Limits, connection},
};
use crate::metrics::{Metrics, TEXT_TYPE};
use http::{HeaderValue, Method, Request, Response, StatusCode, header};
use hyper::body::Incoming;
use outrigger_calls::{Body, body};
use outrigger_kernel::World;
use std::{future::ready, sync::Arc, time::Duration};
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

const LIMITS: Limits = Limits {
    header_bytes: 64 * 1024,
    streams: 64,
    // Collectors keep their connections open, and other clients open some that they never use.
    connections: 1_024,
    unread: Duration::from_secs(60),
};

/// Serves `/metrics` (and `/`) until `stop`.
pub async fn serve_metrics(
    metrics: Arc<Metrics>,
    world: Arc<dyn World>,
    listener: TcpListener,
    stop: CancellationToken,
) {
    let builder = builder(&world, LIMITS);
    let answer = move |request: Request<Incoming>| ready(answer(&metrics, &request));
    let server = Server::new(Arc::clone(&world), Duration::from_secs(1), LIMITS);
    let connect = |socket| connection(&builder, &world, socket, answer.clone());
    server.serve(Listener::Tcp(listener), stop, "metrics connection", connect).await;
}

fn answer(metrics: &Metrics, request: &Request<Incoming>) -> Response<Body> {
    let known = matches!(request.uri().path(), "/" | "/metrics");
    if !known || !matches!(*request.method(), Method::GET | Method::HEAD) {
        let mut answer = Response::new(body::empty());
        *answer.status_mut() = StatusCode::NOT_FOUND;
        return answer;
    }
    let mut answer = Response::new(body::full(metrics.text()));
    answer.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(TEXT_TYPE));
    answer
}
