//! Service invocation: checks access, prepares the request, sends it under its policy, and returns the response.
//!
//! ```text
//!   Invocation --> access list --> headers --> cache --> attempts --> channel --> response
//!                                                            `-- all failed --> fallback
//! ```
//!
//! A response is returned whatever its status; errors are only for calls that got none. Whether a request is sent again
//! is decided in `attempts.rs`.

mod attempt_log;
mod attempts;
mod cached;
mod fallback;
pub mod grpc;
mod headers;
mod policy;
mod relayed;
mod report;
mod target_breaker;

pub use attempt_log::AttemptLog;
pub use fallback::{Alternate, Alternates, ReplacedFailure};
pub use headers::{Forwarding, HeaderEdits};
pub use policy::{CallOptions, CallPolicy};
pub use relayed::Relayed;
pub use report::FAILURES;

use crate::{
    Body, CallError, Caller, CanonicalPath, Instances, OutboundClient, Over, Target, Timeouts,
    call_info::CallInfo,
    channel::OwedFilter,
    grpc_wire::is_grpc,
    http_client::{Outgoing, correct_length, timeout_headers::named_deadline},
    identity::RecentKeys,
    marks,
    outcome::CallKind,
    strip_hop_by_hop,
};
use attempts::Terms;
use futures_util::future::Either;
use http::{
    HeaderMap, Method, Response, StatusCode, Uri,
    uri::{Parts, PathAndQuery},
};
use outrigger_kernel::World;
use outrigger_resilience::{PolicyStates, Retry};
use std::{
    fmt,
    sync::{Arc, OnceLock, Weak},
};

/// A call to be made.
#[derive(Debug)]
pub struct Invocation<'a> {
    /// The app or external service to call.
    pub target: &'a Target,
    /// The authenticated caller, if any; for the callee's access list.
    pub caller: Option<&'a Caller>,
    /// The method.
    pub method: Method,
    /// The path, as it is checked and sent.
    pub path: &'a CanonicalPath,
    /// The method name inside a message, if the access list and the breaker should use that instead of the path.
    pub operation: Option<&'a CanonicalPath>,
    /// The query, without its `?`.
    pub query: Option<&'a str>,
    /// The caller's headers, as received.
    pub headers: HeaderMap,
    /// The edits to the headers, besides the removal of hop-by-hop headers.
    pub edits: HeaderEdits<'a>,
    /// The body.
    pub body: Body,
    /// Retries, breakers and timeouts; `None` for none.
    pub policy: Option<&'a CallPolicy>,
    /// How to retry an unreachable app, which may only be restarting, if the policy has no retry of its own. Nothing
    /// was sent in that case, so this is safe for any call.
    pub reconnect: Option<&'a Retry>,
    /// The time limits of the call.
    pub timeouts: Timeouts,
    /// Resolves the other targets that a fallback policy names.
    pub alternates: Option<&'a dyn Alternates>,
    /// Where the policy's attempts are recorded.
    pub log: Option<&'a AttemptLog>,
    /// Whether the policy's retries and hedges are left out, because the caller has to know the outcome of each attempt.
    pub is_sent_once: bool,
}

/// The maximum number of apps with a reconnect budget.
const RECONNECT_BUDGETS_MAX: usize = 1_000;

/// Makes calls.
pub struct Invoker {
    /// For background calls that outlive their caller.
    own: Weak<Self>,
    outbound: Arc<OutboundClient>,
    world: Arc<dyn World>,
    /// The reconnect budget of each app.
    reconnects: PolicyStates,
    recent_keys: RecentKeys,
    relayed: OnceLock<relayed::Observer>,
}

impl Invoker {
    /// An invoker that reaches external services through `outbound`.
    #[must_use]
    pub fn new(outbound: Arc<OutboundClient>, world: Arc<dyn World>) -> Arc<Self> {
        let reconnects = PolicyStates::new(RECONNECT_BUDGETS_MAX).seeded(world.random());
        let relayed = Default::default();
        Arc::new_cyclic(|own| Self {
            own: Weak::clone(own),
            outbound,
            world,
            reconnects,
            recent_keys: RecentKeys::default(),
            relayed,
        })
    }

    /// Makes a call and returns the response, whatever its status. Both bodies stream.
    ///
    /// # Errors
    /// [`CallError`] when there is no response.
    #[inline]
    pub fn invoke(
        &self,
        call: Invocation<'_>,
    ) -> impl Future<Output = Result<Response<Body>, CallError>> {
        self.call(CallKind::Http, call)
    }

    /// Not an `async fn`, which would hold `call` once more, and copy the future that it awaits.
    #[inline]
    fn call(
        &self,
        kind: CallKind,
        call: Invocation<'_>,
    ) -> impl Future<Output = Result<Response<Body>, CallError>> {
        if let Some(policy) = call.policy
            && let Some(fallback) = policy.options().fallback.as_deref()
            && fallback.covers(kind, &call.method, call.path, &call.headers)
            && !call.headers.contains_key(marks::UPGRADE)
        {
            // Boxed, to keep the future small for calls without a fallback, which are most.
            return Either::Left(Box::pin(self.with_fallback(policy, fallback, kind, call)));
        }
        Either::Right(self.call_target(kind, call))
    }

