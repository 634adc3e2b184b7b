//! The flow of events: who publishes which event, in reaction to what, and who handles it.
//!
//! Publishers and consumers come from counts. That handling one event publishes another comes from traces.

use crate::{
    messages::{EventFlow, EventName, FlowApp, Trace},
    tables::Edge,
};
use outrigger_kernel::StorageName;
use outrigger_server::observation::EdgeKind;
use std::collections::{BTreeMap, BTreeSet};

/// The events of `edges`, each of which comes with its app.
pub(crate) fn of(edges: &[(StorageName, Edge)], traces: &[Trace]) -> Vec<EventFlow> {
    let name =
        |topic: &str, kind: &str| EventName { topic: topic.to_owned(), r#type: kind.to_owned() };
    let mut causes = BTreeMap::<_, BTreeSet<_>>::new();
    for trace in traces {
        trace.for_each_path(|path| {
            let Some((span, ancestors)) = path.split_last() else { return };
            if span.kind != EdgeKind::Publish {
                return;
            }

            let certain =
                &ancestors[path.iter().rposition(|span| span.is_parent_guessed).unwrap_or(0)..];
            if let Some(handled) = certain.iter().rfind(|span| span.kind == EdgeKind::Delivery) {
                let published = (span.app.clone(), name(&span.target, &span.operation));
                causes
                    .entry(published)
                    .or_default()
                    .insert(name(&handled.target, &handled.operation));
            }
        });
    }

    let mut events = BTreeMap::<_, EventFlow>::new();
    for (app, edge) in edges
        .iter()
        .filter(|(_, edge)| matches!(edge.kind(), EdgeKind::Publish | EdgeKind::Delivery))
    {
        let event = name(&edge.target, &edge.operation);
        let flow = events
            .entry(event.clone())
            .or_insert_with(|| EventFlow { event: event.clone(), ..EventFlow::default() });
        let total = edge.counts.total();
        let failed = edge.counts.failed.iter().sum();
        let mut entry = FlowApp { app: app.to_string(), total, failed, after: Vec::new() };
        if edge.kind() == EdgeKind::Publish {
            entry.after.extend(causes.remove(&(app.to_string(), event)).unwrap_or_default());
            flow.publishers.push(entry);
        } else {
            flow.consumers.push(entry);
        }
    }
    events.into_values().collect()
}
