//! The HTTP request pipeline (CORS, middleware, routing, token check, telemetry), and [`Exchange`], the context of a
//! handler.
//!
//! ```text
//!   handle -- cross-origin -- pipeline -- route -- allowed? -- token? --> the route's handler
//!      '------ afterwards: metrics, span, one log event, cross-origin headers
//! ```
//!
//! [`handle`] always answers. Whatever a client sends ends in a reply with a stable code; no input reaches a panic.

mod cross_origin;
pub(crate) mod json;
mod message;
pub(crate) mod route;

pub(crate) use message::{ErrorCode, Query, Reply, data, empty, read, reply, set_header};

use crate::{
    calls,
    errors::{Fault, malformed},
    host::Host,
    metrics::Served,
    middleware::Pipeline,
    names,
    server::body_memory::{BodyMemory, Held, Whole, held},
    telemetry::access_log,
    trace::{Started, Trace},
};
use bytes::Bytes;
use cross_origin::{allow_origin, preflight};
use http::{
    HeaderMap, HeaderValue, Method, Request, Response, StatusCode, Version, header, request::Parts,
};
use http_body::Body as _;
use message::{clean, decode};
use outrigger_calls::{Body, body};
use outrigger_coordination::WAIT_MAX;
use outrigger_kernel::Deadline;
use outrigger_resources::ApiProtocol;
use route::{Matched, find};
use std::{borrow::Cow, collections::BTreeMap, net::IpAddr, sync::Arc, time::Duration};

/// Which routes a listener serves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Surface {
    /// The whole API.
    Full,
    /// Metadata and health only: what `--dapr-public-port` shows to others.
    Public,
}

/// A request under way, as its handler sees it.
pub(crate) struct Exchange<'a> {
    pub(crate) host: &'a Arc<Host>,
    pub(crate) parts: &'a Parts,
    /// The path as it came.
    pub(crate) path: &'a str,
    pub(crate) matched: Matched<'a>,
    pub(crate) query: Query<'a>,
    pub(crate) trace: &'a Trace,
    pub(crate) deadline: Deadline,
    /// The same, if the client has named a time.
    pub(crate) named_deadline: Option<Deadline>,
    /// What its body takes in memory.
    pub(crate) held: Held<&'a BodyMemory>,
}

impl<'a> Exchange<'a> {
    /// What the placeholders of the route's path stand for; empty where there are fewer.
    pub(crate) fn names(&self) -> Result<[Cow<'a, str>; 2], Fault> {
        let [first, second] = self.matched.names;
        Ok([decode(first)?, decode(second)?])
    }

    /// A name and the key behind it, which is all that follows in the path as it came, but for a slash at its end.
    pub(crate) fn name_and_key(&self) -> Result<[Cow<'a, str>; 2], Fault> {
        let [name, cleaned] = self.matched.names;
        let mut parts = self.path.trim_start_matches('/').splitn(4, '/').skip(2);
        let key = match (parts.next(), parts.next()) {
            (Some(first), Some(rest)) if first == name => rest.strip_suffix('/').unwrap_or(rest),
            _ => cleaned,
        };
        Ok([decode(name)?, decode(key)?])
    }

    /// The request's `metadata.*` query parameters.
    pub(crate) fn metadata(&self) -> BTreeMap<String, String> {
        self.query.prefixed(names::METADATA_PREFIX)
    }

    /// When a request must be answered that says for how long it waits. Its wait comes on top of what others have, unless the
    /// client names a time for the whole.
    pub(crate) fn deadline_after(&self, wait: Option<Duration>) -> Deadline {
        let Some(wait) = wait else { return self.deadline };
        let time = self.host.settings.request_timeout.saturating_add(wait.min(WAIT_MAX));
        self.named_deadline.unwrap_or_else(|| Deadline::after(&*self.host.world, time))
    }

    /// What the client has seen of something that changes (`after`), and for how long it waits for more (`waitInSeconds`).
    pub(crate) fn seen(&self) -> Result<(Option<u64>, Option<Duration>), Fault> {
        let after = self.query.get("after").map(|text| text.parse()).transpose();
        let after = after.map_err(|_| malformed("after is no number of an earlier answer"))?;
        let wait = self.query.get("waitInSeconds").map(|text| {
            let seconds = text.parse().ok().filter(|seconds: &f64| *seconds >= 0.0);
            let seconds = seconds.ok_or_else(|| malformed("waitInSeconds is no number from 0"))?;
            Ok::<_, Fault>(Duration::try_from_secs_f64(seconds).unwrap_or(Duration::MAX))
        });
        Ok((after, wait.transpose()?))
    }

    /// The whole body.
    pub(crate) async fn read(&self, body: Body) -> Result<Bytes, Fault> {
        let limit = self.host.settings.max_body_bytes;
        read(&*self.host.world, body, limit, self.deadline, &self.held).await
    }
}

/// Answers one request.
pub fn handle(
    host: Arc<Host>,
    surface: Surface,
    request: Request<Body>,
) -> impl Future<Output = Response<Body>> + Send {
    handle_from(None, host, surface, request)
}

