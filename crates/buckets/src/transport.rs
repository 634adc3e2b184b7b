//! Sends the requests of `object_store` with the runtime's own HTTP client.

use crate::checksum::Checksums;
use http::{
    HeaderValue, StatusCode, Uri,
    header::{AUTHORIZATION, CONTENT_LENGTH, ETAG},
    response::Parts,
};
use object_store::{
    ClientOptions,
    client::{
        HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService,
    },
};
use outrigger_calls::{Base, BoxError, OutboundClient, OutboundSettings, Timeouts, body};
use outrigger_kernel::{Deadline, World};
use outrigger_resilience::Pushback;
use std::{fmt, sync::Arc, time::Duration};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Above the largest event.
const RESPONSE_BYTES_MAX: usize = 512 << 20;
/// The longest pause that a server can ask for with `Retry-After`.
const PAUSE_MAX: Duration = Duration::from_secs(10);

#[derive(Clone)]
pub(crate) struct Transport {
    client: Arc<OutboundClient>,
    /// Of one request.
    timeout: Duration,
    world: Arc<dyn World>,
    checksums: Option<Arc<Checksums>>,
    container_token: Option<Arc<ContainerToken>>,
}

/// The `Authorization` that the credential service of a container wants.
struct ContainerToken {
    service: Uri,
    value: Option<HeaderValue>,
}

impl Transport {
    pub(crate) fn new(world: &Arc<dyn World>, timeout: Duration) -> Self {
        let settings =
            OutboundSettings { connect_timeout: CONNECT_TIMEOUT, ..OutboundSettings::default() };
        Self {
            client: OutboundClient::new(settings, Arc::clone(world)),
            timeout,
            world: Arc::clone(world),
            checksums: None,
            container_token: None,
        }
    }

    pub(crate) fn with_checksums(self, checksums: Checksums) -> Self {
        Self { checksums: Some(Arc::new(checksums)), ..self }
    }

    /// Sends `value` as the `Authorization` of requests to the URL `service`.
    pub(crate) fn with_container_token(self, service: &str, value: Option<HeaderValue>) -> Self {
        let container_token =
            service.parse().ok().map(|service| Arc::new(ContainerToken { service, value }));
        Self { container_token, ..self }
    }

    async fn send(&self, mut request: HttpRequest) -> Result<HttpResponse, BoxError> {
        if let Some(checksums) = &self.checksums {
            checksums.add_to(&mut request).await?;
        }
        if let Some(token) = &self.container_token
            && token.service == *request.uri()
        {
            request.headers_mut().remove(AUTHORIZATION);
            request.headers_mut().extend(token.value.clone().map(|value| (AUTHORIZATION, value)));
        }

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
        if !head.status.is_success() {
            self.pause_as_asked(&head).await;
            return Ok(HttpResponse::from_parts(head, error_code(&content).into()));
        }
        // The library would take any other document, such as the list of all buckets, for a bucket without objects.
        if is_listing(&url) && !String::from_utf8_lossy(&content).contains("ListBucketResult") {
            head.status = StatusCode::NOT_FOUND;
            return Ok(HttpResponse::from_parts(head, "this is no bucket".to_owned().into()));
        }
        Ok(HttpResponse::from_parts(head, content.into()))
    }

    /// Waits for the `Retry-After` of a server that is throttling. The library retries without reading it.
    async fn pause_as_asked(&self, head: &Parts) {
        let header = |name: &str| head.headers.get(name)?.to_str().ok();
        if matches!(head.status, StatusCode::TOO_MANY_REQUESTS | StatusCode::SERVICE_UNAVAILABLE)
            && let Pushback::After(pause) = Pushback::read(header, self.world.wall())
        {
            self.world.sleep(pause.min(PAUSE_MAX)).await;
        }
    }
}

/// Whether `url` asks S3 for the objects of a bucket.
fn is_listing(url: &Uri) -> bool {
    url.query().is_some_and(|query| query.split('&').any(|pair| pair == "list-type=2"))
}

/// The code in an error document. The rest may repeat credentials, and would get into messages.
fn error_code(document: &[u8]) -> String {
    let text = String::from_utf8_lossy(document);
    let code = text.split_once("<Code>").and_then(|(_, rest)| rest.split('<').next());
    // A service that issues tokens answers in JSON (RFC 6749, section 5.2).
    let code = code.or_else(|| text.split_once("\"error\":\"")?.1.split('"').next());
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
