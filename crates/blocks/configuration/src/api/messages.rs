//! The requests and responses of the configuration API over HTTP.

use crate::Version;
use outrigger_resources::json::Json;
use outrigger_server::{clock, http::query::Parameter, parameters};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

parameters! {
    /// Which keys are meant.
    KeysQuery {
        /// A key. It may be repeated; without it all keys are meant.
        keys: Vec<String> = "key",
    }
}

parameters! {
    /// How much of a history to return.
    HistoryQuery {
        /// The most versions.
        limit: Parameter<usize> = "limit",
    }
}

/// Changes that are made in one commit.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct UpdateBody {
    /// The changes, each of another key.
    pub changes: Vec<ChangeBody>,
    /// Who makes them; kept in the history.
    #[serde(default)]
    pub author: String,
    /// The reason; kept in the history.
    #[serde(default)]
    pub note: String,
}

/// The change of a key. It has exactly one of `value`, `restore`, `delete` and `forget`.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct ChangeBody {
    /// The key.
    pub key: String,
    /// The new value. A string is stored as it is, any other JSON value as its text.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub value: Option<Json>,
    /// The metadata of the new value.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub metadata: BTreeMap<String, String>,
    /// Nothing is changed unless the key has this version; 0 for no value.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub if_version: Option<Number>,
    /// The version whose value the key gets again.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub restore: Option<Number>,
    /// Deletes the key. Its history stays.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub delete: bool,
    /// Deletes the key and its history.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub forget: bool,
}

/// A version number, as a string (the form of responses) or as a JSON number.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(untagged)]
pub enum Number {
    /// As a number.
    Number(u64),
    /// As a string.
    Text(String),
}

/// Items by their keys.
pub type Items = BTreeMap<String, Item>;

/// The value of a key.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
#[schemars(rename = "ConfigurationItem")]
pub struct Item {
    /// The value.
    pub value: String,
    /// Its version, if the store has versions.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub version: String,
    /// Its metadata. A key that was deleted has `deleted` here.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub metadata: BTreeMap<String, String>,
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

/// A version in the history of a key or a flag.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct ConfigurationVersion {
    /// Its number.
    pub version: String,
    /// When it was written.
    pub at: String,
    /// The value, unless this version is a deletion.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub value: Option<String>,
    /// Whether it is a deletion.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub deleted: bool,
    /// Who wrote it.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub author: String,
    /// The reason for the change.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub note: String,
    /// The metadata of the value.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub metadata: BTreeMap<String, String>,
}

impl From<Version> for ConfigurationVersion {
    fn from(version: Version) -> Self {
        Self {
            version: version.number.to_string(),
            at: clock::rfc3339(version.at),
            deleted: version.value.is_none(),
            value: version.value,
            author: version.author,
            note: version.note,
            metadata: version.metadata,
        }
    }
}

/// A subscription to keys.
#[derive(Debug, Serialize, JsonSchema)]
pub struct ConfigurationSubscription {
    /// The id with which it is ended.
    pub id: String,
}

/// The result of ending a subscription.
#[derive(Debug, Serialize, JsonSchema)]
pub struct ConfigurationUnsubscribed {
    /// It is always true.
    pub ok: bool,
}

#[cfg(test)]
#[test]
fn an_item_without_a_version_has_no_such_field() {
    let item = Item { value: "1".to_owned(), version: String::new(), metadata: BTreeMap::new() };
    assert_eq!(serde_json::to_string(&item).unwrap(), r#"{"value":"1"}"#);
}
