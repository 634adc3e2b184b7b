//! The key space tables and records of this crate. It owns the table numbers `0x0600` to `0x06ff`; a number is never
//! reused.
//!
//! | number | key | value |
//! |---|---|---|
//! | `0x0600` | engine, instance | [`Instance`]: the state that a turn is computed from |
//! | `0x0601` | engine, instance | [`Batch`]: the events that a run begins with, until its first turn |
//! | `0x0602` | engine, instance, number of the first event | [`Batch`]: the events of one turn |
//! | `0x0603` | engine, instance, stamp | [`Message`]: an event that no turn has processed yet |
//! | `0x0604` | engine, slot, instance | [`Lane`]: the mark, which says that the instance needs an owner, and how soon |
//! | `0x0605` | engine, slot, stamp | [`Notice`]: asks the owner of the slot to wake an instance |
//! | `0x0606` | engine, slot, time, instance, number | [`Timer`]: a timer that is due at that time |
//! | `0x0607` | engine, status, instance | [`Listed`]: the status index; completed instances are left out |
//! | `0x0608` | engine | [`Mark`]: the status index of the app is complete |
//! | `0x0609` | engine, time of creation, instance | [`Mark`]: the index by time |
//! | `0x060a` | engine | [`Mark`]: the index by time is complete, and the status index has the times; `0x0622` replaces it |
//! | `0x060b` | engine, instance, run, event number | [`Child`]: a child of a run that has continued as new, or an adopted descendant |
//! | `0x060c` | engine, instance | [`Offered`]: the instance has work that any process may do |
//! | `0x060d` | app, stamp | [`Announcement`]: a start or an end that is not published yet |
//! | `0x060e` | engine, instance | [`Mark`]: the instance of an extension has a custom status |
//! | `0x060f` | engine, instance, stamp | [`Withheld`]: a request of the instance that waits with it for an operator |
//! | `0x0610` | app, process | [`Policy`]: the access policy of a process of the app |
//! | `0x0611` | id of a request | [`Mark`]: the activity is to run although its run has ended |
//! | `0x0612` | engine, instance, kind, id | `Memo`: what a durable function remembers outside its history; the row expires |
//! | `0x0613` | engine, id | [`ForwardedQuery`]: a query of a process that has no worker; the row expires |
//! | `0x0614` | engine, instance, idempotency key | the id of the instance that a request has started in one of several stores; the row expires |
//! | `0x0620` | engine, term, time of creation, instance | [`Mark`]: the [search](crate::search) index |
//! | `0x0621` | engine, time of the failure, instance | `Failed`: a recent failure; the row expires |
//! | `0x0622` | engine | [`IndexState`]: how far the search index is built |
//! | `0x0623` | engine, workflow name | [`Retagged`]: how far existing instances have the tags of the document |
//!
//! An engine is an [`EngineName`], and an app a [`StorageName`]. Inside a record, the name of an engine is text.
//!
//! The tables from `0x0650` to `0x065f` are those of [flow control](crate::flow::tables).
//! Those from `0x0660` to `0x066f` are for [encryption and the archive](crate::vault).
//! `0x0640` to `0x064f` are those of [batches](crate::batch), and `0x0670` to `0x067f` those of [partitions](crate::partitions).
//! A new table whose keys name an instance needs a row in `partitions/layout.rs`.
//!
//! Records are protocol-buffer fields, so that later releases can add some; the number of a removed field is never used again.

mod functions;
mod keys;
mod memos;
mod search;

pub(crate) use functions::{ForwardedQuery, MEMOS, MemoKind, QUERIES};
pub(crate) use keys::Keys;
pub(crate) use search::{
    FAILURES, IndexPhase, IndexState, RETAGGED, Retagged, SEARCH_INDEX, TERMS,
};

use crate::{
    names::EngineName,
    record::{Claim, Instance, Lane, Offer, Sealed, Standing},
};
use bytes::Bytes;
use outrigger_kernel::StorageName;
use outrigger_keyspace::{Record, Stamp, Table, Write};
use outrigger_proto::workflows::{HistoryEvent, ParentInstanceInfo};
use outrigger_work::planted::Bug;
use xxhash_rust::xxh3::xxh3_64;

pub(crate) const INSTANCES: Table<(EngineName, String), Instance> = Table::new(0x0600);
pub(crate) const STARTS: Table<(EngineName, String), Batch> = Table::new(0x0601);
pub(crate) const HISTORY: Table<(EngineName, String, u32), Batch> = Table::new(0x0602);
pub(crate) const INBOX: Table<(EngineName, String, Stamp), Message> = Table::new(0x0603);
pub(crate) const MARKS: Table<(EngineName, u32, String), Lane> = Table::new(0x0604);
pub(crate) const NOTICES: Table<(EngineName, u32, Stamp), Notice> = Table::new(0x0605);
pub(crate) const TIMERS: Table<(EngineName, u32, u64, String, u32), Timer> = Table::new(0x0606);

