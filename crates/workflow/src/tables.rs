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
//! | `0x0607` | app, status, instance | [`Listed`]: the status index; completed instances are left out |
//! | `0x0608` | app | [`Mark`]: the status index of the app is complete |
//! | `0x0609` | app, time of creation, instance | [`Mark`]: the index by time |
//! | `0x060a` | app | [`Mark`]: the index by time is complete, and the status index has the times |
//! | `0x060b` | app, instance, run, event number | [`Child`]: a child of a run that has continued as new, or of a child that was retried |
//! | `0x060c` | app, instance | [`Offered`]: the instance has work that any process may do |
//! | `0x0610` | app, process | [`Policy`]: the access policy of a process of the app |
//!
//! Records are protocol-buffer fields, so that later releases can add some; the number of a removed field is never used again.

use bytes::Bytes;
use outrigger_keyspace::{KeyRange, Record, Stamp, Table, Write};
use outrigger_proto::workflows::{
    ChildWorkflowInstanceFailedEvent, ExecutionStalledEvent, HistoryEvent, OrchestrationStatus,
    ParentInstanceInfo, PropagatedHistory, TaskFailureDetails, TraceContext,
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

pub(crate) const BY_STATUS: Table<(String, u32, String), Listed> = Table::new(0x0607);
pub(crate) const ALL_BY_STATUS: Table<(String,), Mark> = Table::new(0x0608);
pub(crate) const BY_TIME: Table<(String, u64, String), Mark> = Table::new(0x0609);
pub(crate) const ALL_BY_TIME: Table<(String,), Mark> = Table::new(0x060a);
pub(crate) const EARLIER_CHILDREN: Table<(String, String, String, u32), Child> = Table::new(0x060b);
pub(crate) const OFFERS: Table<(String, String), Offered> = Table::new(0x060c);
pub(crate) const POLICIES: Table<(String, String), Policy> = Table::new(0x0610);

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
    /// The activities that have been handed to a worker. The others without a result are queued.
    #[prost(message, repeated, tag = "27")]
    pub claims: Vec<Claim>,
    /// The id of the first run, which tells this instance from others that have had its id. Empty in old records.
    #[prost(string, tag = "28")]
    pub first_run: String,
    /// Whether a worker must see the history again, although no new event may arrive.
    #[prost(bool, tag = "29")]
    pub needs_turn: bool,
    /// Why the instance is stalled.
    #[prost(string, tag = "30")]
    pub stall_reason: String,
    /// The work that the workers of a process have lacked the code for.
    #[prost(message, repeated, tag = "31")]
    pub offers: Vec<Offer>,
    /// By event number, how often an activity without a result has lost its worker or its process.
    #[prost(btree_map = "int32, uint32", tag = "32")]
    pub interruptions: BTreeMap<i32, u32>,
    /// For a rerun: the task execution ids of copied activities, by the ids under which the SDK retries them.
    #[prost(btree_map = "string, string", tag = "33")]
    pub execution_ids: BTreeMap<String, String>,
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

/// The row of an instance that has offers. It is written again whenever they change.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub(crate) struct Offered {
    /// Whether the only offer is a turn that all processes have declined.
    #[prost(bool, tag = "1")]
    pub(crate) is_stalled: bool,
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

impl Instance {
    /// The status that clients see: the lifecycle state, or suspended or stalled until the instance has ended.
    #[must_use]
    pub fn status(&self) -> OrchestrationStatus {
        match self.state() {
            state if self.has_ended() => state,
            _ if self.is_suspended => OrchestrationStatus::Suspended,
            _ if self.is_stalled => OrchestrationStatus::Stalled,
            state => state,
        }
    }

    /// Where the indexes have the instance.
    pub(crate) fn indexed(&self) -> Indexed {
        Indexed { created_us: self.created_us, status: listed(self.status()) }
    }

    /// Whether the instance has work that no timer and no message stands for, so that a new owner must look at it.
    pub(crate) fn needs_owner(&self) -> bool {
        let is_scheduled = || self.timers.iter().any(|timer| timer.number == START_TIMER);
        let starts = self.is_new && !is_scheduled();
        let has_work = starts || self.needs_turn || self.is_stalled || !self.activities.is_empty();
        has_work && !self.has_ended()
    }

    /// Whether the instance has reached a final status.
    #[must_use]
    pub fn has_ended(&self) -> bool {
        self.ended_us > 0
    }
}

/// The place of an instance in the indexes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Indexed {
    created_us: u64,
    status: Option<u32>,
}

/// A status as the status index has it. `None` for completed instances, which are the majority and are not indexed.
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
#[derive(Clone, PartialEq, prost::Message)]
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
    /// If not empty, the message is only for the instance with this first run.
    #[prost(string, tag = "5")]
    pub(crate) first_run: String,
    /// If set, the message is only for the child workflow that was started there.
    #[prost(message, optional, tag = "6")]
    pub(crate) origin: Option<Origin>,
    /// For an activity that another app requests: set once it has been handed to a worker.
    #[prost(message, optional, tag = "7")]
    pub(crate) claim: Option<Claim>,
    /// For an activity that another app requests: set once the workers of a process have not known it.
    #[prost(message, optional, tag = "8")]
    pub(crate) offer: Option<Offer>,
    /// For an activity that another app requests: whether it has lost a worker or a process that was running it.
    #[prost(bool, tag = "9")]
    pub(crate) has_begun: bool,
    /// The app whose workflow has sent the message, if that is another app.
    #[prost(string, tag = "20")]
    pub(crate) sender: String,
}

