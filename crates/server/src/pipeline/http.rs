//! The HTTP request pipeline: CORS, middleware, routing, token check and telemetry.
//!
//! ```text
//!   handle -- cross-origin -- pipeline -- route -- allowed? -- tokens? --> the route's handler
//!      '------ afterwards: metrics, span, one log event, cross-origin headers
//! ```
//!
//! [`handle`] always answers. Whatever a client sends ends in a reply with a stable code; no input reaches a panic.

use super::cross_origin::{allow_origin, preflight};
use crate::{
    RareHeaders,
    body_memory::{Reservation, held},
    calls,
    errors::{Fault, malformed},
    host::Host,
    http::{Exchange, Surface, admin, log, route::Matched},
    idempotency::{detached, has_key},
    middleware::Pipeline,
    reply::{ErrorCode, Reply, Whole, reply},
    request::{Query, clean},
    telemetry::{
        metrics::Served,
        trace::{Started, Trace},
    },
};
use http::{
    HeaderMap, HeaderName, HeaderValue, Method, Response, StatusCode, Version, header,
    request::Parts,
};
use http_body::Body as _;
use outrigger_calls::{Body, body};
use outrigger_kernel::{BoxFuture, Deadline};
use outrigger_resources::{ApiAccess, ApiProtocol};
use std::{
    net::IpAddr,
    sync::{Arc, OnceLock},
    time::Duration,
};

/// Answers one request.
pub fn handle(
    host: Arc<Host>,
    surface: Surface,
    request: http::Request<Body>,
) -> impl Future<Output = Response<Body>> + Send {
    handle_from(None, host, surface, request)
}

/// Takes a request through the pipeline.
///
/// Not an `async fn`, whose future would keep room for the request beside its parts.
fn serve(
    client: Option<IpAddr>,
    host: Arc<Host>,
    surface: Surface,
    request: http::Request<Body>,
) -> impl Future<Output = Reply> + Send {
    let (mut parts, body) = request.into_parts();
    async move {
        let world = &*host.world;
        let arrived = world.mono();
        if let Some(answer) = preflight(&host.settings.allowed_origins, &parts) {
            return answer;
        }

        let components = host.components.load();
        let (refusal, now) = match components.http_pipeline.as_ref() {
            None => (None, arrived),
            Some(pipeline) => {
                let passing = Box::pin(run_pipeline(&host, pipeline, surface, client, &mut parts));
                (passing.await.err().map(Box::new), world.mono())
            }
        };

        let request_bytes = body.size_hint().exact();
        let trace = Trace::from_headers(world, &parts.headers, host.settings.sampling_rate.get());
        let started = Started::of_span(world, &trace, arrived);
        let uri = std::mem::take(&mut parts.uri);
        let named_deadline =
            header_timeout(&parts.headers).map(|timeout| Deadline(now.plus(timeout)));
        let cleaned = clean(uri.path());
        let exchange = Exchange {
            host: &host,
            parts: &parts,
            path: uri.path(),
            matched: route_for(&host, components, surface, &parts.method, &cleaned),
            query: Query(uri.query().unwrap_or_default()),
            trace: &trace,
            deadline: named_deadline
                .unwrap_or_else(|| Deadline(now.plus(host.settings.request_timeout))),
            named_deadline,
            held: Reservation::empty(&host.settings.body_memory),
            content: OnceLock::new(),
            span_name: OnceLock::new(),
        };

        // The public port needs no token.
        let needs_no_token = surface == Surface::Public || exchange.matched.is_probe();
        let mut reply = if !has_one_host(&parts) {
            malformed("the request must have one Host header").into_reply()
        } else if !needs_no_token && !host.settings.admits(&parts.headers) {
            unauthorized()
        } else if let Some(fault) = refusal {
            fault.into_reply()
        } else if admin::is_guarded(&exchange) {
            Box::pin(serve_guarded(&exchange, body)).await.unwrap_or_else(Fault::into_reply)
        } else {
            exchange.serve(body).await.unwrap_or_else(Fault::into_reply)
        };
        complete(&exchange, &mut reply);
        record(&exchange, &mut reply, started, request_bytes, &cleaned);
        reply
    }
}

/// Serves a route that may need an operator's token.
async fn serve_guarded<'a>(exchange: &'a Exchange<'a>, body: Body) -> Result<Reply, Fault> {
    admin::admit(exchange).await?;
    exchange.serve(body).await
}

/// What is done to every response, also to a refusal.
fn complete(exchange: &Exchange<'_>, reply: &mut Reply) {
    let Exchange { host, parts, trace, .. } = exchange;
    if let Some(whole) = reply.extensions_mut().remove::<Whole>() {
        match held(&host.settings.body_memory, whole) {
            Ok(content) => *reply.body_mut() = body::full(content),
            Err(fault) => *reply = fault.into_reply(),
        }
    }

    if parts.method == Method::HEAD {
        *reply.body_mut() = body::empty();
    }
    allow_origin(&host.settings.allowed_origins, parts, reply.headers_mut());
    trace.answer(reply.headers_mut());
}

