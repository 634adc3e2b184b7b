//! [`Client`]: the runtime's own HTTP client, for the ACME library. It also notes what the library's errors leave out.

use arc_swap::ArcSwap;
use bytes::Bytes;
use http::{HeaderMap, Request, header};
use http_body_util::Limited;
use instant_acme::{BodyWrapper, BytesResponse, HttpClient};
use outrigger_calls::{Base, BoxError, ClientTls, IDLE_DEFAULT, OutboundClient, Timeouts, body};
use outrigger_kernel::{BoxFuture, Wall, World};
use outrigger_resilience::Pushback;
use std::{sync::Arc, time::Duration};

const RESPONSE_BYTES_MAX: usize = 1 << 20;

#[derive(Clone)]
pub(super) struct Client {
    pub(super) outbound: Arc<OutboundClient>,
    pub(super) world: Arc<dyn World>,
    pub(super) tls: Arc<ClientTls>,
    pub(super) last_response: Arc<ArcSwap<LastResponse>>,
}

/// What the authority has said to the latest request. The default stands for no response.
#[derive(Clone, Copy, Default)]
pub(super) struct LastResponse {
    /// Whether it had a status of 4xx, which the same request would get again.
    pub(super) is_refusal: bool,
    pub(super) retry_after: Option<Duration>,
}

fn retry_after(headers: &HeaderMap, now: Wall) -> Option<Duration> {
    let text = headers.get(header::RETRY_AFTER)?.to_str().ok()?;
    // `Pushback` reads dates, but ends at a day, and the limits of authorities last for longer.
    if let Ok(seconds) = text.trim().parse() {
        return Some(Duration::from_secs(seconds));
    }
    match Pushback::read(|name| (header::RETRY_AFTER == name).then_some(text), now) {
        Pushback::After(pause) => Some(pause),
        _ => None,
    }
}

impl HttpClient for Client {
    fn request(
        &self,
        request: Request<BodyWrapper<Bytes>>,
    ) -> BoxFuture<'static, Result<BytesResponse, instant_acme::Error>> {
        let Self { outbound, world, tls, last_response } = self.clone();
        let sending = async move {
            last_response.store(Arc::default());
            let base = Base::parse(&format!(
                "https://{}",
                request.uri().authority().ok_or("a URL has no host")?
            ))?;
            let mut request = request.map(body::streamed);
            if request.method() == http::Method::POST {
                // Some authorities insist on it over HTTP/2 too.
                let length = http_body::Body::size_hint(request.body()).lower();
                request.headers_mut().insert(header::CONTENT_LENGTH, length.into());
            }

            let response =
                outbound.send(&base, Some(&tls), request, Timeouts::idle(IDLE_DEFAULT)).await?;
            last_response.store(Arc::new(LastResponse {
                is_refusal: response.status().is_client_error(),
                retry_after: retry_after(response.headers(), world.host_wall()),
            }));
            Ok::<_, BoxError>(response.map(|body| Limited::new(body, RESPONSE_BYTES_MAX)).into())
        };
        Box::pin(async { sending.await.map_err(instant_acme::Error::Other) })
    }
}

#[test]
fn retry_after_is_a_number_of_seconds_or_a_date() {
    let read = |text| {
        let headers = [(header::RETRY_AFTER, http::HeaderValue::from_static(text))];
        retry_after(&HeaderMap::from_iter(headers), Wall(0)).map(|wait| wait.as_secs())
    };
    let pauses = ["122400", "Thu, 01 Jan 1970 01:00:00 GMT", "soon"].map(read);
    assert_eq!(pauses, [Some(122_400), Some(3_600), None]);
}
