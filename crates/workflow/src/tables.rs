//! The key space tables and records of this crate. It owns the table numbers `0x0600` to `0x06ff`; a number is never
//! reused.
//!
//! | number | key | value |
//! |---|---|---|
//! | `0x0600` | app, instance | [`Instance`]: all that a turn is decided on |
//! | `0x0601` | app, instance | [`Batch`]: the events that a run begins with, until its first turn |
//! | `0x0602` | app, instance, number of the first event | [`Batch`]: the events of one turn |
//! | `0x0603` | app, instance, stamp | [`Message`]: an event that no turn has had yet |
//! | `0x0604` | app, slot, instance | [`Mark`]: the instance needs an owner |
//! | `0x0605` | app, slot, stamp | [`Notice`]: the owner of the slot is to look at an instance |
//! | `0x0606` | app, slot, time, instance, number | [`Timer`]: something that is due then |
//! | `0x0607` | app, status, instance | [`Mark`]: the instance has that status; those that are completed are not here |
//! | `0x0608` | app | [`Mark`]: all instances of the app that have to be in `0x0607` are |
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

/// Over how many slots the instances of an app are spread. Never changes: it is part of keys.
pub(crate) const SLOTS: u32 = 16;

/// The slot of an instance.
pub(crate) fn slot_of(instance: &str) -> u32 {
    (xxh3_64(instance.as_bytes()) % u64::from(SLOTS)) as u32
}

/// An instance as it stands. Times are microseconds since 1970; 0 for never.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Instance {
    /// Which workflow it runs.
    #[prost(string, tag = "1")]
    pub name: String,
    /// The version that its start asked for.
    #[prost(string, tag = "2")]
    pub version: String,
    /// Where it is in its life; see [`Instance::status`].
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
    /// Before when it does not begin.
    #[prost(uint64, tag = "8")]
    pub scheduled_us: u64,
    /// The id of the present run: another one after each new beginning.
    #[prost(string, tag = "9")]
    pub run: String,
    /// The workflow that waits for it.
    #[prost(message, optional, tag = "10")]
    pub parent: Option<ParentInstanceInfo>,
    /// What its start said of it.
    #[prost(btree_map = "string, string", tag = "11")]
    pub tags: BTreeMap<String, String>,
    /// What its code says of it.
    #[prost(string, optional, tag = "12")]
    pub custom_status: Option<String>,
    /// Its result.
    #[prost(string, optional, tag = "13")]
    pub output: Option<String>,
    /// Why it failed.
    #[prost(message, optional, tag = "14")]
    pub failure: Option<TaskFailureDetails>,
    /// How many events its history has.
    #[prost(uint32, tag = "15")]
    pub events: u32,
    /// Activities without a result.
    #[prost(int32, repeated, tag = "16")]
    pub activities: Vec<i32>,
    /// Workflows that it started and that have not ended.
    #[prost(int32, repeated, tag = "17")]
    pub children: Vec<i32>,
    /// Timers that are still to come.
    #[prost(message, repeated, tag = "18")]
    pub timers: Vec<Pending>,
    /// Whether it was told to pause.
    #[prost(bool, tag = "19")]
    pub is_suspended: bool,
    /// The version of the code that it runs on.
    #[prost(string, optional, tag = "20")]
    pub code_version: Option<String>,
    /// The changes of the code that it has taken part in.
    #[prost(string, repeated, tag = "21")]
    pub patches: Vec<String>,
    /// Whether no worker that was there could run it.
    #[prost(bool, tag = "22")]
    pub is_stalled: bool,
    /// Whether the first turn of the run is still to come.
    #[prost(bool, tag = "23")]
    pub is_new: bool,
    /// Whether it has ever started another workflow that it could wait for.
    #[prost(bool, tag = "24")]
    pub has_children: bool,
    /// The place in a trace that its start came from.
    #[prost(message, optional, tag = "25")]
    pub trace: Option<TraceContext>,
    /// What it is shown of those who started it.
    #[prost(message, optional, tag = "26")]
    pub ancestry: Option<PropagatedHistory>,
}

