//! What a search needs to know of a history: what the instance waits for, and why it has failed. The record has it, so that
//! neither the index nor a filter reads histories.

use crate::events::time_of;
use outrigger_proto::workflows::{
    HistoryEvent, history_event::EventType, timer_created_event::Origin,
};
use std::collections::{HashSet, VecDeque};
use xxhash_rust::xxh3::xxh3_64;

/// How many different things an instance is known to wait for. Beyond that, the oldest is forgotten.
const WAITS_MAX: usize = 100;

/// The part of an instance's record that is derived from its history.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Summary {
    #[prost(message, repeated, tag = "1")]
    pub(crate) waits: Vec<Waiting>,
    #[prost(message, optional, tag = "2")]
    pub(crate) diagnosis: Option<Diagnosis>,
}

/// The open waits of an instance for one name.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct Waiting {
    /// See [`name_hash`].
    #[prost(fixed64, tag = "1")]
    pub(crate) name: u64,
    #[prost(uint64, tag = "2")]
    pub(crate) since_us: u64,
    /// The event numbers of the waits.
    #[prost(int32, repeated, tag = "3")]
    numbers: Vec<i32>,
    #[prost(enumeration = "WaitKind", tag = "4")]
    kind: i32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, prost::Enumeration)]
#[repr(i32)]
pub(crate) enum WaitKind {
    /// An activity that was handed to a worker by the commit that scheduled it.
    Direct = 0,
    /// Any other activity, a child workflow, or the pause before a retry.
    Step = 1,
    Event = 2,
}

/// What the history tells about a failure. It has no text of a message, which may be personal.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct Diagnosis {
    #[prost(fixed64, tag = "1")]
    pub(crate) cause: u64,
    #[prost(string, optional, tag = "2")]
    pub(crate) step: Option<String>,
    /// The type of the step's error, if the workflow has only passed that error on.
    #[prost(string, optional, tag = "3")]
    pub(crate) error_type: Option<String>,
    #[prost(bool, tag = "4")]
    pub(crate) is_declined: bool,
}

/// Stands for the name of an event or a step. The SDKs ignore the case of event names.
pub(crate) fn name_hash(name: &str) -> u64 {
    xxh3_64(name.to_lowercase().as_bytes())
}

impl Summary {
    /// Takes in the next events of the history. The activities with the numbers `direct` have been handed to a worker.
    pub(crate) fn apply(&mut self, events: &[HistoryEvent], direct: &HashSet<i32>) {
        // The timer of a retry does not name its step. It follows the failure in the same turn.
        let mut failed = VecDeque::new();
        for event in events {
            match &event.event_type {
                Some(EventType::WorkflowStarted(_)) => failed.clear(),
                Some(EventType::TaskScheduled(task)) => {
                    let is_direct = direct.contains(&event.event_id);
                    let kind = if is_direct { WaitKind::Direct } else { WaitKind::Step };
                    self.open(event, name_hash(&task.name), kind);
                }
                Some(EventType::ChildWorkflowInstanceCreated(child)) => {
                    self.open(event, name_hash(&child.name), WaitKind::Step);
                }
                Some(EventType::TimerCreated(timer)) => match &timer.origin {
                    Some(Origin::ExternalEvent(awaited)) => {
                        self.open(event, name_hash(&awaited.name), WaitKind::Event);
                    }
                    Some(Origin::ActivityRetry(_) | Origin::ChildWorkflowRetry(_)) => {
                        if let Some(name) = failed.pop_front() {
                            self.open(event, name, WaitKind::Step);
                        }
                    }
                    _ => {}
                },
                Some(EventType::TaskFailed(task)) => {
                    failed.extend(self.close(task.task_scheduled_id))
                }
                Some(EventType::ChildWorkflowInstanceFailed(child)) => {
                    failed.extend(self.close(child.task_scheduled_id));
                }
                Some(EventType::TaskCompleted(task)) => {
                    self.close(task.task_scheduled_id);
                }
                Some(EventType::ChildWorkflowInstanceCompleted(child)) => {
                    self.close(child.task_scheduled_id);
                }
                Some(EventType::TimerFired(timer)) => {
                    self.close(timer.timer_id);
                }
                Some(EventType::EventRaised(raised)) => {
                    let waiting = self.find(name_hash(&raised.name), WaitKind::Event);
                    if let Some(number) = waiting.and_then(|wait| wait.numbers.first().copied()) {
                        self.close(number);
                    }
                }
                _ => {}
            }
        }
    }

    fn find(&mut self, name: u64, kind: WaitKind) -> Option<&mut Waiting> {
        self.waits.iter_mut().find(|wait| wait.name == name && wait.kind() == kind)
    }

    fn open(&mut self, event: &HistoryEvent, name: u64, kind: WaitKind) {
        if let Some(waiting) = self.find(name, kind) {
            waiting.numbers.push(event.event_id);
            return;
        }
        if self.waits.len() == WAITS_MAX {
            self.waits.remove(0);
        }

        self.waits.push(Waiting {
            name,
            since_us: time_of(event),
            numbers: vec![event.event_id],
            kind: kind.into(),
        });
    }

    /// Ends the wait with this event number, and returns its name.
    pub(crate) fn close(&mut self, number: i32) -> Option<u64> {
        let at = self.waits.iter().position(|wait| wait.numbers.contains(&number))?;
        let waiting = &mut self.waits[at];
        let name = waiting.name;
        waiting.numbers.retain(|other| *other != number);
        if waiting.numbers.is_empty() {
            self.waits.remove(at);
        }
        Some(name)
    }
}
