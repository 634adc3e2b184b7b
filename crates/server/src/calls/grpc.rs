//! Service invocation over gRPC: `InvokeService`, and transparent proxying of any service that is not part of this API.

use super::{
    app_grpc,
    ending::grpc_cause,
    observed::ObservedCall,
    operation::{Callee, FallbackTargets, fault, invocation, record_result, resolve},
};
use crate::{
    errors::{Fault, catalogue, grpc_of, http_of, malformed},
    grpc::{Answer, Arriving, Call, Rpc, log, rpc},
    host::access_log::open_spans::OpenSpans,
    names,
    trace::SpanStatus,
};
use bytes::Bytes;
use http::{HeaderMap, Method, StatusCode, header};
use outrigger_calls::{
    BadPath, CallError, CanonicalPath, Invocation, Timeouts, body, grpc as proxy_grpc, header_value,
};
use outrigger_proto::{
    common::v1::{self as common, http_extension::Verb},
    rpc,
    runtime::v1 as pb,
};
use outrigger_resources::ApiProtocol;
use prost::Message;
use std::{collections::BTreeMap, sync::Arc};
use tonic::{
    Code, Request, Response, Status,
    metadata::{KeyRef, MetadataMap, MetadataValue},
};

pub(crate) static RPCS: &[Rpc] =
    &[rpc("InvokeService", "invoke", |x, request| x.unary(request, invoke))];

async fn invoke(
    x: Call,
    request: Request<pb::InvokeServiceRequest>,
) -> Answer<common::InvokeResponse> {
    let (metadata, _, invoke_request) = request.into_parts();
    let mut message =
        invoke_request.message.ok_or_else(|| malformed("the request has no message"))?;
    split_query(&mut message);
    let address = &*invoke_request.id;
    if address.is_empty() {
        let message = "the request names no app";
        return Err(Fault::new(&catalogue::DIRECT_INVOKE_NO_APP, message).into());
    }

    let path = path_of(&message.method).map_err(|bad| fault(address, &bad.into()))?;
    let method = match message.http_extension.as_ref().map(common::HttpExtension::verb) {
        None | Some(Verb::None) => "POST",
        Some(verb) => verb.as_str_name(),
    };
    let mut observed = ObservedCall::begin(&x.host, &x.trace, address, method, path.as_str());
    let callee = resolve(&x.host, address, metadata.as_ref(), x.named_deadline).await;
    let callee = callee.inspect_err(|error| observed.unresolved(error));
    let callee = callee.map_err(|error| fault(address, &error))?;
    observed.name_span(&callee, x.span_name.as_deref());

    let headers = app_grpc::forwardable_headers(metadata.as_ref());
    let (status, answer) = if callee.is_grpc_app() {
        to_grpc(&x, address, &callee, &path, headers, message).await
    } else {
        let answer = to_http(&x, address, &callee, &path, headers, message).await;
        let status = answer.as_ref().map_or_else(Fault::http, |(head, _)| head.status);
        let answer = answer.map_err(Status::from);
        (status, answer.and_then(|(head, content)| convert_http_response(&head, &content)))
    };
    observed.end(&callee, &Method::POST, status, None);
    answer
}

/// The path of a method. A name that is not valid percent-encoding, such as `100%`, is taken literally.
fn path_of(method: &str) -> Result<CanonicalPath, BadPath> {
    match CanonicalPath::parse(method) {
        Err(BadPath::Percent) => CanonicalPath::parse(&method.replace('%', "%25")),
        parsed => parsed,
    }
}

/// Moves a query that follows the method name to the front of the `querystring` field.
fn split_query(message: &mut common::InvokeRequest) {
    if let Some((method, query)) = message.method.split_once('?') {
        let method = method.to_owned();
        let mut query = query.to_owned();
        let extension = message.http_extension.get_or_insert_default();
        if !extension.querystring.is_empty() {
            query.push('&');
            query.push_str(&extension.querystring);
        }
        extension.querystring = query;
        message.method = method;
    }
}

