//! The peer protocol: calls to apps that another runtime hosts, and what travels between the two besides the request.
//!
//! ```text
//!   caller's process                                      owner's process
//!   Invoker -> AppChannel (a Unix socket) --request + headers--> Relay -> access list -> AppChannel -> app
//!                  ^---- response, or the error -----------------/
//! ```
//!
//! The owner decides for its app: access list, concurrency limit and health. The caller's process sends the caller's
//! identity and the deadline. It gets back a response or an error, and the error says whether the app may have received
//! the request, which decides about a retry.
//!
//! All of this travels in headers whose names begin with `outrigger-peer-`. They are stripped from the requests and
//! responses of apps. Runtimes on other hosts use the same protocol, over connections that authenticate the calling
//! runtime if they share the store (`direct.rs`), and else the calling app (`remote.rs`).

mod direct;
mod observer;
mod remote;

pub use direct::DirectRoute;
pub(crate) use observer::Observer;
pub use observer::Relayed;
pub(crate) use remote::RemoteApp;
pub use remote::{PeerAddress, PeerConnector, PeerCredentials};

use crate::{
    AppProtocol, Body, CallError, Caller, CanonicalPath, Directory, HeaderEdits, Invocation,
    Invoker, RETRY, Target, Timeouts, body,
    call_info::CallInfo,
    directory::table::key,
    grpc,
    grpc_wire::Code,
    http_client::{Outgoing, RetryMemory, TUNNEL_CONFIRM, is_grpc},
    marks::{RATE_LIMIT, RATE_LIMIT_POLICY},
};
use http::{HeaderMap, HeaderName, HeaderValue, Request, Response, StatusCode, header};
use outrigger_kernel::{
    AppName, BoxFuture, Deadline, Kind, Mono, Wall, World,
    logical::{self, HybridStamp},
};
use percent_encoding::{AsciiSet, CONTROLS, percent_decode_str, utf8_percent_encode};
use std::{
    fmt,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

const CALLEE: HeaderName = HeaderName::from_static("outrigger-peer-callee");
const CALLER: HeaderName = HeaderName::from_static("outrigger-peer-caller");
const OPERATION: HeaderName = HeaderName::from_static("outrigger-peer-operation");
const DUE: HeaderName = HeaderName::from_static("outrigger-peer-due");
const REFUSED: HeaderName = HeaderName::from_static("outrigger-peer-refused");
const REASON: HeaderName = HeaderName::from_static("outrigger-peer-reason");
const PROTOCOL: HeaderName = HeaderName::from_static("outrigger-peer-protocol");
const STAMP: HeaderName = HeaderName::from_static("outrigger-peer-stamp");
const CLOCK: HeaderName = HeaderName::from_static("outrigger-peer-clock");
static PEER_HEADERS: [HeaderName; 9] =
    [CALLEE, CALLER, OPERATION, DUE, REFUSED, REASON, PROTOCOL, STAMP, CLOCK];

/// The retry and rate limit headers that are relayed with an error.
static ADVICE: [HeaderName; 4] = [header::RETRY_AFTER, RETRY, RATE_LIMIT, RATE_LIMIT_POLICY];

/// The bytes that are percent-encoded in peer headers: those not allowed in a header, and the separator.
const VALUE_ESCAPES: &AsciiSet = &CONTROLS.add(b'%').add(b'/').add(b' ');
/// The maximum length of a relayed error message.
const REASON_BYTES_MAX: usize = 1024;
/// How long other instances are preferred after a runtime has said that its app cannot take calls.
const REFUSING_FOR: Duration = Duration::from_secs(1);

/// An app of another process, with a callback for when that process turns out to be gone.
pub struct PeerApp {
    app_id: String,
    callee: HeaderValue,
    on_gone: Box<dyn Fn() + Send + Sync>,
    suspected: Arc<AtomicBool>,
    is_registry_unavailable: Box<dyn Fn() -> bool + Send + Sync>,
    /// Until when it counts as refusing calls, in nanoseconds of the monotonic clock.
    refusing_until: AtomicU64,
    pub(crate) direct: Option<Arc<DirectRoute>>,
    pub(crate) is_tunnelled: bool,
    pub(crate) retry_memory: RetryMemory,
}

impl PeerApp {
    /// The byte with which a connection to a [tunnel](Self::tunnelled) begins, and which that sends back once it is through.
    pub const CONFIRM: u8 = TUNNEL_CONFIRM;

    /// The app `app_id` of `namespace`. `on_gone` is run whenever a call finds that nothing listens at the socket.
    #[must_use]
    pub fn new(app_id: &str, namespace: &str, on_gone: impl Fn() + Send + Sync + 'static) -> Self {
        let callee = joined(&[namespace, app_id]);
        let on_gone = Box::new(on_gone);
        let suspected = Arc::default();
        let is_registry_unavailable = Box::new(|| false);
        Self {
            app_id: app_id.to_owned(),
            callee,
            on_gone,
            suspected,
            is_registry_unavailable,
            refusing_until: AtomicU64::new(0),
            direct: None,
            is_tunnelled: false,
            retry_memory: RetryMemory::default(),
        }
    }

    /// Sets the flag that marks the app's process as suspected to be down. While it is set, new calls prefer other
    /// instances.
    #[must_use]
    pub fn suspected_by(self, suspected: Arc<AtomicBool>) -> Self {
        Self { suspected, ..self }
    }

    /// Sets the function that tells whether the registry, which reports the app's readiness, is unavailable.
    #[must_use]
    pub fn outdated_while(
        self,
        is_registry_unavailable: impl Fn() -> bool + Send + Sync + 'static,
    ) -> Self {
        Self { is_registry_unavailable: Box::new(is_registry_unavailable), ..self }
    }

    /// Whether news of the app's readiness would not get here: this process or the app's is cut off from the registry.
    pub(crate) fn is_outdated(&self) -> bool {
        self.is_suspected() || (self.is_registry_unavailable)()
    }

    /// Sets the route that calls take in place of the socket, while it works.
    #[must_use]
    pub fn reached_by(self, direct: Option<Arc<DirectRoute>>) -> Self {
        Self { direct, ..self }
    }

    /// Sets whether its socket is a tunnel to another host. That accepts connections even while the host is gone, so no request
    /// is sent before it has confirmed one, and the request can still go to another instance.
    #[must_use]
    pub fn tunnelled(self, is_tunnelled: bool) -> Self {
        Self { is_tunnelled, ..self }
    }

    /// The direct route, if the next call takes it.
    pub(crate) fn route(&self) -> Option<&DirectRoute> {
        self.direct.as_deref().filter(|direct| direct.is_preferred(self.is_suspected()))
    }

    /// Whether its process is suspected, has just stopped answering directly, or has just refused a call.
    pub(crate) fn is_unavailable(&self, world: &dyn World) -> bool {
        self.is_suspected()
            || self.direct.as_ref().is_some_and(|direct| direct.is_unavailable())
            || self.is_refusing(world)
    }

    /// Whether its process has just said that the app cannot take calls.
    pub(crate) fn is_refusing(&self, world: &dyn World) -> bool {
        let until = self.refusing_until.load(Ordering::Relaxed);
        until > 0 && world.mono().0 < until
    }

    /// Notes an error that its process has reported. The registry does not know of an app that does not listen, and may be unavailable.
    pub(crate) fn record_refusal(&self, error: &CallError, now: Mono) {
        if error.nothing_sent() && error.is_of_one_instance() {
            self.refusing_until.store(now.plus(REFUSING_FOR).0, Ordering::Relaxed);
        }
    }

    fn is_suspected(&self) -> bool {
        self.suspected.load(Ordering::Relaxed)
    }

    /// Adds the peer headers to the request: callee, clock stamp, deadline, caller and operation.
    pub(crate) fn address(&self, request: &mut Outgoing, timeouts: Timeouts, world: &dyn World) {
        let info = request.info.clone();
        let headers = request.headers_mut();
        strip(headers);
        headers.insert(CALLEE, self.callee.clone());
        stamp(headers, world);
        if let Some(due) = timeouts.due() {
            let left = due.remaining(world.mono()).as_millis();
            headers.insert(DUE, HeaderValue::from(u64::try_from(left).unwrap_or(u64::MAX)));
        }
        let Some(CallInfo { caller, operation, is_describe }) = info.as_deref() else { return };
        if *is_describe {
            headers.insert(PROTOCOL, HeaderValue::from_static("?"));
        }
        if let Some(Caller { trust_domain, namespace, app_id }) = caller {
            headers.insert(CALLER, joined(&[trust_domain, namespace, app_id]));
        }
        if let Some(operation) = operation {
            headers.insert(OPERATION, joined(&[operation]));
        }
    }

    pub(crate) fn app_id(&self) -> &str {
        &self.app_id
    }

    /// Whether `error` shows that the process is gone; if so, runs `on_gone`.
    pub(crate) fn is_gone(&self, error: &CallError) -> bool {
        let CallError::Connect { source, .. } = error else { return false };
        let gone = outrigger_platform::has_no_listener(source);
        if gone {
            (self.on_gone)();
        }
        gone
    }
}

impl fmt::Debug for PeerApp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "PeerApp({:?})", self.callee)
    }
}

