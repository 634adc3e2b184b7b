//! [`Recording`]: all that a worker needs to replay one instance, in a form that can leave the runtime.

use crate::{
    access::Action,
    error::WorkflowError,
    history::{self, decoded},
    hub::Workflows,
    tables::{INSTANCES, Instance, Keys, STARTS},
};
use base64::{Engine as _, prelude::BASE64_STANDARD};
use bytes::Bytes;
use outrigger_keyspace::{Level, Snapshot, StoreFault};
use outrigger_proto::workflows::HistoryEvent;
use prost::Message as _;
use schemars::JsonSchema;
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

/// The history of an open instance, as workers get it.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[schemars(rename = "WorkflowRecording")]
pub struct Recording {
    /// The id of the instance.
    #[serde(rename = "instanceID")]
    pub(crate) id: String,
    /// The name of its workflow.
    pub(crate) workflow_name: String,
    /// Each a `HistoryEvent` of the workers' protocol, in Base64.
    #[schemars(with = "Vec<String>")]
    pub(crate) events: Vec<Encoded>,
    /// The `PropagatedHistory` of its ancestors, in Base64.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<String>")]
    pub(crate) ancestry: Option<Encoded>,
    /// Whether the run has had no turn, so that no code has seen the events.
    #[serde(default)]
    pub(crate) is_new: bool,
    /// Whether a turn is due without a new event, so that the code may ask for steps that are not stored.
    #[serde(default)]
    pub(crate) needs_turn: bool,
    /// Whether the deployed code cannot run it.
    #[serde(default)]
    pub(crate) is_stalled: bool,
}

/// A protocol-buffer message, which JSON has in Base64.
#[derive(Clone, Debug)]
pub(crate) struct Encoded(pub(crate) Bytes);

impl Serialize for Encoded {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&BASE64_STANDARD.encode(&self.0))
    }
}

impl<'de> Deserialize<'de> for Encoded {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let bytes = BASE64_STANDARD.decode(String::deserialize(deserializer)?);
        Ok(Self(bytes.map_err(de::Error::custom)?.into()))
    }
}

impl Recording {
    /// Reads an instance with its record. `None` unless it is open.
    pub(super) async fn read(
        snapshot: &dyn Snapshot,
        keys: &Keys,
    ) -> Result<Option<(Instance, Self)>, StoreFault> {
        let found = snapshot.get_many(&[keys.record.clone(), keys.start()]).await?;
        let [record, start] = <[_; 2]>::try_from(found).unwrap_or_default();
        let record = record.map(|value| INSTANCES.decode(value.bytes)).transpose()?;
        let Some(record) = record.filter(|record| !record.has_ended()) else { return Ok(None) };
        let events = if record.is_new {
            start.map(|start| STARTS.decode(start.bytes)).transpose()?.unwrap_or_default().events
        } else {
            history::encoded(snapshot, keys).await?
        };
        let recording = Self {
            id: keys.instance.clone(),
            workflow_name: record.name.clone(),
            events: events.into_iter().map(Encoded).collect(),
            ancestry: record.ancestry.as_ref().map(|it| Encoded(it.encode_to_vec().into())),
            is_new: record.is_new,
            needs_turn: record.needs_turn,
            is_stalled: record.is_stalled,
        };
        Ok(Some((record, recording)))
    }

    pub(super) fn decoded(&self) -> Result<Vec<HistoryEvent>, StoreFault> {
        self.events.iter().map(|event| decoded(&event.0)).collect()
    }

    /// The first `count` events.
    pub(super) fn first(&self, count: usize) -> Vec<Bytes> {
        self.events.iter().take(count).map(|event| event.0.clone()).collect()
    }

    /// About how much memory it takes.
    pub(super) fn bytes(&self) -> usize {
        let messages = self.events.iter().chain(&self.ancestry);
        let content: usize = messages.map(|it| size_of::<Encoded>() + it.0.len()).sum();
        size_of::<Self>() + self.id.len() + content
    }
}

impl Workflows {
    /// The recording of an instance; `None` unless it is open.
    pub(crate) async fn recording(&self, id: &str) -> Result<Option<Recording>, WorkflowError> {
        let snapshot = self.0.space.snapshot(Level::Linearizable).await?;
        let found = Recording::read(&*snapshot, &Keys::new(&self.0.app, id)).await?;
        self.0.authorize_for(Action::Get, found.as_ref().map(|(record, _)| record)).await?;
        Ok(found.map(|(_, recording)| recording))
    }
}
