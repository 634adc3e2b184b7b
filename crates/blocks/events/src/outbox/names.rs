//! The names under which the messages of an outbox are stored.

use outrigger_server::storage_name;

/// How the name of a broker begins that holds an outbox. No component has a colon in its name.
pub(crate) const OUTBOX: &str = "outbox:";
/// The group that reads the topic of a relay.
pub(super) const GROUP: &str = "relay";

/// See [`crate::Relay::broker_name`].
pub(super) fn broker_name(namespace: &str, store: &str) -> String {
    format!("{OUTBOX}{}", storage_name(namespace, store))
}
