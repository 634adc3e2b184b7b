//! The entry of a gRPC call in the access log, its metrics and its span.

use super::{Call, Method};
use crate::{
    errors::Fault,
    host::Host,
    host::access_log::{Timing, event, is_enabled, open_spans::OpenSpans, span},
    metrics::code_label,
    trace::{SpanStatus, Started, Trace},
};
use outrigger_kernel::whole_micros;
use std::{
    borrow::Cow,
    sync::{Arc, OnceLock},
    time::Duration,
};
use tonic::{Code, Status};

/// What is needed to record a call after its handler has taken the [`Call`].
pub(super) struct Record {
    pub(super) host: Arc<Host>,
    trace: Arc<Trace>,
    started: Started,
    method: Option<Method>,
    span_name: Option<Arc<OnceLock<String>>>,
}

impl Record {
    pub(super) fn of(call: &Call) -> Self {
        Self {
            host: Arc::clone(&call.host),
            trace: Arc::clone(&call.trace),
            started: call.started,
            method: call.method,
            span_name: call.span_name.clone(),
        }
    }

    /// Records the end of a call of our own service.
    pub(super) fn served(&self, failure: Option<&Status>) {
        let Some((path, rpc)) = self.method else { return };
        let code = failure.map_or(Code::Ok, Status::code);
        let took = self.started.elapsed(&*self.host.world);
        self.host.metrics.grpc_served(path, code, took);
        served(self, rpc.name, took, code, failure.map_or("", Status::message));
        if let Some(fault) = failure.and_then(Fault::of) {
            self.host.metrics.failed(rpc.api, fault.code());
        }
    }
}

/// Logs a gRPC call of our own service and records its span.
fn served(x: &Record, operation: &'static str, took: Duration, code: Code, message: &str) {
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
    if x.trace.context.sampled {
        rpc_span(&Record::of(x), Cow::Owned(path.to_owned()), took, status, open);
    }
}

fn rpc_span(
    x: &Record,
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
