//! Transports for the generated gRPC clients that call apps.
//!
//! [`AppService`] calls the sidecar's own app. [`OnInvoke`] calls any app through the invoker, under access list and policy
//! like every other invocation.

pub use crate::app_service::{AppService, call_error, keep_metadata_names, probe};

use super::operation::{Callee, invocation, record_result};
use crate::{
    app_service::{errors_as_status, message_bytes_max},
    host::Host,
    trace::Trace,
};
use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue, Method, Request, Response, header};
use outrigger_calls::{Body, CallError, CanonicalPath, Invocation, body};
use outrigger_kernel::{BoxFuture, Deadline};
use outrigger_proto::{common::v1 as common, runtime::v1::app_callback_client::AppCallbackClient};
use std::task::{Context, Poll};
use tonic::{Status, metadata::MetadataMap};
use tower_service::Service;

/// A call of `OnInvoke` of another app, with all that an invocation goes through.
#[derive(Clone, Copy)]
pub(super) struct OnInvoke<'a> {
    pub(super) host: &'a Host,
    pub(super) trace: &'a Trace,
    pub(super) named_deadline: Option<Deadline>,
    pub(super) callee: &'a Callee,
    /// The operation that the access list checks.
    pub(super) operation: &'a CanonicalPath,
}

impl OnInvoke<'_> {
    /// Sends the call and returns the response with its headers. An error status that has a [`call_error`] comes from
    /// this runtime; any other is the app's.
    pub(super) async fn send(
        self,
        headers: HeaderMap,
        message: common::InvokeRequest,
    ) -> Result<(common::InvokeResponse, HeaderMap), Status> {
        let metadata = MetadataMap::from_headers(headers);
        let mut request = tonic::Request::from_parts(metadata, Default::default(), message);
        if let Some(deadline) = self.named_deadline {
            request.set_timeout(deadline.remaining(self.host.world.mono()));
        }

        let max = message_bytes_max(self.host);
        let response = AppCallbackClient::new(self)
            .max_decoding_message_size(max)
            .max_encoding_message_size(max)
            .on_invoke(request)
            .await?;
        let (metadata, response, _) = response.into_parts();
        Ok((response, metadata.into_headers()))
    }
}

impl<'a> Service<Request<tonic::body::Body>> for OnInvoke<'a> {
    type Response = Response<Body>;
    type Error = CallError;
    type Future = BoxFuture<'a, Result<Self::Response, CallError>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), CallError>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<tonic::body::Body>) -> Self::Future {
        let Self { host, trace, named_deadline, callee, operation } = *self;
        Box::pin(async move {
            let (head, message) = request.into_parts();
            let path = CanonicalPath::parse_grpc(head.uri.path())?;
            // The body is buffered, so the policy can retry it.
            let max = message_bytes_max(host) + 5;
            let message = body::collect(body::streamed(message), max).await;
            let message = message.map_err(|error| CallError::RequestBody(error.into()))?;
            let defaults = invocation(host, trace, callee, &path, named_deadline);
            let response = host.invoker.invoke(Invocation {
                operation: Some(operation),
                headers: head.headers,
                body: body::full(message),
                // The response is a single message, so the stream idle timeout does not apply.
                timeouts: defaults.timeouts.stream_idle(host.settings.call_timeout),
                ..defaults
            });

            let response = response.await;
            record_result(host, trace, callee, &response);
            Ok(errors_as_status(response?))
        })
    }
}

/// Converts an HTTP request into the message that `OnInvoke` takes.
pub(super) fn http_request(
    verb: &Method,
    path: &CanonicalPath,
    query: &str,
    headers: &HeaderMap,
    content: Bytes,
) -> common::InvokeRequest {
    use common::http_extension::Verb;
    let verb = Verb::from_str_name(verb.as_str()).unwrap_or(Verb::None);
    let content_type = headers.get(header::CONTENT_TYPE).and_then(|value| value.to_str().ok());
    let http_extension = common::HttpExtension { verb: verb.into(), querystring: query.to_owned() };
    common::InvokeRequest {
        method: path.plain().trim_start_matches('/').to_owned(),
        data: Some(prost_types::Any { type_url: String::new(), value: content.to_vec() }),
        content_type: content_type.unwrap_or_default().to_owned(),
        http_extension: Some(http_extension),
    }
}

/// The content type of a message's data over HTTP: that of Protobuf if the data names its type, else the `declared` one.
pub(super) fn content_type<'a>(
    declared: &'a str,
    data: Option<&prost_types::Any>,
) -> Option<&'a str> {
    let is_typed = data.is_some_and(|data| !data.type_url.is_empty());
    Some(if is_typed { "application/x-protobuf" } else { declared }).filter(|text| !text.is_empty())
}

/// The headers that may be forwarded to another call: text only, and none that describe the first call itself.
pub(super) fn forwardable_headers(headers: &HeaderMap) -> HeaderMap {
    let kept =
        |(name, value): &(&HeaderName, &HeaderValue)| !is_reserved(name) && value.to_str().is_ok();
    let pairs = headers.iter().filter(kept);
    let mut passed = HeaderMap::new();
    for (name, value) in pairs {
        passed.append(name, value.clone());
    }
    passed
}

fn is_reserved(name: &HeaderName) -> bool {
    let name = name.as_str();
    name.starts_with("grpc-")
        || matches!(
            name,
            "content-type" | "content-length" | "content-encoding" | "te" | "user-agent" | "host"
        )
}

#[cfg(test)]
#[test]
fn names_that_only_http_allows_are_removed() {
    let header = |name| (http::HeaderName::from_static(name), 1.into());
    let mut headers = ["$type", "a+b", "__a.b-1"].into_iter().map(header).collect();
    keep_metadata_names(&mut headers);
    assert_eq!(headers.keys().collect::<Vec<_>>(), ["__a.b-1"]);
}
