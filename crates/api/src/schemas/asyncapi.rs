//! Generates an AsyncAPI document of the stored topics, those with a schema, and those that the app subscribes to.

use super::http::answer;
use crate::{
    errors::Fault,
    events::unreadable,
    server::http::{Exchange, Reply, json::json},
};
use outrigger_events::AnyBroker;
use outrigger_schemas::{Kind, Registry, Schema, SchemaError};
use serde_json::{Map, Value, json};

/// The suffix that turns a topic's name into its subject's.
const SUBJECT_SUFFIX: &str = "-value";

pub(super) async fn get(x: &Exchange<'_>) -> Result<Reply, Fault> {
    let (mut channels, mut operations) = (Map::new(), Map::new());
    for one in x.host.subscriptions.list() {
        let reference = json!({ "$ref": format!("#/channels/{}", pointer(&one.topic)) });
        let action = json!({ "action": "receive", "channel": reference });
        operations.insert(format!("receive {} {}", one.pubsub_name, one.topic), action);
        channel(&mut channels, &one.topic);
    }
    for (name, component) in &x.host.components.load_full().pubsub {
        let AnyBroker::Embedded(broker) = &component.broker else { continue };
        for stats in broker.stats().await.map_err(|error| unreadable(&error))? {
            if component.scopes.can_subscribe(&x.host.app_id, &stats.topic) {
                let groups: Vec<_> = stats.groups.iter().map(|group| &group.group).collect();
                channel(&mut channels, &stats.topic)["x-traffic"][name] =
                    json!({ "published": stats.published, "groups": groups });
            }
        }
    }
    if let Some(checker) = x.host.schemas.get()
        && let Err(error) = add_messages(checker.registry(), &mut channels).await
    {
        return answer(Err(error));
    }
    json(&json!({
        "asyncapi": "3.0.0",
        "info": { "title": &*x.host.app_id, "version": "1.0.0" },
        "channels": channels,
        "operations": operations,
    }))
}

fn channel<'a>(channels: &'a mut Map<String, Value>, topic: &str) -> &'a mut Value {
    channels.entry(topic).or_insert_with(|| json!({ "address": topic }))
}

async fn add_messages(
    registry: &Registry,
    channels: &mut Map<String, Value>,
) -> Result<(), SchemaError> {
    // Versions come in ascending order, so the newest wins.
    for (subject, version, id) in registry.list().await? {
        let Some(topic) = subject.strip_suffix(SUBJECT_SUFFIX) else { continue };
        let schema = registry.schema(id).await?;
        let message = json!({ "name": subject, "payload": payload(&schema) });
        channel(channels, topic)["messages"] = json!({ format!("v{version}"): message });
    }
    Ok(())
}

fn payload(schema: &Schema) -> Value {
    let format = match schema.kind() {
        Kind::Avro => "application/vnd.apache.avro+json;version=1.9.0",
        Kind::Json => "application/schema+json;version=draft-07",
        Kind::Protobuf => "application/vnd.google.protobuf;version=3",
    };
    let text = serde_json::from_str::<Value>(&schema.text);
    json!({ "schemaFormat": format, "schema": text.unwrap_or_else(|_| schema.text.as_str().into()) })
}

/// A name as part of a JSON pointer.
fn pointer(name: &str) -> String {
    name.replace('~', "~0").replace('/', "~1")
}