    /// Makes a call without its fallback.
    #[inline]
    pub(crate) async fn call_target(
        &self,
        kind: CallKind,
        mut call: Invocation<'_>,
    ) -> Result<Response<Body>, CallError> {
        let now = self.world.mono();
        // For gRPC, `proxy` has read `grpc-timeout` already.
        let is_http = kind == CallKind::Http;
        let header_deadline = if is_http { named_deadline(&call.headers, now) } else { None };
        if let Some(header_deadline) = header_deadline {
            call.timeouts = call.timeouts.answer_by(header_deadline);
        }

        let terms = Terms::of(&call, kind, header_deadline, now);
        let is_head = call.method == Method::HEAD;
        let owed_filter = check_access(&call)?;
        if !is_http {
            grpc::check_protocol(call.target)?;
        }

        let info = needs_call_info(&call).then(|| CallInfo::from_access_query(&terms.access));
        let mut request = prepare(call)?;
        request.info = info;
        if let Some(filter) = owed_filter {
            request.head.extensions.insert(filter);
        }
        if !is_http {
            request.budget = terms.timeouts.end_by;
        }

        let mut response = if let Some(policy) = terms.policy
            && let Some(cache) = policy.options().cache.as_deref()
            && is_http
            && !is_grpc(&request.head.headers)
            && !request.head.headers.contains_key(marks::UPGRADE)
        {
            Box::pin(self.through_cache(cache, policy, request, terms)).await?
        } else {
            self.send(&mut request, &terms).await?
        };
        strip_hop_by_hop(response.headers_mut());
        if !is_http {
            return Ok(grpc::with_status(response));
        }

        if !is_head && response.status() != StatusCode::NOT_MODIFIED {
            let length = http_body::Body::size_hint(response.body()).exact();
            correct_length(response.headers_mut(), length);
        }
        Ok(response)
    }

    /// The client for external services.
    #[must_use]
    pub fn outbound(&self) -> &Arc<OutboundClient> {
        &self.outbound
    }

    /// An owned handle to this invoker.
    pub(crate) fn own(&self) -> Arc<Self> {
        self.own.upgrade().expect("it is borrowed, so it is there")
    }

    pub(crate) fn world(&self) -> &dyn World {
        &*self.world
    }
}

pub(crate) fn check_access(call: &Invocation<'_>) -> Result<Option<OwedFilter>, CallError> {
    match call.target {
        Target::App(instances) => AccessQuery::of(call).check(instances, &call.method),
        Target::Endpoint(_) | Target::Url(_) => Ok(None),
    }
}

/// The parts of a call that an access list checks.
#[derive(Clone, Copy)]
pub(crate) struct AccessQuery<'a> {
    pub(crate) caller: Option<&'a Caller>,
    pub(crate) path: &'a CanonicalPath,
    /// See [`Invocation::operation`].
    pub(crate) operation: Option<&'a CanonicalPath>,
}

impl<'a> AccessQuery<'a> {
    pub(crate) fn of(call: &Invocation<'a>) -> Self {
        Self { caller: call.caller, path: call.path, operation: call.operation }
    }

    /// The call's operation: the method name inside a message, else the path.
    pub(crate) fn operation(&self) -> &'a CanonicalPath {
        self.operation.unwrap_or(self.path)
    }

    /// Checks the call against the callee's access list, with the path that is sent.
    /// Returns the filter that goes with that list.
    pub(super) fn check(
        &self,
        instances: &Instances,
        method: &Method,
    ) -> Result<Option<OwedFilter>, CallError> {
        let Some(channel) = instances.channels().first() else { return Ok(None) };
        let guards = channel.guards.load();
        let owed = guards
            .request_filter
            .clone()
            .map(|filter| OwedFilter { channel: Arc::clone(channel), filter });
        let Some(access) = &guards.access else { return Ok(owed) };
        let grpc = channel.protocol().is_grpc();
        let over = if grpc { Over::Grpc } else { Over::Http(method) };

        // Under an access list, neither the path nor the operation may be ambiguous.
        for path in [Some(self.path), self.operation].into_iter().flatten() {
            if let Some(bad) = path.ambiguity() {
                return Err(CallError::BadPath(bad));
            }
        }
        access.check(self.caller, over, self.operation())?;
        Ok(owed)
    }
}

/// Whether a peer or a per-caller limit can need to know the caller and the operation.
fn needs_call_info(call: &Invocation<'_>) -> bool {
    matches!(call.target, Target::App(instances) if instances.needs_call_info())
        || call.policy.is_some_and(|policy| policy.options().limits.need_call_info())
}

/// Builds the outgoing request.
fn prepare(call: Invocation<'_>) -> Result<Outgoing, CallError> {
    let bad = |reason| CallError::BadTarget { target: call.target.id().to_owned(), reason };
    if call.method == Method::CONNECT {
        return Err(bad("CONNECT asks for a tunnel, which an invocation is not"));
    }
    let mut request = http::Request::new(call.body);
    *request.method_mut() = call.method;
    *request.uri_mut() =
        uri(call.path, call.query).ok_or_else(|| bad("the path and query do not make a URI"))?;
    *request.headers_mut() = call.headers;
    let mut request = Outgoing::new(request);
    call.edits.apply(&mut request);
    if call.policy.is_some() {
        // Its limits, caches and balancers may go by any header.
        request.merge_added();
    }
    Ok(request)
}

fn uri(path: &CanonicalPath, query: Option<&str>) -> Option<Uri> {
    let path_and_query = match query {
        None => PathAndQuery::try_from(path.as_str()),
        Some(query) => PathAndQuery::from_maybe_shared([path.as_str(), "?", query].concat()),
    };
    let mut parts = Parts::default();
    parts.path_and_query = Some(path_and_query.ok()?);
    Uri::from_parts(parts).ok()
}

impl fmt::Debug for Invoker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Invoker")
    }
}

impl CallInfo {
    /// The info with the caller and operation of `query`.
    pub(crate) fn from_access_query(query: &AccessQuery<'_>) -> Arc<Self> {
        let operation = query.operation.map(|path| path.as_str().to_owned());
        Arc::new(Self { caller: query.caller.cloned(), operation, is_describe: false })
    }
}
