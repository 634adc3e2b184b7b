//! The requests and responses of topic administration.

use crate::{GroupStats, TopicStats};
use outrigger_server::http::query::Parameter;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The topics of a broker.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct TopicList {
    /// The topics that the app may subscribe to.
    pub topics: Vec<TopicSummary>,
}

/// A topic in a list.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct TopicSummary {
    /// Its name and numbers.
    #[serde(flatten)]
    pub counts: TopicCounts,
    /// How many consumer groups it has.
    pub groups: usize,
}

/// A topic with its consumer groups.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct TopicDetails {
    /// Its name and numbers.
    #[serde(flatten)]
    pub counts: TopicCounts,
    /// Its groups, with or without consumers.
    pub groups: Vec<ConsumerGroupState>,
}

/// The name and the numbers of a topic.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct TopicCounts {
    /// The topic.
    pub topic: String,
    /// How many of its events are stored.
    pub stored: u64,
    /// How many events were ever published to it.
    pub published: u64,
    /// The number of the earliest stored event, counted from 0.
    pub first_offset: u64,
    /// The largest lag of its groups.
    pub lag: u64,
    /// How many events wait for a retry, in all its groups.
    pub failed: u64,
    /// How many unhandled events it has dropped at its limit, if any.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub dropped: Option<u64>,
}

impl From<&TopicStats> for TopicCounts {
    fn from(TopicStats { topic, published, stored, dropped, groups }: &TopicStats) -> Self {
        Self {
            topic: topic.clone(),
            stored: *stored,
            published: *published,
            first_offset: published.saturating_sub(*stored),
            lag: groups.iter().map(|group| group.lag).max().unwrap_or_default(),
            failed: groups.iter().map(|group| group.failed).sum(),
            dropped: (*dropped > 0).then_some(*dropped),
        }
    }
}

/// The state of a consumer group.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct ConsumerGroupState {
    /// The group.
    pub group: String,
    /// How many events it has not settled.
    pub lag: u64,
    /// How many of them have failed and wait for a retry.
    pub failed: u64,
    /// Whether it is paused.
    pub paused: bool,
    /// How many consumers it has, if this process dispatches it; otherwise 0.
    pub consumers: usize,
    /// How many events are being delivered to them.
    pub in_flight: usize,
}

impl From<GroupStats> for ConsumerGroupState {
    fn from(GroupStats { group, lag, failed, paused, dispatch }: GroupStats) -> Self {
        let consumers = dispatch.consumers;
        let in_flight = dispatch.in_flight;
        Self { group, lag, failed, paused, consumers, in_flight }
    }
}

/// A consumer group and where it resumes, given by one of `place`, `offset`, `time` and `event`.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default, deny_unknown_fields)]
pub struct ReplayBody {
    /// The group.
    pub group: String,
    /// `start` for the earliest stored event, or `end` to skip the backlog.
    pub place: Option<String>,
    /// The number of an event, counted from 0.
    pub offset: Option<u64>,
    /// A time, or how long ago. The group resumes at the first event published since then.
    pub time: Option<String>,
    /// The id of an event.
    pub event: Option<String>,
}

/// Where a consumer group resumes.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct ConsumerGroupPosition {
    /// The group.
    pub group: String,
    /// The number of the first event that it gets.
    pub offset: u64,
    /// How many events are stored from there on.
    pub events: u64,
}

/// A consumer group to pause or resume.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct PauseBody {
    /// The group.
    pub group: String,
}

/// A consumer group that has been paused or resumed.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct ConsumerGroupPause {
    /// The group.
    pub group: String,
    /// Whether it is paused now.
    pub paused: bool,
}

outrigger_server::parameters! {
    /// How a group is deleted.
    DeleteGroupQuery {
        /// With `true`, also if it has redriven events, or the long backlog of a key.
        force: Parameter<bool> = "force",
    }
}
