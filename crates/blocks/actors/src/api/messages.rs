//! The requests and responses of the actors API over HTTP.

use outrigger_jobs::api::messages::PolicyBody;
use outrigger_server::{
    any_case,
    http::{json::Metadata, query::Parameter},
    parameters,
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

any_case! {
    /// A reminder or a timer.
    ActorSchedule<'a> {
        /// The first call: a time, or how long it is until then. By default it is now.
        due: String = "dueTime" | "due_time",
        /// The interval, such as `30s`, or `R5/PT30S` for five calls. Without it there is one call.
        period: String = "period",
        /// When it ends: a time, or a duration from its first call.
        ends: String = "ttl",
        /// What the actor is given.
        content: &'a RawValue = "data",
        /// For a timer: the method that the SDK runs.
        callback: String = "callback",
        /// For a reminder: whether it replaces one of the same name, as it does by default.
        overwrite: bool = "overwrite",
        /// For a reminder: what happens when a call fails.
        failure_policy: PolicyBody<'a> = "failurePolicy" | "failure_policy",
    }
}

any_case! {
    /// An operation of a transaction on an actor's state.
    ActorOperation<'a> {
        /// `upsert` or `delete`.
        operation: String = "operation",
        /// What it changes.
        request: ActorChange<'a> = "request",
    }
}

any_case! {
    /// A change of one key of an actor.
    ActorChange<'a> {
        /// The key.
        key: String = "key",
        /// The new value.
        value: &'a RawValue = "value",
        /// The etag that the key must have.
        etag: String = "etag",
        /// `ttlInSeconds` sets a lifetime.
        metadata: Metadata = "metadata",
    }
}

parameters! {
    /// Which reminders to list.
    ReminderSelection {
        /// Only those of the actor with this id.
        id: Parameter = "id",
        /// The `next` of the previous page.
        after: Parameter = "after",
    }
}

parameters! {
    /// Which keys of an actor to list.
    StateSelection {
        /// The `next` of the previous page.
        after: Parameter = "after",
    }
}

/// A reminder.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct ActorReminder {
    /// The id of its actor.
    #[serde(rename = "actorID")]
    pub id: String,
    /// The type of its actor.
    pub actor_type: String,
    /// What the actor is given.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub data: Option<Box<RawValue>>,
    /// Its first call, as that was written.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub due_time: Option<String>,
    /// Its interval, such as `@every 30s`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub period: Option<String>,
    /// When it ends.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ttl: Option<String>,
    /// In a list: its name.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// In a list: when it is due next.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub next_time: Option<String>,
    /// In a list: the most calls.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub repeats: Option<u32>,
    /// In a list: why its last call has failed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last_failure: Option<String>,
}

/// A page of reminders.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct ActorReminderPage {
    /// The reminders, by id and name.
    pub reminders: Vec<ActorReminder>,
    /// The parameter `after` for the next page; null on the last one.
    pub next: Option<String>,
}

/// The types of a namespace.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct ActorHosts {
    /// An entry for each type and host, and one for each type that has no host.
    pub hosts: Vec<ActorHost>,
}

/// A host of a type.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct ActorHost {
    /// The type.
    #[serde(rename = "type")]
    pub actor_type: String,
    /// The id of the app.
    pub app: String,
    /// The id of its runtime in the registry; null if the type has no host.
    pub host: Option<String>,
    /// How many of the type's 64 slots it owns.
    pub slots: usize,
    /// How many actors are active there; null if it has not answered.
    pub active: Option<u32>,
}

/// The active actors of a type.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct ActiveActors {
    /// How many there are.
    pub active: usize,
    /// Up to 1,000 of each host; first those with a turn.
    pub actors: Vec<ActiveActor>,
    /// The hosts that have not answered.
    pub unanswered: Vec<String>,
}

/// An active actor.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct ActiveActor {
    /// Its id.
    pub id: String,
    /// The id of its runtime in the registry.
    pub host: String,
    /// What its turn runs; null while it is idle.
    pub turn: Option<String>,
    /// For how long it has had that turn, or been idle.
    pub seconds: u64,
    /// How many calls wait for it.
    pub waiting: u32,
    /// How many timers it has.
    pub timers: u32,
}

/// A page of an actor's state.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct ActorStatePage {
    /// Its entries.
    pub entries: Vec<ActorEntry>,
    /// The parameter `after` for the next page; null on the last one.
    pub next: Option<String>,
}

/// An entry of an actor's state.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct ActorEntry {
    /// Its key.
    pub key: String,
    /// Its value; a string if that is not JSON.
    pub value: Box<RawValue>,
}
