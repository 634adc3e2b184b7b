//! HTTP requests to an identity provider, for its keys or for a token.

use super::MiddlewareContext;
use crate::oauth::TokenError;
use bytes::Bytes;
use http::{HeaderMap, Method, Request, Response, StatusCode};
use outrigger_calls::{BoxError, Redirects, ServiceUrl, body};
use serde::de::DeserializeOwned;
use std::time::Duration;

/// The timeout of a request, including the response body.
const TIMEOUT: Duration = Duration::from_secs(10);

/// Why a provider has given no keys or no token.
#[derive(Debug, thiserror::Error)]
pub(super) enum ProviderError {
    #[error(transparent)]
    NoResponse(BoxError),
    #[error("{url} answered {status}")]
    Status { url: String, status: StatusCode },
    #[error("{url}: {error}")]
    Malformed { url: String, error: serde_json::Error },
    #[error("the discovery document names another issuer: {0}")]
    OtherIssuer(String),
    #[error(transparent)]
    KeysUrl(BoxError),
    #[error("the provider {0}")]
    NoToken(TokenError),
    #[error("the token is not a valid header value")]
    UnusableToken,
}

/// Sends a request and reads the whole response.
pub(super) async fn send(
    context: &MiddlewareContext,
    url: &ServiceUrl,
    method: Method,
    headers: HeaderMap,
    content: Bytes,
) -> Result<Response<Bytes>, ProviderError> {
    let mut request = Request::new(body::full(content));
    if method == Method::GET {
        request.extensions_mut().insert(Redirects::AnyHost);
    }
    *request.method_mut() = method;
    *request.headers_mut() = headers;
    let response = url.ask(&context.outbound, &*context.world, request, TIMEOUT).await;
    response.map_err(ProviderError::NoResponse)
}

/// Fetches a JSON document.
pub(super) async fn document<T: DeserializeOwned>(
    context: &MiddlewareContext,
    url: &ServiceUrl,
) -> Result<T, ProviderError> {
    let response = send(context, url, Method::GET, HeaderMap::new(), Bytes::new()).await?;
    match response.status() {
        StatusCode::OK => serde_json::from_slice(response.body())
            .map_err(|error| ProviderError::Malformed { url: url.to_string(), error }),
        status => Err(ProviderError::Status { url: url.to_string(), status }),
    }
}