/// Reads a peer's response: the app's response without the peer headers, or the error that the peer reports.
pub(crate) fn read(
    mut answer: Response<Body>,
    world: &dyn World,
) -> Result<Response<Body>, CallError> {
    let headers = answer.headers();
    observe_stamp(headers, world);
    if let Some(refused) = refused(headers) {
        return Err(refused);
    }
    let header_text = |name| headers.get(name).and_then(|value| value.to_str().ok());
    let protocol: Option<AppProtocol> = header_text(PROTOCOL).and_then(|name| name.parse().ok());
    let clock = header_text(CLOCK).and_then(|millis| millis.parse().ok()).map(Wall);
    strip(answer.headers_mut());
    // Only the response to a describe request has this header; an app's never does.
    if let Some(protocol) = protocol {
        answer.extensions_mut().insert(AppDescription { protocol, clock });
    }
    Ok(answer)
}

/// The owner's end of the peer protocol: forwards calls of other processes to the apps of this one.
#[derive(Debug)]
pub struct Relay {
    directory: Arc<Directory>,
    invoker: Arc<Invoker>,
}

impl Relay {
    /// A relay to the apps of this process in `directory`.
    #[must_use]
    pub fn new(directory: Arc<Directory>, invoker: Arc<Invoker>) -> Self {
        Self { directory, invoker }
    }