/// Calls a gRPC app. Returns the HTTP status for metrics, and the result.
async fn to_grpc(
    x: &Call,
    address: &str,
    callee: &Callee,
    operation: &CanonicalPath,
    headers: HeaderMap,
    message: common::InvokeRequest,
) -> (StatusCode, Answer<common::InvokeResponse>) {
    let host = &*x.host;
    let trace = &*x.trace;
    let named_deadline = x.named_deadline;
    let call = app_grpc::OnInvoke { host, trace, named_deadline, callee, operation };
    match call.send(headers, message).await {
        Ok((answer, headers)) => {
            let mut response = Response::new(answer);
            copy_headers(&headers, response.metadata_mut());
            (StatusCode::OK, Ok(response))
        }
        Err(status) => match app_grpc::call_error(&status) {
            None => (http_of(status.code()), Err(status)),
            Some(error) => {
                let fault = fault(address, error);
                (fault.http(), Err(fault.into()))
            }
        },
    }
}

async fn to_http(
    x: &Call,
    address: &str,
    callee: &Callee,
    path: &CanonicalPath,
    mut headers: HeaderMap,
    message: common::InvokeRequest,
) -> Result<(http::response::Parts, Bytes), Fault> {
    let extension = message.http_extension.unwrap_or_default();
    let method = match extension.verb() {
        Verb::None => Method::POST,
        verb => Method::from_bytes(verb.as_str_name().as_bytes()).unwrap_or(Method::POST),
    };
    let content_type = app_grpc::content_type(&message.content_type, message.data.as_ref());
    if let Some(Ok(content_type)) = content_type.map(header_value) {
        headers.insert(header::CONTENT_TYPE, content_type);
    }

    let content = message.data.map(|data| Bytes::from(data.value)).unwrap_or_default();
    let fallback_targets = FallbackTargets { host: &x.host, trace: &x.trace, is_grpc: false };
    let defaults = invocation(&x.host, &x.trace, callee, path, x.named_deadline);
    let answer = x.host.invoker.invoke(Invocation {
        method,
        query: Some(extension.querystring.as_str()).filter(|query| !query.is_empty()),
        headers,
        body: if content.is_empty() { body::empty() } else { body::full(content) },
        // The response is a single message, so the stream idle timeout does not apply.
        timeouts: defaults.timeouts.stream_idle(x.host.settings.call_timeout),
        alternates: Some(&fallback_targets),
        ..defaults
    });
    let answer = answer.await;
    record_result(&x.host, &x.trace, callee, &answer);

    let (head, content) =
        answer.map_err(|error| fault(address, &callee.reported_error(error)))?.into_parts();
    let content = body::collect(content, x.host.settings.max_body_bytes).await;
    let content = content.map_err(|error| {
        let message = format!("the answer of {address} could not be read: {error}");
        Fault::new(&catalogue::MALFORMED_RESPONSE, message)
    })?;
    Ok((head, content))
}

fn convert_http_response(
    head: &http::response::Parts,
    content: &Bytes,
) -> Result<Response<common::InvokeResponse>, Status> {
    let mut metadata = MetadataMap::new();
    copy_headers(&head.headers, &mut metadata);
    if let Ok(status) = MetadataValue::try_from(head.status.as_str()) {
        metadata.insert(names::HTTP_STATUS, status);
    }
    if !head.status.is_success() {
        return Err(http_error_status(head.status, content, metadata));
    }

    let content_type = head.headers.get(header::CONTENT_TYPE).and_then(|v| v.to_str().ok());
    let data = prost_types::Any { type_url: String::new(), value: content.to_vec() };
    let mut response = Response::new(common::InvokeResponse {
        data: Some(data),
        content_type: content_type.unwrap_or_default().to_owned(),
    });
    *response.metadata_mut() = metadata;
    Ok(response)
}

/// Converts an unsuccessful HTTP status into the gRPC status that clients expect.
fn http_error_status(status: StatusCode, content: &[u8], metadata: MetadataMap) -> Status {
    let reason_phrase = status.canonical_reason().unwrap_or("Unknown");
    let shown = String::from_utf8_lossy(content);
    let end = shown.floor_char_boundary(1024);
    let info = rpc::ErrorInfo {
        reason: reason_phrase.to_owned(),
        domain: names::ERROR_DOMAIN.to_owned(),
        metadata: BTreeMap::from([
            ("http.code".to_owned(), status.as_u16().to_string()),
            ("http.error_message".to_owned(), shown[..end].to_owned()),
        ]),
    };

    let code = grpc_of(status);
    let detail = prost_types::Any {
        type_url: "type.googleapis.com/google.rpc.ErrorInfo".to_owned(),
        value: info.encode_to_vec(),
    };
    let rich_status =
        rpc::Status { code: code as i32, message: reason_phrase.to_owned(), details: vec![detail] };
    Status::with_details_and_metadata(
        code,
        reason_phrase,
        rich_status.encode_to_vec().into(),
        metadata,
    )
}

