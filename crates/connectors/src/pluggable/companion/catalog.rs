//! The component types of the companion, and what the protocol does not tell about them.

use crate::pluggable::CONSUMER_ID;
use aws_lc_rs::digest::{SHA256, digest};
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

const EVENT_HUBS: &str = "pubsub.azure.eventhubs";
const SNS_SQS: [&str; 2] = ["pubsub.aws.snssqs", "pubsub.snssqs"];

/// The longest name of a subscription of Service Bus, and of a consumer group of Event Hubs.
const AZURE_GROUP_BYTES_MAX: usize = 50;

const HANDLERS: &str = "maxConcurrentHandlers";

/// How the types of brokers begin that count deliveries, and have dead-letter queues of their own.
const WITH_DEAD_LETTERS: [&str; 3] = [SERVICE_BUS, SNS_SQS[0], SNS_SQS[1]];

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
    names_in(TABLE).any(|listed| listed.eq_ignore_ascii_case(type_name))
}

/// The types and aliases in the first column of `table`.
pub(super) fn names_in(table: &str) -> impl Iterator<Item = &str> {
    let rows = table.lines().filter(|line| !line.starts_with('#'));
    rows.filter_map(|row| row.split_whitespace().next()).flat_map(|names| names.split(','))
}

/// Whether each `consumerID` of this broker gets all events of a topic.
pub(in crate::pluggable) fn has_consumer_groups(type_name: &str) -> bool {
    !QUEUES.iter().any(|queue_type| queue_type.eq_ignore_ascii_case(type_name))
}

/// Whether the broker has its own rules for an event that keeps failing.
pub(in crate::pluggable) fn has_dead_letters(type_name: &str) -> bool {
    let type_name = type_name.to_ascii_lowercase();
    WITH_DEAD_LETTERS.iter().any(|start| type_name.starts_with(start))
}

/// Whether subscribers are known to get the metadata with which an event was published.
pub(in crate::pluggable) fn carries_metadata(type_name: &str) -> bool {
    is_service_bus(type_name)
}

pub(in crate::pluggable) fn is_service_bus(type_name: &str) -> bool {
    type_name.to_ascii_lowercase().starts_with(SERVICE_BUS)
}

pub(in crate::pluggable) fn is_mqtt(type_name: &str) -> bool {
    MQTT.iter().any(|mqtt_type| mqtt_type.eq_ignore_ascii_case(type_name))
}

/// Whether a subscription with this `metadata` reads the sessions of Service Bus, each in its order.
pub(in crate::pluggable) fn reads_sessions(
    type_name: &str,
    metadata: &BTreeMap<String, String>,
) -> bool {
    is_service_bus(type_name)
        && has_consumer_groups(type_name)
        && metadata.get("requireSessions").is_some_and(|value| is_true(value))
}

/// The `consumerID` for a group that the runtime has named. A name that is too long for the broker ends with a hash of the whole.
///
/// The broker keeps the group's events under this name, so it must never change.
pub(in crate::pluggable) fn consumer_id(type_name: &str, group: &str) -> String {
    let is_azure = is_service_bus(type_name) || type_name.eq_ignore_ascii_case(EVENT_HUBS);
    if !is_azure || group.len() <= AZURE_GROUP_BYTES_MAX {
        return group.to_owned();
    }
    let hash = digest(&SHA256, group.as_bytes());
    let start_of_hash = hash.as_ref().first_chunk().copied().unwrap_or_default();
    let suffix = format!("-{:016x}", u64::from_be_bytes(start_of_hash));
    let kept = group.floor_char_boundary(AZURE_GROUP_BYTES_MAX - suffix.len());
    format!("{}{suffix}", &group[..kept])
}

/// The in-flight limit that the runtime applies in place of the component. The component would count each event of a bulk as
/// a handler, and also each that waits for a retry.
pub(in crate::pluggable) fn handlers_max(
    type_name: &str,
    settings: &BTreeMap<String, String>,
) -> Option<u32> {
    if is_service_bus(type_name) { positive(settings, HANDLERS) } else { None }
}

/// Removes the setting of [`handlers_max`].
pub(in crate::pluggable) fn remove_handlers_max(
    type_name: &str,
    settings: &mut BTreeMap<String, String>,
) {
    if handlers_max(type_name, settings).is_some() {
        settings.retain(|name, _| !name.eq_ignore_ascii_case(HANDLERS));
    }
}

