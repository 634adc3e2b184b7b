//! Sends the requests of `object_store` with the runtime's own HTTP client.

use http::{
    HeaderValue, Uri,
    header::{CONTENT_LENGTH, ETAG},
};
use object_store::{
    ClientOptions,
    client::{
        HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService,
    },
};
use outrigger_calls::{Base, BoxError, OutboundClient, OutboundSettings, Timeouts, body};
use outrigger_kernel::{Deadline, World};
use std::{fmt, sync::Arc, time::Duration};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Above the largest event.
const RESPONSE_BYTES_MAX: usize = 512 << 20;

#[derive(Clone)]
pub(crate) struct Transport {
    client: Arc<OutboundClient>,
    /// Of one request.
    timeout: Duration,
    world: Arc<dyn World>,
}

impl Transport {
    pub(crate) fn new(world: &Arc<dyn World>, timeout: Duration) -> Self {
        let settings =
            OutboundSettings { connect_timeout: CONNECT_TIMEOUT, ..OutboundSettings::default() };
        Self {
            client: OutboundClient::new(settings, Arc::clone(world)),
            timeout,
            world: Arc::clone(world),
        }
    }

    async fn send(&self, mut request: HttpRequest) -> Result<HttpResponse, BoxError> {
        let url = std::mem::take(request.uri_mut());
        let (Some(scheme), Some(authority), Some(path)) =
            (url.scheme(), url.authority(), url.path_and_query())
        else {
            return Err("the endpoint is not a URL".into());
        };
        let origin = Base::parse(&format!("{scheme}://{authority}"))?;
        *request.uri_mut() = Uri::from(path.clone());
        if !request.method().is_safe() {
            let length = HeaderValue::from(request.body().content_length());
            request.headers_mut().insert(CONTENT_LENGTH, length);
        }
        let due = Deadline::after(&*self.world, self.timeout);
        let response = self
            .client
            .send(&origin, None, request.map(body::streamed), Timeouts::until(due).end_by(due))
            .await?;
        let (mut head, content) = response.into_parts();
        // The library insists on one, which simple gateways do not send.
        head.headers.entry(ETAG).or_insert(HeaderValue::from_static("\"\""));
        let content = body::collect(content, RESPONSE_BYTES_MAX).await?;
        let content =
            if head.status.is_success() { content.into() } else { error_code(&content).into() };
        Ok(HttpResponse::from_parts(head, content))
    }
}

/// The code in an error document. The rest may repeat credentials, and would get into messages.
fn error_code(document: &[u8]) -> String {
    let text = String::from_utf8_lossy(document);
    let code = text.split_once("<Code>").and_then(|(_, rest)| rest.split('<').next());
    format!("{:.100}", code.unwrap_or("no error code"))
}

#[async_trait::async_trait]
impl HttpService for Transport {
    /// Every request that is made here can be sent twice, so every failure is of a kind that is retried.
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        self.send(request)
            .await
            .map_err(|error| HttpError::new_boxed(HttpErrorKind::Request, error))
    }
}

impl HttpConnector for Transport {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(self.clone()))
    }
}

impl fmt::Debug for Transport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Transport")
    }
}
