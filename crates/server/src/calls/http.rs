//! Service invocation over HTTP: any method, any path, both bodies streamed.
//!
//! The target app is named in the path, in a header, or in Basic authentication (URLs such as
//! `http://dapr-app-id:orders@localhost:3500/total`). gRPC apps can be called too: their response to `OnInvoke` becomes an
//! HTTP response.

use super::{
    app_grpc,
    observed::ObservedCall,
    operation::{Callee, FallbackTargets, fault, invocation, record_result, resolve},
};
use crate::{
    Host,
    errors::{Fault, catalogue, http_of, malformed},
    http::{
        Exchange, Request,
        answer::Answer,
        document::Responses,
        json::json_as,
        route::{Route, unlisted},
    },
    idempotency, names,
    reply::{Reply, data},
    request::split_raw_path,
    trace::Trace,
};
use base64::{Engine, engine::general_purpose::STANDARD};
use http::{HeaderMap, Method, StatusCode, header};
use outrigger_calls::{Body, CallError, CanonicalPath, Invocation, body, strip_hop_by_hop};
use outrigger_kernel::{BoxFuture, Deadline};
use serde_json::json;
use std::{fmt, sync::Arc};

crate::routes! {
    /// Calls another app or an HTTP endpoint, with any method. Query, headers and body are passed on, and the response is
    /// the callee's.
    InvokeService: App ANY V1 "invoke/{app+}/method/{path*}" {
        content: "*/*",
        answer: Forwarded,
        handler: by_path,
    }
}

/// Handles a path that matches no route, when a header names the app to call.
pub(crate) static BY_HEADER: Route =
    unlisted(&[], "", "InvokeService", |x, body| Box::pin(by_header(x, body)));

/// Handles a path that matches no route, when invocations are not served either.
pub(crate) static NOT_FOUND: Route =
    unlisted(&[], "", "InvokeService", |_, _| Box::pin(async { Err(no_target()) }));

/// The response of a callee.
#[derive(Debug)]
pub struct Forwarded(Reply);

impl Answer for Forwarded {
    fn into_reply(self) -> Result<Reply, Fault> {
        Ok(self.0)
    }

    fn document(responses: &mut Responses<'_>) {
        responses.any("The callee's response, or an error. As in Dapr, an unknown or unreachable app is 500 ERR_DIRECT_INVOKE.");
    }
}

async fn by_path(
    x: &Exchange<'_>,
    request: Request<'_, InvokeService>,
) -> Result<Forwarded, Fault> {
    let [address, method] =
        split_raw_path(x.path).map_or_else(|| x.matched.values(), <[&str; 2]>::from);
    HttpCall::of(x)
        .send(address, method, x.parts.headers.clone(), request.into_body())
        .await
        .map(Forwarded)
}

async fn by_header(x: &Exchange<'_>, body: Body) -> Result<Reply, Fault> {
    let mut headers = x.parts.headers.clone();
    if let Some(address) = headers.remove(names::APP_ID) {
        let address = address.to_str().map_err(|_| no_target())?;
        return HttpCall::of(x).send(address, x.path, headers, body).await;
    }
    let address =
        headers.get(header::AUTHORIZATION).and_then(basic_target).ok_or_else(no_target)?;
    headers.remove(header::AUTHORIZATION);
    HttpCall::of(x).send(&address, x.path, headers, body).await
}

fn no_target() -> Fault {
    Fault::new(
        &catalogue::DIRECT_INVOKE_NO_APP,
        "there is no such route, and no app to call is named",
    )
}

fn basic_target(value: &header::HeaderValue) -> Option<String> {
    let encoded = value.to_str().ok()?.strip_prefix("Basic ")?;
    let decoded = String::from_utf8(STANDARD.decode(encoded.trim()).ok()?).ok()?;
    let (user, password) = decoded.split_once(':')?;
    let names_app = user.eq_ignore_ascii_case(names::APP_ID) && !password.is_empty();
    names_app.then(|| password.to_owned())
}

/// A call of an app or an endpoint, with the access list, policy and telemetry of the app of `host`.
#[derive(Clone, Copy)]
pub struct HttpCall<'a> {
    host: &'a Arc<Host>,
    trace: &'a Trace,
    method: &'a Method,
    query: &'a str,
    named_deadline: Option<Deadline>,
    /// The request that asks for the call; `None` if the runtime makes it.
    exchange: Option<&'a Exchange<'a>>,
    has_policy: bool,
}

impl fmt::Debug for HttpCall<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "HttpCall({})", self.method)
    }
}

impl<'a> HttpCall<'a> {
    /// A call that the runtime makes for the app. No policy sends it twice, or to another target.
    #[must_use]
    pub fn new(
        host: &'a Arc<Host>,
        trace: &'a Trace,
        (method, query): (&'a Method, &'a str),
        named_deadline: Option<Deadline>,
    ) -> Self {
        Self { host, trace, method, query, named_deadline, exchange: None, has_policy: true }
    }