/// Answers one request of the client at this address.
pub(super) async fn handle_from(
    client: Option<IpAddr>,
    host: Arc<Host>,
    surface: Surface,
    request: Request<Body>,
) -> Response<Body> {
    let started = Started::now(&*host.world);
    let (mut parts, body) = request.into_parts();
    if let Some(answer) = preflight(&host.settings.allowed_origins, &parts) {
        return answer;
    }
    let pipeline = host.components.load().http_pipeline.clone();
    let passed = match pipeline.filter(|_| surface == Surface::Full) {
        None => Ok(()),
        Some(pipeline) => Box::pin(through(&host, &pipeline, client, &mut parts)).await,
    };
    let request_bytes = body.size_hint().exact();
    let trace =
        Trace::from_headers(&*host.world, &parts.headers, host.settings.sampling_rate.get());
    let uri = std::mem::take(&mut parts.uri);
    let cleaned = clean(uri.path());
    let matched = permitted(&host, surface, find(&parts.method, &cleaned));
    let named = named_timeout(&parts.headers);
    let exchange = Exchange {
        host: &host,
        parts: &parts,
        path: uri.path(),
        matched,
        query: Query(uri.query().unwrap_or_default()),
        trace: &trace,
        deadline: Deadline::after(&*host.world, named.unwrap_or(host.settings.request_timeout)),
        named_deadline: named.map(|named| Deadline::after(&*host.world, named)),
        held: Held::nothing(&host.settings.body_memory),
    };
    // The public port needs no token.
    let free = surface == Surface::Public || matched.is_probe();
    let mut reply = if !names_one_host(&parts) {
        malformed("the request must have one Host header").into_reply()
    } else if free || host.settings.admits(&parts.headers) {
        let answer = match passed {
            Ok(()) => (matched.route.handler)(&exchange, body).await,
            Err(fault) => Err(fault),
        };
        answer.unwrap_or_else(Fault::into_reply)
    } else {
        // Plain text, as clients expect it.
        let plain = HeaderValue::from_static("text/plain; charset=utf-8");
        reply(StatusCode::UNAUTHORIZED, plain, "invalid api token".into())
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
    host.metrics.http_served(&served, &cleaned);
    if let Some(code) = code {
        host.metrics.failed(matched.api, code);
    }
    access_log::http(&exchange, started, took, reply.status(), code);
    reply
}

/// Sends a request through the pipeline. Probes are let through, and a request without the token is refused in any case.
async fn through(
    host: &Host,
    pipeline: &Pipeline,
    client: Option<IpAddr>,
    parts: &mut Parts,
) -> Result<(), Fault> {
    let probe = find(&parts.method, &clean(parts.uri.path())).is_some_and(|m| m.is_probe());
    if probe || !host.settings.admits(&parts.headers) {
        return Ok(());
    }
    let client = client.map(|address| address.to_canonical().to_string());
    pipeline.pass(&client.unwrap_or_default(), parts).await
}

/// The route that is served. What this listener or the configuration's lists do not let through is as if it were not there,
/// which may leave an invocation by header.
fn permitted<'a>(host: &Host, surface: Surface, found: Option<Matched<'a>>) -> Matched<'a> {
    let found = found.unwrap_or_else(|| Matched::without_path(&calls::BY_HEADER));
    if surface == Surface::Public {
        let public = found.is_public();
        return if public { found } else { Matched::without_path(&calls::NOT_FOUND) };
    }
    let lists = &host.configuration.load().api;
    let served = |api: &str, version: &str| lists.permits(api, version, ApiProtocol::Http);
    if found.is_probe() || served(found.api, found.version) {
        found
    } else if served("invoke", "v1") {
        Matched::without_path(&calls::BY_HEADER)
    } else {
        Matched::without_path(&calls::NOT_FOUND)
    }
}

/// Whether the request is for one host, as RFC 9112 section 3.2 demands: a proxy in front might have taken it for another.
fn names_one_host(parts: &Parts) -> bool {
    let count = parts.headers.get_all(header::HOST).iter().count();
    parts.version != Version::HTTP_11 || count == 1
}

/// What the client gives the request, in seconds. Never more than a day, so that arithmetic on it is safe.
fn named_timeout(headers: &HeaderMap) -> Option<Duration> {
    ["request-timeout", "x-request-timeout"]
        .into_iter()
        .find_map(|name| headers.get(name)?.to_str().ok()?.trim().parse::<f64>().ok())
        .filter(|seconds| seconds.is_finite() && *seconds > 0.0)
        .map(|seconds| Duration::from_secs_f64(seconds.min(86_400.0)))
}

#[cfg(test)]
mod tests {
    use super::{Surface, handle_from};
    use crate::host::Host;
    use http::Request;
    use std::{net::IpAddr, sync::Arc};

    fn size<F>(_: fn(Option<IpAddr>, Arc<Host>, Surface, Request<super::Body>) -> F) -> usize {
        size_of::<F>()
    }

    #[test]
    fn a_request_takes_little_room() {
        assert!(
            size(handle_from) <= 3_072,
            "{} bytes, copied for every request",
            size(handle_from)
        );
    }
}