/// A timer of an instance.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct Pending {
    /// Its number.
    #[prost(uint32, tag = "1")]
    pub number: u32,
    /// When it is due.
    #[prost(uint64, tag = "2")]
    pub due_us: u64,
}

impl Instance {
    /// Where it is in its life.
    #[must_use]
    pub fn status(&self) -> OrchestrationStatus {
        match self.state() {
            OrchestrationStatus::Running if self.is_stalled => OrchestrationStatus::Stalled,
            OrchestrationStatus::Running if self.is_suspended => OrchestrationStatus::Suspended,
            state => state,
        }
    }

    /// The status under which it is found without a look at all instances. None for those that are completed: they are the many.
    pub(crate) fn listed(&self) -> Option<u32> {
        listed(self.status())
    }

    /// Whether it has ended for good.
    #[must_use]
    pub fn has_ended(&self) -> bool {
        self.ended_us > 0
    }
}

/// See [`Instance::listed`].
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

/// An event on its way to an instance.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct Message {
    /// The encoded `HistoryEvent`.
    #[prost(bytes = "bytes", tag = "1")]
    pub(crate) event: Bytes,
    /// The run it is for; empty for any.
    #[prost(string, tag = "2")]
    pub(crate) run: String,
    /// For an activity that another app wants: whose it is.
    #[prost(message, optional, tag = "3")]
    pub(crate) wanted_by: Option<Caller>,
    /// For the start of another workflow: what it is shown of those who started it.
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

/// What is due. Field 2 was the run it belongs to, which the instance knows.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub(crate) struct Timer {
    #[prost(enumeration = "Due", tag = "1")]
    pub(crate) what: i32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, prost::Enumeration)]
#[repr(i32)]
pub(crate) enum Due {
    /// A timer of the workflow's code.
    Timer = 0,
    /// The instance is to begin.
    Start = 1,
    /// What is kept of the instance is to be removed.
    Purge = 2,
}

/// The numbers of timers that are not the code's.
pub(crate) const START_TIMER: u32 = u32::MAX;
pub(crate) const PURGE_TIMER: u32 = u32::MAX - 1;

/// The keys of one instance.
#[derive(Clone, Debug)]
pub(crate) struct Keys {
    pub(crate) app: String,
    pub(crate) instance: String,
    pub(crate) slot: u32,
    /// Its record.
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

    pub(crate) fn timer(&self, timer: Pending) -> Bytes {
        let instance = self.instance.clone();
        TIMERS.key(&(self.app.clone(), self.slot, timer.due_us, instance, timer.number))
    }

    /// Where it is listed while it has this status.
    pub(crate) fn listing(&self, status: u32) -> Bytes {
        BY_STATUS.key(&(self.app.clone(), status, self.instance.clone()))
    }

    /// Has the instance found under another status.
    pub(crate) fn relisted(&self, before: Option<u32>, now: Option<u32>) -> Vec<Write> {
        if before == now {
            return Vec::new();
        }
        let removed = before.map(|status| Write::Delete { key: self.listing(status) });
        let added = now.map(|status| put(self.listing(status), &Mark {}));
        removed.into_iter().chain(added).collect()
    }

    /// Marks the instance as one that needs an owner.
    pub(crate) fn marked(&self) -> Write {
        put(self.mark(), &Mark {})
    }

    /// Sends a message.
    pub(crate) fn sent(&self, message: &Message) -> [Write; 2] {
        let value = message.encode_record();
        let prefix = INBOX.start_with(&self.pair());
        let sent = Write::PutStamped { prefix, suffix: Bytes::new(), value, expires_at: None };
        [sent, self.marked()]
    }

    /// Has the slot's owner look at the instance.
    pub(crate) fn noticed(&self) -> Write {
        let value = Notice { instance: self.instance.clone() }.encode_record();
        let prefix = NOTICES.start_with(&(self.app.clone(), self.slot));
        Write::PutStamped { prefix, suffix: Bytes::new(), value, expires_at: None }
    }
}

pub(crate) fn put<R: Record>(key: Bytes, record: &R) -> Write {
    Write::Put { key, value: record.encode_record(), expires_at: None }
}

/// Why a workflow that was waited for has no result, where it says no more itself.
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
