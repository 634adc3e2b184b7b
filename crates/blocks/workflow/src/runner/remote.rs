//! Runs an activity that a workflow of another app has requested, or that has outlived its run.
//!
//! The request is the only message of an inbox without a record. It holds the claim, and the commit that sends the
//! result to the caller deletes it.

use super::{
    attempt,
    commit::Commit,
    loaded::{NewEvent, Request},
    state::{Next, Runner},
};
use crate::{
    events::propagated,
    hub::{DENIED_MESSAGE, DENIED_TYPE},
    names::EngineName,
    record::{Claim, Offer},
    tables::{Caller, Message, put, unawaited_mark},
    turn::Outgoing,
    workers::{Class, Kind},
};
use outrigger_keyspace::{Level, StoreFault, Write};
use outrigger_proto::workflows::{HistoryEvent, TaskScheduledEvent, history_event::EventType};
use outrigger_work::planted::Bug;

impl Request {
    /// A commit that depends on the request being as it was read.
    fn commit(&self) -> Commit {
        Commit { required: Some((self.row.clone(), Some(self.revision))), ..Commit::default() }
    }
}

impl Runner {
    pub(super) async fn serve(&mut self) -> Result<Next, StoreFault> {
        let Some(request) = self.inbox.request.take() else { return Ok(Next::Wait) };
        // The request is read again for each step.
        self.is_stale = true;
        if !self.results.is_empty() {
            return self.answer(request).await;
        }

        let mut commit = request.commit();
        let deletion = self.deletion(&request);
        let Request { row, mut message, event, .. } = request;
        self.requested_lane = message.lane();

        let hub = std::sync::Arc::clone(&self.hub);
        let id = self.keys.instance.clone();
        let caller = message.requested_by.clone().unwrap_or_default();
        let number = event.event_id;
        let slot = hub.ownership.slot_of(&self.keys);
        let session = hub.ownership.session();
        let is_running = !hub.activities.in_flight(&id, &caller.run).is_empty();
        if self.is_claimed(&message, is_running) {
            return Ok(Next::Wait);
        }
        let Some(EventType::TaskScheduled(task)) = &event.event_type else {
            return Ok(Next::Wait);
        };

        let is_interrupted = message.claim.is_some() && !self.given_back.contains(&number);
        message.is_claim_inherited = false;
        message.has_begun |= is_interrupted;
        message.interruptions += u32::from(is_interrupted);

        let offer = message.offer.as_ref();
        let may_run = slot.is_some() || offer.is_some_and(|offer| hub.takes(offer));
        let is_declined = offer.is_some_and(|offer| hub.ownership.has_declined(offer));
        let mut ticket = None;
        let mut overflows = false;
        if may_run && !is_running && (!is_declined || self.retries || !self.tickets.is_empty()) {
            if !self.is_wanted(&caller, number).await? {
                return self.commit(deletion).await.map(|_| Next::Again);
            }
            let bytes = message.event.len() + message.ancestry.len();
            let class = Class::new(Kind::Activity, &task.name, bytes);
            overflows = offer.is_none() && self.overflows(&class);
            ticket = self.ticket(class, bytes, false);
            if ticket.is_some() && !hub.admits(&caller.engine, &event, "").await? {
                self.deny(caller, number, task.clone());
                return Ok(Next::Again);
            }
        }

        let claims = may_run && (is_running || ticket.is_some());
        let claim = match session {
            Some(session) if claims => {
                Some(Claim { session, since_us: hub.now_us(), activities: vec![number] })
            }
            _ => None,
        };
        if claim.is_none() && message.claim.is_none() && !overflows {
            return Ok(Next::Wait);
        }

        commit.is_fenced = claim.is_some() && offer.is_none();
        message.claim = claim;
        if message.claim.is_none() && overflows {
            message.offer = Some(Offer::default());
            commit.writes.push(self.keys.request_offer_write());
        } else if message
            .offer
            .take_if(|offer| message.claim.is_some() && offer.is_overflow())
            .is_some()
        {
            commit.writes.push(self.keys.no_offers_write());
        }

        commit.writes.push(put(row, &message));
        commit.keeps_mark = true;
        self.reading = None;

        let is_committed = self.commit(commit).await?;
        if is_committed
            && message.claim.is_some()
            && let Some(ticket) = ticket
        {
            let history = propagated(message.ancestry);
            let request =
                attempt::request((&caller.instance, &caller.run), number, task.clone(), history);
            attempt::start_activity(
                &hub,
                &id,
                ticket,
                request,
                event.timestamp,
                message.interruptions,
            );
        }
        Ok(Next::Again)
    }

    /// Whether the claim of a request still holds. `is_running` tells whether this runner has its activity in flight.
    fn is_claimed(&self, message: &Message, is_running: bool) -> bool {
        match &message.claim {
            None => false,
            Some(claim) if Some(&claim.session) == self.hub.ownership.session().as_ref() => {
                // An inherited one is in flight for the runner of its instance, which tells this runner of its loss.
                is_running || message.is_claim_inherited && self.losses.is_empty()
            }
            Some(claim) => !self.is_lost(claim),
        }
    }

    /// Sends the result to the caller, unless it only says that the activity is unknown here and others may know it,
    /// or have known it.
    async fn answer(&mut self, mut request: Request) -> Result<Next, StoreFault> {
        let Some(result) = self.results.first() else { return Ok(Next::Again) };
        let mut offer = request.message.offer.clone().unwrap_or_default();
        if result.is_unknown
            && (!self.hub.ownership.decline(&mut offer).await? || request.message.has_begun)
        {
            let session = self.hub.ownership.session();
            request.message.claim.take_if(|claim| Some(&claim.session) == session.as_ref());
            request.message.offer = Some(offer);
            let writes =
                vec![put(request.row.clone(), &request.message), self.keys.request_offer_write()];
            if self.commit(Commit { writes, keeps_mark: true, ..request.commit() }).await? {
                self.results.remove(0);
                self.retries = false;
            }
            return Ok(Next::Again);
        }

        let mut commit = self.deletion(&request);
        let Caller { engine, instance, run } = request.message.requested_by.unwrap_or_default();
        let event = HistoryEvent { router: request.event.router, ..result.event.clone() };
        let engine = EngineName::from_text(engine);
        commit.outgoing.push(Outgoing { engine, instance, message: Message::new(&event, &run) });
        // The results are dropped once the request is gone.
        self.commit(commit).await.map(|_| Next::Again)
    }

    /// The commit that deletes the request.
    fn deletion(&self, request: &Request) -> Commit {
        let mut writes = Vec::new();
        if request.message.offer.is_some() {
            writes.push(self.keys.no_offers_write());
        }
        writes.push(Write::Delete { key: unawaited_mark(self.keys.instance.clone()) });
        Commit { writes, rows: vec![request.row.clone()], ..request.commit() }
    }

    async fn is_wanted(&self, caller: &Caller, number: i32) -> Result<bool, StoreFault> {
        let snapshot = self.hub.space.snapshot(Level::Linearizable).await?;
        Ok(caller.wants(&*snapshot, number).await? || Bug::StartActivitiesAfterEnd.is_planted())
    }

    /// Gives the requested activity the result that the access policy denies it.
    fn deny(&mut self, caller: Caller, number: i32, task: TaskScheduledEvent) {
        let request = attempt::request((&caller.instance, &caller.run), number, task, None);
        let denied = attempt::failed(DENIED_TYPE, DENIED_MESSAGE.to_owned());
        let result = attempt::outcome(&self.hub, &request, denied);
        self.results.push(NewEvent::result(result, caller.run, false));
    }
}
