//! Zipkin: spans as JSON, version 2 of its API.

use super::{
    error::{ExportError, unusable},
    target::EXPORT_TIMEOUT,
    transport::HttpContext,
};
use bytes::Bytes;
use http::{HeaderValue, Method, Request, header};
use outrigger_calls::{ServiceUrl, body};
use outrigger_command::failure::Failure;
use outrigger_kernel::whole_micros;
use outrigger_server::trace::{AttributeValue, FinishedSpan, SpanKind, SpanStatus};
use serde_json::{Map, Value, json};
use std::time::Duration;

/// The backoff before a batch is sent again, and the longest that a collector may ask for.
const RETRY_BACKOFF: [Duration; 3] =
    [Duration::from_millis(200), Duration::from_secs(1), Duration::from_secs(3)];
const RETRY_AFTER_MAX: Duration = Duration::from_secs(10);

pub(super) struct Zipkin {
    url: ServiceUrl,
    http_context: HttpContext,
}

impl Zipkin {
    pub(super) fn new(url: &str, http_context: HttpContext) -> Result<Self, Failure> {
        Ok(Self { url: ServiceUrl::parse(url).map_err(unusable)?, http_context })
    }

    /// Sends a batch, and again while the collector says that it is busy.
    pub(super) async fn send(
        &self,
        app_id: &str,
        spans: &[FinishedSpan],
    ) -> Result<(), ExportError> {
        let Self { url, http_context: (world, outbound) } = self;
        let spans: Vec<Value> = spans.iter().map(|span| converted(app_id, span)).collect();
        let content = Bytes::from(Value::from(spans).to_string());
        let mut backoff = RETRY_BACKOFF.into_iter();
        loop {
            let mut request = Request::new(body::full(content.clone()));
            *request.method_mut() = Method::POST;
            let kind = HeaderValue::from_static("application/json");
            request.headers_mut().insert(header::CONTENT_TYPE, kind);
            let response = url.ask(outbound, &**world, request, EXPORT_TIMEOUT).await;
            let response = response.map_err(ExportError::NoResponse)?;
            let status = response.status();
            if status.is_success() {
                return Ok(());
            }

            let is_busy = matches!(status.as_u16(), 429 | 502..=504);
            let pause = match backoff.next() {
                Some(pause) if is_busy => pause,
                _ => return Err(ExportError::Refused { url: url.to_string(), status }),
            };
            let retry_after = response.headers().get(header::RETRY_AFTER);
            let retry_after = retry_after
                .and_then(|value| value.to_str().ok()?.parse().ok())
                .map(Duration::from_secs);
            world
                .sleep(
                    retry_after
                        .map_or(pause, |retry_after| retry_after.clamp(pause, RETRY_AFTER_MAX)),
                )
                .await;
        }
    }
}

fn converted(app_id: &str, span: &FinishedSpan) -> Value {
    let tag = |value: &AttributeValue| match value {
        AttributeValue::Text(text) => text.clone(),
        AttributeValue::Number(number) => number.to_string(),
    };
    let tags = span.attributes.iter().map(|(name, value)| ((*name).to_owned(), tag(value).into()));
    let mut tags: Map<String, Value> = tags.collect();
    if let SpanStatus::Error(reason) = &span.status {
        tags.insert("error".to_owned(), reason.as_str().into());
    }

    let mut object = json!({
        "traceId": format!("{:032x}", span.context.trace_id),
        "id": format!("{:016x}", span.context.span_id),
        "name": span.name,
        "kind": match span.kind {
            SpanKind::Server => "SERVER",
            SpanKind::Client => "CLIENT",
            SpanKind::Producer => "PRODUCER",
            SpanKind::Consumer => "CONSUMER",
        },
        "timestamp": span.start.0.saturating_mul(1000),
        // Zipkin takes 0 for unknown.
        "duration": whole_micros(span.duration).max(1),
        "localEndpoint": { "serviceName": app_id },
        "tags": tags,
    });
    if let Some(parent) = span.parent {
        object["parentId"] = format!("{parent:016x}").into();
    }
    object
}

#[cfg(test)]
mod tests {
    use super::converted;
    use outrigger_kernel::{TraceContext, Wall};
    use outrigger_server::trace::{FinishedSpan, SpanKind, SpanStatus};
    use std::time::Duration;

    #[test]
    fn a_span_as_zipkin_reads_it() {
        let span = FinishedSpan {
            name: "GetState".into(),
            kind: SpanKind::Server,
            app_id: "shop".into(),
            context: TraceContext { trace_id: 1, span_id: 2, sampled: true },
            parent: Some(3),
            start: Wall(5),
            duration: Duration::from_micros(7),
            attributes: vec![("http.request.method", "GET".into())],
            status: SpanStatus::Error("lost".to_owned()),
            links: Vec::new(),
        };

        let expected = serde_json::json!({
            "traceId": "00000000000000000000000000000001",
            "id": "0000000000000002",
            "parentId": "0000000000000003",
            "name": "GetState",
            "kind": "SERVER",
            "timestamp": 5000,
            "duration": 7,
            "localEndpoint": { "serviceName": "shop" },
            "tags": { "http.request.method": "GET", "error": "lost" },
        });
        assert_eq!(converted("shop", &span), expected);
    }
}
