//! Metrics and traces of workflows: a span for each instance, and a child span for each of its activities.

use super::operation::status;
use crate::{
    host::Host,
    metrics::AppMetrics,
    trace::{FinishedSpan, SpanKind, SpanStatus, TelemetrySink},
};
use outrigger_kernel::{TraceContext, Wall, World};
use outrigger_proto::workflows as pb;
use outrigger_workflow::{Instance, Observer};
use std::{sync::Arc, time::Duration};

/// Records the metrics and spans of one app's workflows.
pub(crate) struct Telemetry {
    world: Arc<dyn World>,
    app_id: Arc<str>,
    metrics: AppMetrics,
    spans: Arc<dyn TelemetrySink>,
}

impl Telemetry {
    pub(crate) fn of(host: &Host) -> Self {
        Self {
            world: Arc::clone(&host.world),
            app_id: Arc::clone(&host.app_id),
            metrics: host.metrics.clone(),
            spans: Arc::clone(&host.telemetry),
        }
    }

    fn span(
        &self,
        name: String,
        (context, parent): (TraceContext, Option<u64>),
        took: Duration,
        instance: &str,
        failure: Option<String>,
    ) {
        let took_ms = u64::try_from(took.as_millis()).unwrap_or(u64::MAX);
        self.spans.span(FinishedSpan {
            name: name.into(),
            kind: SpanKind::Consumer,
            app_id: Arc::clone(&self.app_id),
            context,
            parent,
            start: Wall(self.world.wall().0.saturating_sub(took_ms)),
            duration: took,
            attributes: vec![("outrigger.workflow.instance", instance.into())],
            status: failure.map_or(SpanStatus::Unset, SpanStatus::Error),
            links: Vec::new(),
        });
    }
}

/// The context of a workflow's span and the id of its parent span, if the trace is sampled.
fn recorded(trace: Option<&pb::TraceContext>) -> Option<(TraceContext, Option<u64>)> {
    let trace = trace?;
    let context = TraceContext::parse(&trace.trace_parent).filter(|context| context.sampled)?;
    Some((context, u64::from_str_radix(&trace.span_id, 16).ok()))
}

impl Observer for Telemetry {
    fn ended(&self, id: &str, instance: &Instance) {
        let took = Duration::from_micros(instance.ended_us.saturating_sub(instance.created_us));
        self.metrics.workflow_ended(&instance.name, status(instance), took);
        if let Some(ids) = recorded(instance.trace.as_ref()) {
            let failure = instance.failure.as_ref().map(|failure| failure.error_message.clone());
            self.span(format!("workflow/{}", instance.name), ids, took, id, failure);
        }
    }

    fn activity_ended(&self, request: &pb::ActivityRequest, succeeded: bool, took: Duration) {
        self.metrics.activity_ended(&request.name, succeeded, took);
        if let Some((workflow, _)) = recorded(request.parent_trace_context.as_ref()) {
            let ids = (workflow.child(&*self.world), Some(workflow.span_id));
            let id =
                request.workflow_instance.as_ref().map_or("", |instance| &instance.instance_id);
            let failure = (!succeeded).then(|| "the activity failed".to_owned());
            self.span(format!("activity/{}", request.name), ids, took, id, failure);
        }
    }
}
