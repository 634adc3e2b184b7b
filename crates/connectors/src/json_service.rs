//! A small client for JSON over HTTP, for secret stores, schema registries and token endpoints.

use crate::CONNECT_WITHIN;
use bytes::Bytes;
use http::{HeaderMap, HeaderName, Request, StatusCode, Uri, response::Parts};
use outrigger_calls::{
    Base, Body, CallError, ClientTls, OutboundClient, OutboundSettings, Redirects, Timeouts, body,
    header_value,
};
use outrigger_kernel::{Deadline, World};
use outrigger_resilience::{LoopBackoff, Pushback};
use std::{sync::Arc, time::Duration};

/// Request timeout.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a request is retried while the server throttles it, and the backoff in between.
const THROTTLED_FOR: Duration = Duration::from_secs(8);
const THROTTLED_BACKOFF: LoopBackoff =
    LoopBackoff::new(Duration::from_millis(100), Duration::from_secs(1));
/// Limit of a response body.
const RESPONSE_BYTES_MAX: usize = 64 * 1024 * 1024;

/// Why a request has got no complete response.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ServiceError {
    #[error("the token has characters that are not valid in a header")]
    InvalidToken,
    #[error("{0} is not a valid request path")]
    InvalidPath(String),
    #[error("{}{}", .0, remedy(.0))]
    Call(Box<CallError>),
    #[error("{url}: {error}")]
    Body { url: String, error: Box<body::CollectError> },
}

/// A base URL with its TLS configuration.
pub(crate) struct JsonService {
    base: Base,
    tls: Option<Arc<ClientTls>>,
    client: Arc<OutboundClient>,
    world: Arc<dyn World>,
    /// The headers of every request.
    pub(crate) headers: HeaderMap,
    /// Where a `GET` follows redirects to. A `POST` follows none.
    pub(crate) redirects: Redirects,
}

impl JsonService {
    /// Creates a client for `url` without connecting. A login in `url` is sent unless a request has its own `Authorization`.
    ///
    /// # Errors
    /// If `url` is not a valid base URL.
    pub(crate) fn new(
        url: &str,
        tls: Option<Arc<ClientTls>>,
        world: &Arc<dyn World>,
    ) -> Result<Self, CallError> {
        let settings =
            OutboundSettings { connect_timeout: CONNECT_WITHIN, ..OutboundSettings::default() };
        let client = OutboundClient::new(settings, Arc::clone(world));
        let base = Base::parse(url.trim_end_matches('/'))?;
        Ok(Self {
            base,
            tls,
            client,
            world: Arc::clone(world),
            headers: HeaderMap::new(),
            redirects: Redirects::AnyHost,
        })
    }

    /// The URL of the service.
    pub(crate) fn url(&self) -> &str {
        self.base.as_str()
    }

    /// Sends `GET target`, with the credentials in the given header unless they are empty.
    ///
    /// # Errors
    /// If no complete response is received.
    pub(crate) async fn get(
        &self,
        target: &str,
        credentials: (HeaderName, &str),
    ) -> Result<(StatusCode, Bytes), ServiceError> {
        let request = || {
            let mut request = Request::new(body::empty());
            request.extensions_mut().insert(self.redirects);
            request
        };
        self.send_with_retries(request, target, credentials).await
    }

    /// Sends `POST target` once, with `headers` and `content`, and returns the whole response.
    #[cfg(feature = "kafka")]
    pub(crate) async fn post(
        &self,
        target: &str,
        headers: HeaderMap,
        content: Bytes,
    ) -> Result<http::Response<Bytes>, ServiceError> {
        let mut request = Request::new(body::full(content));
        *request.method_mut() = http::Method::POST;
        *request.headers_mut() = headers;
        let (head, content) = self.send(request, target, (http::header::AUTHORIZATION, "")).await?;
        Ok(http::Response::from_parts(head, content))
    }

