//! Counts the events that are given up without reaching their receiver.

use super::event_types;
use crate::envelope::Envelope;
use bytes::Bytes;
use outrigger_kernel::TraceContext;
use outrigger_server::{
    metrics::AppMetrics,
    observation::{EdgeKind, Observation, Outcome},
};
use std::time::Duration;

/// Reports the event `data` as a failed delivery.
pub(super) fn undelivered(metrics: &AppMetrics, topic: (&str, &str), data: &Bytes, reason: &str) {
    let envelope = Envelope::parse(data).ok();
    let envelope = envelope.as_ref();
    metrics.observe(&Observation {
        operation: &envelope.map(event_types::of_envelope).unwrap_or_default(),
        trace: envelope.and_then(|envelope| TraceContext::parse(&envelope.trace_parent()?)),
        subject: &envelope.map(Envelope::id).unwrap_or_default(),
        ..Observation::new(EdgeKind::Delivery, topic, Duration::ZERO, Outcome::Failed(&reason))
    });
}