    /// Whether a request is one that came through a [`PeerApp`].
    #[must_use]
    pub fn is_peer_request(headers: &HeaderMap) -> bool {
        headers.contains_key(CALLEE)
    }

    /// Forwards a call of another process to its app. Always returns a response; an error is encoded in its peer
    /// headers.
    ///
    /// No caller-side policy is applied: the caller's process has applied it already.
    pub async fn answer(&self, request: Request<Body>) -> Response<Body> {
        self.respond(request, None).await
    }

    /// The same for a call from another host, whose headers are not trusted. The caller is the one that the connection
    /// authenticated, and it can reach only the app that the connection was made for. The access list checks
    /// `operation`, which must have been read from the message that is sent, or else the path.
    pub async fn answer_authenticated(
        &self,
        request: Request<Body>,
        identity: &PeerIdentity,
        operation: Option<String>,
    ) -> Response<Body> {
        self.respond(request, Some((identity, operation))).await
    }

    async fn respond(
        &self,
        request: Request<Body>,
        identity: Option<(&PeerIdentity, Option<String>)>,
    ) -> Response<Body> {
        let forwarded = self.forward(request, identity).await;
        let mut answer = forwarded.unwrap_or_else(|error| refusal(&error));
        stamp(answer.headers_mut(), self.invoker.world());
        answer
    }

