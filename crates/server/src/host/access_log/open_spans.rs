//! [`OpenSpans`]: the spans of a call whose response has begun. They last to the end of its body, and fail with it.

use crate::{
    host::Host,
    telemetry::trace::{FinishedSpan, SpanStatus, Started},
};
use parking_lot::Mutex;
use std::sync::{Arc, OnceLock};

/// Shared by the body of the response and, through its extensions, by those who add a span. The last of them exports the spans.
pub(crate) struct OpenSpans {
    host: Arc<Host>,
    spans: Mutex<Vec<(FinishedSpan, Started)>>,
    failure: OnceLock<String>,
}

impl OpenSpans {
    pub(crate) fn new(host: &Arc<Host>) -> Arc<Self> {
        let (spans, failure) = Default::default();
        Arc::new(Self { host: Arc::clone(host), spans, failure })
    }

    /// Exports `span`, which began at `started`: with the `open` ones if there are any, else at once.
    pub(crate) fn export(open: Option<&Self>, host: &Host, span: FinishedSpan, started: Started) {
        match open {
            Some(open) => {
                open.spans.lock().push((span, started));
            }
            None => host.telemetry.span(span),
        }
    }

    /// Marks all spans as failed.
    pub(crate) fn fail(&self, cause: &str) {
        self.failure.get_or_init(|| cause.to_owned());
    }
}

impl Drop for OpenSpans {
    fn drop(&mut self) {
        let spans = self.spans.get_mut();
        for (span, started) in spans.drain(..) {
            let status = self.failure.get().cloned().map_or(span.status, SpanStatus::Error);
            let duration = started.elapsed(&*self.host.world);
            self.host.telemetry.span(FinishedSpan { duration, status, ..span });
        }
    }
}
