//! The access log: one log event and one span per request.
//!
//! At debug, or at info if API logging is on; always with the trace id, so that log lines and traces can be correlated.
//! `http/log.rs` and `grpc/log.rs` have the fields of each protocol.

pub(crate) mod open_spans;

use super::Host;
use crate::trace::{AttributeValue, FinishedSpan, SpanKind, SpanStatus, Started, Trace};
use open_spans::OpenSpans;
use std::{borrow::Cow, sync::Arc, time::Duration};

/// Writes one event at info or at debug, with the same fields.
macro_rules! event {
    ($host:expr, $($fields:tt)*) => {
        if $crate::host::access_log::logs_at_info($host) {
            tracing::info!(target: "outrigger::api", $($fields)*);
        } else {
            tracing::debug!(target: "outrigger::api", $($fields)*);
        }
    };
}
pub(super) use event;

/// Whether requests are logged at info: by a flag, or by the configuration, which can be reloaded.
pub(super) fn logs_at_info(host: &Host) -> bool {
    let configured = || host.configuration.load().api_logging.enabled.unwrap_or_default();
    host.settings.log_requests || configured()
}

pub(super) fn is_enabled(host: &Host) -> bool {
    logs_at_info(host) || tracing::enabled!(target: "outrigger::api", tracing::Level::DEBUG)
}

/// When the span of a request begins and ends.
pub(super) struct Timing<'a> {
    pub(super) started: Started,
    /// The time until the head of the response.
    pub(super) duration: Duration,
    /// If there are any, the span lasts as long as these.
    pub(super) open: Option<&'a OpenSpans>,
}

/// Sends the span of a request to the sink, if the request is sampled.
pub(super) fn span(
    host: &Host,
    trace: &Trace,
    name: Cow<'static, str>,
    Timing { started, duration, open }: Timing<'_>,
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
