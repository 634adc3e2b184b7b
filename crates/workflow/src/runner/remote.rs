//! Runs an activity that a workflow of another app has requested.
//!
//! The request is the only message of an inbox without a record. It holds the claim, and the commit that sends the
//! result to the caller deletes it.

use super::{Next, Runner, load::NewEvent, save::Commit};
use crate::{
    access::DENIED,
    activity,
    admission::Class,
    read,
    tables::{Caller, Claim, Message, put},
    turn::Outgoing,
    workers::Kind,
};
use bytes::Bytes;
use outrigger_keyspace::StoreFault;
use outrigger_proto::workflows::{
    HistoryEvent, PropagatedHistory, TaskScheduledEvent, history_event::EventType,
};
use outrigger_work::planted::Bug;
use prost::Message as _;

/// A stored request for an activity.
pub(super) struct Request {
    pub(super) row: Bytes,
    pub(super) revision: u64,
    pub(super) message: Message,
    pub(super) event: HistoryEvent,
}

impl Runner {
    pub(super) async fn serve(&mut self) -> Result<Next, StoreFault> {
        let Some(Request { row, revision, mut message, event }) = self.inbox.request.take() else {
            return Ok(Next::Wait);
        };
        // The request is read again for each step.
        self.is_stale = true;
        let (hub, id) = (std::sync::Arc::clone(&self.hub), self.keys.instance.clone());
        let (caller, number) = (message.requested_by.clone().unwrap_or_default(), event.event_id);
        let mut commit =
            Commit { required: Some((row.clone(), Some(revision))), ..Commit::default() };
        if let Some(result) = self.results.first() {
            let message = Message::new(
                &HistoryEvent { router: event.router, ..result.event.clone() },
                &caller.run,
            );
            commit.outgoing.push(Outgoing { app: caller.app, instance: caller.instance, message });
            // The results are dropped once the request is gone.
            return self.commit(Commit { rows: vec![row], ..commit }).await.map(|_| Next::Again);
        }
        let (slot, session) = (hub.slot(self.keys.slot), hub.session());
        let is_running = !hub.activities.in_flight(&id, &caller.run).is_empty();
        let is_claimed = message.claim.as_ref().is_some_and(|claim| {
            if Some(&claim.session) == session.as_ref() {
                return is_running;
            }
            let has_ended = || hub.has_claim_ended(&claim.session, &id);
            slot.is_none() || !has_ended() && !Bug::IgnoreActivityClaims.is_planted()
        });
        let Some(EventType::TaskScheduled(task)) =
            event.event_type.as_ref().filter(|_| !is_claimed)
        else {
            return Ok(Next::Wait);
        };
        let mut ticket = None;
        if slot.is_some() && !is_running {
            if !self.is_wanted(&caller, number).await? {
                commit.rows.push(row);
                return self.commit(commit).await.map(|_| Next::Again);
            }
            let bytes = message.event.len() + message.ancestry.len();
            ticket = self.ticket(Class::new(Kind::Activity, &task.name, bytes), bytes, false);
            if ticket.is_some() && !hub.admits(&caller.app, &event, "").await? {
                self.deny(caller, number, task.clone());
                return Ok(Next::Again);
            }
        }
        let claims = slot.is_some() && (is_running || ticket.is_some());
        let claim = session.filter(|_| claims).map(|session| Claim {
            session,
            since_us: hub.now_us(),
            activities: vec![number],
        });
        if claim.is_none() && message.claim.is_none() {
            return Ok(Next::Wait);
        }
        (commit.is_fenced, message.claim) = (claim.is_some(), claim);
        commit.writes.push(put(row, &message));
        commit.keeps_mark = true;
        self.reading = None;
        if let (true, Some(ticket)) =
            (self.commit(commit).await? && message.claim.is_some(), ticket)
        {
            let ancestry = Some(message.ancestry).filter(|ancestry| !ancestry.is_empty());
            let history = ancestry.and_then(|ancestry| PropagatedHistory::decode(ancestry).ok());
            let request =
                activity::request((&caller.instance, &caller.run), number, task.clone(), history);
            hub.start_activity(&id, ticket, request, event.timestamp);
        }
        Ok(Next::Again)
    }

    /// Whether the caller still waits for its activity `number`.
    async fn is_wanted(&self, caller: &Caller, number: i32) -> Result<bool, StoreFault> {
        let waiting = read::record(&self.hub.space, &caller.app, &caller.instance).await?;
        let waits = waiting.is_some_and(|it| {
            it.run == caller.run && !it.has_ended() && it.activities.contains(&number)
        });
        Ok(waits || Bug::StartActivitiesAfterEnd.is_planted())
    }

    /// Gives the requested activity the result that the access policy denies it.
    fn deny(&mut self, caller: Caller, number: i32, task: TaskScheduledEvent) {
        let request = activity::request((&caller.instance, &caller.run), number, task, None);
        let denied = activity::failed(DENIED.0, DENIED.1.to_owned());
        let result = activity::outcome(&self.hub, &request, denied);
        self.results.push(NewEvent::result(result, caller.run, false));
    }
}
