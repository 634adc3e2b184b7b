//! How the companion's brokers for Azure Service Bus name the properties of a message.

use outrigger_server::names::SCHEMA_VERSION;
use std::collections::BTreeMap;

/// Stands before the name of each property of a received message, but not of a published one.
const RECEIVED: &str = "metadata.";
/// Stands before the names of the runtime's notes in a dead letter and in its redrive.
const NOTE: &str = "dead-letter.";

/// The properties that describe one delivery, or a wait that is over.
const OF_DELIVERY: [&str; 6] = [
    "DeliveryCount",
    "EnqueuedTimeUtc",
    "LockToken",
    "LockedUntilUtc",
    "ScheduledEnqueueTimeUtc",
    "SequenceNumber",
];
const MESSAGE_ID: &str = "MessageId";
/// Takes the place of [`MESSAGE_ID`], since duplicate detection would silently drop a second message with that id.
const ORIGINAL_MESSAGE_ID: &str = "OriginalMessageId";

/// The name of a received property for the runtime. Apps expect the prefix, but the runtime must recognise its own entries.
pub(in crate::pluggable) fn received_name(name: String) -> String {
    match name.strip_prefix(RECEIVED) {
        Some(ours) if ours.starts_with(NOTE) || ours == SCHEMA_VERSION => ours.to_owned(),
        _ => name,
    }
}

/// The session of a received message.
pub(in crate::pluggable) fn session_of(metadata: &BTreeMap<String, String>) -> Option<&str> {
    metadata.get("metadata.SessionId").map(String::as_str)
}

/// The metadata with which to publish a message. A dead letter or a redrive gets back the properties that it was first published with.
pub(in crate::pluggable) fn to_publish(
    metadata: BTreeMap<String, String>,
) -> BTreeMap<String, String> {
    if !metadata.keys().any(|name| name.starts_with(NOTE)) {
        return metadata;
    }

    let mut properties = BTreeMap::new();
    for (name, value) in metadata {
        match name.strip_prefix(RECEIVED) {
            Some(property) if OF_DELIVERY.contains(&property) => {}
            // A message that fails again keeps the first of its ids.
            Some(MESSAGE_ID) => {
                properties.entry(ORIGINAL_MESSAGE_ID.to_owned()).or_insert(value);
            }
            Some(property) => {
                properties.insert(property.to_owned(), value);
            }
            None => {
                properties.insert(name, value);
            }
        }
    }
    properties
}

#[cfg(test)]
mod tests {
    use super::{BTreeMap, received_name, to_publish};
    use outrigger_events::dead_letter::REDRIVE_GROUP;

    fn metadata(entries: &[(&str, &str)]) -> BTreeMap<String, String> {
        entries.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect()
    }

    #[test]
    fn only_the_runtimes_own_metadata_loses_the_prefix() {
        assert_eq!(received_name(format!("metadata.{REDRIVE_GROUP}")), REDRIVE_GROUP);
        assert_eq!(received_name("metadata.MessageId".to_owned()), "metadata.MessageId");
    }

    #[test]
    fn a_redrive_has_the_properties_of_the_publisher_and_a_new_id() {
        let mut received = metadata(&[
            ("metadata.SessionId", "customer-7"),
            ("metadata.region", "eu"),
            ("metadata.MessageId", "first"),
            ("metadata.DeliveryCount", "3"),
        ]);
        assert_eq!(to_publish(received.clone()), received, "an app may publish any names");

        received.extend(metadata(&[(REDRIVE_GROUP, "shop")]));
        let expected = metadata(&[
            ("SessionId", "customer-7"),
            ("region", "eu"),
            ("OriginalMessageId", "first"),
            (REDRIVE_GROUP, "shop"),
        ]);
        assert_eq!(to_publish(received.clone()), expected);

        received.extend(metadata(&[
            ("metadata.MessageId", "second"),
            ("metadata.OriginalMessageId", "first"),
        ]));
        assert_eq!(to_publish(received), expected);
    }
}
