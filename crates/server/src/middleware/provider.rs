//! HTTP requests to an identity provider, for its keys or for a token.

use super::MiddlewareContext;
use bytes::Bytes;
use http::{HeaderMap, Method, Request, Response, StatusCode};
use outrigger_calls::{Redirects, ServiceUrl, body};
use serde::de::DeserializeOwned;
use std::time::Duration;

/// The timeout of a request, including the response body.
const TIMEOUT: Duration = Duration::from_secs(10);

pub(super) fn url(text: &str) -> Result<ServiceUrl, String> {
    ServiceUrl::parse(text).map_err(|error| error.to_string())
}

/// Sends a request and reads the whole response.
pub(super) async fn send(
    context: &MiddlewareContext,
    url: &ServiceUrl,
    method: Method,
    headers: HeaderMap,
    content: Bytes,
) -> Result<Response<Bytes>, String> {
    let mut request = Request::new(body::full(content));
    if method == Method::GET {
        request.extensions_mut().insert(Redirects::AnyHost);
    }
    *request.method_mut() = method;
    *request.headers_mut() = headers;
    let response = url.ask(&context.outbound, &*context.world, request, TIMEOUT).await;
    response.map_err(|error| error.to_string())
}

/// Fetches a JSON document.
pub(super) async fn document<T: DeserializeOwned>(
    context: &MiddlewareContext,
    url: &ServiceUrl,
) -> Result<T, String> {
    let response = send(context, url, Method::GET, HeaderMap::new(), Bytes::new()).await?;
    match response.status() {
        StatusCode::OK => {
            serde_json::from_slice(response.body()).map_err(|error| format!("{url}: {error}"))
        }
        status => Err(format!("{url} answered {status}")),
    }
}
