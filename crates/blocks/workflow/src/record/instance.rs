//! The stored record of an instance, and its parts.

use super::{
    at_rest::{Archived, Sealed},
    repair::Repair,
    standing::Standing,
    summary::Summary,
};
use outrigger_proto::workflows::{
    ExecutionStalledEvent, OrchestrationStatus, ParentInstanceInfo, PropagatedHistory,
    TaskFailureDetails, TraceContext,
};
use std::collections::BTreeMap;

/// Timer numbers that are reserved for the runtime's own timers.
pub(crate) const START_TIMER: u32 = u32::MAX;
pub(crate) const PURGE_TIMER: u32 = u32::MAX - 1;
/// The number under which the next turn is offered. Activities have their event numbers.
pub(crate) const TURN: i32 = -1;

/// The stored record of an instance. Times are microseconds since 1970; 0 means not set.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Instance {
    /// The workflow name.
    #[prost(string, tag = "1")]
    pub name: String,
    /// The workflow version that the start requested.
    #[prost(string, tag = "2")]
    pub version: String,
    /// The lifecycle state; see [`Instance::status`].
    #[prost(enumeration = "OrchestrationStatus", tag = "3")]
    pub state: i32,
    /// When it was created.
    #[prost(uint64, tag = "4")]
    pub created_us: u64,
    /// When it changed last.
    #[prost(uint64, tag = "5")]
    pub updated_us: u64,
    /// When its first turn began.
    #[prost(uint64, tag = "6")]
    pub started_us: u64,
    /// When it ended.
    #[prost(uint64, tag = "7")]
    pub ended_us: u64,
    /// The earliest start time.
    #[prost(uint64, tag = "8")]
    pub scheduled_us: u64,
    /// The id of the current run. Continue-as-new generates a new one.
    #[prost(string, tag = "9")]
    pub run: String,
    /// The parent workflow.
    #[prost(message, optional, tag = "10")]
    pub parent: Option<ParentInstanceInfo>,
    /// The tags from the start request, and those derived from the input.
    #[prost(btree_map = "string, string", tag = "11")]
    pub tags: BTreeMap<String, String>,
    /// The custom status that the workflow's code has set.
    #[prost(string, optional, tag = "12")]
    pub custom_status: Option<String>,
    /// The workflow's output, unless it is encrypted or in the archive. Read it with [`Instance::whole_output`].
    #[prost(string, optional, tag = "13")]
    pub output: Option<String>,
    /// Why it failed.
    #[prost(message, optional, tag = "14")]
    pub failure: Option<TaskFailureDetails>,
    /// The number of events in the history.
    #[prost(uint32, tag = "15")]
    pub events: u32,
    /// The event numbers of the activities that have no result yet.
    #[prost(int32, repeated, tag = "16")]
    pub activities: Vec<i32>,
    /// The event numbers of the child workflows that have not ended.
    #[prost(int32, repeated, tag = "17")]
    pub children: Vec<i32>,
    /// The timers that have not fired yet.
    #[prost(message, repeated, tag = "18")]
    pub timers: Vec<PendingTimer>,
    /// Whether the instance is suspended.
    #[prost(bool, tag = "19")]
    pub is_suspended: bool,
    /// The version of the workflow's code that the instance runs on.
    #[prost(string, optional, tag = "20")]
    pub code_version: Option<String>,
    /// The patches of the workflow's code that the instance has applied.
    #[prost(string, repeated, tag = "21")]
    pub patches: Vec<String>,
    /// Whether no connected worker could run the instance.
    #[prost(bool, tag = "22")]
    pub is_stalled: bool,
    /// Whether the first turn of the run is still to come.
    #[prost(bool, tag = "23")]
    pub is_new: bool,
    /// Whether the instance has ever started a child workflow.
    #[prost(bool, tag = "24")]
    pub has_children: bool,
    /// The trace context of the start request.
    #[prost(message, optional, tag = "25")]
    pub trace: Option<TraceContext>,
    /// The history that the instance's ancestors have propagated to it.
    #[prost(message, optional, tag = "26")]
    pub ancestry: Option<PropagatedHistory>,
    /// The activities that have been handed to a worker. The others without a result are queued.
    #[prost(message, repeated, tag = "27")]
    pub claims: Vec<Claim>,
    /// The id of the first run, which tells this instance from others that have had its id. Empty in records of 0.2.
    #[prost(string, tag = "28")]
    pub first_run: String,
    /// Whether a worker must see the history again, although no new event may arrive.
    #[prost(bool, tag = "29")]
    pub needs_turn: bool,
    /// Why the instance is stalled.
    #[prost(string, tag = "30")]
    pub stall_reason: String,
    /// Its key and priority, and whether it waits for a limit on its key.
    #[prost(message, optional, boxed, tag = "50")]
    pub flow: Option<Box<Standing>>,
    /// The work that any process may do.
    #[prost(message, repeated, tag = "31")]
    pub offers: Vec<Offer>,
    /// By event number, how often an activity without a result has lost its worker or its process.
    #[prost(btree_map = "int32, uint32", tag = "32")]
    pub interruptions: BTreeMap<i32, u32>,
    /// After a rerun or a retry: the task execution ids of activities, by the ids under which the SDK retries them.
    #[prost(btree_map = "string, string", tag = "33")]
    pub execution_ids: BTreeMap<String, String>,
    /// For a rerun: the step whose input was replaced.
    #[prost(message, optional, tag = "34")]
    pub replacement: Option<Replacement>,
    /// Those of `activities` that other apps run. Old records and reruns may lack some.
    #[prost(int32, repeated, tag = "35")]
    pub remote_activities: Vec<i32>,
    /// The activity that has failed, and never succeeded, in the last runs before this one.
    #[prost(message, optional, boxed, tag = "36")]
    pub failing: Option<Box<FailingActivity>>,
    /// Where its start and its end are announced.
    #[prost(message, optional, boxed, tag = "37")]
    pub destination: Option<Box<Destination>>,
    /// The keys that are deleted when it ends; see [`Workflows::hold`](crate::Workflows::hold).
    #[prost(bytes = "bytes", repeated, tag = "38")]
    pub held: Vec<bytes::Bytes>,
    /// The random number of the worker's connection that took the last turn; 0 if unknown. Any other may have other code.
    #[prost(fixed64, tag = "39")]
    pub worker: u64,
    /// What a search needs to know of its history. Releases before 0.5 drop it.
    #[prost(message, optional, boxed, tag = "40")]
    pub summary: Option<Box<Summary>>,
    /// The names of those `tags` that were derived from the input.
    #[prost(string, repeated, tag = "41")]
    pub derived_tags: Vec<String>,
    /// Whether it is a durable function, or has got an event by signal-with-start. Then it ends only after its code has been given all its events.
    #[prost(bool, tag = "60")]
    pub takes_signals: bool,
    /// Whether its workflow had `reuseIds: false` at its first or its last turn. It is for the processes of other apps.
    #[prost(bool, tag = "61")]
    pub keeps_id: bool,
    /// Whether its last turn was run as a [durable function](crate::functions).
    #[prost(bool, tag = "62")]
    pub is_function: bool,
    /// Those of `activities` that such a function no longer waits for.
    #[prost(int32, repeated, tag = "63")]
    pub withdrawn: Vec<i32>,
    /// Its retries, and what is kept for the next one.
    #[prost(message, optional, boxed, tag = "45")]
    pub repair: Option<Box<Repair>>,
    /// Its output, custom status and error messages, if this process cannot decrypt them. Those fields are empty then.
    #[prost(message, optional, boxed, tag = "55")]
    pub sealed: Option<Box<Sealed>>,
    /// Set once its history has moved to the archive.
    #[prost(message, optional, boxed, tag = "56")]
    pub archived: Option<Box<Archived>>,
    /// Whether its app was encrypted when it asked for its first child, so that each child is also remembered outside its history.
    #[prost(bool, tag = "57")]
    pub lists_children: bool,
}

