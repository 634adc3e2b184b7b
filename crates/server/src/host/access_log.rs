//! The access log: one log event and one span per request.
//!
//! At debug, or at info if API logging is on; always with the trace id, so that log lines and traces can be correlated.

pub(crate) mod open_spans;

use outrigger_kernel::whole_micros;
use crate::{
    grpc::Call,
    host::Host,
    http::Exchange,
    metrics::code_label,
    reply::Reply,
    request::shown_path,
    trace::{AttributeValue, FinishedSpan, SpanKind, SpanStatus, Started, Trace},
};
use open_spans::OpenSpans;
use std::{borrow::Cow, sync::Arc, time::Duration};
use tonic::Code;

/// Writes one event at info or at debug, with the same fields.
macro_rules! event {
    ($host:expr, $($fields:tt)*) => {
        if logs_at_info($host) {
            tracing::info!(target: "outrigger::api", $($fields)*);
        } else {
            tracing::debug!(target: "outrigger::api", $($fields)*);
        }
    };
}

/// Whether requests are logged at info: by a flag, or by the configuration, which can be reloaded.
fn logs_at_info(host: &Host) -> bool {
    let configured = || host.configuration.load().api_logging.enabled.unwrap_or_default();
    host.settings.log_requests || configured()
}

fn is_enabled(host: &Host) -> bool {
    logs_at_info(host) || tracing::enabled!(target: "outrigger::api", tracing::Level::DEBUG)
}

/// Logs an HTTP request and records its span. `error` is the error code of the response.
pub(crate) fn http(
    x: &Exchange<'_>,
    started: Started,
    took: Duration,
    reply: &mut Reply,
    error: Option<&str>,
) {
    let status = reply.status();
    let open = reply.extensions_mut().remove::<Arc<OpenSpans>>();
    let open = open.as_deref();
    let host = x.host;
    let matched = x.matched;
    let method = &x.parts.method;
    let logging = &host.configuration.load().api_logging;
    let muted = matched.is_probe() && logging.omit_health_checks.unwrap_or_default();
    if !muted && is_enabled(host) {
        let by_route = logging.obfuscate_urls.unwrap_or_default();
        let path = shown_path(x.path);
        event!(
            host,
            app_id = &*host.app_id,
            trace_id = %format_args!("{:032x}", x.trace.context.trace_id),
            %method,
            path = if by_route { matched.template } else { &*path },
            operation = matched.route.name,
            code = status.as_u16(),
            error,
            duration_us = whole_micros(took),
            "HTTP API called"
        );
    }
    if matched.is_probe() {
        return;
    }
    let reason = || error.unwrap_or_else(|| status.as_str()).to_owned();
    let failed = status.is_server_error();
    let ended = if failed { SpanStatus::Error(reason()) } else { SpanStatus::Unset };
    let name = x.span_name.get().cloned().map_or(Cow::Borrowed(matched.route.name), Cow::Owned);
    span(host, x.trace, name, (started, took, open), ended, || {
        vec![
            ("http.request.method", method.as_str().into()),
            ("http.route", matched.template.into()),
            ("url.path", AttributeValue::Text(shown_path(x.path).into_owned())),
            ("http.response.status_code", AttributeValue::Number(status.as_u16().into())),
        ]
    });
}

/// Logs a gRPC call of our own service and records its span.
pub(crate) fn grpc(x: &Call, operation: &'static str, took: Duration, code: Code, message: &str) {
    let host = &x.host;
    if is_enabled(host) {
        event!(
            host,
            app_id = &*host.app_id,
            trace_id = %format_args!("{:032x}", x.trace.context.trace_id),
            method = operation,
            code = code_label(code),
            error = if code == Code::Ok { None } else { Some(message) },
            duration_us = whole_micros(took),
            "gRPC API called"
        );
    }
    let status = match code {
        Code::Ok => SpanStatus::Unset,
        _ => SpanStatus::Error(message.to_owned()),
    };
    rpc_span(x, Cow::Borrowed(operation), took, status, None);
}

/// Logs a proxied gRPC call and records its span.
pub(crate) fn passed(
    x: &Call,
    path: &str,
    target: &str,
    took: Duration,
    status: SpanStatus,
    open: Option<&OpenSpans>,
) {
    let host = &x.host;
    if is_enabled(host) {
        event!(
            host,
            app_id = &*host.app_id,
            trace_id = %format_args!("{:032x}", x.trace.context.trace_id),
            method = path,
            target = target,
            duration_us = whole_micros(took),
            "gRPC call passed on"
        );
    }
    rpc_span(x, Cow::Owned(path.to_owned()), took, status, open);
}

fn rpc_span(
    x: &Call,
    method: Cow<'static, str>,
    took: Duration,
    status: SpanStatus,
    open: Option<&OpenSpans>,
) {
    let given = x.span_name.as_ref().and_then(|name| name.get().cloned());
    let name = given.map_or_else(|| method.clone(), Cow::Owned);
    span(&x.host, &x.trace, name, (x.started, took, open), status, || {
        vec![("rpc.system.name", "grpc".into()), ("rpc.method", method.as_ref().into())]
    });
}

/// Sends the span of a request to the sink, if the request is sampled.
fn span(
    host: &Host,
    trace: &Trace,
    name: Cow<'static, str>,
    (started, duration, open): (Started, Duration, Option<&OpenSpans>),
    status: SpanStatus,
    attributes: impl FnOnce() -> Vec<(&'static str, AttributeValue)>,
) {
    if trace.context.sampled {
        let span = FinishedSpan {
            name,
            kind: SpanKind::Server,
            app_id: Arc::clone(&host.app_id),
            context: trace.context,
            parent: trace.parent,
            start: started.wall(),
            duration,
            attributes: attributes(),
            status,
            links: Vec::new(),
        };
        OpenSpans::export(open, host, span, started);
    }
}
