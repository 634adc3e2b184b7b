//! The key space tables and records of this crate. It owns the table numbers `0x0600` to `0x06ff`; a number is never
//! reused.
//!
//! | number | key | value |
//! |---|---|---|
//! | `0x0600` | app, instance | [`Instance`]: the state that a turn is computed from |
//! | `0x0601` | app, instance | [`Batch`]: the events that a run begins with, until its first turn |
//! | `0x0602` | app, instance, number of the first event | [`Batch`]: the events of one turn |
//! | `0x0603` | app, instance, stamp | [`Message`]: an event that no turn has processed yet |
//! | `0x0604` | app, slot, instance | [`Mark`]: the instance needs an owner |
//! | `0x0605` | app, slot, stamp | [`Notice`]: asks the owner of the slot to wake an instance |
//! | `0x0606` | app, slot, time, instance, number | [`Timer`]: a timer that is due at that time |
//! | `0x0607` | app, status, instance | [`Mark`]: the status index; completed instances are left out |
//! | `0x0608` | app | [`Mark`]: the status index of the app is complete |
//!
//! Records are protocol-buffer fields, so that later releases can add some; the number of a removed field is never used again.

use bytes::Bytes;
use outrigger_keyspace::{KeyRange, Record, Stamp, Table, Write};
use outrigger_proto::workflows::{
    ChildWorkflowInstanceFailedEvent, OrchestrationStatus, ParentInstanceInfo, PropagatedHistory,
    TaskFailureDetails, TraceContext,
};
use std::collections::BTreeMap;
use xxhash_rust::xxh3::xxh3_64;

pub(crate) const INSTANCES: Table<(String, String), Instance> = Table::new(0x0600);
pub(crate) const STARTS: Table<(String, String), Batch> = Table::new(0x0601);
pub(crate) const HISTORY: Table<(String, String, u32), Batch> = Table::new(0x0602);
pub(crate) const INBOX: Table<(String, String, Stamp), Message> = Table::new(0x0603);
pub(crate) const MARKS: Table<(String, u32, String), Mark> = Table::new(0x0604);
pub(crate) const NOTICES: Table<(String, u32, Stamp), Notice> = Table::new(0x0605);
pub(crate) const TIMERS: Table<(String, u32, u64, String, u32), Timer> = Table::new(0x0606);

pub(crate) const BY_STATUS: Table<(String, u32, String), Mark> = Table::new(0x0607);
pub(crate) const ALL_BY_STATUS: Table<(String,), Mark> = Table::new(0x0608);

/// The number of slots over which an app's instances are spread. It is part of keys, so it must never change.
pub(crate) const SLOTS: u32 = 16;

/// The slot of an instance.
pub(crate) fn slot_of(instance: &str) -> u32 {
    (xxh3_64(instance.as_bytes()) % u64::from(SLOTS)) as u32
}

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
    /// The tags from the start request.
    #[prost(btree_map = "string, string", tag = "11")]
    pub tags: BTreeMap<String, String>,
    /// The custom status that the workflow's code has set.
    #[prost(string, optional, tag = "12")]
    pub custom_status: Option<String>,
    /// The workflow's output.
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

impl Instance {
    /// The status that clients see: the lifecycle state, or stalled or suspended while that is running.
    #[must_use]
    pub fn status(&self) -> OrchestrationStatus {
        match self.state() {
            OrchestrationStatus::Running if self.is_stalled => OrchestrationStatus::Stalled,
            OrchestrationStatus::Running if self.is_suspended => OrchestrationStatus::Suspended,
            state => state,
        }
    }

    /// The instance's status in the status index. `None` for completed instances, which are the majority and are not
    /// indexed.
    pub(crate) fn indexed_status(&self) -> Option<u32> {
        listed(self.status())
    }

    /// Whether the instance has reached a final status.
    #[must_use]
    pub fn has_ended(&self) -> bool {
        self.ended_us > 0
    }
}

/// See [`Instance::indexed_status`].
pub(crate) fn listed(status: OrchestrationStatus) -> Option<u32> {
    let is_listed = status != OrchestrationStatus::Completed;
    is_listed.then_some(i32::from(status).cast_unsigned())
}

/// Encoded events, in their order.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct Batch {
    #[prost(bytes = "bytes", repeated, tag = "1")]
    pub(crate) events: Vec<Bytes>,
}

/// An event in an instance's inbox.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct Message {
    /// The encoded `HistoryEvent`.
    #[prost(bytes = "bytes", tag = "1")]
    pub(crate) event: Bytes,
    /// The id of the target run; empty for any run.
    #[prost(string, tag = "2")]
    pub(crate) run: String,
    /// For an activity that another app requests: the calling instance.
    #[prost(message, optional, tag = "3")]
    pub(crate) requested_by: Option<Caller>,
    /// For the start of a child workflow: the encoded history that its ancestors propagate.
    #[prost(bytes = "bytes", tag = "4")]
    pub(crate) ancestry: Bytes,
}

