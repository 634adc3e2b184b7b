//! The entry of a gRPC call in the access log, and its span.

use super::Call;
use crate::{
    host::access_log::{Timing, event, is_enabled, open_spans::OpenSpans, span},
    metrics::code_label,
    trace::SpanStatus,
};
use outrigger_kernel::whole_micros;
use std::{borrow::Cow, time::Duration};
use tonic::Code;

/// Logs a gRPC call of our own service and records its span.
pub(super) fn served(x: &Call, operation: &'static str, took: Duration, code: Code, message: &str) {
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
pub(crate) fn proxied(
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
    let chosen_name = x.span_name.as_ref().and_then(|name| name.get().cloned());
    let name = chosen_name.map_or_else(|| method.clone(), Cow::Owned);
    span(
        &x.host,
        &x.trace,
        name,
        Timing { started: x.started, duration: took, open },
        status,
        || vec![("rpc.system.name", "grpc".into()), ("rpc.method", method.as_ref().into())],
    );
}
