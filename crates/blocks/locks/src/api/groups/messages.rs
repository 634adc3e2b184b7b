//! The requests and responses of groups over HTTP.

use outrigger_server::{http::query::Parameter, parameters};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A request for a group. Each route reads only its own fields.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct GroupBody {
    /// The name of the worker, which no other worker has.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub member: Option<String>,
    /// The session from the last response.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub session: Option<String>,
    /// How many slots the group has.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub slots: Option<u32>,
    /// The worker's weight, by which the slots are shared.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub capacity: Option<u32>,
    /// How long the membership lasts unless it is renewed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lifetime_in_seconds: Option<f64>,
    /// How long the worker may take to give up a slot.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub drain_in_seconds: Option<f64>,
    /// How long to wait for a change; by default a third of the lifetime.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub wait_in_seconds: Option<f64>,
    /// The slots that the worker runs.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub running: Vec<HeldSlot>,
    /// The slot to release.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub slot: Option<u32>,
}

/// A slot as a worker sends it back.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct HeldSlot {
    /// Its number.
    pub slot: u32,
    /// The epoch in which it was assigned.
    pub epoch: u64,
    /// Whether the worker has been told to give it up.
    #[serde(default)]
    pub draining: bool,
}

parameters! {
    /// What to return of a group, and when.
    GroupQuery {
        /// Only the slot that this key belongs to is listed.
        key: Parameter = "key",
        /// The `revision` of an earlier response. The request waits until an owner changes.
        after: Parameter<u64> = "after",
        /// How long it waits at most.
        wait: Parameter<f64> = "waitInSeconds",
    }
}

/// A slot of a group.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct GroupSlot {
    /// Its number.
    pub slot: u32,
    /// It grows with every new owner.
    pub epoch: u64,
    /// The value of the fence header that makes a state write conditional on this slot.
    pub fence: String,
    /// The lowest hash of its keys.
    pub first_hash: u32,
    /// The highest hash of its keys.
    pub last_hash: u32,
    /// Whether its owner has to give it up.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub draining: bool,
    /// By when its owner has to give it up.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub drains_until: Option<String>,
    /// Its owner; only in the status of a group.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub member: Option<String>,
}

/// What a worker has to change.
#[derive(Debug, Serialize, JsonSchema)]
pub struct GroupAssignment {
    /// The session, to be sent with the next request.
    pub session: String,
    /// How many slots the group has.
    pub slots: u32,
    /// The slots to start working on.
    pub start: Vec<GroupSlot>,
    /// The slots to finish and release.
    pub drain: Vec<GroupSlot>,
    /// The slots to stop at once.
    pub stop: Vec<LostSlot>,
}

/// A slot that a worker no longer owns.
#[derive(Debug, Serialize, JsonSchema)]
pub struct LostSlot {
    /// Its number.
    pub slot: u32,
    /// The epoch in which the worker owned it.
    pub epoch: u64,
}

/// The result of giving up a slot.
#[derive(Debug, Serialize, JsonSchema)]
pub struct SlotReleased {
    /// Whether the worker owned it.
    pub released: bool,
}

/// The result of leaving a group.
#[derive(Debug, Serialize, JsonSchema)]
pub struct GroupLeft {
    /// Whether the worker was a member.
    pub left: bool,
}

/// The size of a group.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct GroupSize {
    /// How many slots it has.
    pub slots: u32,
}

/// The members and slots of a group.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct GroupStatus {
    /// Its name.
    pub group: String,
    /// It grows with every change of an owner.
    pub revision: u64,
    /// The members, by name.
    pub members: Vec<GroupMember>,
    /// The slots, by their hashes.
    pub slots: Vec<GroupSlot>,
}

/// The groups of an app.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct GroupList {
    /// The first 100 names.
    pub groups: Vec<String>,
    /// Whether there may be more.
    pub more: bool,
}

/// A member of a group.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct GroupMember {
    /// Its name.
    pub member: String,
    /// Its weight.
    pub capacity: u32,
    /// How many slots it owns.
    pub slots: usize,
    /// When it joined.
    pub since: String,
    /// When its membership expires unless it is renewed.
    pub expires_at: String,
}
