//! What identifies an event: whoever asks whether two deliveries are of the same event compares an [`EventIdentity`].
//!
//! Two other ids exist, and neither is an identity. [`Delivery::id`](crate::Delivery::id) names one stored copy, and changes when an
//! event is published again. [`Once`](crate::Once) is a publisher's key for one publish.

use crate::envelope::Envelope;
use bytes::Bytes;
use outrigger_resources::json::Json;
use xxhash_rust::xxh3::xxh3_64;

/// The attribute that only the events of streams have.
const STREAM_VERSION: &str = "streamversion";
/// The attribute that tells the rebuilds of a projection apart.
const REBUILD: &str = "projectionrebuild";

/// The identity of an event. Its `id` alone is not enough: that is unique only for one source, and within one stream.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct EventIdentity {
    /// The topic to which it was published.
    pub topic: String,
    /// Its publisher.
    pub source: String,
    /// The stream to which it was appended, if it was.
    pub stream: Option<String>,
    /// Its attribute `id`.
    pub id: String,
}

impl EventIdentity {
    /// The identity of a CloudEvent.
    #[must_use]
    pub fn of(event: &Json) -> Self {
        let text = |name: &str| event[name].clone().into_text();
        let stream = (!event[STREAM_VERSION].is_null()).then(|| text("subject"));
        Self { topic: text("topic"), source: text("source"), stream, id: text("id") }
    }
}

/// The stream of an event that was appended to one.
pub(crate) fn stream_of(event: &Envelope) -> Option<String> {
    event.raw(STREAM_VERSION).and_then(|_| event.text("subject"))
}

/// Marks an event of a stream as delivered by the rebuild `number`. A projection that deduplicates by an inbox would otherwise
/// skip what it has handled before the rebuild.
pub(crate) fn of_rebuild(message: Bytes, number: u64) -> Bytes {
    match Envelope::parse(&message) {
        Ok(mut event) if event.has(STREAM_VERSION) => {
            event.set_text(REBUILD, &number.to_string());
            event.to_json()
        }
        _ => message,
    }
}

/// A hash of the identity of `message`, for use in memory. A message without an `id` has only its bytes to go by.
pub(crate) fn fingerprint(message: &[u8]) -> u64 {
    let identity = EventIdentity::of(&Json::or_text(message));
    let has_id = Envelope::parse(message).is_ok_and(|event| event.has("id"));
    if has_id { xxh3_64(format!("{identity:?}").as_bytes()) } else { xxh3_64(message) }
}

#[cfg(test)]
#[test]
fn an_event_is_the_same_in_a_new_envelope_but_not_in_another_stream() {
    let event = |stream, time| {
        fingerprint(
            format!(r#"{{"id":"1","streamversion":1,"subject":"{stream}","time":{time}}}"#)
                .as_bytes(),
        )
    };
    assert_eq!(event("a", 1), event("a", 2));
    assert_ne!(event("a", 1), event("b", 1));
    assert_ne!(fingerprint(b"raw"), fingerprint(b"other"));
}
