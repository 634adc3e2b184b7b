//! [`ObservedCall`]: records the end of a call in metrics, counts and traces, also if its caller has stopped waiting.

use super::{
    ending::{CALLER_LEFT, Ending, abandoned, grpc_cause, is_failure},
    hanging,
    observed_body::ObservedBody,
    operation::{Callee, callee_span},
};
use crate::{
    host::{Host, access_log::open_spans::OpenSpans},
    observation::{CallFacts, EdgeKind, Observation, Outcome},
    trace::{AttributeValue, FinishedSpan, SpanKind, SpanStatus, Started, Trace},
};
use http::{Method, Response, StatusCode};
use outrigger_calls::{Body, CallError, Target};
use outrigger_kernel::non_default_namespace;
use outrigger_work::Tracked;
use std::{
    sync::{Arc, OnceLock},
    time::Duration,
};

/// A call that has begun. Dropping it before its end records a failure.
pub(super) struct ObservedCall<'a> {
    host: &'a Arc<Host>,
    trace: &'a Trace,
    address: &'a str,
    /// Empty for a call of a gRPC service.
    method: &'a str,
    path: &'a str,
    started: Started,
    has_ended: bool,
    listed: Option<Tracked<hanging::Call>>,
}

impl<'a> ObservedCall<'a> {
    pub(super) fn begin(
        host: &'a Arc<Host>,
        trace: &'a Trace,
        address: &'a str,
        method: &'a str,
        path: &'a str,
    ) -> Self {
        let now = host.world.mono();
        let started = Started::of_span(&*host.world, trace, now);
        let listed = Some(hanging::track(host, address, path, now));
        Self { host, trace, address, method, path, started, has_ended: false, listed }
    }

    /// Gives the caller's span of a sampled call of an app its `name`.
    pub(super) fn name_span(&self, callee: &Callee, name: Option<&OnceLock<String>>) {
        if self.trace.context.sampled
            && let Target::App(app) = &callee.target
            && let Some(name) = name
        {
            name.get_or_init(|| span_name(app.app_id(), self.path));
        }
    }

    /// Records that the callee was not found.
    pub(super) fn unresolved(&mut self, error: &CallError) {
        self.has_ended = true;
        let mut call = self.observation(Outcome::Failed(error));
        call.call.is_namespace_guessed = !self.address.contains(['.', ':', '%']);
        self.unanswered(StatusCode::INTERNAL_SERVER_ERROR, &call);
    }

    fn unanswered(&self, status: StatusCode, call: &Observation<'_>) {
        let method = self.method.parse().unwrap_or(Method::POST);
        self.host.metrics.invoked(call.target.1, &method, status, call.took);
        self.host.metrics.observe(call);
    }

    /// Records that the call has ended with `status`. `method` is the label in metrics. If the body of a good `response` has yet to
    /// arrive, that decides the count.
    pub(super) fn end(
        mut self,
        callee: &Callee,
        method: &Method,
        status: StatusCode,
        mut response: Option<&mut Response<Body>>,
    ) {
        self.has_ended = true;
        let listed = self.listed.take();
        let refusal = match &response {
            Some(response) if is_failure(status) => grpc_cause(response.headers()),
            _ => None,
        };
        let outcome = match callee.ending.get() {
            Some(Ending::Failed { cause, .. }) => Outcome::Failed(cause),
            _ if refusal.is_some() => Outcome::of(refusal.as_ref()),
            _ if is_failure(status) => Outcome::Failed(&status),
            Some(Ending::Degraded { how, .. }) => Outcome::Degraded(how),
            None => Outcome::Ok,
        };

        let target = match &callee.target {
            Target::App(app) => (namespace_label(app.namespace()), app.app_id()),
            Target::Endpoint(_) => ("", callee.target.id()),
            Target::Url(base) => ("", base.root()),
        };
        let attempts = callee.log.attempts();
        let call = self.facts(callee);
        let is_outside = !matches!(callee.target, Target::App(_));
        let location = is_outside.then_some(target.1);
        let observation =
            Observation { attempts, call, location, ..self.observation_of(target, outcome) };
        let is_open = matches!(outcome, Outcome::Ok)
            && response.as_deref_mut().is_some_and(ObservedBody::decides);
        let open = match response {
            Some(response) if is_open => {
                ObservedBody::wrap(
                    response,
                    self.host,
                    &observation,
                    callee.label(),
                    method,
                    self.started,
                    listed,
                );
                response.extensions().get::<Arc<OpenSpans>>()
            }
            _ => {
                self.host.metrics.invoked(callee.label(), method, status, observation.took);
                self.host.metrics.observe(&observation);
                None
            }
        };
        self.export_callee_span(callee, status, &observation, open.map(|spans| &**spans));
    }

