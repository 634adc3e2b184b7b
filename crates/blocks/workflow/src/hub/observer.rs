//! [`Observer`]: what an engine tells about its work.

use super::action::Action;
use crate::record::Instance;
use outrigger_proto::workflows as pb;
use outrigger_server::observation::WatchedWork;
use std::time::Duration;

/// Receives the outcomes of workflows and activities, for metrics and traces.
pub trait Observer: Send + Sync + 'static {
    /// An instance has had its first turn.
    fn started(&self, instance: &Instance);

    /// A turn over a history of this size in bytes has added `events`.
    fn turn_ended(&self, instance: &Instance, bytes: usize, events: &[pb::HistoryEvent]);

    /// An instance has ended.
    fn ended(&self, id: &str, instance: &Instance);

    /// An activity is handed to a worker, `waited` after it was scheduled. The observer may set its trace context.
    fn activity_started(&self, request: &mut pb::ActivityRequest, waited: Duration);

    /// An activity has ended, `took` after it was handed to its worker. The request lacks its input.
    fn activity_ended(
        &self,
        request: &pb::ActivityRequest,
        failure: Option<&String>,
        took: Duration,
    );

    /// The same for one that has failed with an error which is not to be retried, as for a declined card.
    fn activity_refused(&self, request: &pb::ActivityRequest, reason: &str, took: Duration) {
        self.activity_ended(request, Some(&reason.to_owned()), took);
    }

    /// What counts the outcome of an activity that begins now for a rollout.
    fn watch_activity(&self) -> Option<WatchedWork> {
        None
    }

    /// The access policy has decided on a call from a workflow of the app `caller`.
    fn access_decided(&self, caller: &str, action: Action, is_allowed: bool);
}
