//! The entry of an HTTP request in the access log, and its span.

use super::Exchange;
use crate::{
    host::access_log::{Timing, event, is_enabled, open_spans::OpenSpans, span},
    reply::Reply,
    request::shown_path,
    trace::{AttributeValue, SpanStatus, Started},
};
use outrigger_kernel::whole_micros;
use std::{borrow::Cow, sync::Arc, time::Duration};

/// Logs an HTTP request and records its span. `error` is the error code of the response.
pub(crate) fn served(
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
    let matched = &x.matched;
    let method = &x.parts.method;
    let is_muted = || {
        matched.is_probe() && host.configuration.load().api_logging.omit_health_checks == Some(true)
    };
    if is_enabled(host) && !is_muted() {
        let by_route = host.configuration.load().api_logging.obfuscate_urls.unwrap_or_default();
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

    if matched.is_probe() || !x.trace.context.sampled {
        return;
    }

    let reason = || error.unwrap_or_else(|| status.as_str()).to_owned();
    let failed = status.is_server_error();
    let ended = if failed { SpanStatus::Error(reason()) } else { SpanStatus::Unset };
    let name = x.span_name.get().cloned().map_or(Cow::Borrowed(matched.route.name), Cow::Owned);
    span(host, x.trace, name, Timing { started, duration: took, open }, ended, || {
        vec![
            ("http.request.method", method.as_str().into()),
            ("http.route", matched.template.into()),
            ("url.path", AttributeValue::Text(shown_path(x.path).into_owned())),
            ("http.response.status_code", AttributeValue::Number(status.as_u16().into())),
        ]
    });
}
