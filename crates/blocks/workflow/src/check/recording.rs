//! [`Recording`]: all that a worker needs to replay one instance, in a form that can leave the runtime.

use crate::{
    error::WorkflowError,
    events::decoded,
    history,
    hub::Action,
    record::Instance,
    tables::{INSTANCES, Keys, STARTS},
    turn::end_of_last_turn,
    vault::Lack,
    workflows::Workflows,
};
use base64::{Engine as _, prelude::BASE64_STANDARD};
use bytes::Bytes;
use outrigger_keyspace::{Level, Snapshot, StoreFault};
use outrigger_proto::workflows::{HistoryEvent, history_event::EventType};
use prost::Message as _;
use schemars::JsonSchema;
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

/// The history of an open or failed instance, as workers get it.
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
    /// Whether the deployed code cannot replay it. An instance that an error has paused after its first turn can be replayed.
    #[serde(default)]
    pub(crate) is_stalled: bool,
    /// Whether it has failed. The events then end before the turn that has failed, where a retry goes on.
    #[serde(default)]
    pub(crate) has_failed: bool,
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

impl Instance {
    /// Whether code will have to replay it: it is open, or may be retried. A refusal is final, and the archive is too slow for a scan.
    pub(super) fn may_be_replayed(&self) -> bool {
        let is_refusal = || self.error().is_some_and(|error| error.is_declined);
        !self.has_ended() || self.has_failed() && !self.is_archived() && !is_refusal()
    }

    /// See [`Recording::is_stalled`]. The turn in which an error has paused an instance is not in its history.
    pub(super) fn cannot_be_replayed(&self) -> bool {
        let is_paused = self.failure.is_some() && !self.is_new;
        self.is_stalled && !is_paused && !self.has_ended()
    }
}

/// The events of a failed instance before the turn that has ended it. None if this process lacks their key.
async fn before_failure(snapshot: &dyn Snapshot, keys: &Keys) -> Result<Vec<Bytes>, StoreFault> {
    let mut events = match history::encoded(snapshot, keys).await {
        Err(fault) if Lack::of(&fault).is_some() => Vec::new(),
        events => events?,
    };
    let mut is_before_end = false;
    while let Some(event) = events.pop() {
        match decoded(&event)?.event_type {
            Some(EventType::ExecutionCompleted(_)) => is_before_end = true,
            Some(EventType::WorkflowStarted(_)) if is_before_end => break,
            _ => {}
        }
    }
    Ok(events)
}

impl Recording {
    /// Reads an instance with its record. `None` if no code will replay anything of it.
    pub(super) async fn read(
        snapshot: &dyn Snapshot,
        keys: &Keys,
    ) -> Result<Option<(Instance, Self)>, StoreFault> {
        let found = snapshot.get_many(&[keys.record.clone(), keys.start()]).await?;
        let [record, start] = <[_; 2]>::try_from(found).unwrap_or_default();
        let record = record.map(|value| INSTANCES.decode(value.bytes)).transpose()?;
        let Some(record) = record.filter(Instance::may_be_replayed) else { return Ok(None) };
        let has_failed = record.has_failed();
        let events = if has_failed {
            before_failure(snapshot, keys).await?
        } else if record.is_new {
            start.map(|start| STARTS.decode(start.bytes)).transpose()?.unwrap_or_default().events
        } else {
            history::encoded(snapshot, keys).await?
        };
        if has_failed && end_of_last_turn(&events)? == 0 {
            return Ok(None);
        }

        let recording = Self {
            id: keys.instance.clone(),
            workflow_name: record.name.clone(),
            events: events.into_iter().map(Encoded).collect(),
            ancestry: record
                .ancestry
                .as_ref()
                .map(|ancestry| Encoded(ancestry.encode_to_vec().into())),
            is_new: record.is_new,
            needs_turn: record.needs_turn,
            is_stalled: record.cannot_be_replayed(),
            has_failed,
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
        let content: usize = messages.map(|message| size_of::<Encoded>() + message.0.len()).sum();
        size_of::<Self>() + self.id.len() + content
    }
}

impl Workflows {
    /// The recording of an instance; `None` unless it is open, or a retry would replay it.
    pub(crate) async fn recording(&self, id: &str) -> Result<Option<Recording>, WorkflowError> {
        let snapshot = self.hub().space.snapshot(Level::Linearizable).await?;
        let found = Recording::read(&*snapshot, &Keys::new(&self.hub().engine, id)).await?;
        self.hub()
            .access
            .authorize_for(Action::Get, found.as_ref().map(|(record, _)| record))
            .await?;
        Ok(found.map(|(_, recording)| recording))
    }
}
