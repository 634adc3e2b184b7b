//! The requests and responses about rollouts.

pub use crate::tables::Phase;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A rollout to start.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct NewRollout {
    /// The `--app-version` of the new instances.
    pub version: String,
    /// Rising shares below 100 %, each with its time or `manual`, as in `5%:10m,50%:manual`.
    pub steps: String,
    /// How long the new version has all work before it has won; 10 minutes by default.
    pub bake: Option<String>,
    /// How many outcomes it needs in each step, and of each kind of work before it wins; 200 by default.
    pub outcomes: Option<u32>,
    /// How long its first ready instance is waited for; 10 minutes by default.
    pub ready_within: Option<String>,
    /// An SLO whose page rolls it back.
    pub slo: Option<String>,
}

/// The latest rollout of an app.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct RolloutStatus {
    /// The app; outside the default namespace as `id.namespace`.
    pub app: String,
    /// The new version.
    pub version: String,
    /// How far it has come.
    pub phase: Phase,
    /// The share of the new version.
    pub percent: f64,
    /// The steps.
    pub steps: String,
    /// The number of the current or last step, from 1.
    pub step: u32,
    /// When it was started.
    pub started_at: String,
    /// When the shares last changed.
    pub since: String,
    /// What it waits for.
    pub waits_for: Option<String>,
    /// Why it was rolled back.
    pub cause: Option<String>,
    /// The outcomes since the shares last changed.
    pub outcomes: Vec<VersionOutcomes>,
    /// The versions that get work only while no other is ready.
    pub losers: Vec<String>,
}

/// One kind of work of one side.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct VersionOutcomes {
    /// `new` or `old`.
    pub side: String,
    /// Whether it has a ready instance.
    pub ready: bool,
    /// `calls`, `events`, `saga steps`, `jobs`, `binding events`, `activities`, `workflows` or `actor turns`.
    pub kind: String,
    /// How many there were.
    pub count: u64,
    /// How many of them failed.
    pub failed: u64,
    /// The time within which 99 % ended, rounded up by as much as a fifth.
    pub p99_ms: Option<f64>,
}

/// The latest rollout of each app.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct RolloutList {
    /// By namespace and app.
    pub rollouts: Vec<RolloutStatus>,
}
