//! Service invocation shared by HTTP and gRPC: resolves target and policy, sets the caller's headers, maps call errors to
//! API errors.

use super::ending::Ending;
use crate::{
    components::Components,
    errors::{Effect, Fault, catalogue},
    health,
    host::{Host, settings::Settings},
    metrics::policies::Direction,
    names,
    trace::{Trace, push_binary},
};
use http::{HeaderMap, HeaderName, Method, Response};
use outrigger_calls::{
    Alternate, Alternates, AppProtocol, AttemptLog, Body, CallError, CallPolicy, CanonicalPath,
    HeaderEdits, Invocation, RareHeaders, ReplacedFailure, Target, Timeouts, body,
};
use outrigger_kernel::{BoxFuture, Deadline, Kind, TraceContext, within};
use outrigger_resilience::Retry;
use std::{
    fmt,
    sync::{Arc, OnceLock},
    time::Duration,
};

/// How long a call of an unknown app waits for this runtime to read the registry at its start.
const START_WAIT: Duration = Duration::from_secs(3);

/// The headers of the trace, of caller and callee, and of forwarding: three of each.
const ADDED_HEADERS_MAX: usize = 9;

/// Request headers that are meant for the runtime and not forwarded.
pub(super) static RUNTIME_HEADERS: [HeaderName; 5] = [
    // The first, so that the calls of a gateway can keep it.
    outrigger_calls::marks::GATEWAY,
    HeaderName::from_static(names::ADMIN_TOKEN),
    HeaderName::from_static(names::API_TOKEN),
    HeaderName::from_static(names::APP_ID),
    HeaderName::from_static(names::FORCE_SHUTDOWN),
];

static DEGRADED: HeaderName = HeaderName::from_static(names::DEGRADED);
const CALLER_APP_ID: HeaderName = HeaderName::from_static(names::CALLER_APP_ID);
const CALLER_NAMESPACE: HeaderName = HeaderName::from_static(names::CALLER_NAMESPACE);
const CALLEE_APP_ID: HeaderName = HeaderName::from_static(names::CALLEE_APP_ID);

/// A call's target and the policy it is made under.
pub(crate) struct Callee {
    pub(crate) target: Target,
    pub(crate) policy: Option<Arc<CallPolicy>>,
    pub(crate) reconnect: Arc<Retry>,
    /// Whether no such app is known (any more).
    is_absent: bool,
    /// Whether the caller has set a deadline.
    pub(super) has_deadline: bool,
    /// See [`Invocation::is_sent_once`].
    pub(super) is_sent_once: bool,
    pub(super) log: AttemptLog,
    pub(super) ending: OnceLock<Ending>,
}

/// Resolves `address` to a target and its policy. Looking up an app on another host is bounded by the call's deadline.
pub(crate) async fn resolve(
    host: &Host,
    address: &str,
    headers: &HeaderMap,
    named_deadline: Option<Deadline>,
) -> Result<Callee, CallError> {
    let in_cell = host.directory.in_cell(address, headers)?;
    let address = in_cell.as_deref().unwrap_or(address);
    match resolve_at_once(host, address, named_deadline.is_some()) {
        Some(callee) => Ok(callee),
        // Boxed, to keep the future small for the usual calls.
        None => Box::pin(look_up(host, address, named_deadline)).await,
    }
}

/// The callee, if `address` names an endpoint, or an app of the caller's namespace that is known to have instances.
fn resolve_at_once(host: &Host, address: &str, has_deadline: bool) -> Option<Callee> {
    let components = host.components.load();
    let target = match components.endpoint(address) {
        Some(endpoint) => Target::Endpoint(endpoint),
        None => Target::App(host.directory.find_at_once(address, &host.namespace)?),
    };
    Some(Callee::new(host, &components, target, has_deadline))
}

