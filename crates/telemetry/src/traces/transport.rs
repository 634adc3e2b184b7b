//! How the OTLP exporter reaches a collector: with the proxies and the trust of all outgoing HTTP.

use bytes::Bytes;
use http::{
    HeaderMap, Request, Response,
    header::{CONTENT_ENCODING, USER_AGENT},
};
use opentelemetry_http::{HttpClient, HttpError};
use outrigger_calls::{Base, BoxError, OutboundClient, ServiceUrl, Trust, body, remove_headers};
use outrigger_kernel::World;
use parking_lot::Mutex;
use std::{fmt, sync::Arc, time::Duration};
use tonic::transport::{Channel, ClientTlsConfig, Endpoint};

/// The world and the HTTP client that senders use.
pub(super) type HttpContext = (Arc<dyn World>, Arc<OutboundClient>);

/// A channel to the gRPC server at `url`, which connects when it is first used.
pub(super) fn channel(
    url: &str,
    timeout: Duration,
    outbound: &OutboundClient,
) -> Result<Channel, BoxError> {
    let mut endpoint =
        Endpoint::from_shared(url.to_owned())?.timeout(timeout).connect_timeout(timeout);
    if url.starts_with("unix:") {
        return Ok(endpoint.connect_lazy());
    }

    // Any other scheme, such as `grpc`, means plain text.
    let scheme = if endpoint.uri().scheme_str() == Some("https") { "https" } else { "http" };
    let authority = endpoint.uri().authority().ok_or("the URL has no host")?;
    // Its error could quote the beginning of a password that has a slash.
    let base = Base::parse(&format!("{scheme}://{authority}"))
        .map_err(|_| "its host or port is not valid")?;
    if base.https() {
        endpoint = endpoint.tls_config_with_verifier(ClientTlsConfig::new(), Trust::system()?)?;
    }
    Ok(endpoint.connect_with_connector_lazy(outbound.dialer(&base)))
}

/// Sends the exporter's requests to one URL.
pub(super) struct HttpTransport {
    pub(super) url: ServiceUrl,
    headers: HeaderMap,
    timeout: Duration,
    context: HttpContext,
    /// Why the last request got no response. The library reports only "network error".
    failure: Mutex<Option<String>>,
}

impl HttpTransport {
    pub(super) fn new(
        url: ServiceUrl,
        headers: HeaderMap,
        timeout: Duration,
        context: HttpContext,
    ) -> Self {
        Self { url, headers, timeout, context, failure: Mutex::default() }
    }

    pub(super) fn take_failure(&self) -> Option<String> {
        self.failure.lock().take()
    }
}

#[async_trait::async_trait]
impl HttpClient for HttpTransport {
    async fn send_bytes(&self, mut request: Request<Bytes>) -> Result<Response<Bytes>, HttpError> {
        let (world, outbound) = &self.context;
        // The library adds the headers of the environment, which may be meant for another collector.
        remove_headers(request.headers_mut(), |name| {
            ![USER_AGENT, CONTENT_ENCODING].contains(name)
        });
        request.headers_mut().extend(self.headers.clone());
        let result = self.url.ask(outbound, &**world, request.map(body::full), self.timeout).await;
        let failure = result.as_ref().err().map(ToString::to_string);
        *self.failure.lock() = failure;
        result
    }
}

impl fmt::Debug for HttpTransport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "HttpTransport({})", self.url)
    }
}
