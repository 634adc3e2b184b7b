//! The call that a gateway makes for a client: like one of an app, but marked as from outside, and with the gateway's own forwarding
//! headers.

use super::{
    http::HttpCall,
    observed::ObservedCall,
    operation::{
        Callee, FallbackTargets, RUNTIME_HEADERS, fault, invocation, record_result, resolve,
    },
};
use crate::{
    Host,
    errors::{Fault, http_of},
    reply::Reply,
    request::VIA_GATEWAY,
    trace::Trace,
};
use http::{HeaderMap, HeaderName, Method};
use outrigger_calls::{
    Alternate, Alternates, Body, CallError, CanonicalPath, HeaderEdits, Invocation, RareHeaders,
    Target, Timeouts, grpc,
};
use outrigger_kernel::{BoxFuture, Deadline, Kind, whole_millis};
use std::sync::Arc;

static GRPC_STATUS: HeaderName = grpc::GRPC_STATUS;

/// A request from outside, as it goes to a backend.
#[derive(Debug)]
pub struct OutsideCall<'a> {
    /// The app or endpoint.
    pub backend: &'a str,
    /// What stands for the path in counts and traces, since clients can make up any number of paths.
    pub operation: &'a str,
    /// The method.
    pub method: Method,
    /// The path.
    pub path: &'a CanonicalPath,
    /// The query.
    pub query: Option<&'a str>,
    /// The headers, with [`outrigger_calls::marks::GATEWAY`].
    pub headers: HeaderMap,
    /// Whether an endpoint, too, gets the host of that header, and not its own.
    pub names_host: bool,
    /// Whether it is a gRPC call.
    pub is_grpc: bool,
    /// The body.
    pub body: Body,
    /// Its time limits.
    pub timeouts: Timeouts,
}

fn from_outside(mut edits: HeaderEdits<'_>, keeps_mark: bool) -> HeaderEdits<'_> {
    // Servers that were not written for Dapr may take all metadata for text.
    edits.set.retain(|(name, _)| name != crate::names::GRPC_TRACE_BIN);
    HeaderEdits { remove: &RUNTIME_HEADERS[usize::from(keeps_mark)..], forwarding: None, ..edits }
}

/// An id alone also finds an app of another namespace. That is a convenience for apps, and no backend of a route.
fn check_namespace(
    host: &Host,
    name: &str,
    headers: &HeaderMap,
    callee: &Callee,
) -> Result<(), CallError> {
    let is_elsewhere = matches!(&callee.target, Target::App(app) if !app.is_of(&host.namespace));
    if is_elsewhere && !name.contains('.') && host.directory.in_cell(name, headers)?.is_none() {
        return Err(CallError::NotFound {
            app: name.to_owned(),
            namespace: host.namespace.to_string(),
        });
    }
    Ok(())
}

/// The failure of a call of `OnInvoke`, as the error of any other call from outside.
fn relayed(fault: Fault) -> CallError {
    let code = grpc::Code::from_number(fault.grpc() as u8).unwrap_or(grpc::Code::Unknown);
    let kind = if code == grpc::Code::DeadlineExceeded { Kind::Timeout } else { Kind::Internal };
    CallError::Relayed {
        kind,
        code,
        nothing_sent: false,
        reason: fault.message().to_owned(),
        advice: Vec::new(),
    }
}

/// The targets of a fallback must know as well that the call is from outside.
#[derive(Debug)]
struct MarkedTargets<'a>(FallbackTargets<'a>);

impl Alternates for MarkedTargets<'_> {
    fn find<'f>(
        &'f self,
        name: &'f str,
        headers: &HeaderMap,
        deadline: Deadline,
    ) -> BoxFuture<'f, Result<Alternate<'f>, CallError>> {
        let finding = self.0.find(name, headers, deadline);
        Box::pin(async move {
            let alternate = finding.await?;
            Ok(Alternate {
                edits: from_outside(alternate.edits, matches!(alternate.target, Target::App(_))),
                target: self.0.host.invoker.outbound().backend(&alternate.target),
                ..alternate
            })
        })
    }
}

impl<'a> OutsideCall<'a> {
    /// Makes the call as the app of `host`. A response is returned whatever its status.
    ///
    /// # Errors
    /// When there is none.
    pub fn send(
        self,
        host: &'a Arc<Host>,
        trace: &'a Trace,
    ) -> BoxFuture<'a, Result<Reply, CallError>> {
        Box::pin(self.resolve_and_send(host, trace))
    }

    async fn resolve_and_send(
        mut self,
        host: &Arc<Host>,
        trace: &Trace,
    ) -> Result<Reply, CallError> {
        let Self { backend, path, is_grpc, method, .. } = self;
        // Only borrowed from here on: each move would copy several hundred bytes.
        let mut callee = resolve(host, backend, &self.headers, None).await;
        if let Ok(found) = &callee
            && let Err(error) = check_namespace(host, backend, &self.headers, found)
        {
            callee = Err(error);
        }
        if !is_grpc && callee.as_ref().is_ok_and(|callee| callee.is_grpc_app()) {
            let [app_id, _] = &host.caller.headers;
            self.headers.insert(VIA_GATEWAY, app_id.clone());
            let deadline = self.timeouts.ends(&*host.world);
            let call =
                HttpCall::new(host, trace, (&method, self.query.unwrap_or_default()), deadline);
            return call
                .send(backend, path.as_str(), self.headers, self.body)
                .await
                .map_err(relayed);
        }

        // The call path tells the app of a deadline that is in a header. That of gRPC is always told.
        if !is_grpc && let Some(deadline) = self.timeouts.deadline() {
            let left_ms = whole_millis(deadline.remaining(host.world.mono()));
            self.headers.entry(outrigger_resilience::header::TIMEOUT_MS).or_insert(left_ms.into());
        }

        let mut observed =
            ObservedCall::begin(host, trace, backend, method.as_str(), self.operation);
        let callee = match callee {
            Ok(ref mut callee) => callee,
            Err(error) => {
                observed.unresolved(&error);
                return Err(error);
            }
        };
        callee.has_deadline = self.timeouts.deadline().is_some();

        let target = host.invoker.outbound().backend(&callee.target);
        let targets = MarkedTargets(FallbackTargets { host, trace, is_grpc });
        // In a block, so that the future keeps no room for the defaults.
        let call = {
            let defaults = invocation(host, trace, callee, path, None);
            Invocation {
                target: &target,
                method: method.clone(),
                query: self.query,
                headers: self.headers,
                edits: from_outside(
                    defaults.edits,
                    self.names_host || matches!(callee.target, Target::App(_)),
                ),
                body: self.body,
                timeouts: self.timeouts,
                alternates: Some(&targets),
                ..defaults
            }
        };

        let answer =
            if is_grpc { host.invoker.proxy(call).await } else { host.invoker.invoke(call).await };
        record_result(host, trace, callee, &answer);

        let mut answer = answer.map_err(|error| callee.reported_error(error));
        let status = match &answer {
            Ok(reply) => reply
                .headers()
                .get_rare(&GRPC_STATUS)
                .map_or(reply.status(), |code| http_of(tonic::Code::from_bytes(code.as_bytes()))),
            Err(error) => fault(backend, error).http(),
        };
        observed.end(callee, &method, status, answer.as_mut().ok());
        answer
    }
}
