//! The requests and responses of event streams.

use crate::Appended;
use outrigger_server::{http::query::Parameter, parameters};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use std::collections::BTreeMap;

/// Events to append.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct AppendRequest<'a> {
    /// The version that the stream must have; 0 for a new one. Without it, any will do.
    pub expected_version: Option<u64>,
    /// Up to 1,000.
    #[serde(borrow)]
    pub events: Vec<StreamEvent<'a>>,
    /// Changes of state in the same commit.
    #[serde(borrow)]
    pub state: Option<StateChanges<'a>>,
}

/// An event of an append.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct StreamEvent<'a> {
    /// An id that no other event of the stream has. An append whose ids are known gets the first answer again.
    pub id: Option<String>,
    /// What has happened, such as `deposited`.
    pub r#type: String,
    /// Any JSON.
    #[serde(borrow)]
    pub data: Option<&'a RawValue>,
    /// Further attributes of the CloudEvent, such as `correlationid`.
    pub metadata: Option<BTreeMap<String, String>>,
}

/// A state transaction.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct StateChanges<'a> {
    /// A state store of the embedded store.
    pub store: String,
    /// As in `POST /v1.0/state/{store}/transaction`.
    #[serde(borrow)]
    pub operations: &'a RawValue,
}

/// The last event of an append.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct StreamPosition {
    /// Its version.
    pub version: u64,
    /// Its place in the topic, with which a reader can wait for a projection.
    pub position: String,
}

impl From<Appended> for StreamPosition {
    fn from(Appended { version, position }: Appended) -> Self {
        Self { version, position: outrigger_events::message_id(position) }
    }
}

/// The state of a stream at a version.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct StreamSnapshot {
    /// The version of the last event that it includes.
    pub version: u64,
    /// The name of its form. A reader gets only a snapshot of the schema that it names.
    #[serde(default)]
    pub schema: String,
    /// Any JSON.
    pub data: Box<RawValue>,
}

/// A page of a stream.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct StreamPage {
    /// The state before the events; null if they begin at the first version, or at `from`.
    pub snapshot: Option<StreamSnapshot>,
    /// CloudEvents, each with the stream as its `subject`, and its `streamversion`.
    pub events: Vec<Box<RawValue>>,
    /// The version that these lead to, which is the `expectedVersion` of a decision based on them.
    pub version: u64,
    /// The version of the stream's last event; 0 if it has none.
    pub latest_version: u64,
    /// The `from` of the next page; null on the last.
    pub next: Option<u64>,
}

/// The topics of a broker that hold streams.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct StreamTopics {
    /// Their names.
    pub topics: Vec<String>,
}

/// A page of the streams of a topic, by name.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct StreamList {
    /// The streams.
    pub streams: Vec<ListedStream>,
    /// The `after` of the next page; null on the last.
    pub next: Option<String>,
}

/// A stream in a list.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ListedStream {
    /// Its name.
    pub stream: String,
    /// The version of its last event.
    pub version: u64,
    /// The time of that.
    pub updated_at: String,
    /// Whether it is deleted.
    pub deleted: bool,
}

parameters! {
    /// Which part of a stream is read.
    ReadQuery {
        /// The first version. With it no snapshot is returned.
        from: Parameter<u64> = "from",
        /// The last version.
        to: Parameter<u64> = "to",
        /// The stream as it was at this time, or this long ago.
        as_of: Parameter = "asOf",
        /// The schema of the snapshot to begin with.
        schema: Parameter = "schema",
        /// The most events: up to 10,000, and 1,000 by default.
        limit: Parameter<u64> = "limit",
    }
}

parameters! {
    /// Which streams are listed.
    ListQuery {
        /// What their names begin with.
        prefix: Parameter = "prefix",
        /// The `next` of the page before.
        after: Parameter = "after",
        /// The most streams: up to 10,000, and 1,000 by default.
        limit: Parameter<u64> = "limit",
    }
}

parameters! {
    /// The condition of a deletion.
    DeleteQuery {
        /// The version that the stream must have.
        expected_version: Parameter<u64> = "expectedVersion",
    }
}

parameters! {
    /// What a reader waits for.
    WaitQuery {
        /// The `position` of an append.
        reached: Parameter = "reached",
        /// How long it waits at most: 5 seconds by default, and up to 60.
        wait: Parameter<f64> = "waitInSeconds",
    }
}