/// A run of an instance of another app.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct Caller {
    #[prost(string, tag = "1")]
    pub(crate) app: String,
    #[prost(string, tag = "2")]
    pub(crate) instance: String,
    #[prost(string, tag = "3")]
    pub(crate) run: String,
}

#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub(crate) struct Mark {}

#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct Notice {
    #[prost(string, tag = "1")]
    pub(crate) instance: String,
}

/// A row of the timer table. Field 2 is retired: it held the run id, which is in the instance's record.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub(crate) struct Timer {
    #[prost(enumeration = "Due", tag = "1")]
    pub(crate) kind: i32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, prost::Enumeration)]
#[repr(i32)]
pub(crate) enum Due {
    /// A timer of the workflow's code.
    Timer = 0,
    /// The scheduled start of the instance.
    Start = 1,
    /// The end of the instance's retention.
    Purge = 2,
}

/// Timer numbers that are reserved for the runtime's own timers.
pub(crate) const START_TIMER: u32 = u32::MAX;
pub(crate) const PURGE_TIMER: u32 = u32::MAX - 1;

/// The keys of one instance.
#[derive(Clone, Debug)]
pub(crate) struct Keys {
    pub(crate) app: String,
    pub(crate) instance: String,
    pub(crate) slot: u32,
    /// The key of the instance's record.
    pub(crate) record: Bytes,
}

impl Keys {
    pub(crate) fn new(app: &str, instance: &str) -> Self {
        let (app, instance) = (app.to_owned(), instance.to_owned());
        let record = INSTANCES.key(&(app.clone(), instance.clone()));
        Self { slot: slot_of(&instance), record, app, instance }
    }

    pub(crate) fn pair(&self) -> (String, String) {
        (self.app.clone(), self.instance.clone())
    }

    pub(crate) fn start(&self) -> Bytes {
        STARTS.key(&self.pair())
    }

    pub(crate) fn history(&self) -> KeyRange {
        HISTORY.range(&self.pair())
    }

    pub(crate) fn batch(&self, first: u32) -> Bytes {
        HISTORY.key(&(self.app.clone(), self.instance.clone(), first))
    }

    pub(crate) fn inbox(&self) -> KeyRange {
        INBOX.range(&self.pair())
    }

    pub(crate) fn mark(&self) -> Bytes {
        MARKS.key(&(self.app.clone(), self.slot, self.instance.clone()))
    }

    pub(crate) fn timer(&self, timer: PendingTimer) -> Bytes {
        let instance = self.instance.clone();
        TIMERS.key(&(self.app.clone(), self.slot, timer.due_us, instance, timer.number))
    }

    /// The instance's key in the status index for this status.
    pub(crate) fn index_key(&self, status: u32) -> Bytes {
        BY_STATUS.key(&(self.app.clone(), status, self.instance.clone()))
    }

    /// The writes that move the instance to another status in the status index.
    pub(crate) fn index_writes(&self, before: Option<u32>, now: Option<u32>) -> Vec<Write> {
        if before == now {
            return Vec::new();
        }
        let removed = before.map(|status| Write::Delete { key: self.index_key(status) });
        let added = now.map(|status| put(self.index_key(status), &Mark {}));
        removed.into_iter().chain(added).collect()
    }

    /// The write that marks the instance as needing an owner.
    pub(crate) fn mark_write(&self) -> Write {
        put(self.mark(), &Mark {})
    }

    /// The writes that append a message to the inbox and mark the instance.
    pub(crate) fn enqueue_writes(&self, message: &Message) -> [Write; 2] {
        let value = message.encode_record();
        let prefix = INBOX.start_with(&self.pair());
        let sent = Write::PutStamped { prefix, suffix: Bytes::new(), value, expires_at: None };
        [sent, self.mark_write()]
    }

    /// The write that tells the slot's owner to wake the instance.
    pub(crate) fn notice_write(&self) -> Write {
        let value = Notice { instance: self.instance.clone() }.encode_record();
        let prefix = NOTICES.start_with(&(self.app.clone(), self.slot));
        Write::PutStamped { prefix, suffix: Bytes::new(), value, expires_at: None }
    }
}

pub(crate) fn put<R: Record>(key: Bytes, record: &R) -> Write {
    Write::Put { key, value: record.encode_record(), expires_at: None }
}

/// The default failure event for a child workflow that ended without a result or failure details.
pub(crate) fn ended_early(id: i32, instance: &str) -> ChildWorkflowInstanceFailedEvent {
    ChildWorkflowInstanceFailedEvent {
        task_scheduled_id: id,
        failure_details: Some(TaskFailureDetails {
            error_type: "WorkflowTerminated".to_owned(),
            error_message: format!("the workflow {instance:?} was terminated"),
            ..TaskFailureDetails::default()
        }),
    }
}
