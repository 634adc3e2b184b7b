//! The HTTP request pipeline (CORS, middleware, routing, token check, telemetry), and [`Exchange`], the context of a
//! handler.
//!
//! ```text
//!   handle -- cross-origin -- pipeline -- route -- allowed? -- tokens? --> the route's handler
//!      '------ afterwards: metrics, span, one log event, cross-origin headers
//! ```
//!
//! [`handle`] always answers. Whatever a client sends ends in a reply with a stable code; no input reaches a panic.

mod admin;
pub mod answer;
mod call;
mod cross_origin;
pub mod json;
mod message;
pub mod openapi;
pub mod query;
pub mod route;
pub mod typed;

pub use admin::{AdminAudit, AdminToken, OperatorReview, OperatorTokens};
pub use call::Call;
pub use message::{ErrorCode, Query, Reply, data, empty, reply, set_header};
pub(crate) use message::{clean, read};
pub use typed::{Operation, Request};

use crate::{
    calls,
    errors::{Fault, catalogue, malformed},
    host::Host,
    listener::body_memory::{BodyMemory, Held, Whole, held},
    metrics::Served,
    middleware::Pipeline,
    names,
    telemetry::access_log,
    trace::{Started, Trace},
};
use bytes::Bytes;
use cross_origin::{allow_origin, preflight};
use futures_util::{TryFutureExt, future::ready};
use http::{
    HeaderMap, HeaderName, HeaderValue, Method, Response, StatusCode, Version, header,
    request::Parts,
};
use http_body::Body as _;
use message::decode;
use outrigger_calls::{Body, body};
use outrigger_coordination::WAIT_MAX;
use outrigger_kernel::{BoxFuture, Deadline};
use outrigger_resources::{ApiAccess, ApiProtocol};
use route::{Matched, Role, Route};
use std::{
    borrow::Cow,
    collections::BTreeMap,
    net::IpAddr,
    sync::{Arc, OnceLock},
    time::Duration,
};

/// Which routes a listener serves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Surface {
    /// The whole API.
    Full,
    /// Metadata and health only: what `--dapr-public-port` shows to others.
    Public,
}

/// The context of a request, for its handler.
pub struct Exchange<'a> {
    /// The app's host.
    pub host: &'a Arc<Host>,
    /// The head of the request, without its URI.
    pub parts: &'a Parts,
    /// The raw path.
    pub path: &'a str,
    /// The route, and the values of its placeholders.
    pub matched: Matched<'a>,
    /// The raw query.
    pub(crate) query: Query<'a>,
    /// The trace that the request belongs to.
    pub trace: &'a Trace,
    /// When the request times out.
    pub deadline: Deadline,
    /// The deadline that the client set, if any.
    pub named_deadline: Option<Deadline>,
    /// The memory reservation for the request body.
    pub(crate) held: Held<&'a BodyMemory>,
    /// The request body, once it has been read.
    content: OnceLock<Bytes>,
    /// The name of the request's span, if the handler has given it another than the route's.
    pub(crate) span_name: OnceLock<String>,
}

impl<'a> Exchange<'a> {
    /// The first placeholder, and the key after it: the rest of the raw path, without a trailing slash.
    pub fn name_and_key(&self) -> Result<[Cow<'a, str>; 2], Fault> {
        let [name, cleaned]: [&str; 2] = self.matched.values();
        let mut parts = self.path.trim_start_matches('/').splitn(4, '/').skip(2);
        let key = match (parts.next(), parts.next()) {
            (Some(first), Some(rest)) if first == name => rest.strip_suffix('/').unwrap_or(rest),
            _ => cleaned,
        };
        Ok([decode(name)?, decode(key)?])
    }