    /// Whether the callee of `identity` has an access list, which may need the operation from inside a message.
    #[must_use]
    pub fn has_access_list(&self, identity: &PeerIdentity) -> bool {
        let hosted = self.directory.hosted(&identity.app_id, &identity.namespace);
        hosted.is_ok_and(|app| app.channels().iter().any(|channel| channel.access().is_some()))
    }

    /// The response that reports `error` to the caller's process.
    #[must_use]
    pub fn refuse(error: &CallError) -> Response<Body> {
        refusal(error)
    }

    fn forward<'a>(
        &'a self,
        request: Request<Body>,
        identity: Option<(&'a PeerIdentity, Option<String>)>,
    ) -> BoxFuture<'a, Result<Response<Body>, CallError>> {
        Box::pin(async move {
            let (head, body) = request.into_parts();
            let headers = &head.headers;
            let world = self.invoker.world();
            observe_stamp(headers, world);
            let [namespace, app_id] =
                parts(headers, &CALLEE)?.ok_or_else(|| unreadable(&CALLEE))?;
            let (caller, operation) = match identity {
                Some((identity, operation)) => {
                    if key(&app_id, &namespace) != key(&identity.app_id, &identity.namespace) {
                        let reason = "the connection was made for another app";
                        return Err(CallError::BadTarget { target: app_id, reason });
                    }
                    (Some(identity.caller.clone()), operation)
                }
                None => {
                    let caller = parts(headers, &CALLER)?;
                    let caller = caller.map(|[trust_domain, namespace, app_id]| Caller {
                        app_id,
                        namespace,
                        trust_domain,
                    });
                    (caller, parts(headers, &OPERATION)?.map(|[operation]| operation))
                }
            };
            let callee = AppName::new(&namespace, &app_id);
            self.directory.check_border(head.extensions.get(), caller.as_ref(), callee)?;
            if app_id.is_empty() {
                return self.directory.answer_runtime(head.uri.path(), body).await;
            } else if headers.contains_key(PROTOCOL) {
                return self.describe(&namespace, &app_id);
            }
            // The caller's process enforces the idle timeouts, and ends the call by cancelling it.
            let mut timeouts = Timeouts::stream(Duration::MAX);
            if let Some(due) = headers.get(DUE) {
                let millis = due.to_str().ok().and_then(|text| text.parse().ok());
                let left = Duration::from_millis(millis.ok_or_else(|| unreadable(&DUE))?);
                timeouts = timeouts.answer_by(Deadline::after(world, left));
            }
            let target = Target::App(self.directory.hosted(&app_id, &namespace)?);
            let is_grpc = is_grpc(headers);
            let parse = if is_grpc { CanonicalPath::parse_grpc } else { CanonicalPath::parse };
            let path = parse(head.uri.path())?;
            let operation = operation.as_deref().map(CanonicalPath::parse).transpose()?;
            let started = world.mono();
            let call = Invocation {
                target: &target,
                caller: caller.as_ref(),
                method: head.method.clone(),
                path: &path,
                operation: operation.as_ref(),
                query: head.uri.query(),
                headers: head.headers,
                edits: HeaderEdits { remove: &PEER_HEADERS, ..HeaderEdits::default() },
                body,
                policy: None,
                // Only the caller's process retries an unreachable app.
                reconnect: None,
                timeouts,
                alternates: None,
                log: None,
                is_sent_once: false,
            };
            let answer = match is_grpc {
                true => self.invoker.proxy(call).await,
                false => self.invoker.invoke(call).await,
            };
            self.report((caller.as_ref(), &app_id), &head.method, started, &answer);
            let mut answer = answer?;
            strip(answer.headers_mut());
            Ok(answer)
        })
    }

    /// Responds to a describe request with the app's protocol and the wall clock.
    fn describe(&self, namespace: &str, app_id: &str) -> Result<Response<Body>, CallError> {
        let instances = self.directory.hosted(app_id, namespace)?;
        let channel = instances.channels().first();
        let channel = channel.ok_or_else(|| CallError::NoEndpoint { app: app_id.to_owned() })?;
        let mut answer = Response::new(body::empty());
        let protocol = HeaderValue::from_static(channel.protocol().as_str());
        answer.headers_mut().insert(PROTOCOL, protocol);
        let Wall(millis) = self.invoker.world().wall();
        answer.headers_mut().insert(CLOCK, HeaderValue::from(millis));
        Ok(answer)
    }
}

