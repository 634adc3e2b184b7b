//! Configuration API over HTTP and gRPC: apps read, update and subscribe to keys.

mod callback;
mod feeds;
mod follower;
mod grpc;
mod http;
mod operation;

pub(crate) use feeds::Feeds;
pub(crate) use grpc::RPCS;
pub(crate) use http::{ROUTES, version_json};
pub use operation::{CAPABILITIES as CONFIGURATION_CAPABILITIES, ConfigurationComponent};
pub(crate) use operation::{apply_fault, get_fault};

use outrigger_configuration::Version;
use serde::Serialize;
use std::collections::BTreeMap;

/// A configuration item on the wire: in responses and in callbacks.
#[derive(Debug, Serialize)]
struct Item {
    value: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    version: String,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    metadata: BTreeMap<String, String>,
}

impl From<Version> for Item {
    fn from(version: Version) -> Self {
        let mut metadata = version.metadata;
        if version.value.is_none() {
            // The wire messages have no field for a deletion, and an empty value may have been set on purpose.
            metadata.insert("deleted".to_owned(), "true".to_owned());
        }
        let value = version.value.unwrap_or_default();
        let label = version.label.unwrap_or_else(|| version.number.to_string());
        Self { value, version: label, metadata }
    }
}

#[cfg(test)]
#[test]
fn an_item_without_a_version_has_no_such_field() {
    let item = Item { value: "1".to_owned(), version: String::new(), metadata: BTreeMap::new() };
    assert_eq!(serde_json::to_string(&item).unwrap(), r#"{"value":"1"}"#);
}