/// Copies the app's response headers into the response metadata.
fn copy_headers(headers: &HeaderMap, metadata: &mut MetadataMap) {
    let mut forwarded = app_grpc::forwardable_headers(headers);
    forwarded.remove(header::DATE);
    // The map is built whole, because its typed view refuses binary entries that are not base64.
    let mut merged = std::mem::take(metadata).into_headers();
    merged.extend(forwarded);
    *metadata = MetadataMap::from_headers(merged);

    let broken: Vec<String> = metadata
        .keys()
        .filter_map(|key| match key {
            KeyRef::Binary(key) => Some(key.as_str().to_owned()),
            KeyRef::Ascii(_) => None,
        })
        .filter(|key| metadata.get_bin(key.as_str()).is_some_and(|v| v.to_bytes().is_err()))
        .collect();
    for key in broken {
        metadata.remove_bin(key.as_str());
    }
}

/// The error message for a call of an unknown service that names no app.
fn no_service(path: &str) -> String {
    format!(
        "there is no service {path} here; to call another app's, name the app in the metadata {}",
        names::APP_ID
    )
}

/// Proxies a call of an unknown service, undecoded, to the app that its metadata names.
pub(crate) async fn proxy(
    x: Call,
    request: http::Request<Arriving>,
) -> http::Response<tonic::body::Body> {
    let host = &*x.host;
    if !host.configuration.load().api.permits("invoke", "v1", ApiProtocol::Grpc) {
        return Status::unimplemented("calls to other apps are not served here").into_http();
    }

    let (mut head, content) = request.into_parts();
    let target_header = head.headers.remove(names::APP_ID);
    let target_header = target_header.or_else(|| head.headers.get(names::CALLEE_APP_ID).cloned());
    let Some(address) = target_header.as_ref().and_then(|value| value.to_str().ok()) else {
        return Status::unimplemented(no_service(head.uri.path())).into_http();
    };

    let refuse = |error: &CallError| {
        proxy_grpc::refusal(proxy_grpc::code(error), &error.to_string()).map(tonic::body::Body::new)
    };
    let path = match CanonicalPath::parse_grpc(head.uri.path()) {
        Ok(path) => path,
        Err(bad) => return refuse(&bad.into()),
    };
    let mut observed = ObservedCall::begin(&x.host, &x.trace, address, "", path.as_str());
    let callee = resolve(host, address, &head.headers, x.named_deadline).await;
    let callee = match callee.inspect_err(|error| observed.unresolved(error)) {
        Ok(callee) => callee,
        Err(error) => return refuse(&error),
    };
    if callee.speaks_http1() {
        observed.end(&callee, &Method::POST, StatusCode::NOT_IMPLEMENTED, None);
        let message =
            format!("the app {address} speaks HTTP; only apps that speak gRPC are called this way");
        return Status::unimplemented(message).into_http();
    }
    head.headers.remove(names::STREAM);

    let fallback_targets = FallbackTargets { host, trace: &x.trace, is_grpc: true };
    let answer = host.invoker.proxy(Invocation {
        method: head.method,
        headers: head.headers,
        body: body::streamed(content),
        // The proxy enforces a `grpc-timeout` and forwards it to the callee.
        timeouts: Timeouts::stream(host.settings.stream_idle_timeout),
        alternates: Some(&fallback_targets),
        ..invocation(host, &x.trace, &callee, &path, None)
    });
    let answer = answer.await;
    record_result(host, &x.trace, &callee, &answer);

    let mut answer =
        answer.unwrap_or_else(|error| proxy_grpc::refused(&callee.reported_error(error)));
    let took = x.started.elapsed(&*host.world);
    let refused = answer.headers().get("grpc-status").is_some_and(|code| code != "0");
    let cause = if refused { grpc_cause(answer.headers()) } else { None };
    let status = cause.map_or(SpanStatus::Unset, SpanStatus::Error);
    let code = answer.headers().get("grpc-status").map(|code| Code::from_bytes(code.as_bytes()));
    observed.end(&callee, &Method::POST, code.map_or(answer.status(), http_of), Some(&mut answer));
    let open = answer.extensions_mut().remove::<Arc<OpenSpans>>();
    log::proxied(&x, path.as_str(), address, took, status, open.as_deref());
    answer.map(tonic::body::Body::new)
}
