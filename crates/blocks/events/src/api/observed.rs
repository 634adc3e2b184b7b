//! Counts the deliveries for which no request is made to the app: events that are pulled, and those that are given up.

use super::event_types;
use crate::{Delivery, Verdict, envelope::Envelope, pull::PullObserver};
use bytes::Bytes;
use outrigger_kernel::{TraceContext, World};
use outrigger_server::{
    metrics::AppMetrics,
    observation::{EdgeKind, Observation, Outcome},
};
use std::{sync::Arc, time::Duration};

/// Why an event that has expired was not delivered.
pub(super) const EXPIRED: &str = "its time to live ran out";

/// Reports the event `data`, which is given up without reaching the app, as a failed delivery.
pub(super) fn undelivered(metrics: &AppMetrics, topic: (&str, &str), data: &Bytes, reason: &str) {
    let outcome = Outcome::Failed(&reason);
    report(metrics, data, Observation::new(EdgeKind::Delivery, topic, Duration::ZERO, outcome));
}

/// Reports `attempt` with the type, trace and id of the event `data`.
fn report(metrics: &AppMetrics, data: &Bytes, attempt: Observation<'_>) {
    let envelope = Envelope::parse(data).ok();
    let envelope = envelope.as_ref();
    metrics.observe(&Observation {
        operation: &envelope.map(event_types::of_envelope).unwrap_or_default(),
        trace: envelope.and_then(|it| TraceContext::parse(&it.trace_parent()?)),
        subject: &envelope.map(Envelope::id).unwrap_or_default(),
        ..attempt
    });
}

/// Reports each lease of a topic's events as an attempt at a delivery.
pub(super) struct PulledTopic {
    pub(super) pubsub: String,
    pub(super) topic: String,
    pub(super) metrics: AppMetrics,
    pub(super) world: Arc<dyn World>,
}

impl PullObserver for PulledTopic {
    fn ended(&self, delivery: &Delivery, verdict: &Verdict, took: Duration) {
        let (topic, reason) = ((&*self.pubsub, &*self.topic), verdict.reason());
        let attempt = Observation {
            waited: self.world.wall().since(delivery.due_at).saturating_sub(took),
            attempts: delivery.attempt,
            ..Observation::new(EdgeKind::Delivery, topic, took, Outcome::of(reason.as_ref()))
        };
        report(&self.metrics, &delivery.data, attempt);
    }

    fn expired(&self, data: &Bytes) {
        undelivered(&self.metrics, (&self.pubsub, &self.topic), data, EXPIRED);
    }
}
