//! The requests and responses with which feature flags are managed.
//!
//! A document in a response is a JSON tree, so that a command keeps the fields of a runtime that is newer than itself.

use crate::flags::{Document, rollout::Tally};
use outrigger_resources::json::Json;
use outrigger_server::{http::query::Parameter, parameters};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

parameters! {
    /// The condition and the signature of a change.
    FlagChangeQuery {
        /// Who makes the change; kept in the history.
        author: Parameter = "author",
        /// The reason; kept in the history.
        note: Parameter = "note",
        /// Nothing is changed unless the flag has this version; 0 for a new one.
        if_version: Parameter<u64> = "ifVersion",
    }
}

/// A flag in a list.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct ListedFlag {
    /// Its name.
    pub name: String,
    /// Its version.
    #[serde(default)]
    pub version: String,
    /// Its document.
    #[schemars(with = "Document")]
    pub flag: Json,
}

/// A flag with its last change.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct StoredFlag {
    /// Its version.
    #[serde(default)]
    pub version: String,
    /// When it was changed.
    #[serde(default)]
    pub at: String,
    /// Who changed it.
    #[serde(default)]
    pub author: String,
    /// The reason for the change.
    #[serde(default)]
    pub note: String,
    /// Its document.
    #[schemars(with = "Document")]
    pub flag: Json,
    /// The state of its roll-out; only when the flag is read.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rollout: Option<RolloutProgress>,
}

/// The state of a roll-out in its current step.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct RolloutProgress {
    /// The percentage of keys that get the variant.
    pub percent: f64,
    /// The outcomes with the variant.
    pub treated: Tally,
    /// The outcomes with all other variants.
    pub others: Tally,
}

/// The outcomes of a roll-out in its current step.
#[derive(Debug, Serialize, JsonSchema)]
pub struct RolloutOutcomes {
    /// Those with the variant.
    pub treated: Tally,
    /// Those with all other variants.
    pub others: Tally,
    /// Whether the roll-out is stopped.
    pub stopped: bool,
}
