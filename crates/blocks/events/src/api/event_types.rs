//! [`EventTypes`]: the types by which published and delivered events are counted. An event without a type of its own has the
//! empty one.

use crate::{NewMessage, envelope};
use outrigger_server::names;
use serde::Deserialize;
use std::collections::BTreeMap;

/// The number of events of each type in a request.
#[derive(Debug, Default)]
pub struct EventTypes {
    untyped: u32,
    typed: BTreeMap<String, u32>,
}

impl EventTypes {
    /// Counts events that are not in their envelopes yet.
    #[must_use]
    pub fn of(events: &[NewMessage]) -> Self {
        let mut types = Self::default();
        for event in events {
            match declared(event) {
                Some(name) if name != names::EVENT_TYPE => {
                    *types.typed.entry(name).or_default() += 1
                }
                _ => types.untyped += 1,
            }
        }
        types
    }

    pub(super) fn total(&self) -> usize {
        self.counts().map(|(_, count)| count as usize).sum()
    }

    pub(super) fn counts(&self) -> impl Iterator<Item = (&str, u32)> {
        let typed = self.typed.iter().map(|(name, count)| (&**name, *count));
        typed.chain(Some(("", self.untyped)).filter(|(_, count)| *count > 0))
    }
}

/// The type that the publisher has given.
fn declared(event: &NewMessage) -> Option<String> {
    #[derive(Deserialize)]
    struct EventType {
        r#type: String,
    }
    if envelope::is_content_type(&event.content_type, envelope::CONTENT_TYPE) {
        return serde_json::from_slice(&event.data).ok().map(|typed: EventType| typed.r#type);
    }
    let mut entries = event.metadata.iter();
    entries
        .find(|(name, _)| name.eq_ignore_ascii_case("cloudevent.type"))
        .map(|(_, value)| value.clone())
}

/// The type of a delivered event.
pub(super) fn of_envelope(envelope: &envelope::Envelope) -> String {
    let is_own = |json: &&str| {
        json.strip_prefix('"').and_then(|rest| rest.strip_suffix('"')) != Some(names::EVENT_TYPE)
    };
    envelope.raw("type").filter(is_own).map_or_else(String::new, |_| envelope.event_type())
}
