//! The peer protocol: calls to apps that another runtime hosts, and what travels between the two besides the request.
//!
//! ```text
//!   caller's process                                      owner's process
//!   Invoker -> AppChannel (a Unix socket) --request + headers--> Relay -> access list -> AppChannel -> app
//!                  ^---- answer, or why there is none -----------/
//! ```
//!
//! The owner has the last word on its app: its access list, its concurrency limit, its view of the app's health. So the
//! caller's process does not guess: it says who calls and by when, and gets an answer, or the reason why there is none
//! with the one thing that decides what happens next, whether the app can have seen anything.
//!
//! All of it travels in headers whose names begin with `outrigger-peer-`. Neither an app's request nor an app's answer
//! gets past us with such a header. Processes of other hosts are spoken to in the same way, over connections that prove who
//! calls (`remote.rs`).

mod remote;

pub(crate) use remote::RemoteApp;
pub use remote::{PeerAddress, PeerConnector, PeerCredentials};

use crate::{
    AppProtocol, Body, CallError, Caller, CanonicalPath, Directory, HeaderEdits, Invocation,
    Invoker, RETRY, Target, Timeouts, body,
    caller_limits::{RATE_LIMIT, RATE_LIMIT_POLICY},
    directory::key,
    grpc::{self, Code},
    invoke::{Outgoing, Question, is_grpc},
};
use http::{HeaderMap, HeaderName, HeaderValue, Request, Response, StatusCode, header};
use outrigger_kernel::{
    Deadline, Kind, Wall, World,
    logical::{self, HybridStamp},
};
use percent_encoding::{AsciiSet, CONTROLS, percent_decode_str, utf8_percent_encode};
use std::{
    fmt, io,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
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
static ALL: [HeaderName; 9] =
    [CALLEE, CALLER, OPERATION, DUE, REFUSED, REASON, PROTOCOL, STAMP, CLOCK];

/// What another process says on trying again.
static ADVICE: [HeaderName; 4] = [header::RETRY_AFTER, RETRY, RATE_LIMIT, RATE_LIMIT_POLICY];

/// What is encoded in a value of ours: what cannot stand in a header, and what separates its parts.
const OUTSIDE_VALUE: &AsciiSet = &CONTROLS.add(b'%').add(b'/').add(b' ');
/// The longest reason that is passed on.
const REASON_BYTES_MAX: usize = 1024;

/// An app of another process, and what to do when that process turns out to be gone.
pub struct PeerApp {
    app_id: String,
    callee: HeaderValue,
    on_gone: Box<dyn Fn() + Send + Sync>,
    suspected: Arc<AtomicBool>,
}

impl PeerApp {
    /// The app `app_id` of `namespace`. `on_gone` is run whenever a call finds that nothing listens at the socket.
    #[must_use]
    pub fn new(app_id: &str, namespace: &str, on_gone: impl Fn() + Send + Sync + 'static) -> Self {
        let (callee, on_gone) = (joined(&[namespace, app_id]), Box::new(on_gone));
        Self { app_id: app_id.to_owned(), callee, on_gone, suspected: Arc::default() }
    }

    /// While `suspected` says so, its process seems to be away, and new calls go to other instances as long as there are any.
    #[must_use]
    pub fn suspected_by(self, suspected: Arc<AtomicBool>) -> Self {
        Self { suspected, ..self }
    }

    pub(crate) fn is_suspected(&self) -> bool {
        self.suspected.load(Ordering::Relaxed)
    }

    /// Puts what the owner has to know into the request.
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
        let Some(CallInfo { caller, operation, is_question }) = info.as_deref() else { return };
        if *is_question {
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

    /// Looks whether a failure says that the process is gone, and reports that.
    pub(crate) fn is_gone(&self, error: &CallError) -> bool {
        let CallError::Connect { source, .. } = error else { return false };
        // A closed socket, or none at all, is proof; anything else (a full queue, no descriptors) is not.
        let gone =
            matches!(source.kind(), io::ErrorKind::ConnectionRefused | io::ErrorKind::NotFound);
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

/// The answer of an app behind another runtime, or why that runtime says there is none.
pub(crate) fn read(
    mut answer: Response<Body>,
    world: &dyn World,
) -> Result<Response<Body>, CallError> {
    let headers = answer.headers();
    observe_stamp(headers, world);
    if let Some(refused) = refused(headers) {
        return Err(refused);
    }
    let said = |name| headers.get(name).and_then(|value| value.to_str().ok());
    let protocol: Option<AppProtocol> = said(PROTOCOL).and_then(|name| name.parse().ok());
    let clock = said(CLOCK).and_then(|millis| millis.parse().ok()).map(Wall);
    strip(answer.headers_mut());
    // What is asked of the runtime itself, and never of an app.
    if let Some(protocol) = protocol {
        answer.extensions_mut().insert(AppDescription { protocol, clock });
    }
    Ok(answer)
}

/// What is known of a call besides its request, for access lists and limits of each caller.
#[derive(Clone, Debug)]
pub(crate) struct CallInfo {
    pub(crate) caller: Option<Caller>,
    /// What is called inside of a message, where that is not the path.
    pub(crate) operation: Option<String>,
    /// Whether the runtime itself is asked, and not the app.
    is_question: bool,
}

impl CallInfo {
    /// Of a question of `caller` to the other runtime.
    pub(crate) fn question(caller: Caller) -> Self {
        Self { caller: Some(caller), operation: None, is_question: true }
    }

    /// What `call` says; nothing where all who could take it are apps of this process without limits for each caller.
    pub(crate) fn of(call: &Invocation<'_>) -> Option<Arc<Self>> {
        let by_target =
            matches!(call.target, Target::App(instances) if instances.needs_call_info());
        let by_policy =
            || call.policy.is_some_and(|policy| policy.options().limits.need_call_info());
        (by_target || by_policy()).then(|| Self::from_question(&Question::of(call)))
    }

    /// What an access list is told of a call.
    pub(crate) fn from_question(question: &Question<'_>) -> Arc<Self> {
        let operation = question.operation.map(|path| path.as_str().to_owned());
        Arc::new(Self { caller: question.caller.cloned(), operation, is_question: false })
    }
}

/// The owner's end: calls of other processes to the apps of this one.
#[derive(Debug)]
pub struct Relay {
    directory: Arc<Directory>,
    invoker: Arc<Invoker>,
}

impl Relay {
    /// To the apps that `directory` has of this process.
    #[must_use]
    pub fn new(directory: Arc<Directory>, invoker: Arc<Invoker>) -> Self {
        Self { directory, invoker }
    }

    /// Whether a request is one that came through a [`PeerApp`].
    #[must_use]
    pub fn is_peer_request(headers: &HeaderMap) -> bool {
        headers.contains_key(CALLEE)
    }

    /// Passes a call of another process on to its app. There always is an answer; one that is not the app's says so
    /// where the caller's process looks.
    ///
    /// No policy is applied: the caller's process has applied it already.
    pub async fn answer(&self, request: Request<Body>) -> Response<Body> {
        self.respond(request, None).await
    }

    /// The same for a call of another host. The caller is the one that the connection has proved, whatever a header says; it
    /// reaches no other app than the one that the connection was made for; and the access list judges `operation`, where
    /// that was read out of the very message that is sent, or the path, and never what a header says.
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
        let passed = Box::pin(self.pass_on(request, identity)).await;
        let mut answer = passed.unwrap_or_else(|error| refusal(&error));
        stamp(answer.headers_mut(), self.invoker.world());
        answer
    }

    /// Whether the app that `identity` is for has an access list, which may have to look into messages.
    #[must_use]
    pub fn has_access_list(&self, identity: &PeerIdentity) -> bool {
        let hosted = self.directory.hosted(&identity.app_id, &identity.namespace);
        hosted.is_ok_and(|app| app.channels().iter().any(|channel| channel.access().is_some()))
    }

    /// The answer for a call that goes no further, because of `error`.
    #[must_use]
    pub fn refuse(error: &CallError) -> Response<Body> {
        refusal(error)
    }

    async fn pass_on(
        &self,
        request: Request<Body>,
        identity: Option<(&PeerIdentity, Option<String>)>,
    ) -> Result<Response<Body>, CallError> {
        let (head, body) = request.into_parts();
        let (headers, world) = (&head.headers, self.invoker.world());
        observe_stamp(headers, world);
        let [namespace, app_id] = parts(headers, &CALLEE)?.ok_or_else(|| unreadable(&CALLEE))?;
        let (caller, operation) = match identity {
            Some((identity, judged)) => {
                if key(&app_id, &namespace) != key(&identity.app_id, &identity.namespace) {
                    let reason = "the connection was made for another app";
                    return Err(CallError::BadTarget { target: app_id, reason });
                }
                (Some(identity.caller.clone()), judged)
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
        if headers.contains_key(PROTOCOL) {
            return self.describe(&namespace, &app_id);
        }
        // The caller's own process has the bounds, and its end is the call's end.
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
        let call = Invocation {
            target: &target,
            caller: caller.as_ref(),
            method: head.method,
            path: &path,
            operation: operation.as_ref(),
            query: head.uri.query(),
            headers: head.headers,
            edits: HeaderEdits { remove: &ALL, ..HeaderEdits::default() },
            body,
            policy: None,
            // The caller's process waits for the app, not both.
            reconnect: None,
            timeouts,
            alternates: None,
        };
        let answer = match is_grpc {
            true => self.invoker.proxy(call).await,
            false => self.invoker.invoke(call).await,
        };
        let mut answer = answer?;
        strip(answer.headers_mut());
        Ok(answer)
    }

    /// What the app speaks, and what time it is.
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

/// What a connection from another host has proved.
#[derive(Clone, Debug)]
pub struct PeerIdentity {
    /// Who calls.
    pub caller: Caller,
    /// The namespace of the app that it was made for.
    pub namespace: String,
    /// That app.
    pub app_id: String,
}

/// What another runtime says of an app and of itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AppDescription {
    /// What the app speaks.
    pub protocol: AppProtocol,
    /// What time it was there; `None` from releases that do not say.
    pub clock: Option<Wall>,
}

/// Says by the hybrid clock when this is sent: whatever the peer does about it comes after it.
fn stamp(headers: &mut HeaderMap, world: &dyn World) {
    let now = logical::stamp(world, world.wall());
    headers.insert(STAMP, HeaderValue::from(now.to_bits()));
}

/// Whatever is done here from now on comes after what the peer had done.
fn observe_stamp(headers: &HeaderMap, world: &dyn World) {
    let stamp = headers.get(STAMP).and_then(|value| value.to_str().ok()?.parse().ok());
    if let Some(stamp) = stamp {
        logical::hear(world, HybridStamp::from_bits(stamp));
    }
}

fn unreadable(name: &HeaderName) -> CallError {
    let reason = "a header between two processes of ours cannot be read";
    CallError::BadTarget { target: name.to_string(), reason }
}

fn joined(parts: &[&str]) -> HeaderValue {
    let encoded = parts.iter().map(|part| utf8_percent_encode(part, OUTSIDE_VALUE).to_string());
    HeaderValue::try_from(encoded.collect::<Vec<_>>().join("/"))
        .unwrap_or_else(|_| HeaderValue::from_static(""))
}

/// The parts of a header that [`joined`] made; `None` where there is no such header.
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

/// Takes away what two processes tell each other.
pub(crate) fn strip(headers: &mut HeaderMap) {
    for name in &ALL {
        headers.remove(name);
    }
}

/// The kinds as they travel; a name is never used for another kind.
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

/// The owner's answer for a call that got none: kind, gRPC code, and whether the app can have seen anything.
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

/// The error that a [`refusal`] stands for.
fn refused(headers: &HeaderMap) -> Option<CallError> {
    let verdict = headers.get(REFUSED)?.to_str().unwrap_or_default();
    let mut words = verdict.split(';');
    let kind = words.next().and_then(|name| KINDS.iter().find(|(_, known)| *known == name));
    let code = words.next().and_then(|number| number.parse().ok()).and_then(Code::from_number);
    let nothing_sent = words.next() == Some("unseen");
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
    use crate::{CallError, Phase, grpc::Code};
    use outrigger_kernel::Kind;
    use outrigger_resilience::Quota;
    use std::time::Duration;

    #[test]
    fn names_survive_the_way() {
        for names in [["", "shop"], ["a/b", "c%2Fd"], ["prod", "caf\u{e9} 1"]] {
            let headers = http::HeaderMap::from_iter([(CALLEE, joined(&names))]);
            assert_eq!(parts(&headers, &CALLEE).unwrap().unwrap(), names);
        }
        assert_eq!(CALLEE.as_str(), "outrigger-peer-callee");
    }

    #[test]
    fn a_refusal_is_the_error_that_it_stands_for() {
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