    /// The same without the target's policy, for a call that must get through and has its own deadline and retries.
    #[must_use]
    pub fn without_policy(self) -> Self {
        Self { has_policy: false, ..self }
    }

    fn of(x: &'a Exchange<'a>) -> Self {
        Self {
            exchange: Some(x),
            ..Self::new(x.host, x.trace, (&x.parts.method, x.query.0), x.named_deadline)
        }
    }

    /// Makes the call. A response is returned whatever its status.
    pub fn send(
        self,
        address: &'a str,
        path: &'a str,
        headers: HeaderMap,
        body: Body,
    ) -> BoxFuture<'a, Result<Reply, Fault>> {
        Box::pin(self.resolve_and_send(address, path, headers, body))
    }

    async fn resolve_and_send(
        self,
        address: &str,
        path: &str,
        headers: HeaderMap,
        body: Body,
    ) -> Result<Reply, Fault> {
        let x = &self;
        let mut observed = ObservedCall::begin(x.host, x.trace, address, x.method.as_str(), path);
        let callee = resolve(x.host, address, &headers, x.named_deadline).await;
        let callee = callee.inspect_err(|error| observed.unresolved(error));
        let mut callee = callee.map_err(|error| fault(address, &error))?;
        observed.name_span(&callee, x.exchange.map(|exchange| &exchange.span_name));
        callee.is_sent_once = x.exchange.is_none();
        if !x.has_policy {
            callee.policy = None;
        }

        let mut answer = match CanonicalPath::parse(path) {
            Err(bad) => Err(fault(address, &CallError::BadPath(bad))),
            Ok(path) if callee.is_grpc_app() => {
                // Boxed, to keep the future small for HTTP apps, which are most.
                Box::pin(send_to_grpc(x, address, &callee, &path, &headers, body)).await
            }
            Ok(path) => {
                let fallback_targets =
                    FallbackTargets { host: x.host, trace: x.trace, is_grpc: false };
                let answer = x.host.invoker.invoke(Invocation {
                    method: x.method.clone(),
                    query: Some(x.query).filter(|query| !query.is_empty()),
                    headers,
                    body,
                    alternates: x.exchange.map(|_| &fallback_targets as _),
                    ..invocation(x.host, x.trace, &callee, &path, x.named_deadline)
                });

                let answer = answer.await;
                record_result(x.host, x.trace, &callee, &answer);
                answer.map_err(|error| fault(address, &callee.reported_error(error)))
            }
        };

        let status = answer.as_ref().map_or_else(Fault::http, Reply::status);
        observed.end(&callee, x.method, status, answer.as_mut().ok());
        answer
    }
}

async fn send_to_grpc(
    x: &HttpCall<'_>,
    address: &str,
    callee: &Callee,
    path: &CanonicalPath,
    headers: &HeaderMap,
    body: Body,
) -> Result<Reply, Fault> {
    let content = match x.exchange {
        Some(exchange) => exchange.read(body).await?,
        None => {
            body::collect(body, usize::MAX).await.map_err(|error| malformed(&error.to_string()))?
        }
    };

    let request = app_grpc::http_request(x.method, path, x.query, headers, content);
    let call = app_grpc::OnInvoke {
        host: x.host,
        trace: x.trace,
        named_deadline: x.named_deadline,
        callee,
        operation: path,
    };

    match call.send(app_grpc::forwardable_headers(headers), request).await {
        Ok((answer, headers)) => {
            let content_type = app_grpc::content_type(&answer.content_type, answer.data.as_ref());
            let mut reply = data(answer.data.unwrap_or_default().value.into(), content_type);
            let mut forwarded = app_grpc::forwardable_headers(&headers);
            strip_hop_by_hop(&mut forwarded);
            forwarded.remove(header::DATE);
            reply.headers_mut().extend(forwarded);
            Ok(reply)
        }
        Err(status) => {
            if let Some(error) = app_grpc::call_error(&status) {
                return Err(fault(address, error));
            }
            if let Some(refusal) =
                idempotency::relayed(status.metadata().as_ref(), status.message())
            {
                return Ok(refusal.into_reply());
            }

            let http = http_of(status.code());
            let http = if http.is_success() { StatusCode::INTERNAL_SERVER_ERROR } else { http };
            let code = status.code() as i32;
            let message = status.message();
            let mut reply =
                json_as(http, &json!({ "code": code, "message": message, "details": [] }))?;
            if let Some(replayed) = status.metadata().as_ref().get(names::IDEMPOTENT_REPLAYED) {
                reply.headers_mut().insert(names::IDEMPOTENT_REPLAYED, replayed.clone());
            }
            Ok(reply)
        }
    }
}
