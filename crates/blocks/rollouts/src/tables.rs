//! The key space tables of this crate. It owns the table numbers `0x1100` to `0x11ff`.
//!
//! | number | key | value |
//! |---|---|---|
//! | `0x1100` | namespace, app id | [`Rollout`]: the app's latest |
//! | `0x1101` | the same, an instance | [`Report`]; deleted when its round ends |

use outrigger_keyspace::Table;
use outrigger_workflow::check::Suspect;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The namespace and the id of an app.
pub(crate) type App = (String, String);

pub(crate) const ROLLOUTS: Table<App, Rollout> = Table::new(0x1100);
pub(crate) const REPORTS: Table<(String, String, u64), Report> = Table::new(0x1101);

/// How far a rollout has come.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, prost::Enumeration, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "camelCase")]
#[schemars(rename = "RolloutPhase")]
#[repr(i32)]
pub enum Phase {
    /// No instance of the new version is ready yet.
    Waiting = 0,
    /// It has the share of a step.
    Stepping = 1,
    /// It has all work, and the old version is still there.
    Baking = 2,
    /// It has done worse while baking, and the old version has half of the work again, to be compared with it.
    Checking = 3,
    /// It has won.
    Done = 4,
    /// It has lost.
    RolledBack = 5,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct Rollout {
    #[prost(string, tag = "1")]
    pub(crate) version: String,
    #[prost(message, repeated, tag = "2")]
    pub(crate) steps: Vec<Step>,
    #[prost(uint64, tag = "3")]
    pub(crate) bake_ms: u64,
    /// The outcomes that the new version needs in each step.
    #[prost(uint64, tag = "4")]
    pub(crate) outcomes_min: u64,
    #[prost(uint64, tag = "5")]
    pub(crate) ready_within_ms: u64,
    #[prost(string, optional, tag = "6")]
    pub(crate) slo: Option<String>,
    #[prost(uint64, tag = "7")]
    pub(crate) started_ms: u64,
    #[prost(enumeration = "Phase", tag = "8")]
    pub(crate) phase: i32,
    #[prost(uint32, tag = "9")]
    pub(crate) step: u32,
    /// Grows with each change of the shares, also from one rollout to the next. Outcomes are compared within one round.
    #[prost(uint64, tag = "10")]
    pub(crate) round: u64,
    /// When the round began.
    #[prost(uint64, tag = "11")]
    pub(crate) since_ms: u64,
    /// When baking began.
    #[prost(uint64, tag = "12")]
    pub(crate) baking_since_ms: u64,
    /// The outcomes of the old version in earlier rounds. Field 14 is retired.
    #[prost(message, required, tag = "13")]
    pub(crate) baseline: Counts,
    /// The versions that it replaces.
    #[prost(string, repeated, tag = "15")]
    pub(crate) old: Vec<String>,
    /// The versions that have lost this or an earlier rollout, or have appeared during one.
    #[prost(string, repeated, tag = "16")]
    pub(crate) losers: Vec<String>,
    /// Why it was rolled back.
    #[prost(string, optional, tag = "17")]
    pub(crate) cause: Option<String>,
    /// How often all instances of the new version have been unavailable while the old one was ready, and whether they are now.
    #[prost(uint32, tag = "18")]
    pub(crate) absences: u32,
    #[prost(bool, tag = "19")]
    pub(crate) is_absent: bool,
    /// The outcomes of the new version in earlier rounds.
    #[prost(message, required, tag = "20")]
    pub(crate) earlier: Counts,
    /// The numbers of the kinds of work that are being checked.
    #[prost(uint32, repeated, tag = "21")]
    pub(crate) suspected: Vec<u32>,
    /// Those that have passed a check.
    #[prost(uint32, repeated, tag = "22")]
    pub(crate) checked: Vec<u32>,
    /// The last round in which the new version has replayed the open workflows; 0 if none. If 0.4 drops it, they are replayed again.
    #[prost(uint64, tag = "23")]
    pub(crate) workflows_checked_round: u64,
    #[prost(bool, tag = "24")]
    pub(crate) skips_workflow_check: bool,
    /// The instances that the new version cannot replay, until the old version has tried them.
    #[prost(message, repeated, tag = "25")]
    pub(crate) suspects: Vec<Suspect>,
    /// The hashes of the instances that the old version cannot replay either.
    #[prost(fixed64, repeated, tag = "26")]
    pub(crate) excused: Vec<u64>,
}

#[derive(Clone, Copy, PartialEq, prost::Message)]
pub(crate) struct Step {
    #[prost(double, tag = "1")]
    pub(crate) percent: f64,
    /// None if an operator ends it.
    #[prost(uint64, optional, tag = "2")]
    pub(crate) duration_ms: Option<u64>,
}

/// What one instance has seen in one round.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct Report {
    #[prost(uint64, tag = "1")]
    pub(crate) round: u64,
    #[prost(string, tag = "2")]
    pub(crate) version: String,
    /// When it was last ready.
    #[prost(uint64, tag = "3")]
    pub(crate) ready_ms: u64,
    #[prost(message, required, tag = "4")]
    pub(crate) counts: Counts,
    /// When its runtime first reported.
    #[prost(uint64, tag = "5")]
    pub(crate) started_ms: u64,
    /// Whether a worker of workflows is connected. 0.3 does not say.
    #[prost(bool, optional, tag = "6")]
    pub(crate) has_worker: Option<bool>,
    /// Whether it has a worker, and would replay the open workflows on that. 0.4 does not.
    #[prost(bool, tag = "7")]
    pub(crate) checks_workflows: bool,
}

#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct Counts {
    #[prost(message, required, tag = "1")]
    pub(crate) calls: Outcomes,
    #[prost(message, required, tag = "2")]
    pub(crate) events: Outcomes,
    /// Those events again, by a hash of their topic.
    #[prost(btree_map = "uint32, message", tag = "3")]
    pub(crate) topics: BTreeMap<u32, Outcomes>,
    /// The other kinds of work, by their numbers.
    #[prost(btree_map = "uint32, message", tag = "4")]
    pub(crate) others: BTreeMap<u32, Outcomes>,
}

#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct Outcomes {
    #[prost(uint64, tag = "1")]
    pub(crate) count: u64,
    #[prost(uint64, tag = "2")]
    pub(crate) failed: u64,
    /// At index N, how many took up to 2^(N/4) milliseconds, and longer than those before.
    #[prost(uint64, repeated, tag = "3")]
    pub(crate) times: Vec<u64>,
    /// The same for those that have not ended yet, by their age. They are not in `count`.
    #[prost(uint64, repeated, tag = "4")]
    pub(crate) open: Vec<u64>,
    /// When the first and the last of them ended; 0 if that is not known.
    #[prost(uint64, tag = "5")]
    pub(crate) first_ms: u64,
    #[prost(uint64, tag = "6")]
    pub(crate) last_ms: u64,
}

impl Rollout {
    pub(crate) fn is_running(&self) -> bool {
        !matches!(self.phase(), Phase::Done | Phase::RolledBack)
    }
}