/// The identities that a connection from another host has authenticated.
#[derive(Clone, Debug)]
pub struct PeerIdentity {
    /// The calling app.
    pub caller: Caller,
    /// The namespace of the app that the connection was made for.
    pub namespace: String,
    /// The id of that app.
    pub app_id: String,
}

/// A peer runtime's response to a describe request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AppDescription {
    /// The app's protocol.
    pub protocol: AppProtocol,
    /// The peer's wall clock when it responded; `None` if its response does not have it.
    pub clock: Option<Wall>,
}

/// Stamps a message with the hybrid logical clock, so that the peer's later events are ordered after it.
fn stamp(headers: &mut HeaderMap, world: &dyn World) {
    let now = logical::stamp(world, world.wall());
    headers.insert(STAMP, HeaderValue::from(now.to_bits()));
}

/// Advances the hybrid logical clock past the peer's stamp.
fn observe_stamp(headers: &HeaderMap, world: &dyn World) {
    let stamp = headers.get(STAMP).and_then(|value| value.to_str().ok()?.parse().ok());
    if let Some(stamp) = stamp {
        logical::observe(world, HybridStamp::from_bits(stamp));
    }
}

fn unreadable(name: &HeaderName) -> CallError {
    let reason = "a header between two processes of ours cannot be read";
    CallError::BadTarget { target: name.to_string(), reason }
}

fn joined(parts: &[&str]) -> HeaderValue {
    let mut text = String::with_capacity(parts.iter().map(|part| part.len() + 1).sum());
    for part in parts {
        text.extend(utf8_percent_encode(part, VALUE_ESCAPES));
        text.push('/');
    }
    text.pop();
    HeaderValue::try_from(text).unwrap_or_else(|_| HeaderValue::from_static(""))
}

/// Splits a header value made by [`joined`]; `None` if the header is absent.
fn parts<const N: usize>(
    headers: &HeaderMap,
    name: &HeaderName,
) -> Result<Option<[String; N]>, CallError> {
    let Some(value) = headers.get(name) else { return Ok(None) };
    let text = value.to_str().map_err(|_| unreadable(name))?;
    let decode = |part| Some(percent_decode_str(part).decode_utf8().ok()?.into_owned());
    let parts: Option<Vec<String>> = text.split('/').map(decode).collect();
    let parts = parts.and_then(|parts| parts.try_into().ok());
    parts.map(Some).ok_or_else(|| unreadable(name))
}

/// Removes the peer headers.
pub(crate) fn strip(headers: &mut HeaderMap) {
    crate::remove_headers(headers, |name| {
        name.as_str().starts_with("outrigger-peer-") && PEER_HEADERS.contains(name)
    });
}

/// The wire names of error kinds; a name is never reused for another kind.
const KINDS: [(Kind, &str); 10] = [
    (Kind::Invalid, "invalid"),
    (Kind::NotFound, "not-found"),
    (Kind::Conflict, "conflict"),
    (Kind::Forbidden, "forbidden"),
    (Kind::NotConfigured, "not-configured"),
    (Kind::Unsupported, "unsupported"),
    (Kind::Exhausted, "exhausted"),
    (Kind::Timeout, "timeout"),
    (Kind::Unavailable, "unavailable"),
    (Kind::Internal, "internal"),
];