/// The callee at any `address`.
async fn look_up(
    host: &Host,
    address: &str,
    named_deadline: Option<Deadline>,
) -> Result<Callee, CallError> {
    let Settings { call_timeout, request_timeout, .. } = host.settings;
    let default_deadline = Deadline::after(&*host.world, call_timeout.min(request_timeout));
    let deadline = named_deadline
        .map_or(default_deadline, |named_deadline| named_deadline.earliest(default_deadline));
    let resolution = find(host, address, deadline).await;
    let components = host.components.load();
    let (target, is_absent) = match resolution {
        Ok(target) => (target, false),
        Err(CallError::NotFound { app, namespace }) => {
            // The policy of an app that is gone may have cached answers or a fallback.
            let earlier_policy = components.calls.known(&app);
            if !earlier_policy.is_some_and(|policy| policy.answers_without_target()) {
                let error = CallError::NotFound { app: app.clone(), namespace: namespace.clone() };
                health::not_reached(host, (&app, &namespace), &error);
                return Err(error);
            }
            (Target::absent(&app, &namespace), true)
        }
        Err(error) => {
            health::not_reached(host, address.split_once('.').unwrap_or((address, "")), &error);
            return Err(error);
        }
    };

    Ok(Callee { is_absent, ..Callee::new(host, &components, target, named_deadline.is_some()) })
}

/// The target that `address` names for the app of `host`.
async fn find(host: &Host, address: &str, deadline: Deadline) -> Result<Target, CallError> {
    if let Some(endpoint) = host.components.load().endpoint(address) {
        return Ok(Target::Endpoint(endpoint));
    }
    if let Some(started) = host.directory.until_started()
        && host.directory.resolve(address, &host.namespace).is_err()
    {
        let start_deadline = deadline.earliest(Deadline::after(&*host.world, START_WAIT));
        Box::pin(within(&*host.world, start_deadline, started)).await.unwrap_or_default();
    }
    host.directory.find(address, &host.namespace, deadline).await
}

/// The policy of calls to `address`, for an operator; `None` if none applies.
///
/// # Errors
/// [`CallError`] for an unknown address: a policy for it would never be used.
pub(crate) async fn policy(
    host: &Host,
    address: &str,
    deadline: Deadline,
) -> Result<Option<Arc<CallPolicy>>, CallError> {
    // An app that a resource names, or that was called before, may be temporarily absent.
    if let Some(policy) = host.components.load().calls.known(address) {
        return Ok(Some(policy));
    }
    let target = find(host, address, deadline).await?;
    Ok(host.components.load().calls.of(&target, &host.namespace))
}

impl Callee {
    /// `target` with the policy that `components` have for it.
    fn new(host: &Host, components: &Components, target: Target, has_deadline: bool) -> Self {
        let policy = components.calls.of(&target, &host.namespace);
        if let Some(policy) = &policy {
            policy.watch_with(|| {
                let names = &components.resiliencies;
                let target = format!("app_{}", label(&target));
                host.metrics.policy_watch(names, target, Direction::Outbound)
            });
        }
        Self {
            target,
            policy,
            reconnect: components.calls.reconnect(),
            is_absent: false,
            has_deadline,
            is_sent_once: false,
            log: AttemptLog::default(),
            ending: OnceLock::new(),
        }
    }

    /// Whether the target is an app that speaks gRPC.
    pub(crate) fn is_grpc_app(&self) -> bool {
        self.app_protocol().is_some_and(AppProtocol::is_grpc)
    }

    /// Whether the target is an app that does not speak HTTP/2, which gRPC needs.
    pub(crate) fn speaks_http1(&self) -> bool {
        matches!(self.app_protocol(), Some(AppProtocol::Http | AppProtocol::Https))
    }

    /// The error that the caller sees: `NotFound` for an unknown app, whatever else failed.
    pub(crate) fn reported_error(&self, error: CallError) -> CallError {
        if let CallError::AlreadySent(last) = error {
            return CallError::AlreadySent(Box::new(self.reported_error(*last)));
        }
        match &self.target {
            Target::App(instances) if self.is_absent => CallError::NotFound {
                app: instances.app_id().to_owned(),
                namespace: instances.namespace().to_owned(),
            },
            _ => error,
        }
    }

