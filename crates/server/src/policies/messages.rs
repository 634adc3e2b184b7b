//! The state of a policy, as the API shows it.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The state of the policy of one target.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct PolicyStatus {
    /// The app, endpoint or component.
    pub target: String,
    /// Null without a circuit breaker.
    pub breakers: Option<BreakersStatus>,
    /// Null without fault injection.
    pub faults: Option<FaultsStatus>,
    /// Null without a cache.
    pub cache: Option<CacheStatus>,
}

/// The circuit breakers of a target.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct BreakersStatus {
    /// What an operator has set: `auto`, `open`, `closed` or `disabled`.
    pub forced: String,
    /// The breaker of the whole target, then those of its operations; at most 100.
    pub operations: Vec<BreakerStatus>,
}

/// One circuit breaker.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct BreakerStatus {
    /// Its operation; `*` for all.
    pub operation: String,
    /// Whether it is closed, open or half open.
    pub phase: String,
    /// How often it has opened.
    pub opened: u64,
    /// The milliseconds until it lets a call through again.
    pub wait_ms: u64,
}

/// The injection of faults.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct FaultsStatus {
    /// How long it goes on.
    pub seconds_left: u64,
    /// Whether it goes on.
    pub active: bool,
    /// The number of calls that were delayed.
    pub delayed: u64,
    /// The number of calls that were aborted.
    pub aborted: u64,
    /// The number of calls that were dropped.
    pub dropped: u64,
    /// The number of calls that were corrupted.
    pub corrupted: u64,
    /// The number of calls that were slowed.
    pub slowed: u64,
}

/// A cache of responses.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct CacheStatus {
    /// The number of addresses that it has responses for.
    pub addresses: usize,
}
