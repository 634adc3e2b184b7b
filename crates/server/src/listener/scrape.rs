//! The metrics port: serves `/metrics` to Prometheus, and `/scale/{app}` to autoscalers.

use super::{
    Listener, Server, builder,
    connection::{Limits, connection},
};
use crate::{
    backlog,
    host::Host,
    metrics::{TEXT_TYPE, write_samples},
    names,
    roles::diagnostics::Apps,
};
use futures_util::future::join_all;
use http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode, header};
use hyper::body::Incoming;
use outrigger_calls::{Body, body};
use outrigger_kernel::{AppName, BoxFuture, DEFAULT_NAMESPACE, Deadline, StorageName, within};
use percent_encoding::percent_decode_str;
use std::{sync::Arc, time::Duration};
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

const LIMITS: Limits = Limits {
    header_bytes: 64 * 1024,
    streams: 64,
    // Collectors keep their connections open, and other clients open some that they never use.
    connections: 1_024,
    unread: Duration::from_secs(60),
    keep_alive: super::connection::KEEP_ALIVE,
};

/// How long a scrape waits for gauges that are read from the store. It goes on without them.
const GAUGES_TIMEOUT: Duration = Duration::from_millis(3_500);

/// Serves the metrics of the process of `host` until `stop`.
pub fn serve_metrics(
    host: Arc<Host>,
    listener: TcpListener,
    stop: CancellationToken,
) -> BoxFuture<'static, ()> {
    let world = Arc::clone(&host.world);
    let builder = builder(&world, LIMITS);
    let answer = move |request: Request<Incoming>| Box::pin(answer(Arc::clone(&host), request));
    let server = Server::new(Arc::clone(&world), Duration::from_secs(1), LIMITS);
    let connect = move |socket| connection(&builder, &world, socket, answer.clone());
    Box::pin(server.serve(Listener::Tcp(listener), stop, "metrics connection", connect))
}

async fn answer(host: Arc<Host>, request: Request<Incoming>) -> Response<Body> {
    let path = request.uri().path();
    let is_read = matches!(*request.method(), Method::GET | Method::HEAD);
    let name = path.strip_prefix("/scale/").map(|name| name.trim_end_matches('/'));
    let (status, media_type, text) = match name.filter(|name| !name.is_empty()) {
        Some(name) if is_read => {
            let token = bearer_token(request.headers());
            scale(&host, &percent_decode_str(name).decode_utf8_lossy(), token).await
        }
        None if is_read && matches!(path, "/" | "/metrics") => {
            (StatusCode::OK, TEXT_TYPE, metrics(&host).await)
        }
        _ => (StatusCode::NOT_FOUND, TEXT_TYPE, String::new()),
    };

    let mut answer = Response::new(body::full(text));
    *answer.status_mut() = status;
    answer.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(media_type));
    answer
}

async fn metrics(host: &Arc<Host>) -> String {
    let world = &*host.world;
    let apps = Apps::not_elsewhere(host);
    // A scrape must be quick above all in an outage.
    let timeout =
        if host.is_store_unavailable() { Duration::from_millis(50) } else { GAUGES_TIMEOUT };
    let deadline = Deadline::after(world, timeout);
    let readings =
        host.blocks.diagnostics().map(|block| within(world, deadline, block.gauges(host, &apps)));
    let samples = join_all(readings).await.into_iter().flatten().flatten().flatten().collect();
    let mut text = host.metrics.node().text();
    write_samples(&mut text, samples);
    text
}

/// The backlog of the app called `name`, which is `id`, `namespace/id` or `id.namespace`.
async fn scale(
    host: &Arc<Host>,
    name: &str,
    token: Option<&str>,
) -> (StatusCode, &'static str, String) {
    let app = StorageName::from(AppName::parse(name, DEFAULT_NAMESPACE));
    match backlog::may_read(host, &app, token).await {
        Ok(true) => {}
        Ok(false) => {
            let text =
                "this backlog needs the bearer token of a service account in its namespace\n";
            return (StatusCode::FORBIDDEN, TEXT_TYPE, text.to_owned());
        }
        Err(error) => return (StatusCode::SERVICE_UNAVAILABLE, TEXT_TYPE, format!("{error}\n")),
    }

    match backlog::signal(host, &app).await {
        Ok(signal) => (StatusCode::OK, names::JSON, serde_json::json!(signal).to_string()),
        Err(fault) => (StatusCode::SERVICE_UNAVAILABLE, TEXT_TYPE, format!("{fault}\n")),
    }
}

fn bearer_token(headers: &HeaderMap) -> Option<&str> {
    let (scheme, token) = headers.get(header::AUTHORIZATION)?.to_str().ok()?.split_once(' ')?;
    scheme.eq_ignore_ascii_case("bearer").then_some(token.trim())
}
