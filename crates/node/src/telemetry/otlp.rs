//! OTLP, the protocol of OpenTelemetry: over gRPC by its own library, over HTTP as one request for each batch.

use super::target::Collector;
use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue, Method, Request, header};
use opentelemetry::{
    InstrumentationScope, KeyValue, SpanId, TraceFlags, TraceId,
    trace::{Link, SpanContext, SpanKind, Status, TraceState},
};
use opentelemetry_otlp::{
    SpanExporter, WithExportConfig, WithTonicConfig, tonic_types::transport::ClientTlsConfig,
};
use opentelemetry_proto::{
    tonic::collector::trace::v1::ExportTraceServiceRequest,
    transform::trace::tonic::group_spans_by_resource_and_scope,
};
use opentelemetry_sdk::{
    Resource,
    trace::{SpanData, SpanExporter as _, SpanLinks},
};
use outrigger_calls::{OutboundClient, ServiceUrl, body, split_login, without_secrets};
use outrigger_command::failure::{Exit, Failure};
use outrigger_kernel::{TraceContext, World};
use outrigger_server::trace::{self, AttributeValue, FinishedSpan, SpanStatus};
use prost::Message;
use std::{
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, UNIX_EPOCH},
};
use tonic::metadata::MetadataMap;

/// The pauses before a batch is sent again, and the longest that a collector may ask for.
const RETRY_PAUSES: [Duration; 3] =
    [Duration::from_millis(200), Duration::from_secs(1), Duration::from_secs(3)];
const RETRY_AFTER_MAX: Duration = Duration::from_secs(10);

/// The world and the HTTP client that senders over HTTP use.
pub(super) type HttpContext = (Arc<dyn World>, Arc<OutboundClient>);

pub(super) fn unusable(reason: impl ToString) -> Failure {
    Failure::new("OUTR-0026", Exit::Usage, "traces cannot be exported as configured")
        .why(reason.to_string())
}

/// An OTLP exporter over gRPC.
pub(super) struct OtlpGrpc {
    collector: Collector,
    /// One per app: the app is the service, and a service is a property of the exporter.
    exporters: BTreeMap<Arc<str>, SpanExporter>,
}

impl OtlpGrpc {
    pub(super) fn new(collector: Collector) -> Result<Self, Failure> {
        // Build one now, so that an invalid address fails at startup instead of silently later.
        drop(exporter(&collector, "outrigger")?);
        Ok(Self { collector, exporters: BTreeMap::new() })
    }

    pub(super) async fn send(
        &mut self,
        app: &Arc<str>,
        spans: &[FinishedSpan],
    ) -> Result<(), String> {
        if !self.exporters.contains_key(app) {
            let made = exporter(&self.collector, app).map_err(|failure| failure.to_string())?;
            self.exporters.insert(Arc::clone(app), made);
        }
        let Some(exporter) = self.exporters.get(app) else { return Ok(()) };
        let spans = spans.iter().cloned().map(converted).collect();
        exporter.export(spans).await.map_err(|error| error.to_string())
    }
}

fn exporter(collector: &Collector, app: &str) -> Result<SpanExporter, Failure> {
    let (endpoint, login) = split_login(&collector.endpoint);
    let mut headers = headers(&collector.headers)?;
    if let Some(login) = login {
        headers.entry(header::AUTHORIZATION).or_insert(login);
    }
    let mut builder = SpanExporter::builder()
        .with_tonic()
        .with_endpoint(endpoint.clone())
        .with_metadata(MetadataMap::from_headers(headers));
    if collector.endpoint.starts_with("https:") {
        // Without roots no certificate is trusted.
        builder = builder.with_tls_config(ClientTlsConfig::new().with_enabled_roots());
    }
    if let Some(timeout) = collector.timeout {
        builder = builder.with_timeout(timeout);
    }
    let mut exporter = builder.build().map_err(|error| {
        // The library quotes an address that it cannot parse.
        unusable(error.to_string().replace(&endpoint, &without_secrets(&endpoint)))
    })?;
    exporter.set_resource(&resource(app));
    Ok(exporter)
}

fn headers(named: &BTreeMap<String, String>) -> Result<HeaderMap, Failure> {
    let header = |(name, value): (&String, &String)| {
        let name = HeaderName::try_from(name).map_err(unusable)?;
        Ok((name, HeaderValue::try_from(value).map_err(unusable)?))
    };
    named.iter().map(header).collect()
}

/// The resource that describes the app. `OTEL_SERVICE_NAME` and `OTEL_RESOURCE_ATTRIBUTES` take precedence.
fn resource(app: &str) -> Resource {
    let detected = Resource::builder().build();
    let is_named = detected
        .get(&"service.name".into())
        .is_some_and(|name| !name.as_str().starts_with("unknown_service"));
    let builder = Resource::builder_empty().with_attributes(detected.iter().map(decoded));
    if is_named { builder.build() } else { builder.with_service_name(app.to_owned()).build() }
}

