//! The requests and responses of the routes for dead letters.

use super::PublishedMessage;
use crate::DeadLetter;
use outrigger_server::{clock::rfc3339, http::query::Parameter, parameters};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

parameters! {
    /// Which dead letters to return.
    DeadLetterQuery {
        /// The id of one dead letter, which is then returned with its message.
        id: Parameter = "id",
        /// The most dead letters. The default is 100.
        limit: Parameter<usize> = "limit",
        /// Selects dead letters with this text in the event.
        text: Parameter = "text",
        /// Selects dead letters with this text in the first or last reason, or with this cause.
        reason: Parameter = "reason",
        /// Selects the dead letters of this consumer group.
        group: Parameter = "group",
        /// Selects dead letters since this time: a timestamp, or how long ago.
        from: Parameter = "from",
        /// Selects dead letters before this time.
        until: Parameter = "until",
        /// The `next` of the previous page.
        after: Parameter = "after",
    }
}

/// A selection of dead letters, with the options of a redrive.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default, deny_unknown_fields)]
pub struct SelectionBody {
    /// Selects the dead letters with these ids.
    pub ids: Vec<String>,
    /// It must be true if no other field selects.
    pub all: bool,
    /// Selects dead letters with this text in the event.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub text: Option<String>,
    /// Selects dead letters with this text in the first or last reason, or with this cause.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// Selects the dead letters of this consumer group.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub group: Option<String>,
    /// Selects dead letters since this time: a timestamp, or how long ago.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub from: Option<String>,
    /// Selects dead letters before this time.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub until: Option<String>,
    /// The `next` of the previous response.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub after: Option<String>,
    /// The most dead letters.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub limit: Option<usize>,
    /// For a redrive: events per second.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rate: Option<f64>,
    /// For a redrive: the delay before the first delivery.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub delay_in_seconds: Option<f64>,
    /// For a redrive of one dead letter: a payload that replaces the published one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub data: Option<Box<RawValue>>,
}

/// A page of dead letters, or the one that the parameter `id` names.
#[derive(Debug, Serialize, JsonSchema)]
#[serde(untagged)]
pub enum FoundDeadLetters {
    /// The response without an id.
    Page(DeadLetterList),
    /// The response for an id.
    One(Box<DeadLetterDetails>),
}

/// A page of dead letters.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct DeadLetterList {
    /// The dead letters, the oldest first.
    pub dead_letters: Vec<DeadLetterSummary>,
    /// The parameter `after` for the next page; null on the last one.
    pub next: Option<String>,
}

/// A dead letter without its message.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct DeadLetterSummary {
    /// Its id in the dead-letter topic.
    pub id: String,
    /// When it was given up.
    pub time: String,
    /// The topic that it was published to.
    pub topic: String,
    /// The consumer group that gave it up.
    pub group: String,
    /// Its id in the topic that it was published to.
    pub event: String,
    /// Why it was given up, in one word.
    pub cause: String,
    /// How many attempts were made.
    pub attempts: u32,
    /// Why the last attempt failed.
    pub reason: String,
    /// Why the first attempt failed.
    pub first_reason: String,
    /// When the first attempt failed; null unless there was more than one.
    pub first_time: Option<String>,
    /// The size of its message.
    pub bytes: u64,
}

impl From<DeadLetter> for DeadLetterSummary {
    fn from(DeadLetter { id, bytes, notes, .. }: DeadLetter) -> Self {
        Self {
            id,
            time: rfc3339(notes.at),
            topic: notes.topic,
            group: notes.group,
            event: notes.event,
            cause: notes.cause,
            attempts: notes.attempts,
            reason: notes.reason,
            first_reason: notes.first_reason,
            first_time: notes.first_at.map(rfc3339),
            bytes,
        }
    }
}

/// A dead letter with its message.
#[derive(Debug, Serialize, JsonSchema)]
pub struct DeadLetterDetails {
    /// Its origin and cause.
    #[serde(flatten)]
    pub summary: DeadLetterSummary,
    /// What was published.
    #[serde(flatten)]
    pub published: PublishedMessage,
}

/// The result of a redrive.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct RedrivenDeadLetters {
    /// How many dead letters are delivered again.
    pub redriven: usize,
    /// How many stay, because their consumer group no longer exists or was replaced.
    pub without_group: usize,
    /// The field `after` for the next request; null if there are no more.
    pub next: Option<String>,
}

/// The result of discarding dead letters.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct DiscardedDeadLetters {
    /// How many dead letters were deleted.
    pub discarded: usize,
    /// How many stay, because their consumer group no longer exists.
    pub without_group: usize,
    /// The field `after` for the next request; null if there are no more.
    pub next: Option<String>,
}
