//! Metrics and traces of workflows. Spans have Dapr's names: `create_orchestration||order` for the start, below it
//! `orchestration||order` for the instance, and below that its child workflows and `activity||charge`.

use crate::{
    events::is_declined,
    hub::{Action, Observer},
    metrics,
    record::Instance,
    vault::Vault,
    workflows::Workflows,
};
use outrigger_kernel::{TraceContext, Wall, World, whole_millis};
use outrigger_proto::workflows::{self as pb, OrchestrationStatus, history_event::EventType};
use outrigger_server::{
    Host,
    metrics::AppMetrics,
    observation::{EdgeKind, Observation, Outcome, WatchedWork, WorkKind},
    trace::{AttributeValue, FinishedSpan, SpanKind, SpanStatus, TelemetrySink, Trace},
};
use prost::Message;
use std::{sync::Arc, time::Duration};

/// Records the metrics and spans of one app's workflows.
pub(crate) struct Telemetry {
    world: Arc<dyn World>,
    app_id: Arc<str>,
    metrics: AppMetrics,
    spans: Arc<dyn TelemetrySink>,
    body_bytes_max: usize,
    vault: Option<Arc<Vault>>,
}

/// What the statistics have in place of an error message of an app that encrypts its workflows.
const ENCRYPTED: &str = "(encrypted)";

/// What a span is about.
#[derive(Clone, Copy)]
pub(super) enum Step {
    /// The request that starts an instance.
    Start,
    /// An instance that has ended with this status.
    Workflow(&'static str),
    /// The activity with this event number.
    Activity(i32),
}

/// A span that ends now.
pub(super) struct Span<'a> {
    pub(super) step: Step,
    /// The name of the workflow or activity.
    pub(super) name: &'a str,
    pub(super) version: Option<&'a str>,
    pub(super) instance: &'a str,
    pub(super) took: Duration,
    pub(super) failure: Option<String>,
}

impl Telemetry {
    pub(crate) fn of(host: &Host) -> Self {
        Self {
            world: Arc::clone(&host.world),
            app_id: Arc::clone(&host.app_id),
            metrics: host.metrics.clone(),
            spans: Arc::clone(&host.telemetry),
            body_bytes_max: host.settings.max_body_bytes,
            vault: Workflows::of(host).map(|workflows| Arc::clone(&workflows.hub().vault)),
        }
    }

    /// The outcome for the statistics, which store error messages unencrypted.
    fn outcome<'a>(&self, failure: Option<&'a String>) -> Outcome<'a> {
        if failure.is_some() && self.vault.as_ref().is_some_and(|vault| vault.keys.is_encrypted()) {
            return Outcome::Failed(&ENCRYPTED);
        }
        Outcome::of(failure)
    }

    /// Metrics and spans show every `failure`, while `outcome` says whether the app is in trouble.
    fn record_activity(
        &self,
        request: &pb::ActivityRequest,
        failure: Option<&str>,
        outcome: Outcome<'_>,
        took: Duration,
    ) {
        metrics::activity_ended(&self.metrics, &request.name, failure.is_none(), took);
        let instance =
            request.workflow_instance.as_ref().map_or("", |instance| &instance.instance_id);
        self.metrics.observe(&Observation {
            trace: context(request.parent_trace_context.as_ref()),
            subject: instance,
            ..Observation::new(EdgeKind::Activity, ("", &request.name), took, outcome)
        });
        if let Some(ids) = sampled(request.parent_trace_context.as_ref()) {
            let span = Span {
                step: Step::Activity(request.task_id),
                name: &request.name,
                version: request.version.as_deref(),
                instance,
                took,
                failure: failure.map(str::to_owned),
            };
            self.record(ids, span);
        }
    }

    /// Records a span with these ids, which must be those of a sampled trace.
    pub(super) fn record(&self, (context, parent): (TraceContext, Option<u64>), span: Span<'_>) {
        let Span { step, name, version, instance, took, failure } = span;
        let (prefix, kind, detail) = match step {
            Step::Start => ("create_orchestration", SpanKind::Client, None),
            Step::Workflow(status) => (
                "orchestration",
                SpanKind::Server,
                Some(("durabletask.runtime_status", status.into())),
            ),
            Step::Activity(number) => {
                let number = AttributeValue::Number(number.into());
                ("activity", SpanKind::Server, Some(("durabletask.task.task_id", number)))
            }
        };

        let version = version.filter(|version| !version.is_empty());
        let mut attributes = vec![
            ("durabletask.type", prefix.trim_start_matches("create_").into()),
            ("durabletask.task.name", name.into()),
            ("durabletask.task.instance_id", instance.into()),
            ("outrigger.workflow.instance", instance.into()),
        ];
        attributes.extend(detail);
        attributes.extend(version.map(|version| ("durabletask.task.version", version.into())));

        let parts: Vec<&str> = [prefix, name].into_iter().chain(version).collect();
        let took_ms = whole_millis(took);
        self.spans.span(FinishedSpan {
            name: parts.join("||").into(),
            kind,
            app_id: Arc::clone(&self.app_id),
            context,
            parent,
            start: Wall(self.world.wall().0.saturating_sub(took_ms)),
            duration: took,
            attributes,
            status: failure.map_or(SpanStatus::Unset, SpanStatus::Error),
            links: Vec::new(),
        });
    }
}

