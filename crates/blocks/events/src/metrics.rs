//! The metrics of publishing and delivery. The names are those that existing dashboards query.

use outrigger_server::{
    Host,
    metrics::{AppMetrics, Handles, LabelNames, LabelValue, TimedHandles, of_component},
};
use std::{sync::Arc, time::Duration};

const EGRESS: LabelNames<3> = of_component(["component", "success", "topic"]);
const OF_TOPIC: LabelNames<2> = of_component(["component", "topic"]);
const INGRESS: LabelNames<4> = of_component(["component", "process_status", "status", "topic"]);
const BULK_INGRESS: LabelNames<3> = of_component(["component", "process_status", "topic"]);

outrigger_server::families! {
    egress: Counters<3> = "dapr_component_pubsub_egress_count", EGRESS, "Messages published";
    egress_latency: Histograms<3> = "dapr_component_pubsub_egress_latencies", EGRESS, latency_ms, "Publishing, in milliseconds";
    bulk_egress: Counters<3> = "dapr_component_pubsub_egress_bulk_count", EGRESS, "Bulk publish calls";
    bulk_egress_events: Counters<3> = "dapr_component_pubsub_egress_bulk_event_count", EGRESS, "Messages published in bulk";
    bulk_egress_latency: Histograms<3> = "dapr_component_pubsub_egress_bulk_latencies", EGRESS, latency_ms, "Bulk publishing, in milliseconds";
    topic_full: Counters<2> = "outrigger_topic_full_total", OF_TOPIC, "Publishes and transactions that were refused because their topic was at its limit";
    ingress: Counters<4> = "dapr_component_pubsub_ingress_count", INGRESS, "Messages delivered, by outcome";
    ingress_latency: Histograms<4> = "dapr_component_pubsub_ingress_latencies", INGRESS, latency_ms, "Handling of messages by the app, in milliseconds";
    bulk_ingress: Counters<3> = "dapr_component_pubsub_ingress_bulk_count", BULK_INGRESS, "Bulk deliveries";
    bulk_ingress_events: Counters<3> = "dapr_component_pubsub_ingress_bulk_event_count", BULK_INGRESS, "Messages delivered in bulk";
    bulk_ingress_latency: Histograms<3> = "dapr_component_pubsub_ingress_bulk_latencies", BULK_INGRESS, latency_ms, "Handling of bulk deliveries, in milliseconds";
}

/// The outcome of a delivery, for [`delivered`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    Success,
    Retry,
    Drop,
}

impl Outcome {
    fn word(self) -> &'static str {
        match self {
            Self::Success => "success",
            Self::Retry => "retry",
            Self::Drop => "drop",
        }
    }
}

/// The metrics of the single deliveries that have this `outcome`. A caller that keeps them need not look up their labels again.
pub(crate) fn of_deliveries(
    metrics: &AppMetrics,
    component: &Arc<str>,
    topic: &Arc<str>,
    outcome: Outcome,
) -> TimedHandles {
    let families: &Families = metrics.families();
    let labels = ingress_labels(component, topic, outcome);
    TimedHandles {
        count: families.ingress.of(metrics.labels(), labels.clone()),
        latency: families.ingress_latency.of(metrics.labels(), labels),
    }
}

fn of_publishes(
    metrics: &AppMetrics,
    component: &Arc<str>,
    topic: &Arc<str>,
    ok: bool,
) -> TimedHandles {
    let families: &Families = metrics.families();
    let labels = [component.into(), ok.into(), topic.into()];
    TimedHandles {
        count: families.egress.of(metrics.labels(), labels.clone()),
        latency: families.egress_latency.of(metrics.labels(), labels),
    }
}

/// The series of an app's single publishes, by component, topic and success.
type PublishSeries = Handles<(Arc<str>, Arc<str>, bool), TimedHandles>;

pub(crate) fn published(
    host: &Host,
    component: &Arc<str>,
    topic: &Arc<str>,
    ok: bool,
    took: Duration,
) {
    let known = host.part().get_or_init(PublishSeries::default);
    let make = || of_publishes(&host.metrics, component, topic, ok);
    known.with((Arc::clone(component), Arc::clone(topic), ok), make, |series| series.record(took));
}

pub(crate) fn topic_full(metrics: &AppMetrics, component: &Arc<str>, topic: &Arc<str>) {
    let families: &Families = metrics.families();
    families.topic_full.of(metrics.labels(), [component.into(), topic.into()]).add(1);
}

fn ingress_labels(component: &Arc<str>, topic: &Arc<str>, outcome: Outcome) -> [LabelValue; 4] {
    let word = outcome.word();
    [component.into(), word.into(), word.into(), topic.into()]
}

pub(crate) fn bulk_published(
    metrics: &AppMetrics,
    component: &Arc<str>,
    topic: &str,
    events: usize,
    ok: bool,
    took: Duration,
) {
    let families: &Families = metrics.families();
    let labels = [component.into(), ok.into(), LabelValue::shared(topic)];
    let events = u64::try_from(events).unwrap_or(u64::MAX);
    families.bulk_egress_events.of(metrics.labels(), labels.clone()).add(events);
    metrics.timed(&families.bulk_egress, &families.bulk_egress_latency, labels, took);
}

pub(crate) fn delivered(
    metrics: &AppMetrics,
    component: &Arc<str>,
    topic: &Arc<str>,
    outcome: Outcome,
    took: Duration,
) {
    let families: &Families = metrics.families();
    let labels = ingress_labels(component, topic, outcome);
    metrics.timed(&families.ingress, &families.ingress_latency, labels, took);
}

pub(crate) fn bulk_delivered(
    metrics: &AppMetrics,
    component: &Arc<str>,
    topic: &Arc<str>,
    outcomes: &[Outcome],
    took: Duration,
) {
    let families: &Families = metrics.families();
    let is_retried = outcomes.contains(&Outcome::Retry);
    let labels = |outcome: Outcome| [component.into(), outcome.word().into(), topic.into()];
    let of_batch = labels(if is_retried { Outcome::Retry } else { Outcome::Success });
    metrics.timed(&families.bulk_ingress, &families.bulk_ingress_latency, of_batch, took);
    for outcome in outcomes {
        families.bulk_ingress_events.of(metrics.labels(), labels(*outcome)).add(1);
    }
}
