//! What HTTP handlers are written with: typed routes, their answers, and [`Exchange`], the context of a handler.

pub(crate) mod admin;
pub mod answer;
pub(crate) mod call;
pub mod document;
pub mod json;
pub(crate) mod log;
pub mod query;
pub mod route;
pub mod typed;

pub use crate::{
    host::settings::AdminToken,
    openapi,
    pipeline::http::handle,
    reply::{ErrorCode, Reply, data, empty, reply, set_header, streamed},
    request::Query,
};
pub use admin::{AdminAudit, OperatorReview, OperatorTokens};
pub use call::{Call, Operation};
pub use typed::Request;

use crate::{
    body_memory::{BodyMemory, Reservation, held},
    errors::{Fault, catalogue},
    host::Host,
    names,
    reply::Whole,
    request::{BODIES_OF_MANY, clean, decode, read},
    trace::Trace,
};
use bytes::Bytes;
use futures_util::future::ready;
use http::{Method, request::Parts};
use outrigger_calls::{Body, body};
use outrigger_coordination::WAIT_MAX;
use outrigger_kernel::{BoxFuture, Deadline};
use route::{Matched, Role, Route, split_segment};
use std::{
    borrow::Cow,
    collections::BTreeMap,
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
    pub(crate) held: Reservation<&'a BodyMemory>,
    /// The request body, once it has been read.
    pub(crate) content: OnceLock<Bytes>,
    /// The name of the request's span, if the handler has given it another than the route's.
    pub(crate) span_name: OnceLock<String>,
}

impl<'a> Exchange<'a> {
    /// The first placeholder, and the key after it: the rest of the raw path, without a trailing slash.
    pub fn name_and_key(&self) -> Result<[Cow<'a, str>; 2], Fault> {
        let [name, cleaned]: [&str; 2] = self.matched.values();
        // The key is the route's last placeholder. If it ends where the raw path does, cleaning has changed nothing.
        let is_raw =
            cleaned.as_bytes().as_ptr_range().end == self.path.as_bytes().as_ptr_range().end;
        if is_raw {
            return Ok([decode(name)?, decode(cleaned)?]);
        }

        let after_api = split_segment(self.path.trim_start_matches('/'))
            .and_then(|(_version, rest)| split_segment(rest));
        let key = match after_api.and_then(|(_api, rest)| split_segment(rest)) {
            Some((first, rest)) if first == name => rest.strip_suffix('/').unwrap_or(rest),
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
    pub(crate) fn serve(&'a self, body: Body) -> BoxFuture<'a, Result<Reply, Fault>> {
        let Matched { api, version, route, .. } = self.matched;
        match crate::hold::admit(self.host, api, version, route.name) {
            Ok(()) => (route.handler)(self, body),
            Err(fault) => Box::pin(ready(Err(fault))),
        }
    }

    /// Reads the whole body, within the size limit and the deadline.
    pub(crate) fn read(&self, body: Body) -> impl Future<Output = Result<Bytes, Fault>> {
        self.read_at_most(body, usize::MAX)
    }

    /// The same with the limit for a body with many items.
    fn read_many(&self, body: Body) -> impl Future<Output = Result<Bytes, Fault>> {
        let limit = self.host.settings.max_body_bytes.saturating_mul(BODIES_OF_MANY);
        read(&*self.host.world, body, limit, self.deadline, &self.held)
    }

    /// The same with a `limit` in bytes, if that is lower than the usual one.
    fn read_at_most(&self, body: Body, limit: usize) -> impl Future<Output = Result<Bytes, Fault>> {
        let limit = self.host.settings.max_body_bytes.min(limit);
        read(&*self.host.world, body, limit, self.deadline, &self.held)
    }
}

/// Reads a body within the size limit of `host` and by `deadline`. It counts towards the memory for bodies until it is dropped.
pub async fn read_body(host: &Host, body: Body, deadline: Deadline) -> Result<Bytes, Fault> {
    let memory = &host.settings.body_memory;
    let limit = host.settings.max_body_bytes;
    let content = read(&*host.world, body, limit, deadline, &Reservation::empty(&**memory)).await?;
    Whole::of(&content).map_or(Ok(content), |whole| held(memory, whole))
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
        held: Reservation::empty(&host.settings.body_memory),
        content: OnceLock::new(),
        span_name: OnceLock::new(),
    };

    let mut reply = exchange.serve(body).await.unwrap_or_else(Fault::into_reply);
    if let Some(Whole(content)) = reply.extensions_mut().remove() {
        *reply.body_mut() = body::full(content);
    }
    reply
}
