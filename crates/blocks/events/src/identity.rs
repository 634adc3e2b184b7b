//! What identifies an event: whoever asks whether two deliveries are of the same event compares an [`EventIdentity`].
//!
//! Two other ids exist, and neither is an identity. [`Delivery::id`](crate::Delivery::id) names one stored copy, and changes when an
//! event is published again. [`Once`](crate::Once) is a publisher's key for one publish.

/// The attribute that only the events of streams have.
const STREAM_VERSION: &str = "streamversion";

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
    pub fn of(event: &outrigger_resources::json::Json) -> Self {
        let text = |name: &str| event[name].clone().into_text();
        let stream = (!event[STREAM_VERSION].is_null()).then(|| text("subject"));
        Self { topic: text("topic"), source: text("source"), stream, id: text("id") }
    }
}
