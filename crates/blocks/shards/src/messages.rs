//! The requests and responses about shards.

use crate::Strategy;
use outrigger_server::{http::query::Parameter, parameters};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

parameters! {
    /// What else is asked about the shards.
    ShardQuery {
        /// A key whose shard is wanted.
        key: Parameter = "key",
    }
}

parameters! {
    /// How a change is made.
    ChangeQuery {
        /// With `true` it is only planned.
        dry_run: Parameter<bool> = "dryRun",
    }
}

/// The map of a sharded store.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ShardStatus {
    /// How keys are placed.
    pub strategy: Strategy,
    /// It grows with each step of a change.
    pub epoch: u64,
    /// The shards.
    pub shards: Vec<ShardInfo>,
    /// The pins.
    pub pins: Vec<ShardPlace>,
    /// With the strategy `range`, the first shard key of each range.
    pub ranges: Vec<ShardPlace>,
    /// The change that is under way.
    pub moving: Option<ShardMove>,
    /// The shard key and the shard of the `key` that was asked for.
    pub place: Option<ShardPlace>,
}

/// One shard.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ShardInfo {
    /// Its name.
    pub shard: String,
    /// Its weight.
    pub weight: u32,
    /// With the strategy `hash`, its share of the slots.
    pub percent: Option<f64>,
    /// `ready`, `leaving`, `not added`, or why it cannot be used.
    pub state: String,
    /// Why it may lose keys, if it evicts them.
    pub warning: Option<String>,
}

/// Shard keys, and their shard.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct ShardPlace {
    /// A shard key, or the pattern of a pin.
    pub keys: String,
    /// The shard.
    pub shard: String,
}

/// How far a change has come.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct ShardMove {
    /// `copying` keys to their new shards, or `deleting` them from the old ones.
    pub step: String,
    /// The shard whose keys are being examined.
    pub shard: String,
    /// How many keys this step has examined. It goes over each shard twice.
    pub examined: u64,
    /// How many it has copied, or deleted.
    pub handled: u64,
    /// Why it does not get on. It is tried again every second.
    pub failure: Option<String>,
}

/// What a change does.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct ShardPlan {
    /// Whether it changes anything.
    pub changes: bool,
    /// The shards.
    pub shards: Vec<PlannedShard>,
    /// What moves, besides the keys of a pin.
    pub moves: Vec<PlannedMove>,
}

/// A shard before and after a change. Shares are of sizes and load if the keys were counted, and else of the slots.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct PlannedShard {
    /// Its name.
    pub shard: String,
    /// Its keys, if they were counted.
    pub keys: Option<u64>,
    /// Their size.
    pub bytes: Option<u64>,
    /// Its share now.
    pub percent_before: Option<f64>,
    /// Its share then.
    pub percent_after: Option<f64>,
}

/// What moves between two shards.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct PlannedMove {
    /// The shard that gives.
    pub from: String,
    /// The shard that takes.
    pub to: String,
    /// The share of the whole store.
    pub percent: Option<f64>,
}
