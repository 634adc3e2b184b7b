//! Generates an AsyncAPI document of the stored topics, those with a schema, and those that the app subscribes to.

use super::topics::unreadable;
use crate::{
    AnyBroker,
    api::{PubsubComponent, Subscriptions},
};
use outrigger_schemas::{
    Checker, Kind, Registry, Schema, SchemaError,
    api::{OrRefusal, answer},
};
use outrigger_server::{
    errors::Fault,
    http::{Exchange, Request},
    routes,
};
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::Value;
use std::collections::BTreeMap;

/// The suffix that turns a topic's name into its subject's.
const SUBJECT_SUFFIX: &str = "-value";

routes! {
    /// Returns an AsyncAPI document. It has the stored topics, those with a schema, and those that the app subscribes to.
    GetAsyncApi: Read GET ALPHA1 "asyncapi" {
        answer: OrRefusal<AsyncApiDocument>,
        handler: get,
    }
}

/// A document in AsyncAPI 3.
#[derive(Debug, Serialize, JsonSchema)]
pub struct AsyncApiDocument {
    /// The version of AsyncAPI.
    asyncapi: &'static str,
    /// What it describes.
    info: AsyncApiInfo,
    /// The topics, by name.
    channels: BTreeMap<String, AsyncApiChannel>,
    /// The app's subscriptions.
    operations: BTreeMap<String, AsyncApiOperation>,
}

/// What an AsyncAPI document describes.
#[derive(Debug, Serialize, JsonSchema)]
struct AsyncApiInfo {
    /// The app's id.
    title: String,
    /// It is always `1.0.0`.
    version: &'static str,
}

/// A topic.
#[derive(Debug, Default, Serialize, JsonSchema)]
struct AsyncApiChannel {
    /// Its name.
    address: String,
    /// Its newest schema, under `v` and the number of the version.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    messages: BTreeMap<String, AsyncApiMessage>,
    /// Its use, by the name of the broker.
    #[serde(rename = "x-traffic", skip_serializing_if = "BTreeMap::is_empty")]
    traffic: BTreeMap<String, AsyncApiTraffic>,
}

/// The events of a topic.
#[derive(Debug, Serialize, JsonSchema)]
struct AsyncApiMessage {
    /// The subject of their schema.
    name: String,
    /// Their schema.
    payload: AsyncApiPayload,
}

/// The schema of events.
#[derive(Debug, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
struct AsyncApiPayload {
    /// The media type of its language.
    schema_format: &'static str,
    /// Its text: embedded as JSON if it is JSON, and a string otherwise.
    schema: Value,
}

/// The use of a topic in one broker.
#[derive(Debug, Serialize, JsonSchema)]
struct AsyncApiTraffic {
    /// Its consumer groups.
    groups: Vec<String>,
    /// How many events were ever published to it.
    published: u64,
}

/// A subscription.
#[derive(Debug, Serialize, JsonSchema)]
struct AsyncApiOperation {
    /// It is always `receive`.
    action: &'static str,
    /// A reference to its topic.
    #[schemars(with = "std::collections::BTreeMap<String, String>")]
    channel: AsyncApiReference,
}

/// A reference to another part of the document.
#[derive(Debug, Serialize)]
struct AsyncApiReference {
    /// A JSON pointer.
    #[serde(rename = "$ref")]
    target: String,
}

async fn get(
    x: &Exchange<'_>,
    _: Request<'_, GetAsyncApi>,
) -> Result<OrRefusal<AsyncApiDocument>, Fault> {
    let mut channels = BTreeMap::new();
    let mut operations = BTreeMap::new();
    for subscription in Subscriptions::of(x.host).list() {
        let reference =
            AsyncApiReference { target: format!("#/channels/{}", pointer(&subscription.topic)) };
        let action = AsyncApiOperation { action: "receive", channel: reference };
        operations
            .insert(format!("receive {} {}", subscription.pubsub_name, subscription.topic), action);
        channel(&mut channels, &subscription.topic);
    }

    for (name, component) in x.host.components.load_full().of::<PubsubComponent>() {
        let AnyBroker::Embedded(broker) = &component.broker else { continue };
        for stats in broker.stats().await.map_err(|error| unreadable(&error))? {
            if component.can_subscribe(&x.host.app_id, &stats.topic) {
                let groups = stats.groups.into_iter().map(|group| group.group).collect();
                let traffic = AsyncApiTraffic { groups, published: stats.published };
                channel(&mut channels, &stats.topic).traffic.insert(name.to_owned(), traffic);
            }
        }
    }

    if let Some(checker) = Checker::of(x.host)
        && let Err(error) = add_messages(checker.registry(), &mut channels).await
    {
        return answer(Err(error));
    }
    let info = AsyncApiInfo { title: x.host.app_id.to_string(), version: "1.0.0" };
    answer(Ok(AsyncApiDocument { asyncapi: "3.0.0", info, channels, operations }))
}

fn channel<'a>(
    channels: &'a mut BTreeMap<String, AsyncApiChannel>,
    topic: &str,
) -> &'a mut AsyncApiChannel {
    let new = || AsyncApiChannel { address: topic.to_owned(), ..AsyncApiChannel::default() };
    channels.entry(topic.to_owned()).or_insert_with(new)
}

async fn add_messages(
    registry: &Registry,
    channels: &mut BTreeMap<String, AsyncApiChannel>,
) -> Result<(), SchemaError> {
    // Versions come in ascending order, so the newest wins.
    for (subject, version, id) in registry.list().await? {
        let Some(topic) = subject.strip_suffix(SUBJECT_SUFFIX) else { continue };
        let schema = registry.schema(id).await?;
        let message = AsyncApiMessage { name: subject.clone(), payload: payload(schema) };
        channel(channels, topic).messages = [(format!("v{version}"), message)].into();
    }
    Ok(())
}

fn payload(schema: Schema) -> AsyncApiPayload {
    let schema_format = match schema.kind() {
        Kind::Avro => "application/vnd.apache.avro+json;version=1.9.0",
        Kind::Json => "application/schema+json;version=draft-07",
        Kind::Protobuf => "application/vnd.google.protobuf;version=3",
    };
    let schema = serde_json::from_str(&schema.text).unwrap_or_else(|_| schema.text.into());
    AsyncApiPayload { schema_format, schema }
}

/// A name as part of a JSON pointer.
fn pointer(name: &str) -> String {
    name.replace('~', "~0").replace('/', "~1")
}
