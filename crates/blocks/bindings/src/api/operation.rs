//! Binding components, and invoking an output binding under the component's resiliency policy, with metrics.

use crate::{BindingError, Input, Metadata, Output, Request, Response, api::codes, metrics};
use http::{HeaderName, HeaderValue};
use outrigger_calls::header_value;
use outrigger_kernel::Deadline;
use outrigger_resilience::Class;
use outrigger_server::{
    Component, Host,
    errors::Fault,
    names,
    observation::{EdgeKind, Observation, Outcome},
    policies::{ComponentPolicy, given_up},
    trace::Trace,
};
use std::{
    collections::BTreeMap,
    fmt,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

/// A binding component.
pub struct BindingComponent {
    /// The component's name.
    pub name: Arc<str>,
    /// The component's type and settings. A reload that leaves them unchanged keeps the connections.
    pub made_from: (String, BTreeMap<String, String>),
    /// The output side, if it has one.
    pub output: Option<Arc<dyn Output>>,
    /// The input side, if it has one.
    pub input: Option<InputBinding>,
    /// `components.<name>.outbound` of the resiliency resources.
    pub outbound: ComponentPolicy,
}

/// The side of a binding that calls the app.
pub struct InputBinding {
    /// The source of the events.
    pub source: Arc<dyn Input>,
    /// The app's route that events are posted to.
    pub route: String,
    /// Whether the component declares that the app subscribes; otherwise the app is asked.
    pub is_wanted: bool,
    /// `components.<name>.inbound` of the resiliency resources.
    pub inbound: ComponentPolicy,
}

impl Component for BindingComponent {
    fn outbound(&self) -> Option<&ComponentPolicy> {
        Some(&self.outbound)
    }

    fn shares_connections(&self, old: &Self) -> bool {
        self.made_from == old.made_from
    }

    fn keep(&mut self, old: &Self) {
        self.outbound = self.outbound.with_state_of(&old.outbound);
        let is_same = self.made_from == old.made_from;
        if is_same && self.output.is_some() && old.output.is_some() {
            self.output.clone_from(&old.output);
        }
        if let Some((input, old)) = self.input.as_mut().zip(old.input.as_ref()) {
            input.inbound = input.inbound.with_state_of(&old.inbound);
            if is_same {
                input.source = Arc::clone(&old.source);
            }
        }
    }
}

impl fmt::Debug for BindingComponent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "BindingComponent({})", self.name)
    }
}

/// Invokes the output binding `name` with `request`.
pub(super) async fn invoke(
    host: &Host,
    name: &str,
    mut request: Request,
    trace: &Trace,
    deadline: Deadline,
) -> Result<Response, Fault> {
    let failed = |reason: &dyn fmt::Display| {
        let message = format!("error invoking output binding {name}: {reason}");
        Fault::new(&codes::OUTPUT_BINDING, message)
    };
    let components = host.components.load_full();
    let binding = components.of::<BindingComponent>().get(name);
    let binding = binding.and_then(|component| Some((component, component.output.as_ref()?)));
    let Some((component, output)) = binding else {
        let why = components.why_left_out(name);
        let fault = failed(&format!("couldn't find output binding {name}{why}"));
        host.metrics.observe(&Observation::refused(EdgeKind::Binding, ("", name), &fault));
        return Err(fault);
    };

    let operations = output.operations();
    if !operations.contains(&request.operation.as_str()) {
        let requested = &request.operation;
        let supported = operations.join(" ");
        return Err(failed(&if requested.is_empty() {
            format!("operation field is missing from request. supported operations:{supported}")
        } else {
            format!(
                "binding {name} does not support operation {requested}. supported operations:{supported}"
            )
        }));
    }

    add_trace(&mut request.metadata, trace);
    let started = host.world.mono();
    let operation = request.operation.clone();

    // Without a policy there is one attempt, which can take the request without a copy.
    let is_single_attempt = component.outbound.is_idle();
    let is_repeatable = output.is_repeatable(&request);
    let is_unanswered = &AtomicBool::new(false);
    let attempt = |due| {
        let request =
            if is_single_attempt { std::mem::take(&mut request) } else { request.clone() };
        async move {
            // The policy's timeout drops an attempt, and then retries.
            if is_unanswered.swap(true, Ordering::Relaxed) && !is_repeatable {
                return Err(BindingError::Unknown("the attempt timed out".to_owned()));
            }
            let result = output.invoke(request, due).await;
            is_unanswered.store(false, Ordering::Relaxed);
            result
        }
    };

    let class = if is_repeatable { class } else { class_of_unrepeatable };
    let result = component.outbound.run(host, ("Binding", name), deadline, class, attempt).await;
    let took = host.world.mono().since(started);
    metrics::output_binding_called(
        &host.metrics,
        &component.name,
        &operation,
        matches!(result, Ok(Ok(_))),
        took,
    );

    let outcome = match &result {
        Ok(answer) => Outcome::of(answer.as_ref().err()),
        Err(gave_up) => Outcome::Failed(gave_up),
    };
    host.metrics.observe(&Observation {
        operation: &operation,
        trace: Some(trace.context),
        ..Observation::new(EdgeKind::Binding, ("", name), took, outcome)
    });

    let result = result.map_err(|gave_up| given_up(failed(&gave_up), &gave_up))?;
    result.map_err(|error| {
        let fault = failed(&error);
        match error {
            BindingError::Refused { metadata, .. } => fault.headers(headers(&metadata)),
            _ => fault,
        }
    })
}

/// Converts metadata to response headers with the prefix `metadata.`.
pub(super) fn headers(metadata: &Metadata) -> Vec<(HeaderName, HeaderValue)> {
    let header = |(name, value): (&String, &String)| {
        let name = HeaderName::try_from(format!("{}{name}", names::METADATA_PREFIX)).ok()?;
        Some((name, header_value(value).ok()?))
    };
    metadata.iter().filter_map(header).collect()
}

/// Adds the trace context to the metadata, for systems that propagate it.
fn add_trace(metadata: &mut Metadata, trace: &Trace) {
    let text = |value: &Option<HeaderValue>| Some(value.as_ref()?.to_str().ok()?.to_owned());
    let entries = [
        (names::TRACEPARENT, Some(trace.context.to_string())),
        (names::TRACESTATE, text(&trace.state)),
        (names::BAGGAGE, text(&trace.baggage)),
    ];
    for (name, value) in entries {
        if let Some(value) = value
            && !metadata.contains_key(name)
        {
            metadata.insert(name.to_owned(), value);
        }
    }
}

fn class<T>(result: &Result<T, BindingError>) -> Class {
    match result {
        Ok(_) => Class::Success,
        Err(BindingError::Invalid(_)) => Class::Ignored,
        Err(BindingError::Refused { metadata, .. }) => {
            let status = metadata.get("statusCode").and_then(|status| status.parse().ok());
            status.map_or(Class::Failure, Class::Http)
        }
        // A retry policy on a binding applies to every failure.
        Err(BindingError::Unavailable(_) | BindingError::Failed(_) | BindingError::Unknown(_)) => {
            Class::Failure
        }
    }
}

fn class_of_unrepeatable<T>(result: &Result<T, BindingError>) -> Class {
    match result {
        Err(BindingError::Unknown(_)) => Class::Permanent,
        result => class(result),
    }
}
