//! Records an operation on a state store in metrics, counts and traces.

use super::StateComponent;
use crate::{KeyPrefix, metrics};
use outrigger_kernel::{Wall, whole_millis};
use outrigger_server::{
    Host,
    observation::{EdgeKind, Observation, Outcome},
    trace::{FinishedSpan, SpanKind, SpanStatus, Trace},
};
use std::{fmt::Display, sync::Arc, time::Duration};

/// How an operation has ended. A refusal, such as of a wrong etag, is not `ok`, but no `failure` of the store.
#[derive(Clone, Copy)]
pub(super) struct Finished<'a> {
    pub(super) took: Duration,
    pub(super) ok: bool,
    pub(super) failure: Option<&'a dyn Display>,
}

/// Records an operation that has just ended.
pub(super) fn record(
    host: &Host,
    trace: &Trace,
    store: &StateComponent,
    operation: &'static str,
    Finished { took, ok, failure }: Finished<'_>,
) {
    let name = &*store.name;
    host.metrics.component_operation((metrics::OPERATIONS, &store.name), operation, ok, took);
    let outcome = failure.map_or(Outcome::Ok, Outcome::Failed);
    host.metrics.observe(&Observation {
        operation,
        trace: Some(trace.context),
        continues_trace: trace.parent.is_some(),
        shared_prefix: match &store.prefix {
            KeyPrefix::Namespace => None,
            // An app of another namespace may have the same id.
            KeyPrefix::AppId => Some(&host.app_id),
            KeyPrefix::Name => Some(name),
            KeyPrefix::None => Some(""),
            KeyPrefix::Literal(prefix) => Some(prefix),
        },
        location: store.store.location(),
        ..Observation::new(EdgeKind::State, ("", name), took, outcome)
    });
    if trace.context.sampled {
        let took_ms = whole_millis(took);
        host.telemetry.span(FinishedSpan {
            name: format!("{operation} {name}").into(),
            kind: SpanKind::Client,
            app_id: Arc::clone(&host.app_id),
            context: trace.context.child(&*host.world),
            parent: Some(trace.context.span_id),
            start: Wall(host.world.wall().0.saturating_sub(took_ms)),
            duration: took,
            attributes: vec![
                ("db.namespace", name.into()),
                ("db.operation.name", operation.into()),
            ],
            status: failure.map_or(SpanStatus::Unset, |cause| SpanStatus::Error(cause.to_string())),
            links: Vec::new(),
        });
    }
}