/// Decodes the percent-encoding of an attribute from the environment, which the SDK leaves as it is.
fn decoded((key, value): (&opentelemetry::Key, &opentelemetry::Value)) -> KeyValue {
    let text =
        percent_encoding::percent_decode_str(&value.as_str()).decode_utf8_lossy().into_owned();
    KeyValue::new(key.clone(), text)
}

/// An OTLP exporter over HTTP, in protobuf.
pub(super) struct OtlpHttp {
    url: ServiceUrl,
    headers: HeaderMap,
    timeout: Duration,
    http_context: HttpContext,
}

impl OtlpHttp {
    pub(super) fn new(collector: Collector, http_context: HttpContext) -> Result<Self, Failure> {
        let mut headers = headers(&collector.headers)?;
        let kind = HeaderValue::from_static("application/x-protobuf");
        headers.insert(header::CONTENT_TYPE, kind);
        let url = ServiceUrl::parse(&collector.endpoint).map_err(unusable)?;
        let timeout = collector.timeout.unwrap_or(super::target::EXPORT_TIMEOUT);
        Ok(Self { url, headers, timeout, http_context })
    }

    pub(super) async fn send(&self, app: &str, spans: &[FinishedSpan]) -> Result<(), String> {
        let spans = spans.iter().cloned().map(converted).collect();
        let service = (&resource(app)).into();
        let resource_spans = group_spans_by_resource_and_scope(spans, &service);
        let content = ExportTraceServiceRequest { resource_spans }.encode_to_vec();
        post(&self.url, self.headers.clone(), content, self.timeout, &self.http_context).await
    }
}

/// Sends a batch, and again while the collector says that it is busy; anything but success is an error.
pub(super) async fn post(
    url: &ServiceUrl,
    headers: HeaderMap,
    content: Vec<u8>,
    timeout: Duration,
    (world, outbound): &HttpContext,
) -> Result<(), String> {
    let (content, mut pauses) = (Bytes::from(content), RETRY_PAUSES.into_iter());
    loop {
        let mut request = Request::new(body::full(content.clone()));
        *request.method_mut() = Method::POST;
        *request.headers_mut() = headers.clone();
        let response = url.ask(outbound, &**world, request, timeout).await;
        let response = response.map_err(|error| error.to_string())?;
        let status = response.status();
        if status.is_success() {
            return Ok(());
        }
        let pause = pauses.next().filter(|_| matches!(status.as_u16(), 429 | 502..=504));
        let pause = pause.ok_or_else(|| format!("{url} answered {status}"))?;
        let asked = response.headers().get(header::RETRY_AFTER);
        let asked = asked.and_then(|it| it.to_str().ok()?.parse().ok()).map(Duration::from_secs);
        world.sleep(asked.map_or(pause, |asked| asked.clamp(pause, RETRY_AFTER_MAX))).await;
    }
}

fn converted(span: FinishedSpan) -> SpanData {
    let start = UNIX_EPOCH + Duration::from_millis(span.start.0);
    let attributes = span.attributes.into_iter().map(|(name, value)| match value {
        AttributeValue::Text(text) => KeyValue::new(name, text),
        AttributeValue::Number(number) => KeyValue::new(name, number),
    });
    let links =
        span.links.iter().map(|link| Link::new(context(link, true), Vec::new(), 0)).collect();
    let mut span_links = SpanLinks::default();
    span_links.links = links;
    SpanData {
        span_context: context(&span.context, false),
        parent_span_id: span.parent.map_or(SpanId::INVALID, SpanId::from),
        parent_span_is_remote: span.parent.is_some(),
        span_kind: match span.kind {
            trace::SpanKind::Server => SpanKind::Server,
            trace::SpanKind::Client => SpanKind::Client,
            trace::SpanKind::Producer => SpanKind::Producer,
            trace::SpanKind::Consumer => SpanKind::Consumer,
        },
        name: span.name,
        start_time: start,
        end_time: start + span.duration,
        attributes: attributes.collect(),
        dropped_attributes_count: 0,
        events: Default::default(),
        links: span_links,
        status: match span.status {
            SpanStatus::Unset => Status::Unset,
            SpanStatus::Error(reason) => Status::error(reason),
        },
        instrumentation_scope: InstrumentationScope::builder("outrigger")
            .with_version(env!("CARGO_PKG_VERSION"))
            .build(),
    }
}

fn context(context: &TraceContext, remote: bool) -> SpanContext {
    let flags = if context.sampled { TraceFlags::SAMPLED } else { TraceFlags::NOT_SAMPLED };
    let (trace, span) = (TraceId::from(context.trace_id), SpanId::from(context.span_id));
    SpanContext::new(trace, span, flags, remote, TraceState::NONE)
}

#[cfg(test)]
#[test]
fn an_attribute_of_the_resource_is_decoded() {
    let attribute = decoded((&"deployment.environment".into(), &"prod%20eu".into()));
    assert_eq!(attribute.value.as_str(), "prod eu");
}