/// Records the metrics, the span and the log event of a request with the `cleaned` path.
fn record(
    exchange: &Exchange<'_>,
    reply: &mut Reply,
    started: Started,
    request_bytes: Option<u64>,
    cleaned: &str,
) {
    let Exchange { host, parts, matched, .. } = exchange;
    let took = started.elapsed(&*host.world);
    let code = reply.extensions_mut().remove::<ErrorCode>().map(|ErrorCode(code)| code);
    let served = Served {
        method: &parts.method,
        path: matched.template,
        status: reply.status(),
        request_bytes,
        response_bytes: reply.body().size_hint().exact(),
        took,
    };
    host.metrics.http_served(&served, cleaned);
    if let Some(code) = code {
        host.metrics.failed(matched.api, code);
    }
    log::served(exchange, started, took, reply, code);
}

/// The response to a request without the API token: plain text, as clients expect it.
fn unauthorized() -> Reply {
    let plain = HeaderValue::from_static("text/plain; charset=utf-8");
    reply(StatusCode::UNAUTHORIZED, plain, "invalid api token".into())
}

/// Sends a request through the pipeline. Probes are let through, and a request without the token is refused in any case.
async fn run_pipeline(
    host: &Host,
    pipeline: &Pipeline,
    surface: Surface,
    client: Option<IpAddr>,
    parts: &mut Parts,
) -> Result<(), Fault> {
    let is_probe = host
        .blocks
        .routes
        .find(&parts.method, &clean(parts.uri.path()))
        .is_some_and(|matched| matched.is_probe());
    if is_probe || surface != Surface::Full || !host.settings.admits(&parts.headers) {
        return Ok(());
    }
    let client = client.map(|address| address.to_canonical().to_string());
    pipeline.pass(&client.unwrap_or_default(), parts).await
}

/// The route of a request that has passed the pipeline of `components`. This is the request's last use of those.
fn route_for<'a>(
    host: &Host,
    components: arc_swap::Guard<Arc<crate::Components>>,
    surface: Surface,
    method: &Method,
    path: &'a str,
) -> Matched<'a> {
    let matched = host.blocks.routes.find(method, path);
    host.with_configuration_of(&components, |configuration| {
        permitted(&configuration.api, surface, matched)
    })
}

/// The route to serve. One that this listener or the API allow and deny lists exclude counts as unmatched, so the
/// request may still be an invocation by header.
fn permitted<'a>(lists: &ApiAccess, surface: Surface, matched: Option<Matched<'a>>) -> Matched<'a> {
    let matched = matched.unwrap_or_else(|| Matched::without_path(&calls::BY_HEADER));
    if surface == Surface::Public {
        return if matched.is_public() {
            matched
        } else {
            Matched::without_path(&calls::NOT_FOUND)
        };
    }

    let is_served = |api: &str, version: &str| lists.permits(api, version, ApiProtocol::Http);
    if matched.is_probe() || is_served(matched.api, matched.version) {
        matched
    } else if is_served("invoke", "v1") {
        Matched::without_path(&calls::BY_HEADER)
    } else {
        Matched::without_path(&calls::NOT_FOUND)
    }
}

/// Whether an HTTP/1.1 request has exactly one `Host`, as RFC 9112 section 3.2 demands: a proxy in front might have
/// used another one.
fn has_one_host(parts: &Parts) -> bool {
    let headers = &parts.headers;
    let has_no_repeats = headers.len() == headers.keys_len();
    parts.version != Version::HTTP_11
        || has_no_repeats && headers.has_rare(&header::HOST)
        || headers.get_all(header::HOST).iter().count() == 1
}

/// The timeout that the client set in a header, in seconds. Capped at a day, so that arithmetic on it is safe.
fn header_timeout(headers: &HeaderMap) -> Option<Duration> {
    static NAMES: [HeaderName; 2] =
        [HeaderName::from_static("request-timeout"), HeaderName::from_static("x-request-timeout")];
    NAMES
        .iter()
        .find_map(|name| headers.get_rare(name)?.to_str().ok()?.trim().parse::<f64>().ok())
        .filter(|seconds| seconds.is_finite() && *seconds > 0.0)
        .map(|seconds| Duration::from_secs_f64(seconds.min(86_400.0)))
}

/// Answers one request of the client at this address. The idempotency key of a call of another app is that app's business.
///
/// The future is boxed, since each of the wrappers and hyper would otherwise copy it.
pub(crate) fn handle_from(
    client: Option<IpAddr>,
    host: Arc<Host>,
    surface: Surface,
    request: http::Request<Body>,
) -> BoxFuture<'static, Reply> {
    let is_for_runtime = || {
        let path = clean(request.uri().path());
        host.blocks
            .routes
            .find(request.method(), &path)
            .is_some_and(|matched| matched.api != "invoke")
    };
    if !has_key(&host, request.headers()) || !is_for_runtime() {
        return Box::pin(serve(client, host, surface, request));
    }

    Box::pin(async move {
        let task_host = Arc::clone(&host);
        let serve_boxed = |request| -> BoxFuture<'static, Reply> {
            Box::pin(serve(client, task_host, surface, request))
        };
        detached(&host, request, serve_boxed).await.unwrap_or_else(Fault::into_reply)
    })
}

#[cfg(test)]
mod tests {
    use super::{Surface, serve};
    use crate::host::Host;
    use std::{net::IpAddr, sync::Arc};

    fn size<F>(
        _: fn(Option<IpAddr>, Arc<Host>, Surface, http::Request<super::Body>) -> F,
    ) -> usize {
        size_of::<F>()
    }

    #[test]
    fn the_future_of_a_request_is_small() {
        assert!(size(serve) <= 1_280, "{} bytes, copied for every request", size(serve));
    }
}