pub(crate) const BY_STATUS: Table<(EngineName, u32, String), Listed> = Table::new(0x0607);
pub(crate) const ALL_BY_STATUS: Table<(EngineName,), Mark> = Table::new(0x0608);
pub(crate) const BY_TIME: Table<(EngineName, u64, String), Mark> = Table::new(0x0609);
pub(crate) const ALL_BY_TIME: Table<(EngineName,), Mark> = Table::new(0x060a);
pub(crate) const EARLIER_CHILDREN: Table<(EngineName, String, String, u32), Child> =
    Table::new(0x060b);
pub(crate) const OFFERS: Table<(EngineName, String), Offered> = Table::new(0x060c);
pub(crate) const NOTED: Table<(EngineName, String), Mark> = Table::new(0x060e);
pub(crate) const WITHHELD: Table<(EngineName, String, Stamp), Withheld> = Table::new(0x060f);
pub(crate) const POLICIES: Table<(StorageName, String), Policy> = Table::new(0x0610);
pub(crate) const UNAWAITED: Table<(String,), Mark> = Table::new(0x0611);
pub(crate) const RECEIPTS: Table<(EngineName, String, String), String> = Table::new(0x0614);

/// The number of slots over which an app's instances in the main store are spread. It is part of keys, so it must never change.
pub(crate) const SLOTS: u32 = 16;
/// The announcements of each app that are not published yet, in their order.
pub const ANNOUNCEMENTS: Table<(StorageName, Stamp), Announcement> = Table::new(0x060d);
/// The objects to delete: by app, the time in milliseconds from which that may happen, and the object's name.
pub(crate) const DISCARDED: Table<(StorageName, u64, String), Mark> = Table::new(0x0661);
/// The data of each [batch](crate::batch), apart from its plan so that it can be encrypted.
pub(crate) const BATCH_DATA: Table<(EngineName, String), String> = Table::new(0x0642);

/// The slot of an instance.
pub(crate) fn slot_of(instance: &str) -> u32 {
    (xxh3_64(instance.as_bytes()) % u64::from(SLOTS)) as u32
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
    /// For an activity that another app requests: set while any process may run it.
    #[prost(message, optional, tag = "8")]
    pub(crate) offer: Option<Offer>,
    /// For an activity that another app requests: whether it has lost a worker or a process that was running it.
    #[prost(bool, tag = "9")]
    pub(crate) has_begun: bool,
    /// How often it has.
    #[prost(uint32, tag = "10")]
    pub(crate) interruptions: u32,
    /// Whether the claim was made by a run that has ended since.
    #[prost(bool, tag = "11")]
    pub(crate) is_claim_inherited: bool,
    /// For a start, and for an activity that another app requests: what it inherits from the flow of its sender.
    #[prost(message, optional, boxed, tag = "50")]
    pub(crate) heritage: Option<Box<Standing>>,
    /// The app whose workflow has sent the message, if that is another app.
    #[prost(string, tag = "20")]
    pub(crate) sender: String,
    /// The whole event and the ancestry, if this process cannot decrypt them. `event` is then only an outline.
    #[prost(message, optional, boxed, tag = "55")]
    pub(crate) sealed: Option<Box<Sealed>>,
}

impl Message {
    /// The lane that it inherits.
    pub(crate) fn lane(&self) -> Lane {
        self.heritage.as_ref().map(|heritage| heritage.lane).unwrap_or_default()
    }

    /// A message with `event` for the run `run`; for any run if that is empty.
    pub(crate) fn new(event: &HistoryEvent, run: &str) -> Self {
        let event = prost::Message::encode_to_vec(event).into();
        Self { event, run: run.to_owned(), ..Self::default() }
    }

    /// A message with `event` for any run of `instance`, and for no later instance with its id.
    pub(crate) fn for_instance(event: &HistoryEvent, instance: &Instance) -> Self {
        Self { first_run: instance.first_run.clone(), ..Self::new(event, "") }
    }
}

/// A message that a restore has taken out of the inbox of `instance`.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct Withheld {
    #[prost(string, tag = "1")]
    pub(crate) engine: String,
    #[prost(string, tag = "2")]
    pub(crate) instance: String,
    #[prost(message, required, tag = "3")]
    pub(crate) message: Message,
}

/// The event of a parent workflow that started a child.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct Origin {
    #[prost(string, tag = "1")]
    pub(crate) engine: String,
    #[prost(string, tag = "2")]
    pub(crate) instance: String,
    #[prost(string, tag = "3")]
    pub(crate) run: String,
    #[prost(int32, tag = "4")]
    pub(crate) number: i32,
}