/// The trace of the span that starts an instance. It continues `in_message`, the context in the request's message, if that
/// is valid, and otherwise the trace of the request.
pub(super) fn start_trace(
    host: &Host,
    request: &Trace,
    in_message: Option<&pb::TraceContext>,
) -> Trace {
    let continued = in_message.and_then(|in_message| {
        let parent = match in_message.trace_parent.as_str() {
            // The Go SDK sends the trace id and the span id apart, without flags.
            id if !id.contains('-') => format!("00-{id}-{}-01", in_message.span_id),
            whole => whole.to_owned(),
        };
        TraceContext::parse(&parent)?;
        let state = in_message.trace_state.as_deref().filter(|state| !state.is_empty());
        let sampling = host.settings.sampling_rate.get();
        Some(Trace::from_event(&*host.world, Some(&parent), state, sampling))
    });
    continued.unwrap_or_else(|| Trace {
        context: request.context.child(&*host.world),
        parent: Some(request.context.span_id),
        ..request.clone()
    })
}

/// The stored form of a new span below `parent`: its context, and in `span_id` the id of its parent.
pub(super) fn below(
    world: &dyn World,
    parent: TraceContext,
    state: Option<String>,
) -> pb::TraceContext {
    let span = parent.child(world);
    let span_id = format!("{:016x}", parent.span_id);
    pb::TraceContext { trace_parent: span.to_string(), span_id, trace_state: state }
}

/// The context of a stored span.
fn context(trace: Option<&pb::TraceContext>) -> Option<TraceContext> {
    TraceContext::parse(&trace?.trace_parent)
}

/// The context of a stored span and the id of its parent span, if the trace is sampled.
fn sampled(trace: Option<&pb::TraceContext>) -> Option<(TraceContext, Option<u64>)> {
    // Most traces are not sampled, which their flags show without parsing the ids.
    if has_no_flags(&trace?.trace_parent) {
        return None;
    }
    let context = context(trace).filter(|context| context.sampled)?;
    Some((context, u64::from_str_radix(&trace?.span_id, 16).ok()))
}

/// Whether `trace_parent` is of version 0, which ends with its flags, and has none set.
fn has_no_flags(trace_parent: &str) -> bool {
    trace_parent.starts_with("00-") && trace_parent.ends_with("-00")
}

impl Observer for Telemetry {
    fn started(&self, instance: &Instance) {
        let due_us = instance.created_us.max(instance.scheduled_us);
        let waited = Duration::from_micros(instance.started_us.saturating_sub(due_us));
        metrics::workflow_started(&self.metrics, &instance.name, waited);
    }

