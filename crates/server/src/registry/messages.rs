//! The registry, as the API shows it.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The instances of apps.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct RegistryListing {
    /// The value of `after` with which to wait for a change.
    pub revision: u64,
    /// The instances that share the store.
    pub instances: Vec<AppInstance>,
    /// The other hosts whose apps are called; only when no app is named.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub hosts: Option<Vec<OtherHost>>,
}

/// One instance of an app.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct AppInstance {
    /// The app's id.
    pub app_id: String,
    /// Its namespace.
    pub namespace: String,
    /// `ready`, `partly-ready`, `unready`, `not-callable` or `silent`.
    pub health: String,
    /// Its weight in the balancing of calls.
    pub weight: u32,
    /// The attributes that the app has set.
    pub metadata: BTreeMap<String, String>,
    /// The id of its runtime's process in the registry.
    pub process: String,
    /// That process's id on its machine.
    pub pid: u32,
    /// The number of that process among all starts.
    pub incarnation: u64,
    /// When that process started.
    pub since: String,
    /// The version of its runtime.
    pub runtime_version: String,
    /// Whether that is the process that answers.
    pub own: bool,
    /// The app's protocol, if it can be called.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub protocol: Option<String>,
    /// The operations for which it is not ready.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub unready: Vec<String>,
    /// Its zone.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub zone: Option<String>,
    /// The app's version.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub version: Option<String>,
    /// What heartbeats tell of another process.
    #[serde(flatten)]
    pub heartbeats: Option<Heartbeats>,
}

/// What the heartbeats of a process tell.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Heartbeats {
    /// The milliseconds since the last one.
    pub silent_ms: u64,
    /// How often it has fallen silent.
    pub suspicions: u64,
    /// How far its clock is ahead, if known.
    pub clock_skew_ms: Option<i64>,
}

/// A host with a store of its own.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct OtherHost {
    /// Its address.
    pub host: String,
    /// The milliseconds since it last answered.
    pub silent_ms: u64,
    /// How far its clock is ahead, if known.
    pub clock_skew_ms: Option<i64>,
    /// The uncertainty of that.
    pub clock_skew_within_ms: Option<u64>,
}