/// The engine and the id of a child workflow.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct Child {
    #[prost(string, tag = "1")]
    pub(crate) engine: String,
    #[prost(string, tag = "2")]
    pub(crate) instance: String,
    /// Where it was started, if that was in a child that has been replaced since.
    #[prost(message, optional, tag = "3")]
    pub(crate) origin: Option<Origin>,
}

impl Child {
    pub(crate) fn keys(&self) -> Keys {
        Keys::from_text(&self.engine, &self.instance)
    }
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

/// The row of an instance that has offers. It is written again whenever they change.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub(crate) struct Offered {
    /// Whether the only offer is a turn that all processes have declined.
    #[prost(bool, tag = "1")]
    pub(crate) is_stalled: bool,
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
    pub(crate) engine: String,
    #[prost(string, tag = "2")]
    pub(crate) instance: String,
    #[prost(string, tag = "3")]
    pub(crate) run: String,
}

impl Caller {
    /// The run `run` of the instance `keys`.
    pub(crate) fn of(keys: &Keys, run: &str) -> Self {
        Self { engine: keys.engine.to_text(), instance: keys.instance.clone(), run: run.to_owned() }
    }

    pub(crate) fn keys(&self) -> Keys {
        Keys::from_text(&self.engine, &self.instance)
    }

    /// Whether the caller, whose record is `instance`, still waits for its activity `number`.
    pub(crate) fn waits(&self, instance: &Instance, number: i32) -> bool {
        instance.run == self.run && !instance.has_ended() && instance.activities.contains(&number)
    }

    /// The id under which the other app keeps the request for the activity `number`: an inbox without a record.
    pub(crate) fn request_id(&self, number: i32) -> String {
        format!("{}/{}/{}/{number}", self.engine, self.instance, self.run)
    }

    /// The inverse of [`Caller::request_id`], for one who knows all but the engine.
    pub(crate) fn of_request(
        request_id: &str,
        instance: &str,
        run: &str,
        number: i32,
    ) -> Option<Self> {
        let engine = request_id.strip_suffix(&format!("/{instance}/{run}/{number}"))?;
        Some(Self { engine: engine.to_owned(), instance: instance.to_owned(), run: run.to_owned() })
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

pub(crate) fn put<R: Record>(key: Bytes, record: &R) -> Write {
    Write::Put { key, value: record.encode_record(), expires_at: None }
}

/// The start or the end of an instance.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Announcement {
    /// The id of the instance.
    #[prost(string, tag = "1")]
    pub id: String,
    /// The parts of its record that are announced.
    #[prost(message, required, tag = "2")]
    pub instance: Instance,
}

impl Origin {
    /// The origin that `parent` describes, for a child of `engine`.
    pub(crate) fn of(parent: &ParentInstanceInfo, engine: &EngineName) -> Self {
        let waiting = parent.workflow_instance.clone().unwrap_or_default();
        Self {
            engine: parent.app_id.as_deref().unwrap_or(engine.as_str()).to_owned(),
            instance: waiting.instance_id,
            run: waiting.execution_id.unwrap_or_default(),
            number: parent.task_scheduled_id,
        }
    }

    /// The keys of the parent.
    pub(crate) fn keys(&self) -> Keys {
        Keys::from_text(&self.engine, &self.instance)
    }

    /// Whether the parent is the instance `keys`.
    pub(crate) fn is_in(&self, keys: &Keys) -> bool {
        self.engine == keys.engine.as_str() && self.instance == keys.instance
    }

    /// The key under which the parent remembers the child after it has continued as new.
    pub(crate) fn key(&self) -> Bytes {
        let Self { engine, instance, run, number } = self.clone();
        EARLIER_CHILDREN.key(&(
            EngineName::from_text(engine),
            instance,
            run,
            number.cast_unsigned(),
        ))
    }

    /// Whether `record`, an instance of `engine`, was started here.
    pub(crate) fn has_started(&self, engine: &EngineName, record: &Instance) -> bool {
        record.origin(engine).as_ref() == Some(self) || Bug::ChildrenById.is_planted()
    }
}

impl Instance {
    /// Where this instance of `engine` was started, if it is a child workflow.
    pub(crate) fn origin(&self, engine: &EngineName) -> Option<Origin> {
        self.parent.as_ref().map(|parent| Origin::of(parent, engine))
    }
}

/// The key that says that the activity of this request is to run although its run has ended.
pub(crate) fn unawaited_mark(request_id: String) -> Bytes {
    UNAWAITED.key(&(request_id,))
}