    fn turn_ended(&self, instance: &Instance, bytes: usize, events: &[pb::HistoryEvent]) {
        let workflow = &instance.name;
        let limit = self.body_bytes_max;
        metrics::workflow_payload(&self.metrics, workflow, bytes, limit);

        let turn =
            Observation::new(EdgeKind::Workflow, ("", workflow), Duration::ZERO, Outcome::Ok);
        self.metrics.observe(&Observation { count: 0, ..turn });
        for event in events {
            if let Some(EventType::TaskScheduled(task)) = &event.event_type {
                metrics::activity_payload(
                    &self.metrics,
                    workflow,
                    &task.name,
                    event.encoded_len(),
                    limit,
                );
            }
        }
    }

    fn ended(&self, id: &str, instance: &Instance) {
        let took = Duration::from_micros(instance.ended_us.saturating_sub(instance.created_us));
        let status = match instance.status() {
            OrchestrationStatus::Completed => "success",
            OrchestrationStatus::Terminated => "terminated",
            _ => "failed",
        };
        metrics::workflow_ended(&self.metrics, &instance.name, status, took);

        let failure = instance.failure.as_ref().map(|failure| &failure.error_message);
        let outage = instance
            .failure
            .as_ref()
            .filter(|failure| !is_declined(failure))
            .map(|failure| &failure.error_message);
        WatchedWork::end(
            self.metrics.begin_work(WorkKind::Workflows, &self.world),
            outage.is_some(),
        );
        let parent = instance.parent.as_ref().and_then(|parent| parent.workflow_instance.as_ref());

        // An instance is not slow for waiting until the time that it was scheduled for.
        let ran = took
            .min(Duration::from_micros(instance.ended_us.saturating_sub(instance.scheduled_us)));
        self.metrics.observe(&Observation {
            trace: context(instance.trace.as_ref()),
            subject: id,
            parent_instance: parent.map_or("", |parent| &parent.instance_id),
            ..Observation::new(EdgeKind::Workflow, ("", &instance.name), ran, self.outcome(outage))
        });
        if let Some(ids) = sampled(instance.trace.as_ref()) {
            let span = Span {
                step: Step::Workflow(instance.status_name()),
                name: &instance.name,
                version: Some(&instance.version),
                instance: id,
                took,
                failure: failure.cloned(),
            };
            self.record(ids, span);
        }
    }

    fn activity_started(&self, request: &mut pb::ActivityRequest, waited: Duration) {
        metrics::activity_started(&self.metrics, &request.name, waited);
        // The worker's own spans belong below the activity's.
        if let Some((workflow, _)) = sampled(request.parent_trace_context.as_ref()) {
            let state = request.parent_trace_context.take().and_then(|trace| trace.trace_state);
            request.parent_trace_context = Some(below(&*self.world, workflow, state));
        }
    }

    fn activity_ended(
        &self,
        request: &pb::ActivityRequest,
        failure: Option<&String>,
        took: Duration,
    ) {
        self.record_activity(request, failure.map(String::as_str), self.outcome(failure), took);
    }

    fn activity_refused(&self, request: &pb::ActivityRequest, reason: &str, took: Duration) {
        self.record_activity(request, Some(reason), Outcome::Ok, took);
    }

    fn watch_activity(&self) -> Option<WatchedWork> {
        self.metrics.begin_work(WorkKind::Activities, &self.world)
    }

    fn access_decided(&self, caller: &str, action: Action, is_allowed: bool) {
        metrics::workflow_access(
            &self.metrics,
            caller,
            [action.operation(), action.kind()],
            is_allowed,
        );
    }
}

#[cfg(test)]
#[test]
fn a_span_is_sampled_if_its_parsed_context_is() {
    let ids = "4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7";
    for version in ["00", "01", " 00", "ff", ""] {
        for end in ["00", "01", "02", "03", "01-00", "00-01", "01 ", ""] {
            let trace_parent = format!("{version}-{ids}-{end}");
            let parsed = TraceContext::parse(&trace_parent).filter(|context| context.sampled);
            let trace = pb::TraceContext { trace_parent, ..pb::TraceContext::default() };
            assert_eq!(sampled(Some(&trace)).map(|(context, _)| context), parsed, "{trace:?}");
        }
    }
}