/// An activity whose failures are no longer in the history, since the workflow has continued as new.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct FailingActivity {
    /// The activity name.
    #[prost(string, tag = "1")]
    pub name: String,
    /// How often it has failed.
    #[prost(uint32, tag = "2")]
    pub times: u32,
    /// The start of the last error message.
    #[prost(string, tag = "3")]
    pub error: String,
    /// When it failed first.
    #[prost(uint64, tag = "4")]
    pub since_us: u64,
}

/// A step that a rerun has given another input. Its retries get that input too, although the SDK asks for the old one.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct Replacement {
    /// A hash of the step's name and input as the SDK asks for it.
    #[prost(uint64, tag = "1")]
    pub asked: u64,
    /// The same with the new input.
    #[prost(uint64, tag = "2")]
    pub given: u64,
    /// The index of the step's event in the history.
    #[prost(uint32, tag = "3")]
    pub position: u32,
    /// The event number of the attempt in progress, or of the one that has succeeded. `None` after a failure.
    #[prost(int32, optional, tag = "4")]
    pub attempt: Option<i32>,
}

/// A turn or an activity that any process may run, not only the owner of its instance.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Offer {
    /// The event number of the activity; -1 for the next turn.
    #[prost(int32, tag = "1")]
    pub number: i32,
    /// The processes whose workers lack the code for it.
    #[prost(string, repeated, tag = "2")]
    pub declined_by: Vec<String>,
    /// Why the instance stalls if all decline its turn. Without this, it fails then.
    #[prost(message, optional, tag = "3")]
    pub stall: Option<ExecutionStalledEvent>,
}

/// Activities that one process has handed to its workers. No other process starts them while its session is alive.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Claim {
    /// The session of the process.
    #[prost(string, tag = "1")]
    pub session: String,
    /// When the activities were handed over, in microseconds since 1970.
    #[prost(uint64, tag = "2")]
    pub since_us: u64,
    /// The event numbers of the activities.
    #[prost(int32, repeated, tag = "3")]
    pub activities: Vec<i32>,
}

/// A timer of an instance that has not fired yet.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct PendingTimer {
    /// The event number of the timer.
    #[prost(uint32, tag = "1")]
    pub number: u32,
    /// When the timer is due, in microseconds since 1970.
    #[prost(uint64, tag = "2")]
    pub due_us: u64,
}

impl Offer {
    /// Whether it was made only for lack of room. Such an offer ends when its activity is claimed.
    pub(crate) fn is_overflow(&self) -> bool {
        self.declined_by.is_empty()
    }
}

/// Where the instances of a workflow announce their start and their end.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Destination {
    /// The name of the broker.
    #[prost(string, tag = "1")]
    pub pubsub: String,
    /// The topic.
    #[prost(string, tag = "2")]
    pub topic: String,
}

impl PendingTimer {
    /// Whether this is a timer of the workflow's code that is due at `now_us`.
    pub(crate) fn fires_by(&self, now_us: u64) -> bool {
        self.due_us <= now_us && self.number < PURGE_TIMER
    }
}