    /// Sends `POST target` with JSON; otherwise as [`JsonService::get`].
    #[cfg(feature = "kubernetes")]
    pub(crate) async fn post_json(
        &self,
        target: &str,
        credentials: (HeaderName, &str),
        content: &serde_json::Value,
    ) -> Result<(StatusCode, Bytes), ServiceError> {
        let request = || {
            let mut request = Request::new(body::full(Bytes::from(content.to_string())));
            *request.method_mut() = http::Method::POST;
            let json = http::HeaderValue::from_static("application/json");
            request.headers_mut().insert(http::header::CONTENT_TYPE, json);
            request
        };
        self.send_with_retries(request, target, credentials).await
    }

    /// Sends a request again while the server says that it has not handled it yet, for up to [`THROTTLED_FOR`].
    async fn send_with_retries(
        &self,
        request: impl Fn() -> Request<Body>,
        target: &str,
        credentials: (HeaderName, &str),
    ) -> Result<(StatusCode, Bytes), ServiceError> {
        let due = Deadline::after(&*self.world, THROTTLED_FOR);
        let mut backoff = THROTTLED_BACKOFF;
        loop {
            let (head, content) = self.send(request(), target, credentials.clone()).await?;
            let header = |name: &str| head.headers.get(name)?.to_str().ok();
            let pause = match (head.status, Pushback::read(header, self.world.wall())) {
                (
                    StatusCode::TOO_MANY_REQUESTS | StatusCode::SERVICE_UNAVAILABLE,
                    Pushback::After(retry_after),
                ) => retry_after.max(backoff.fail()),
                // Vault answers 412 on a standby that has not caught up with the token yet.
                (StatusCode::TOO_MANY_REQUESTS | StatusCode::PRECONDITION_FAILED, _) => {
                    backoff.fail()
                }
                _ => return Ok((head.status, content)),
            };
            if pause >= due.remaining(self.world.mono()) {
                return Ok((head.status, content));
            }
            self.world.sleep(pause).await;
        }
    }

    async fn send(
        &self,
        mut request: Request<Body>,
        target: &str,
        (name, token): (HeaderName, &str),
    ) -> Result<(Parts, Bytes), ServiceError> {
        let mut token = header_value(token).map_err(|_| ServiceError::InvalidToken)?;
        token.set_sensitive(true);
        *request.uri_mut() =
            target.parse::<Uri>().map_err(|_| ServiceError::InvalidPath(target.to_owned()))?;
        request.headers_mut().extend(self.headers.clone());
        if !token.is_empty() {
            request.headers_mut().insert(name, token);
        }

        let due = Deadline::after(&*self.world, REQUEST_TIMEOUT);
        let timeouts = Timeouts::until(due).end_by(due);
        let response = self.client.send(&self.base, self.tls.as_ref(), request, timeouts).await;
        let response = response.map_err(|error| ServiceError::Call(Box::new(error)))?;
        let (head, content) = response.into_parts();
        let content = body::collect(content, RESPONSE_BYTES_MAX).await;
        let content = content.map_err(|error| ServiceError::Body {
            url: self.url().to_owned(),
            error: Box::new(error),
        })?;
        Ok((head, content))
    }
}

/// The remedy for a connection error, to follow its text; empty if none is known.
fn remedy(error: &CallError) -> &'static str {
    if error.to_string().contains("not valid for name") {
        "; use an address with a name that the certificate has"
    } else if matches!(error, CallError::Connect { .. }) {
        "; check the address, and that the server runs"
    } else {
        ""
    }
}

/// Escapes `text` for a URL path, and keeps its slashes. `None` if it has a `.` or `..` segment.
pub(crate) fn path(text: &str) -> Option<String> {
    let has_dots = text.split('/').any(|segment| matches!(segment, "." | ".."));
    (!has_dots).then(|| {
        text.split('/')
            .map(outrigger_resources::spellings::url::segment)
            .collect::<Vec<_>>()
            .join("/")
    })
}

#[cfg(test)]
mod tests {
    use super::path;

    #[test]
    fn paths_are_escaped_and_dot_segments_rejected() {
        assert_eq!(path("team a/db?x").as_deref(), Some("team%20a/db%3Fx"));
        assert_eq!(path("a..b/.c").as_deref(), Some("a..b/.c"));
        assert_eq!((path("a/../b"), path("..")), (None, None));
    }
}
