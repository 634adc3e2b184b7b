//! OTLP, the protocol of OpenTelemetry, over gRPC or HTTP. Its own exporter encodes, retries, and logs rejected spans.

use super::{
    error::{ExportError, unusable},
    target::{Collector, EXPORT_TIMEOUT},
    transport::{HttpContext, HttpTransport, channel},
};
use http::{HeaderMap, HeaderName, HeaderValue, header};
use opentelemetry::{
    InstrumentationScope, KeyValue, SpanId, TraceFlags, TraceId,
    trace::{Link, SpanContext, SpanKind, Status, TraceState},
};
use opentelemetry_otlp::{
    ExporterBuildError, Protocol, RetryPolicy, SpanExporter, WithExportConfig, WithHttpConfig,
    WithTonicConfig,
};
use opentelemetry_sdk::{
    Resource,
    trace::{SpanData, SpanExporter as _, SpanLinks},
};
use outrigger_calls::{OutboundClient, ServiceUrl, header_value, split_login, without_secrets};
use outrigger_command::failure::Failure;
use outrigger_kernel::TraceContext;
use outrigger_server::trace::{self, AttributeValue, FinishedSpan, SpanStatus};
use std::{
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, UNIX_EPOCH},
};
use tonic::{metadata::MetadataMap, transport::Channel};

/// How often a batch is sent again within the export's timeout, and the first pause, which then doubles.
const RETRIES_MAX: usize = 4;
const FIRST_PAUSE: Duration = Duration::from_millis(200);
/// How the library words a gRPC connection that broke during a call; its errors are only text. gRPC specifies `UNAVAILABLE`
/// for that, which would be retried. The `UNKNOWN` of a collector has no cause after it.
const CONNECTION_LOST: &str = "gRPC code: Unknown: ";

/// The export to one collector.
pub(super) struct Otlp {
    transport: Transport,
    timeout: Duration,
    /// One per app: the app is the service, and a service is a property of the exporter.
    exporters: BTreeMap<Arc<str>, SpanExporter>,
}

enum Transport {
    Grpc(Channel, MetadataMap),
    Http(Arc<HttpTransport>),
}

impl Otlp {
    pub(super) fn grpc(collector: &Collector, outbound: &OutboundClient) -> Result<Self, Failure> {
        let (url, login) = split_login(&collector.endpoint);
        let mut headers = headers(&collector.headers)?;
        if let Some(login) = login {
            headers.entry(header::AUTHORIZATION).or_insert(login);
        }
        let timeout = collector.timeout.unwrap_or(EXPORT_TIMEOUT);
        let channel = channel(&url, timeout, outbound)
            .map_err(|error| unusable(format!("{}: {error}", without_secrets(&url))))?;
        let transport = Transport::Grpc(channel, MetadataMap::from_headers(headers));
        Ok(Self { transport, timeout, exporters: BTreeMap::new() })
    }

    pub(super) fn http(collector: &Collector, context: HttpContext) -> Result<Self, Failure> {
        let url = ServiceUrl::parse(&collector.endpoint).map_err(unusable)?;
        let mut headers = headers(&collector.headers)?;
        headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/x-protobuf"));
        let timeout = collector.timeout.unwrap_or(EXPORT_TIMEOUT);
        let transport =
            Transport::Http(Arc::new(HttpTransport::new(url, headers, timeout, context)));
        Ok(Self { transport, timeout, exporters: BTreeMap::new() })
    }

    pub(super) async fn send(
        &mut self,
        app_id: &Arc<str>,
        spans: &[FinishedSpan],
    ) -> Result<(), ExportError> {
        if !self.exporters.contains_key(app_id) {
            let made = self.exporter(app_id)?;
            self.exporters.insert(Arc::clone(app_id), made);
        }

        let Some(exporter) = self.exporters.get(app_id) else { return Ok(()) };
        let batch = || spans.iter().cloned().map(converted).collect::<Vec<_>>();
        let Err(error) = exporter.export(batch()).await else { return Ok(()) };
        match &self.transport {
            Transport::Grpc(..) if error.to_string().contains(CONNECTION_LOST) => {
                Ok(exporter.export(batch()).await?)
            }
            Transport::Grpc(..) => Err(error.into()),
            Transport::Http(http) => Err(match http.take_failure() {
                Some(cause) => ExportError::NoResponse(cause.into()),
                None => ExportError::OtlpHttp { url: http.url.to_string(), error },
            }),
        }
    }

    fn exporter(&self, app_id: &str) -> Result<SpanExporter, ExporterBuildError> {
        let retries = RetryPolicy::recommended()
            .with_max_retries(RETRIES_MAX)
            .with_initial_delay(FIRST_PAUSE);
        let mut exporter = match &self.transport {
            Transport::Grpc(channel, metadata) => SpanExporter::builder()
                .with_tonic()
                .with_channel(channel.clone())
                .with_metadata(metadata.clone())
                .with_retry_policy(retries)
                .with_timeout(self.timeout)
                .build()?,
            Transport::Http(http) => SpanExporter::builder()
                .with_http()
                .with_protocol(Protocol::HttpBinary)
                // Only for the library's messages, so without the URL's secrets.
                .with_endpoint(http.url.to_string())
                .with_shared_http_client(Arc::clone(http) as _)
                .with_retry_policy(retries)
                .with_timeout(self.timeout)
                .build()?,
        };
        exporter.set_resource(&resource(app_id));
        Ok(exporter)
    }
}

fn headers(named: &BTreeMap<String, String>) -> Result<HeaderMap, Failure> {
    let header = |(name, value): (&String, &String)| {
        let name = HeaderName::try_from(name).map_err(unusable)?;
        Ok((name, header_value(value).map_err(unusable)?))
    };
    named.iter().map(header).collect()
}

/// The resource that describes the app. `OTEL_SERVICE_NAME` and `OTEL_RESOURCE_ATTRIBUTES` take precedence.
fn resource(app_id: &str) -> Resource {
    let detected = Resource::builder().build();
    let is_named = detected
        .get(&"service.name".into())
        .is_some_and(|name| !name.as_str().starts_with("unknown_service"));
    let builder = Resource::builder_empty().with_attributes(detected.iter().map(decoded));
    if is_named { builder.build() } else { builder.with_service_name(app_id.to_owned()).build() }
}

/// Decodes the percent-encoding of an attribute from the environment, which the SDK leaves as it is.
fn decoded((key, value): (&opentelemetry::Key, &opentelemetry::Value)) -> KeyValue {
    let text =
        percent_encoding::percent_decode_str(&value.as_str()).decode_utf8_lossy().into_owned();
    KeyValue::new(key.clone(), text)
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
    let trace = TraceId::from(context.trace_id);
    let span = SpanId::from(context.span_id);
    SpanContext::new(trace, span, flags, remote, TraceState::NONE)
}

#[cfg(test)]
#[test]
fn an_attribute_of_the_resource_is_decoded() {
    let attribute = decoded((&"deployment.environment".into(), &"prod%20eu".into()));
    assert_eq!(attribute.value.as_str(), "prod eu");
}
