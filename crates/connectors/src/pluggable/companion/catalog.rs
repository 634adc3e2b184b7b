//! The component types of the companion, and what the protocol does not tell about them.

use crate::pluggable::CONSUMER_ID;
use outrigger_resources::type_catalog;
use std::collections::BTreeMap;

/// The table from which the program's registry is generated.
const TABLE: &str = include_str!("../../../../../components/catalog.tsv");

/// The brokers in which a topic is one queue, whatever the `consumerID` is.
const QUEUES: [&str; 2] = ["pubsub.azure.servicebus.queues", "pubsub.azure.servicebusqueues"];

/// The types whose broker ends a connection when another one has its `consumerID`.
const MQTT: [&str; 4] = ["pubsub.mqtt3", "pubsub.mqtt", "bindings.mqtt3", "bindings.mqtt"];

/// How the types of Azure Service Bus begin.
const SERVICE_BUS: &str = "pubsub.azure.servicebus";

/// How the types of brokers begin that count deliveries, and have dead-letter queues of their own.
const WITH_DEAD_LETTERS: [&str; 3] = [SERVICE_BUS, "pubsub.aws.snssqs", "pubsub.snssqs"];

/// The settings of state stores that name a server, beside those in the catalogue of types.
const SERVERS: [&str; 4] = ["url", "server", "endpoint", "serviceURL"];

/// The settings of state stores that choose a table, and hold no credentials.
const PLACES: [&str; 11] = [
    "region",
    "accountName",
    "containerName",
    "database",
    "databaseName",
    "schema",
    "schemaName",
    "table",
    "tableName",
    "collection",
    "collectionName",
];

/// Whether the companion of this release has the type, installed or not.
#[must_use]
pub fn has_type(type_name: &str) -> bool {
    names_in(TABLE).any(|known| known.eq_ignore_ascii_case(type_name))
}

/// The types and aliases in the first column of `table`.
pub(super) fn names_in(table: &str) -> impl Iterator<Item = &str> {
    let rows = table.lines().filter(|line| !line.starts_with('#'));
    rows.filter_map(|row| row.split_whitespace().next()).flat_map(|names| names.split(','))
}

/// Whether each `consumerID` of this broker gets all events of a topic.
pub(in crate::pluggable) fn has_consumer_groups(type_name: &str) -> bool {
    !QUEUES.iter().any(|known| known.eq_ignore_ascii_case(type_name))
}

/// Whether the broker has its own rules for an event that keeps failing.
pub(in crate::pluggable) fn has_dead_letters(type_name: &str) -> bool {
    let type_name = type_name.to_ascii_lowercase();
    WITH_DEAD_LETTERS.iter().any(|start| type_name.starts_with(start))
}

/// Whether subscribers are known to get the metadata with which an event was published.
pub(in crate::pluggable) fn carries_metadata(type_name: &str) -> bool {
    type_name.to_ascii_lowercase().starts_with(SERVICE_BUS)
}

/// The server and the client id of a session that admits one connection at a time, if the type has such sessions.
pub(in crate::pluggable) fn exclusive_session<'a>(
    type_name: &str,
    settings: &'a BTreeMap<String, String>,
) -> Option<(&'a str, &'a str)> {
    if !MQTT.iter().any(|known| known.eq_ignore_ascii_case(type_name)) {
        return None;
    }
    let (_, url) = settings.iter().find(|(name, _)| name.eq_ignore_ascii_case("url"))?;
    let server = url.split_once("://")?.1.rsplit('@').next()?;
    Some((server, settings.get(CONSUMER_ID)?.as_str()))
}

/// Where a state store with these settings has its keys. It stays the same when a password changes.
pub(in crate::pluggable) fn location(
    type_name: &str,
    settings: &BTreeMap<String, String>,
) -> String {
    let setting = |name: &str| {
        let found = settings.iter().find(|(known, _)| known.eq_ignore_ascii_case(name));
        found.map(|(_, value)| value.clone())
    };
    let mut parts = vec![type_name.to_ascii_lowercase()];
    parts.extend(type_catalog::addresses_in(type_name, &setting).iter().map(ToString::to_string));
    for url in SERVERS.into_iter().filter_map(setting) {
        // Credentials may stand before the host, or in the query.
        let after_login = url.rsplit('@').next().unwrap_or_default();
        parts.extend(after_login.split('?').next().map(str::to_owned));
    }
    parts.extend(PLACES.iter().filter_map(|name| Some(format!("{name}={}", setting(name)?))));
    parts.join(" ")
}

#[cfg(test)]
mod tests {
    use super::{QUEUES, TABLE, has_type, location, names_in};
    use outrigger_resources::type_catalog::Block;

    #[test]
    fn each_type_has_a_block_and_no_connector() {
        for name in names_in(TABLE) {
            assert!(Block::of(name).is_some() && !crate::has_connector(name), "{name}");
        }
        assert!(QUEUES.into_iter().all(has_type));
    }

    #[test]
    fn a_location_has_no_password() {
        let settings = [("connectionString", "shop:secret@tcp(db:3307)/"), ("TableName", "carts")];
        let settings = settings.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
        assert_eq!(location("state.mysql", &settings), "state.mysql db:3307 tableName=carts");
        let settings =
            [("url".to_owned(), "https://shop:secret@one.example/?sig=secret".to_owned())].into();
        assert_eq!(
            location("state.azure.cosmosdb", &settings),
            "state.azure.cosmosdb one.example/"
        );
    }
}