    fn observation<'o>(&'o self, outcome: Outcome<'o>) -> Observation<'o> {
        let target = match self.address.split_once('.') {
            _ if hanging::is_url(self.address) => ("", "url"),
            Some((id, namespace)) => (namespace_label(namespace), id),
            None => (namespace_label(&self.host.namespace), self.address),
        };
        self.observation_of(target, outcome)
    }

    /// `target` is the namespace and the name of the callee.
    fn observation_of<'o>(
        &'o self,
        target: (&'o str, &'o str),
        outcome: Outcome<'o>,
    ) -> Observation<'o> {
        let Self { host, trace, method, path, .. } = *self;
        Observation {
            method,
            operation: path,
            trace: Some(trace.context),
            continues_trace: trace.parent.is_some(),
            ..Observation::new(EdgeKind::Call, target, self.started.elapsed(&*host.world), outcome)
        }
    }

    fn facts(&self, callee: &Callee) -> CallFacts {
        let policy = callee.policy.as_ref().map(|policy| policy.policy());
        let has_timeout = callee.has_deadline
            || self.host.settings.call_timeout != Duration::MAX
            || policy.is_some_and(|policy| {
                policy.timeout.or(policy.overall).is_some() || policy.adaptive.is_some()
            });
        let unchecked_retry = match policy {
            Some(policy) if policy.restraint.is_none() && policy.budget.is_none() => {
                policy.retry.as_ref()
            }
            _ => None,
        };

        CallFacts {
            decision: callee.log.decision(),
            has_no_timeout: !has_timeout,
            unchecked_attempts: unchecked_retry
                .map_or(0, |retry| retry.max_retries.unwrap_or(u32::MAX).saturating_add(1)),
            was_resent_unsafely: callee.log.was_resent_unsafely(),
            is_namespace_guessed: false,
            is_switched_off: matches!(
                callee.ending.get(),
                Some(Ending::Degraded { is_switched_off: true, .. })
            ),
        }
    }

    /// Exports the callee's side of a sampled call, under the name that Dapr gives it.
    fn export_callee_span(
        &self,
        callee: &Callee,
        status: StatusCode,
        call: &Observation<'_>,
        open: Option<&OpenSpans>,
    ) {
        let Target::App(app) = &callee.target else { return };
        let was_not_sent =
            matches!(callee.ending.get(), Some(Ending::Failed { nothing_sent: true, .. }));
        if !self.trace.context.sampled || was_not_sent {
            return;
        }

        let path = call.operation.trim_start_matches('/');
        let span = FinishedSpan {
            name: span_name(app.app_id(), path).into(),
            kind: SpanKind::Server,
            app_id: app.app_id().into(),
            context: callee_span(self.trace.context),
            parent: Some(self.trace.context.span_id),
            start: self.started.wall(),
            duration: call.took,
            attributes: vec![
                ("url.path", AttributeValue::Text(format!("/{path}"))),
                ("http.response.status_code", AttributeValue::Number(status.as_u16().into())),
            ],
            status: match call.outcome {
                Outcome::Failed(cause) => SpanStatus::Error(cause.to_string()),
                Outcome::Ok | Outcome::Degraded(_) => SpanStatus::Unset,
            },
            links: Vec::new(),
        };
        OpenSpans::export(open, self.host, span, self.started);
    }
}

impl Drop for ObservedCall<'_> {
    fn drop(&mut self) {
        if !self.has_ended {
            self.unanswered(abandoned(), &self.observation(Outcome::Failed(&CALLER_LEFT)));
        }
    }
}

/// The name that Dapr gives to the spans on both sides of a call.
fn span_name(app_id: &str, path: &str) -> String {
    format!("CallLocal/{app_id}/{}", path.trim_start_matches('/'))
}

/// A namespace, unless it is the default one.
fn namespace_label(namespace: &str) -> &str {
    non_default_namespace(namespace).unwrap_or_default()
}
