//! [`MapChange`]: what an operator can ask of a sharded store.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A change of the map.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(tag = "action", rename_all = "camelCase", deny_unknown_fields)]
#[schemars(rename = "ShardChange")]
pub enum MapChange {
    /// Adds a shard, or gives one another weight.
    Add {
        /// A store of the setting `shards`.
        shard: String,
        /// Up to 1,000; that of the setting by default. With 0 it has only pinned keys.
        weight: Option<u32>,
    },
    /// Moves all keys off a shard, and takes it off the map.
    Remove {
        /// The shard.
        shard: String,
    },
    /// Gives a part of one shard to another, which may be new.
    Split {
        /// The shard that gives.
        from: String,
        /// The shard that takes.
        to: String,
        /// With the strategy `range`, the first shard key that moves. Half moves by default.
        at: Option<String>,
    },
    /// Evens out sizes and load, by the weights.
    Rebalance,
    /// Keeps a shard key, or all with a prefix, on one shard.
    Pin {
        /// A shard key, or a prefix and `*`.
        pattern: String,
        /// The shard, which may be new.
        shard: String,
    },
    /// Removes a pin.
    Unpin {
        /// Its pattern.
        pattern: String,
    },
    /// Uses a shard again that has lost its data or was restored, with the keys that it has now.
    Accept {
        /// The shard.
        shard: String,
    },
}
