//! Work item messages that carry history events in their stored encoding, so that they are not decoded and encoded again.
//!
//! The encoding is identical to that of the protocol's messages; only the Rust type of events differs.

use bytes::Bytes;
use outrigger_proto::workflows as pb;

/// Work for a worker: `WorkItem` of the protocol.
#[derive(Clone, PartialEq, prost::Message)]
pub struct WorkItem {
    /// What to do.
    #[prost(oneof = "Work", tags = "1, 2, 6")]
    pub work: Option<Work>,
    /// The token that the worker returns with its response.
    #[prost(string, tag = "10")]
    pub completion_token: String,
}

/// The kinds of work item.
#[derive(Clone, PartialEq, prost::Oneof)]
pub enum Work {
    /// A turn of a workflow.
    #[prost(message, tag = "1")]
    Turn(TurnRequest),
    /// An activity.
    #[prost(message, tag = "2")]
    Activity(pb::ActivityRequest),
    /// A health ping, which shows that the stream works.
    #[prost(message, tag = "6")]
    Ping(pb::HealthPing),
}

/// A turn of a workflow: `WorkflowRequest` of the protocol.
#[derive(Clone, PartialEq, prost::Message)]
pub struct TurnRequest {
    /// The instance id.
    #[prost(string, tag = "1")]
    pub instance_id: String,
    /// The run id.
    #[prost(message, optional, tag = "2")]
    pub execution_id: Option<String>,
    /// The history so far, without the part that the worker has cached.
    #[prost(bytes = "bytes", repeated, tag = "3")]
    pub past_events: Vec<Bytes>,
    /// The events since the last turn.
    #[prost(bytes = "bytes", repeated, tag = "4")]
    pub new_events: Vec<Bytes>,
    /// The app that the instance belongs to.
    #[prost(message, optional, tag = "7")]
    pub router: Option<pb::TaskRouter>,
    /// The history that the instance's ancestors have propagated to it.
    #[prost(message, optional, tag = "8")]
    pub propagated_history: Option<pb::PropagatedHistory>,
    /// How much of the history the worker has cached.
    #[prost(message, optional, tag = "9")]
    pub cached_history: Option<pb::CachedHistory>,
}

#[cfg(test)]
mod tests {
    use super::{TurnRequest, Work, WorkItem};
    use outrigger_proto::workflows as pb;
    use prost::Message;

    #[test]
    fn the_bytes_are_those_of_the_protocol() {
        let event = |id| pb::HistoryEvent { event_id: id, ..pb::HistoryEvent::default() };
        let ours = WorkItem {
            work: Some(Work::Turn(TurnRequest {
                instance_id: "a".to_owned(),
                execution_id: Some("run".to_owned()),
                past_events: vec![event(1).encode_to_vec().into()],
                new_events: vec![event(2).encode_to_vec().into(), event(3).encode_to_vec().into()],
                cached_history: Some(pb::CachedHistory { event_count: 4 }),
                ..TurnRequest::default()
            })),
            completion_token: "7".to_owned(),
        };

        let theirs = pb::WorkItem {
            request: Some(pb::work_item::Request::WorkflowRequest(pb::WorkflowRequest {
                instance_id: "a".to_owned(),
                execution_id: Some("run".to_owned()),
                past_events: vec![event(1)],
                new_events: vec![event(2), event(3)],
                cached_history: Some(pb::CachedHistory { event_count: 4 }),
                ..pb::WorkflowRequest::default()
            })),
            completion_token: "7".to_owned(),
        };
        assert_eq!(ours.encode_to_vec(), theirs.encode_to_vec());
    }
}