    /// The target's label in metrics.
    pub(crate) fn label(&self) -> &str {
        label(&self.target)
    }

    fn app_protocol(&self) -> Option<AppProtocol> {
        match &self.target {
            Target::App(instances) => instances.protocol(),
            Target::Endpoint(_) | Target::Url(_) => None,
        }
    }
}

/// All URLs share one label, because callers can use any number of them.
fn label(target: &Target) -> &str {
    match target {
        Target::App(_) | Target::Endpoint(_) => target.id(),
        Target::Url(_) => "url",
    }
}

/// An invocation with the defaults of every call that `host` makes.
pub(super) fn invocation<'a>(
    host: &'a Host,
    trace: &Trace,
    callee: &'a Callee,
    path: &'a CanonicalPath,
    named_deadline: Option<Deadline>,
) -> Invocation<'a> {
    // The caller's deadline applies if there is one, else the configured timeouts.
    let Settings { call_timeout, stream_idle_timeout, .. } = host.settings;
    let timeouts = Timeouts::idle(call_timeout).stream_idle(stream_idle_timeout);
    Invocation {
        target: &callee.target,
        caller: Some(&host.caller.caller),
        method: Method::POST,
        path,
        operation: None,
        query: None,
        headers: HeaderMap::new(),
        edits: edits(host, callee, trace),
        body: body::empty(),
        policy: callee.policy.as_deref(),
        reconnect: Some(&callee.reconnect),
        timeouts: named_deadline.map_or(timeouts, |deadline| timeouts.answer_by(deadline)),
        alternates: None,
        log: Some(&callee.log),
        is_sent_once: callee.is_sent_once,
    }
}

/// The edits to the caller's headers. Runtime headers are not sent to external services.
fn edits<'a>(host: &'a Host, callee: &Callee, trace: &Trace) -> HeaderEdits<'a> {
    let mut set = Vec::with_capacity(ADDED_HEADERS_MAX);
    let exports = host.telemetry.exports();
    if exports && trace.context.sampled && matches!(callee.target, Target::App(_)) {
        Trace { context: callee_span(trace.context), ..trace.clone() }
            .push_headers(&mut set, exports);
    } else {
        trace.push_headers(&mut set, exports);
    }

    if callee.is_grpc_app() {
        push_binary(&mut set);
    }
    if let Target::App(instances) = &callee.target {
        let [app_id, namespace] = &host.caller.headers;
        set.push((CALLER_APP_ID, app_id.clone()));
        set.push((CALLER_NAMESPACE, namespace.clone()));
        if let Some(callee) = instances.app_id_header() {
            set.push((CALLEE_APP_ID, callee.clone()));
        }
    }
    HeaderEdits { remove: &RUNTIME_HEADERS, set, forwarding: host.caller.forwarding.as_ref() }
}

/// Records the end of a call that the app made. The callee's retry advice also applies to the app's own callers, if the
/// trace shows that they wait for this call.
pub(crate) fn record_result(
    host: &Host,
    trace: &Trace,
    callee: &Callee,
    result: &Result<Response<Body>, CallError>,
) {
    let policy = callee.policy.as_deref();
    let ending = match result {
        Err(error) => {
            Some(Ending::Failed { cause: error.to_string(), nothing_sent: error.nothing_sent() })
        }
        Ok(response) => response.headers().get_rare(&DEGRADED).map(|how| {
            let cause = response.extensions().get::<ReplacedFailure>();
            let cause = cause.map(|cause| format!(", after: {}", cause.0)).unwrap_or_default();
            Ending::Degraded {
                how: format!("{}{cause}", String::from_utf8_lossy(how.as_bytes())),
                is_switched_off: outrigger_calls::is_switched_off(response.headers()),
            }
        }),
    };
    if let Some(ending) = ending {
        drop(callee.ending.set(ending));
    }

    match &callee.target {
        Target::App(app) => health::called(host, (app.app_id(), app.namespace()), policy, result),
        Target::Endpoint(_) => health::called(host, (callee.target.id(), ""), policy, result),
        Target::Url(base) => health::called(host, (base.root(), ""), policy, result),
    }

    // In a trace that begins here, no caller waits for the app.
    if let Some(app) = &host.app
        && trace.parent.is_some()
    {
        app.remember_no_retry(&trace.context, result);
    }
}