    /// The decoded rest of the raw path after its first `count` segments, with all its slashes.
    pub fn path_after(&self, count: usize) -> Result<Cow<'a, str>, Fault> {
        let after_segment =
            |rest: &'a str, _| rest.trim_start_matches('/').split_once('/').unwrap_or_default().1;
        decode((0..count).fold(self.path, after_segment))
    }

    /// The request body that was read; empty before that. What was parsed from it borrows from these bytes.
    #[must_use]
    pub fn content(&self) -> &Bytes {
        static EMPTY: Bytes = Bytes::new();
        self.content.get().unwrap_or(&EMPTY)
    }

    /// The query as it was sent.
    #[must_use]
    pub fn raw_query(&self) -> &str {
        self.query.0
    }

    /// The request's `metadata.*` query parameters.
    pub fn metadata(&self) -> BTreeMap<String, String> {
        self.query.prefixed(names::METADATA_PREFIX)
    }

    /// The deadline of a request that may `wait`: the request timeout plus the wait, unless the client set a deadline
    /// itself.
    pub fn deadline_after(&self, wait: Option<Duration>) -> Deadline {
        let Some(wait) = wait else { return self.deadline };
        let time = self.host.settings.request_timeout.saturating_add(wait.min(WAIT_MAX));
        self.named_deadline.unwrap_or_else(|| Deadline::after(&*self.host.world, time))
    }

    /// Runs the route's handler, unless the request cannot be answered because the store is on hold.
    fn serve(&'a self, body: Body) -> BoxFuture<'a, Result<Reply, Fault>> {
        let Matched { api, version, route, .. } = self.matched;
        match crate::hold::admit(self.host, api, version, route.name) {
            Ok(()) => (route.handler)(self, body),
            Err(fault) => Box::pin(ready(Err(fault))),
        }
    }

    /// Reads the whole body, within the size limit and the deadline.
    pub(crate) async fn read(&self, body: Body) -> Result<Bytes, Fault> {
        self.read_at_most(body, usize::MAX).await
    }

    /// The same with a `limit` in bytes, if that is lower than the usual one.
    async fn read_at_most(&self, body: Body, limit: usize) -> Result<Bytes, Fault> {
        let limit = self.host.settings.max_body_bytes.min(limit);
        read(&*self.host.world, body, limit, self.deadline, &self.held).await
    }
}

/// Reads a body within the size limit of `host` and by `deadline`. It counts towards the memory for bodies until it is dropped.
pub async fn read_body(host: &Host, body: Body, deadline: Deadline) -> Result<Bytes, Fault> {
    let memory = &host.settings.body_memory;
    let limit = host.settings.max_body_bytes;
    let content = read(&*host.world, body, limit, deadline, &Held::empty(&**memory)).await?;
    Whole::of(&content).map_or(Ok(content), |whole| held(memory, whole))
}

/// Answers one request.
pub fn handle(
    host: Arc<Host>,
    surface: Surface,
    request: http::Request<Body>,
) -> impl Future<Output = Response<Body>> + Send {
    crate::idempotency::handle_from(None, host, surface, request)
}

/// Answers one request of the client at this address.
pub(crate) async fn handle_from(
    client: Option<IpAddr>,
    host: Arc<Host>,
    surface: Surface,
    request: http::Request<Body>,
) -> Response<Body> {
    let started = Started::now(&*host.world);
    let (mut parts, body) = request.into_parts();
    if let Some(answer) = preflight(&host.settings.allowed_origins, &parts) {
        return answer;
    }
    let components = host.components.load();
    let pipeline_result = match components.http_pipeline.as_ref() {
        None => Ok(()),
        Some(it) => Box::pin(run_pipeline(&host, it, surface, client, &mut parts)).await,
    };
    let request_bytes = body.size_hint().exact();
    let trace =
        Trace::from_headers(&*host.world, &parts.headers, host.settings.sampling_rate.get());
    let uri = std::mem::take(&mut parts.uri);
    let named = header_timeout(&parts.headers);
    let cleaned = clean(uri.path());
    let matched = route_for(&host, components, surface, &parts.method, &cleaned);
    let exchange = Exchange {
        host: &host,
        parts: &parts,
        path: uri.path(),
        matched,
        query: Query(uri.query().unwrap_or_default()),
        trace: &trace,
        deadline: Deadline::after(&*host.world, named.unwrap_or(host.settings.request_timeout)),
        named_deadline: named.map(|named| Deadline::after(&*host.world, named)),
        held: Held::empty(&host.settings.body_memory),
        content: OnceLock::new(),
        span_name: OnceLock::new(),
    };
    // The public port needs no token.
    let needs_no_token = surface == Surface::Public || matched.is_probe();
    let mut reply = if !has_one_host(&parts) {
        malformed("the request must have one Host header").into_reply()
    } else if needs_no_token || host.settings.admits(&parts.headers) {
        let answer = match ready(pipeline_result).and_then(|()| admin::admit(&exchange)).await {
            Ok(()) => exchange.serve(body).await,
            Err(fault) => Err(fault),
        };
        answer.unwrap_or_else(Fault::into_reply)
    } else {
        unauthorized()
    };
    if let Some(whole) = reply.extensions_mut().remove::<Whole>() {
        match held(&host.settings.body_memory, whole) {
            Ok(content) => *reply.body_mut() = body::full(content),
            Err(fault) => reply = fault.into_reply(),
        }
    }
    if parts.method == Method::HEAD {
        *reply.body_mut() = body::empty();
    }
    allow_origin(&host.settings.allowed_origins, &parts, reply.headers_mut());
    trace.answer(reply.headers_mut());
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
    host.metrics.http_served(&served, &crate::calls::http::shown_path(&cleaned));
    if let Some(code) = code {
        host.metrics.failed(matched.api, code);
    }
    access_log::http(&exchange, started, took, &mut reply, code);
    reply
}