/// How many unsettled events can stop a subscription with this `metadata` from getting more.
pub(in crate::pluggable) fn unsettled_max(
    type_name: &str,
    settings: &BTreeMap<String, String>,
    metadata: &BTreeMap<String, String>,
) -> u32 {
    /// The default of `maxActiveMessages`.
    const OF_SERVICE_BUS: u32 = 1_000;
    /// The default of `maxConcurrentHandlers`, which counts for each partition.
    const OF_EVENT_HUBS: u32 = 100;
    /// The default of `concurrencyLimit`, as in `components/repair`.
    const OF_SQS: u32 = 100;
    /// A low limit among brokers. MQTT 3 does not tell a client the real one.
    const OF_MQTT: u32 = 10;

    let limit = |name| positive(settings, name);
    let is_one_of =
        |types: &[&str]| types.iter().any(|candidate| candidate.eq_ignore_ascii_case(type_name));
    if reads_sessions(type_name, metadata) {
        1
    } else if is_service_bus(type_name) {
        limit("maxActiveMessages").unwrap_or(OF_SERVICE_BUS)
    } else if is_one_of(&[EVENT_HUBS]) {
        let is_ordered = setting(settings, "enableInOrderMessageDelivery").is_some_and(is_true);
        if is_ordered { 1 } else { limit(HANDLERS).unwrap_or(OF_EVENT_HUBS) }
    } else if is_one_of(&SNS_SQS) {
        let is_single = setting(settings, "concurrencyMode") == Some("single");
        if is_single { 1 } else { limit("concurrencyLimit").unwrap_or(OF_SQS) }
    } else if is_mqtt(type_name) {
        OF_MQTT
    } else {
        u32::MAX
    }
}

fn setting<'a>(settings: &'a BTreeMap<String, String>, name: &str) -> Option<&'a str> {
    let (_, value) = settings.iter().find(|(key, _)| key.eq_ignore_ascii_case(name))?;
    Some(value)
}

fn positive(settings: &BTreeMap<String, String>, name: &str) -> Option<u32> {
    setting(settings, name)?.trim().parse().ok().filter(|number| *number > 0)
}

/// Whether the components read `value` as true.
fn is_true(value: &str) -> bool {
    ["true", "t", "yes", "y", "on", "1"].iter().any(|word| word.eq_ignore_ascii_case(value.trim()))
}

/// The server and the client id of a session that admits one connection at a time, if the type has such sessions.
pub(in crate::pluggable) fn exclusive_session<'a>(
    type_name: &str,
    settings: &'a BTreeMap<String, String>,
) -> Option<(&'a str, &'a str)> {
    if !is_mqtt(type_name) {
        return None;
    }
    let server = setting(settings, "url")?.split_once("://")?.1.rsplit('@').next()?;
    Some((server, settings.get(CONSUMER_ID)?.as_str()))
}

/// Where a state store with these settings has its keys. It stays the same when a password changes.
pub(in crate::pluggable) fn location(
    type_name: &str,
    settings: &BTreeMap<String, String>,
) -> String {
    let setting = |name: &str| setting(settings, name).map(str::to_owned);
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
    use super::{
        BTreeMap, EVENT_HUBS, QUEUES, SERVICE_BUS, TABLE, consumer_id, has_type, location,
        names_in, unsettled_max,
    };
    use outrigger_resources::type_catalog::Block;

    #[test]
    fn each_type_has_a_block_and_no_connector() {
        for name in names_in(TABLE) {
            assert!(Block::of(name).is_some() && !crate::has_connector(name), "{name}");
        }
        assert!(QUEUES.into_iter().all(has_type));
    }

    #[test]
    fn a_group_that_is_too_long_for_azure_gets_a_fixed_name_of_its_own() {
        let longest = "g".repeat(50);
        assert_eq!(consumer_id(SERVICE_BUS, &longest), longest);
        let group = "order-processing-service--shop-production--saga-replies";
        for type_name in [SERVICE_BUS, EVENT_HUBS] {
            assert_eq!(
                consumer_id(type_name, group),
                "order-processing-service--shop-pr-48903af8a8eb1ab8"
            );
        }
        assert_ne!(consumer_id(SERVICE_BUS, &format!("{group}2")), consumer_id(SERVICE_BUS, group));
        assert_eq!(consumer_id("pubsub.mqtt3", group), group);
    }

    #[test]
    fn settings_limit_the_unsettled_events() {
        for (type_name, name, value, expected) in [
            (EVENT_HUBS, "maxConcurrentHandlers", "0", 100),
            (EVENT_HUBS, "maxconcurrenthandlers", "5", 5),
            (SERVICE_BUS, "maxActiveMessages", "7", 7),
            (EVENT_HUBS, "enableInOrderMessageDelivery", "True", 1),
            (EVENT_HUBS, "enableInOrderMessageDelivery", "false", 100),
            ("pubsub.aws.snssqs", "concurrencyMode", "single", 1),
            ("pubsub.mqtt3", "qos", "1", 10),
        ] {
            let settings = [(name.to_owned(), value.to_owned())].into();
            assert_eq!(unsettled_max(type_name, &settings, &BTreeMap::new()), expected, "{name}");
        }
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
