//! HTTP requests to an identity provider, for its keys or for a token.

use super::MiddlewareContext;
use bytes::Bytes;
use http::{HeaderMap, Method, Request, Response, StatusCode};
use outrigger_calls::{ServiceUrl, body};
use serde::de::DeserializeOwned;
use std::time::Duration;

/// How long an answer may take, all of it.
const ANSWERED_WITHIN: Duration = Duration::from_secs(10);

pub(super) fn url(text: &str) -> Result<ServiceUrl, String> {
    ServiceUrl::parse(text).map_err(|error| error.to_string())
}

/// Asks, and reads the answer.
pub(super) async fn ask(
    context: &MiddlewareContext,
    url: &ServiceUrl,
    method: Method,
    headers: HeaderMap,
    content: Bytes,
) -> Result<Response<Bytes>, String> {
    let mut request = Request::new(body::full(content));
    *request.method_mut() = method;
    *request.headers_mut() = headers;
    let asked = url.ask(&context.outbound, &*context.world, request, ANSWERED_WITHIN).await;
    asked.map_err(|error| error.to_string())
}

/// The JSON document that is there.
pub(super) async fn document<T: DeserializeOwned>(
    context: &MiddlewareContext,
    url: &ServiceUrl,
) -> Result<T, String> {
    let answer = ask(context, url, Method::GET, HeaderMap::new(), Bytes::new()).await?;
    match answer.status() {
        StatusCode::OK => {
            serde_json::from_slice(answer.body()).map_err(|error| format!("{url}: {error}"))
        }
        status => Err(format!("{url} answered {status}")),
    }
}
