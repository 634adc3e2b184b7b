//! Conditions and Events: how `kubectl` learns what became of an object.

use crate::{
    api::{self, Kind},
    context::Context,
};
use jiff::Timestamp;
use outrigger_kernel::Wall;
use outrigger_kubernetes::names::MANAGER;
use serde_json::{Value, json};
use xxhash_rust::xxh3::xxh3_128;

const EVENT: Kind = Kind::new("", "v1", "Event", "events");
/// The limit that Kubernetes has for the message of an Event.
const MESSAGE_BYTES_MAX: usize = 1_024;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Condition {
    pub(crate) kind: &'static str,
    pub(crate) holds: bool,
    pub(crate) reason: String,
    pub(crate) message: String,
}

impl Condition {
    pub(crate) fn new(
        kind: &'static str,
        holds: bool,
        reason: impl Into<String>,
        message: impl Into<String>,
    ) -> Self {
        Self { kind, holds, reason: reason.into(), message: message.into() }
    }
}

/// The array `conditions` of a status. It equals `previous` if there is nothing new to write.
pub(crate) fn conditions(
    wanted: &[Condition],
    previous: &Value,
    generation: i64,
    now: Wall,
) -> Value {
    let render = |condition: &Condition| {
        let status = if condition.holds { "True" } else { "False" };
        let since = api::items(previous)
            .iter()
            .find(|old| old["type"] == condition.kind && old["status"] == status)
            .and_then(|old| old["lastTransitionTime"].as_str())
            .map_or_else(|| format!("{:.0}", timestamp(now)), str::to_owned);
        json!({
            "type": condition.kind,
            "status": status,
            "reason": condition.reason,
            "message": shortened(&condition.message),
            "observedGeneration": generation,
            "lastTransitionTime": since,
        })
    };
    wanted.iter().map(render).collect()
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum EventType {
    Normal,
    Warning,
}

/// Records an Event about `object`. Its name is a hash of its content, so a new leader does not record it again.
pub(crate) async fn event(
    context: &Context,
    object: &Value,
    event_type: EventType,
    reason: &str,
    message: &str,
) {
    let metadata = &object["metadata"];
    let content = json!([metadata["uid"], metadata["generation"], reason, message]).to_string();
    let mut involved = api::owner_reference(object);
    involved["namespace"] = metadata["namespace"].clone();

    let now = format!("{:.0}", timestamp(context.world.wall()));
    let event = json!({
        "metadata": {
            "name": format!("outrigger.{:032x}", xxh3_128(content.as_bytes())),
            "namespace": metadata["namespace"].as_str().unwrap_or("default"),
        },
        "involvedObject": involved,
        "type": match event_type {
            EventType::Normal => "Normal",
            EventType::Warning => "Warning",
        },
        "reason": reason,
        "message": shortened(message),
        "source": { "component": MANAGER },
        "firstTimestamp": now,
        "lastTimestamp": now,
        "count": 1,
    });

    if let Err(error) = context.api.create(EVENT, &event).await
        && !error.is_conflict()
    {
        tracing::warn!("cannot record an Event about {}: {error}", api::name(object));
    }
}

pub(crate) fn timestamp(time: Wall) -> Timestamp {
    Timestamp::from_millisecond(time.0.cast_signed()).unwrap_or_default()
}

fn shortened(message: &str) -> &str {
    &message[..message.floor_char_boundary(MESSAGE_BYTES_MAX)]
}

#[cfg(test)]
mod tests {
    use super::{Condition, Value, Wall, conditions};

    #[test]
    fn the_time_of_a_condition_changes_only_with_its_status() {
        let ready = |holds| [Condition::new("Ready", holds, "Reason", "")];
        let first = conditions(&ready(true), &Value::Null, 1, Wall(1_500));
        assert_eq!(conditions(&ready(true), &first, 1, Wall(9_000)), first);
        let failed = conditions(&ready(false), &first, 1, Wall(9_100));
        assert_eq!(failed[0]["lastTransitionTime"], "1970-01-01T00:00:09Z");
    }
}