/// Encodes an error as a response: kind, gRPC code, and whether the app may have received the request.
fn refusal(error: &CallError) -> Response<Body> {
    let kind = error.kind();
    let name = KINDS.iter().find(|(known, _)| *known == kind).map_or("internal", |(_, name)| name);
    let seen = if error.nothing_sent() { "unseen" } else { "seen" };
    let verdict = format!("{name};{};{seen}", grpc::code(error).number());
    let reason = error.to_string();
    let reason = &reason[..reason.floor_char_boundary(REASON_BYTES_MAX)];
    let mut answer = Response::new(body::empty());
    *answer.status_mut() = StatusCode::BAD_GATEWAY;
    if let Ok(verdict) = HeaderValue::try_from(verdict) {
        answer.headers_mut().insert(REFUSED, verdict);
    }
    answer.headers_mut().insert(REASON, joined(&[reason]));
    for (name, value) in error.advice() {
        answer.headers_mut().insert(name, value);
    }
    answer
}

/// Decodes the error that [`refusal`] encoded, if the response has one.
fn refused(headers: &HeaderMap) -> Option<CallError> {
    let verdict = headers.get(REFUSED)?.to_str().unwrap_or_default();
    let mut fields = verdict.split(';');
    let kind = fields.next().and_then(|name| KINDS.iter().find(|(_, known)| *known == name));
    let code = fields.next().and_then(|number| number.parse().ok()).and_then(Code::from_number);
    let nothing_sent = fields.next() == Some("unseen");
    let reason = parts(headers, &REASON).ok().flatten().map(|[reason]| reason);
    let advice = ADVICE.iter().filter_map(|name| Some((name.clone(), headers.get(name)?.clone())));
    Some(CallError::Relayed {
        kind: kind.map_or(Kind::Internal, |(kind, _)| *kind),
        code: code.unwrap_or(Code::Unknown),
        nothing_sent,
        reason: reason.unwrap_or_else(|| "the other process gave no reason".to_owned()),
        advice: advice.collect(),
    })
}

#[cfg(test)]
mod tests {
    use super::{CALLEE, joined, parts, refusal, refused};
    use crate::{CallError, Phase, grpc_wire::Code};
    use outrigger_kernel::Kind;
    use outrigger_resilience::Quota;
    use std::time::Duration;

    #[test]
    fn names_round_trip_through_a_header() {
        for names in [["", "shop"], ["a/b", "c%2Fd"], ["prod", "caf\u{e9} 1"]] {
            let headers = http::HeaderMap::from_iter([(CALLEE, joined(&names))]);
            assert_eq!(parts(&headers, &CALLEE).unwrap().unwrap(), names);
        }
        assert_eq!(CALLEE.as_str(), "outrigger-peer-callee");
    }

    #[test]
    fn errors_round_trip_through_a_refusal() {
        let errors = [
            CallError::Unhealthy { app: "shop".to_owned() },
            CallError::NotAdmitted {
                target: "shop".to_owned(),
                reason: "rate.limited",
                retry_after: Some(Duration::from_secs(3)),
                quota: Some(Quota::new(5, Duration::from_secs(9))),
            },
            CallError::NoEndpoint { app: "shop".to_owned() },
            CallError::Overloaded { target: "shop".to_owned(), limit: 1, waiting: 2 },
            CallError::Timeout { target: "shop".to_owned(), waiting_for: Phase::Answer },
            CallError::Broken { target: "x".to_owned(), nothing_sent: false, source: "y".into() },
        ];
        for error in errors {
            let relayed = refused(refusal(&error).headers()).unwrap();
            assert_eq!(relayed.kind(), error.kind());
            assert_eq!(relayed.nothing_sent(), error.nothing_sent());
            assert_eq!(crate::grpc::code(&relayed), crate::grpc::code(&error));
            assert_eq!(relayed.to_string(), error.to_string());
            assert_eq!(relayed.advice().len(), error.advice().len());
            assert_eq!(relayed.is_over_limit(), error.is_over_limit());
            assert!(!relayed.is_over_limit() || !relayed.is_failure());
        }
        let odd = http::HeaderMap::from_iter([(
            super::REFUSED,
            http::HeaderValue::from_static("who;knows"),
        )]);
        let relayed = refused(&odd).unwrap();
        assert_eq!((relayed.kind(), relayed.nothing_sent()), (Kind::Internal, false));
        assert_eq!(crate::grpc::code(&relayed), Code::Unknown);
    }
}