/// Resolves the other targets that a fallback policy names.
pub(crate) struct FallbackTargets<'a> {
    pub(crate) host: &'a Host,
    pub(crate) trace: &'a Trace,
    /// Whether the call is a gRPC call.
    pub(crate) is_grpc: bool,
}

impl Alternates for FallbackTargets<'_> {
    fn find<'f>(
        &'f self,
        name: &'f str,
        headers: &HeaderMap,
        deadline: Deadline,
    ) -> BoxFuture<'f, Result<Alternate<'f>, CallError>> {
        let headers = headers.clone();
        Box::pin(async move {
            let callee = resolve(self.host, name, &headers, Some(deadline)).await?;
            let reason = match self.is_grpc {
                _ if self.host.directory.is_other_cell(name, &headers) => {
                    Some("it is not the cell of the tenant")
                }
                true if callee.speaks_http1() => Some("it speaks HTTP, and the call uses gRPC"),
                false if callee.is_grpc_app() => Some("it speaks gRPC, and the call uses HTTP"),
                _ => None,
            };
            if let Some(reason) = reason {
                return Err(CallError::BadTarget { target: name.to_owned(), reason });
            }
            let edits = edits(self.host, &callee, self.trace);
            Ok(Alternate { target: callee.target, policy: callee.policy, edits })
        })
    }
}

impl fmt::Debug for FallbackTargets<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("FallbackTargets")
    }
}

/// The API error for a call that got no response.
pub(crate) fn fault(address: &str, error: &CallError) -> Fault {
    let entry = match (error.root(), error.kind()) {
        _ if error.is_over_limit() => &catalogue::DIRECT_INVOKE_RATE,
        (CallError::NotAdmitted { .. } | CallError::SwitchedOff { .. }, _) => {
            &catalogue::DIRECT_INVOKE_NOT_ADMITTED
        }
        (_, Kind::NotFound) => &catalogue::DIRECT_INVOKE_UNKNOWN,
        (_, Kind::Forbidden) => &catalogue::DIRECT_INVOKE_FORBIDDEN,
        (_, Kind::Invalid) => &catalogue::DIRECT_INVOKE_INVALID,
        (_, Kind::Timeout) => &catalogue::DIRECT_INVOKE_TIMEOUT,
        (_, Kind::Exhausted) => &catalogue::DIRECT_INVOKE_OVERLOAD,
        _ => &catalogue::DIRECT_INVOKE,
    };

    let address = outrigger_calls::without_secrets(address);
    let fault = Fault::new(entry, format!("failed to invoke {address}: {error}"));
    let effect = if error.nothing_sent() { Effect::Nothing } else { Effect::Unknown };
    let fault = fault.headers(error.advice()).with_effect(effect);
    match (error.root(), error.kind()) {
        (CallError::NotAdmitted { retry_after: Some(wait), .. }, _) => fault.retry_after(*wait),
        // The other process's retry advice is in the headers already.
        (CallError::Relayed { advice, .. }, _) if !advice.is_empty() => fault,
        (_, Kind::Exhausted) => fault.retry_after(Duration::from_secs(1)),
        _ => fault,
    }
}

/// The callee's span below the span `call`. Its id is derived, so that the headers and the export agree without sharing state.
pub(super) fn callee_span(call: TraceContext) -> TraceContext {
    TraceContext { span_id: (!call.span_id).rotate_left(17).max(1), ..call }
}