/// The route that the console serves for this method and raw path, and the least role that it needs.
#[must_use]
pub fn console_route(host: &Host, method: &Method, path: &str) -> Option<(&'static Route, Role)> {
    let route = host.blocks.routes.find(method, &clean(path))?.route;
    Some((route, route.role?))
}

/// Answers a request of an operator whom a console has authorised. It is not the app's, so the app's tokens, middleware and
/// allow lists do not apply, and it appears in none of its metrics.
pub(crate) async fn handle_for_operator(host: &Arc<Host>, request: http::Request<Body>) -> Reply {
    let (mut parts, body) = request.into_parts();
    let uri = std::mem::take(&mut parts.uri);
    let cleaned = clean(uri.path());
    let matched = host.blocks.routes.find(&parts.method, &cleaned);
    let Some(matched) = matched.filter(|matched| matched.route.role.is_some()) else {
        let message = "this runtime has no such route for the console";
        return Fault::new(&catalogue::UNIMPLEMENTED, message).into_reply();
    };
    let exchange = Exchange {
        host,
        parts: &parts,
        path: uri.path(),
        matched,
        query: Query(uri.query().unwrap_or_default()),
        trace: &Trace::root(&*host.world, 0.0),
        deadline: Deadline::after(&*host.world, host.settings.request_timeout),
        named_deadline: None,
        held: Held::empty(&host.settings.body_memory),
        content: OnceLock::new(),
        span_name: OnceLock::new(),
    };
    let mut reply = exchange.serve(body).await.unwrap_or_else(Fault::into_reply);
    if let Some(Whole(content)) = reply.extensions_mut().remove() {
        *reply.body_mut() = body::full(content);
    }
    reply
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
    let probe = host
        .blocks
        .routes
        .find(&parts.method, &clean(parts.uri.path()))
        .is_some_and(|m| m.is_probe());
    if probe || surface != Surface::Full || !host.settings.admits(&parts.headers) {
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
    let found = host.blocks.routes.find(method, path);
    host.with_configuration_of(&components, |configuration| {
        permitted(&configuration.api, surface, found)
    })
}

/// The route to serve. One that this listener or the API allow and deny lists exclude counts as unmatched, so the
/// request may still be an invocation by header.
fn permitted<'a>(lists: &ApiAccess, surface: Surface, found: Option<Matched<'a>>) -> Matched<'a> {
    let found = found.unwrap_or_else(|| Matched::without_path(&calls::BY_HEADER));
    if surface == Surface::Public {
        let public = found.is_public();
        return if public { found } else { Matched::without_path(&calls::NOT_FOUND) };
    }
    let served = |api: &str, version: &str| lists.permits(api, version, ApiProtocol::Http);
    if found.is_probe() || served(found.api, found.version) {
        found
    } else if served("invoke", "v1") {
        Matched::without_path(&calls::BY_HEADER)
    } else {
        Matched::without_path(&calls::NOT_FOUND)
    }
}

/// Whether an HTTP/1.1 request has exactly one `Host`, as RFC 9112 section 3.2 demands: a proxy in front might have
/// used another one.
fn has_one_host(parts: &Parts) -> bool {
    let count = parts.headers.get_all(header::HOST).iter().count();
    parts.version != Version::HTTP_11 || count == 1
}

/// The timeout that the client set in a header, in seconds. Capped at a day, so that arithmetic on it is safe.
fn header_timeout(headers: &HeaderMap) -> Option<Duration> {
    static NAMES: [HeaderName; 2] =
        [HeaderName::from_static("request-timeout"), HeaderName::from_static("x-request-timeout")];
    NAMES
        .iter()
        .find_map(|name| headers.get(name)?.to_str().ok()?.trim().parse::<f64>().ok())
        .filter(|seconds| seconds.is_finite() && *seconds > 0.0)
        .map(|seconds| Duration::from_secs_f64(seconds.min(86_400.0)))
}

#[cfg(test)]
mod tests {
    use super::{Surface, handle_from};
    use crate::host::Host;
    use std::{net::IpAddr, sync::Arc};

    fn size<F>(
        _: fn(Option<IpAddr>, Arc<Host>, Surface, http::Request<super::Body>) -> F,
    ) -> usize {
        size_of::<F>()
    }

    #[test]
    fn the_future_of_a_request_is_small() {
        assert!(
            size(handle_from) <= 3_072,
            "{} bytes, copied for every request",
            size(handle_from)
        );
    }
}
