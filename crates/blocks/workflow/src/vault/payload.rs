//! What is encrypted: the tables that hold an app's data, and the fields of records and messages that do.
//!
//! The rest of a record or a message stays readable, since processes without the key work with it: a restore suspends instances,
//! `doctor` inspects them, and other apps ask whether their caller or child still exists.

use crate::{
    index::Terms,
    record::{Instance, Sealed},
    tables::{
        ANNOUNCEMENTS, BATCH_DATA, HISTORY, INBOX, INSTANCES, MEMOS, Message, QUERIES, STARTS,
    },
};
use bytes::Bytes;
use outrigger_keyspace::{Corrupt, Record};
use outrigger_proto::workflows::{
    self as pb, HistoryEvent, PropagatedHistory, TaskFailureDetails, history_event::EventType,
};
use std::{collections::BTreeMap, mem::take};

/// How the values of a table are encrypted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Form {
    /// The payload of an [`Instance`].
    Record,
    /// The payload of a [`Message`].
    Message,
    /// The whole value. A read without the key fails.
    Whole,
}

/// The tables whose values hold an app's data, in the order of their numbers. The first part of their keys is the app.
pub(crate) const ENCRYPTED_TABLES: &[(u16, Form)] = &[
    (INSTANCES.number(), Form::Record),
    (STARTS.number(), Form::Whole),
    (HISTORY.number(), Form::Whole),
    (INBOX.number(), Form::Message),
    (ANNOUNCEMENTS.number(), Form::Whole),
    (MEMOS.number(), Form::Whole),
    (QUERIES.number(), Form::Whole),
    (BATCH_DATA.number(), Form::Whole),
];

impl Form {
    /// The form of the row `key`, if its table is encrypted.
    pub(super) fn of(key: &[u8]) -> Option<Self> {
        let table = u16::from_be_bytes(*key.first_chunk()?);
        ENCRYPTED_TABLES.iter().find(|(number, _)| *number == table).map(|(_, form)| *form)
    }
}

/// A stored record of which only a part is encrypted.
pub(super) trait HasPayload: Record {
    /// That part.
    type Payload: prost::Message + Default + PartialEq;

    /// Removes the payload. It is the default if there is none.
    fn take_payload(&mut self) -> Result<Self::Payload, Corrupt>;

    /// The inverse of [`Self::take_payload`].
    fn restore_payload(&mut self, payload: Self::Payload);

    /// The terms of the search index that are derived from the payload.
    fn terms(&self) -> Vec<u64> {
        Vec::new()
    }

    /// Where it carries a payload that this process cannot decrypt.
    fn sealed(&mut self) -> &mut Option<Box<Sealed>>;
}

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct RecordPayload {
    #[prost(string, optional, tag = "1")]
    custom_status: Option<String>,
    #[prost(string, optional, tag = "2")]
    output: Option<String>,
    #[prost(message, optional, tag = "3")]
    failure: Option<TaskFailureDetails>,
    #[prost(message, optional, tag = "4")]
    ancestry: Option<PropagatedHistory>,
    #[prost(string, tag = "5")]
    failing_error: String,
    /// A stall can quote the error of the code.
    #[prost(string, tag = "6")]
    stall_reason: String,
    /// By the number of their offer.
    #[prost(btree_map = "int32, string", tag = "7")]
    offered_stalls: BTreeMap<i32, String>,
}

/// Replaces `failure` by its type, and returns it unless that is all it has.
fn take_failure(failure: &mut TaskFailureDetails) -> Option<TaskFailureDetails> {
    let kept = TaskFailureDetails {
        error_type: failure.error_type.clone(),
        is_non_retriable: failure.is_non_retriable,
        ..TaskFailureDetails::default()
    };
    (*failure != kept).then(|| std::mem::replace(failure, kept))
}

impl HasPayload for Instance {
    type Payload = RecordPayload;

    fn take_payload(&mut self) -> Result<RecordPayload, Corrupt> {
        let offers = self.offers.iter_mut();
        Ok(RecordPayload {
            custom_status: self.custom_status.take(),
            output: self.output.take(),
            failure: self.failure.as_mut().and_then(take_failure),
            ancestry: self.ancestry.take(),
            failing_error: self
                .failing
                .as_mut()
                .map(|failing| take(&mut failing.error))
                .unwrap_or_default(),
            stall_reason: take(&mut self.stall_reason),
            offered_stalls: offers
                .filter_map(|offer| Some((offer.number, offer.stall.as_mut()?.description.take()?)))
                .collect(),
        })
    }

    fn restore_payload(&mut self, mut payload: RecordPayload) {
        self.custom_status = payload.custom_status;
        self.output = payload.output;
        self.failure = payload.failure.or(self.failure.take());
        self.ancestry = payload.ancestry;
        if let Some(failing) = &mut self.failing {
            failing.error = payload.failing_error;
        }

        self.stall_reason = payload.stall_reason;
        for offer in &mut self.offers {
            if let Some(stall) = &mut offer.stall {
                stall.description = payload.offered_stalls.remove(&offer.number);
            }
        }
    }

    fn terms(&self) -> Vec<u64> {
        Terms::of_payload(self)
    }

    fn sealed(&mut self) -> &mut Option<Box<Sealed>> {
        &mut self.sealed
    }
}

#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(super) struct MessagePayload {
    /// The whole event, unless its outline is all of it.
    #[prost(bytes = "bytes", optional, tag = "1")]
    event: Option<Bytes>,
    #[prost(bytes = "bytes", tag = "2")]
    ancestry: Bytes,
}

/// The part of an event that stays readable. An event of a type that is not named here shows only its number, time and route.
fn outline(event: HistoryEvent) -> HistoryEvent {
    let event_type = match event.event_type {
        Some(EventType::ExecutionStarted(started)) => {
            Some(EventType::ExecutionStarted(pb::ExecutionStartedEvent { input: None, ..started }))
        }
        Some(EventType::TaskScheduled(task)) => {
            Some(EventType::TaskScheduled(pb::TaskScheduledEvent { input: None, ..task }))
        }
        Some(EventType::ExecutionTerminated(terminated)) => {
            Some(EventType::ExecutionTerminated(pb::ExecutionTerminatedEvent {
                input: None,
                ..terminated
            }))
        }
        Some(EventType::ExecutionResumed(_)) => {
            Some(EventType::ExecutionResumed(pb::ExecutionResumedEvent::default()))
        }
        _ => None,
    };
    HistoryEvent { event_type, ..event }
}

impl HasPayload for Message {
    type Payload = MessagePayload;

    fn take_payload(&mut self) -> Result<MessagePayload, Corrupt> {
        let outline = outline(HistoryEvent::decode_record(self.event.clone())?).encode_record();
        Ok(MessagePayload {
            event: (outline != self.event).then(|| std::mem::replace(&mut self.event, outline)),
            ancestry: take(&mut self.ancestry),
        })
    }

    fn restore_payload(&mut self, payload: MessagePayload) {
        if let Some(event) = payload.event {
            self.event = event;
        }
        self.ancestry = payload.ancestry;
    }

    fn sealed(&mut self) -> &mut Option<Box<Sealed>> {
        &mut self.sealed
    }
}
