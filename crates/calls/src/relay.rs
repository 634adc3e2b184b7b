//! The owner's end of the [peer protocol](crate::peers): forwards the calls of other processes to the apps of this one.

use crate::{
    Body, CallError, Caller, CanonicalPath, Directory, HeaderEdits, Invocation, Invoker, Target,
    Timeouts, body,
    directory::table::key,
    grpc_wire::is_grpc,
    peers::wire::{
        CALLEE, CALLER, CLOCK, DUE, OPERATION, PEER_HEADERS, PROTOCOL, observe_stamp, parts,
        refusal, stamp, strip, unreadable,
    },
};
use http::{HeaderMap, HeaderValue, Request, Response};
use outrigger_kernel::{AppName, BoxFuture, Deadline, Wall};
use std::{sync::Arc, time::Duration};

/// Forwards calls of other processes to the apps of this one.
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

    /// Whether a request is one that came through a [`PeerApp`](crate::PeerApp).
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

            // An empty id stands for the services of the runtime itself.
            if app_id.is_empty() {
                return self.directory.answer_runtime(head.uri.path(), body).await;
            }
            if headers.contains_key(PROTOCOL) {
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

            let answer = if is_grpc {
                self.invoker.proxy(call).await
            } else {
                self.invoker.invoke(call).await
            };
            self.invoker.report_relayed(caller.as_ref(), &app_id, &head.method, started, &answer);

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