impl Message {
    /// A message with `event` for the run `run`; for any run if that is empty.
    pub(crate) fn new(event: &HistoryEvent, run: &str) -> Self {
        let event = prost::Message::encode_to_vec(event).into();
        Self { event, run: run.to_owned(), ..Self::default() }
    }
}

/// The event of a parent workflow that started a child.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct Origin {
    #[prost(string, tag = "1")]
    pub(crate) app: String,
    #[prost(string, tag = "2")]
    pub(crate) instance: String,
    #[prost(string, tag = "3")]
    pub(crate) run: String,
    #[prost(int32, tag = "4")]
    pub(crate) number: i32,
}

/// The app and the id of a child workflow.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct Child {
    #[prost(string, tag = "1")]
    pub(crate) app: String,
    #[prost(string, tag = "2")]
    pub(crate) instance: String,
    /// Where it was started, if that was in a child that has been replaced since.
    #[prost(message, optional, tag = "3")]
    pub(crate) origin: Option<Origin>,
}

/// All that other apps may do with an app's workflows and activities.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct Policy {
    #[prost(message, repeated, tag = "1")]
    pub(crate) grants: Vec<Grant>,
    /// When its process last wrote it, by the store's clock; 0 once that process has shut down.
    #[prost(uint64, tag = "2")]
    pub(crate) renewed_ms: u64,
}

/// Allows `callers` the `operations` on the workflows, or the activities, whose names match the pattern `name`.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct Grant {
    #[prost(string, repeated, tag = "1")]
    pub(crate) callers: Vec<String>,
    #[prost(string, tag = "2")]
    pub(crate) name: String,
    #[prost(string, repeated, tag = "3")]
    pub(crate) operations: Vec<String>,
    #[prost(bool, tag = "4")]
    pub(crate) is_activity: bool,
}

/// A row of the status index.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub(crate) struct Listed {
    #[prost(uint64, tag = "1")]
    pub(crate) created_us: u64,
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

impl Caller {
    /// The id under which the other app keeps the request for the activity `number`: an inbox without a record.
    pub(crate) fn request_id(&self, number: i32) -> String {
        format!("{}/{}/{}/{number}", self.app, self.instance, self.run)
    }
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

    /// The writes that add the instance to the indexes, move it there, or remove it.
    pub(crate) fn index_writes(&self, before: Option<Indexed>, now: Option<Indexed>) -> Vec<Write> {
        let mut writes = Vec::new();
        if before == now {
            return writes;
        }
        let status = |indexed: Option<Indexed>| indexed?.status;
        let removed = status(before).filter(|before| Some(*before) != status(now));
        writes.extend(removed.map(|status| Write::Delete { key: self.index_key(status) }));
        if let Some(Indexed { created_us, status: Some(status) }) = now {
            writes.push(put(self.index_key(status), &Listed { created_us }));
        }
        let [before, now] = [before, now].map(|indexed| Some(indexed?.created_us));
        if before != now {
            let key = |us| BY_TIME.key(&(self.app.clone(), us, self.instance.clone()));
            writes.extend(before.map(|us| Write::Delete { key: key(us) }));
            writes.extend(now.map(|us| put(key(us), &Mark {})));
        }
        writes
    }

    /// The write that tells the other processes that the instance has `count` offers.
    pub(crate) fn offers_write(&self, count: usize, is_stalled: bool) -> Write {
        let key = OFFERS.key(&self.pair());
        match count {
            0 => Write::Delete { key },
            _ => put(key, &Offered { is_stalled: is_stalled && count == 1 }),
        }
    }

    /// The write that sets a timer.
    pub(crate) fn timer_write(&self, timer: PendingTimer) -> Write {
        let kind = match timer.number {
            START_TIMER => Due::Start,
            PURGE_TIMER => Due::Purge,
            _ => Due::Timer,
        };
        put(self.timer(timer), &Timer { kind: kind.into() })
    }

    /// The writes that delete all that belongs to `record`, apart from the record itself, its index rows and its inbox.
    pub(crate) fn cleanup_writes(&self, record: &Instance) -> Vec<Write> {
        let timers = record.timers.iter().map(|timer| self.timer(*timer));
        let as_child = record.origin(&self.app).map(|origin| origin.key());
        let keys = timers.chain([self.start()]).chain(as_child).map(|key| Write::Delete { key });
        let children = record.has_children.then(|| EARLIER_CHILDREN.range(&self.pair()));
        let ranges = children.into_iter().chain([self.history()]);
        keys.chain(ranges.map(|range| Write::DeleteRange { range })).collect()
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
