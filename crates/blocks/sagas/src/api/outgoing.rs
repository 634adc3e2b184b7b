//! What the calls and events of an instance carry: its trace, and the ids of what has caused it.

use outrigger_events::NewMessage;
use outrigger_proto::workflows::TraceContext;
use outrigger_resources::json::Json;
use outrigger_server::{Host, names, trace::Trace};
use outrigger_workflow::Instance;
use std::collections::BTreeMap;

/// A span below the stored span `parent`.
pub(super) fn trace_below(host: &Host, parent: Option<&TraceContext>) -> Trace {
    let state = parent.and_then(|parent| parent.trace_state.as_deref());
    let parent = parent.map(|parent| &*parent.trace_parent);
    Trace::from_event(&*host.world, parent, state, host.settings.sampling_rate.get())
}

/// The correlation and causation ids of the events of an instance: those that its trigger has given it as tags, else its own id.
pub(super) fn lineage<'a>(id: &'a str, instance: &'a Instance) -> [(&'a str, &'a str); 2] {
    [(names::CORRELATION_ID, id), (names::CAUSATION_ID, "")]
        .map(|(name, default)| (name, instance.tags.get(name).map_or(default, String::as_str)))
}

/// A JSON event with these attributes. `id` is also the one by which brokers drop duplicates, and `key` orders events.
pub(super) fn event(
    data: &Json,
    (id, key): (&str, &str),
    attributes: &[(&str, &str)],
) -> NewMessage {
    let attributes =
        attributes.iter().copied().chain([("id", id)]).filter(|(_, text)| !text.is_empty());
    let attributes = attributes
        .map(|(name, text)| (format!("{}{name}", names::CLOUD_EVENT_METADATA), text.to_owned()));
    let mut metadata: BTreeMap<_, _> = attributes.collect();
    metadata.insert(names::MESSAGE_ID.to_owned(), crate::engine::short_hash([id.as_bytes()]));
    metadata.insert(names::PARTITION_KEYS[0].to_owned(), key.to_owned());
    NewMessage {
        data: data.to_string().into(),
        content_type: names::JSON.to_owned(),
        metadata,
        ..NewMessage::default()
    }
}
