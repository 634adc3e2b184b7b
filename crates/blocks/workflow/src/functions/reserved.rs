//! Updates, their replies and cancellations, which a history has as events with reserved names. All of this is stored.

use super::messages::CodeError;
use outrigger_proto::workflows::{self as pb, HistoryEvent, history_event::EventType};
use serde::{Deserialize, Serialize};

/// The name of the event that asks an instance to stop.
pub(crate) const CANCEL: &str = "outrigger.cancel";
const UPDATE: &str = "outrigger.update";
/// The name of a sent event that goes to no instance.
pub(crate) const REPLY: &str = "outrigger.reply";

/// The output of an instance that has ended after a cancellation. Its status is terminated, which all SDKs know.
pub(crate) const CANCELLED: &str = "\"cancelled\"";

/// The type of an error with which the app refuses work for a business reason.
pub(crate) const REJECTED: &str = "Rejected";
/// The type of the error for an update or a query that no handler has seen: there is none, or its input does not fit.
pub(crate) const UNHANDLED: &str = "Unhandled";

/// A request to change an instance, which its code answers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Update {
    pub(crate) id: String,
    pub(crate) name: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) input: Option<String>,
}

/// The answer to an update or a query.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Reply {
    pub(crate) id: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) value: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) error: Option<CodeError>,
}

pub(crate) fn cancellation() -> pb::EventRaisedEvent {
    pb::EventRaisedEvent { name: CANCEL.to_owned(), input: None }
}

pub(crate) fn is_cancellation(event: &HistoryEvent) -> bool {
    matches!(&event.event_type, Some(EventType::EventRaised(raised)) if raised.name == CANCEL)
}

impl Update {
    pub(crate) fn of(raised: &pb::EventRaisedEvent) -> Option<Self> {
        if raised.name != UPDATE {
            return None;
        }
        serde_json::from_str(raised.input.as_ref()?).ok()
    }

    pub(crate) fn event(&self) -> pb::EventRaisedEvent {
        pb::EventRaisedEvent { name: UPDATE.to_owned(), input: serde_json::to_string(self).ok() }
    }
}

impl Reply {
    pub(crate) fn of(event: &HistoryEvent) -> Option<Self> {
        match &event.event_type {
            Some(EventType::EventSent(sent)) if sent.name == REPLY => {
                Self::parse(sent.input.as_ref()?)
            }
            _ => None,
        }
    }

    pub(crate) fn parse(json: &str) -> Option<Self> {
        serde_json::from_str(json).ok()
    }

    pub(crate) fn json(&self) -> String {
        serde_json::to_string(self).unwrap_or_default()
    }

    pub(crate) fn is_unhandled(&self) -> bool {
        self.error.as_ref().is_some_and(|error| error.kind == UNHANDLED)
    }
}
