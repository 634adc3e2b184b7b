//! Claims the activities of an instance, and starts them once the claims are stored.
//!
//! An activity without a claim is queued. It is claimed in a commit that depends on the instance's record, so none
//! starts after the instance has been terminated; usually that is the commit of the turn that schedules it.

use super::{
    commit::Commit,
    state::{Next, Runner},
};
use crate::{
    events::activity_of,
    hub::{Hub, Signal},
    record::{Claim, Instance, Offer, TURN},
    tables::Message,
    turn::Outgoing,
    workers::{Class, Kind},
};
use foldhash::fast::RandomState;
use outrigger_keyspace::StoreFault;
use outrigger_work::planted::Bug;
use std::{
    collections::{BTreeMap, BTreeSet, HashSet},
    sync::Arc,
};

/// How many activities of one class an instance offers at a time.
const OFFERS_MAX: usize = 64;

/// The event numbers of activities.
type Numbers = HashSet<i32, RandomState>;

impl Runner {
    /// Brings the claims up to date in a commit of their own; `None` if they are.
    pub(super) async fn start_activities(&mut self) -> Result<Option<Next>, StoreFault> {
        if self.are_activities_settled {
            return Ok(None);
        }

        let record = self.record().filter(|record| !record.activities.is_empty());
        let Some(mut record) = record.cloned() else { return Ok(None) };
        let mut commit = Commit::default();
        let taken = self.release_claims(&mut record, &mut commit);
        if self.has_unclaimed(&record, &taken) && !self.load_events().await? {
            return Ok(Some(Next::Again));
        }
        self.add_claims(&mut record, &taken, &mut commit);

        let is_same =
            |other: &Instance| other.claims == record.claims && other.offers == record.offers;
        if self.record().is_some_and(is_same) && commit.started.is_empty() {
            return Ok(None);
        }
        commit.record = Some(record);
        self.commit(commit).await.map(|_| Some(Next::Again))
    }

    /// Whether `record` has an activity that is not `taken`, and that this process may run.
    fn has_unclaimed(&self, record: &Instance, taken: &Numbers) -> bool {
        let is_open = |number| number != TURN && !taken.contains(&number);
        if self.is_owner() {
            return taken.len() < record.activities.len();
        }
        record.offers.iter().any(|offer| self.hub.takes(offer) && is_open(offer.number))
    }

    /// Removes the claims that are over: those of activities that have ended, that this process no longer runs, or whose
    /// process has gone. Returns the activities that must not be started, since they are claimed or have a result.
    pub(super) fn release_claims(&self, record: &mut Instance, commit: &mut Commit) -> Numbers {
        let pending: Numbers = record.activities.iter().copied().collect();
        record.offers.retain(|offer| offer.number == TURN || pending.contains(&offer.number));
        record.interruptions.retain(|number, _| pending.contains(number));
        if record.activities.is_empty() && !Bug::RefuseIdAfterEnd.is_planted() {
            record.claims.clear();
        }
        if record.activities.is_empty() {
            return Numbers::default();
        }

        let hub = &self.hub;
        let id = &self.keys.instance;
        let new = self.inbox.events.iter().chain(&self.results).filter(|new| new.run == record.run);
        let finished = new.filter_map(|new| activity_of(&new.event));
        let is_known =
            |number: &i32| pending.contains(number) && !Bug::RepeatFinishedActivity.is_planted();
        let mut taken: Numbers = finished.filter(is_known).collect();
        record.claims.retain_mut(|claim| {
            claim.activities.retain(|number| pending.contains(number));
            !claim.activities.is_empty()
        });
        // As after each step of a workflow that runs one activity at a time.
        if record.claims.is_empty() {
            return taken;
        }

        let session = hub.ownership.session();
        let running = hub.activities.in_flight(id, &record.run);
        for claim in &mut record.claims {
            let mut lost = Vec::new();
            if Some(&claim.session) == session.as_ref() {
                let is_over =
                    |number: &mut i32| !running.contains(number) && !taken.contains(number);
                lost.extend(claim.activities.extract_if(.., is_over));
            } else if self.is_lost(claim) {
                lost.append(&mut claim.activities);
                // That process may have stored results before it left.
                commit.has_read_inbox = true;
            }

            for number in lost.into_iter().filter(|number| !self.given_back.contains(number)) {
                *record.interruptions.entry(number).or_default() += 1;
            }
            taken.extend(&claim.activities);
        }
        record.claims.retain(|claim| !claim.activities.is_empty());
        taken
    }

    /// Whether this process may take away the claim of another one. If it is too early to tell, the runner is sent a
    /// signal later.
    pub(super) fn is_lost(&self, claim: &Claim) -> bool {
        let has_ended =
            self.ended_sessions.contains(&claim.session) || Bug::IgnoreActivityClaims.is_planted();
        if self.is_owner() && !has_ended {
            watch_claim(&self.hub, &claim.session, &self.keys.instance);
        }
        self.is_owner() && has_ended
    }

    /// Claims the activities that are not `taken`, as far as there are tickets, and queues the instance for the others.
    pub(super) fn add_claims(
        &mut self,
        record: &mut Instance,
        taken: &Numbers,
        commit: &mut Commit,
    ) {
        self.are_activities_settled = true;
        // The unread part of the inbox may have results.
        if self.inbox.has_backlog {
            return;
        }
        let Some(session) = self.hub.ownership.session() else { return };
        if !self.has_unclaimed(record, taken) {
            return;
        }

        let running = self.hub.activities.in_flight(&self.keys.instance, &record.run);
        let pending: Numbers = record.activities.iter().copied().collect();
        // Those that still run here, although their claims were taken away.
        let unclaimed = |number: &i32| {
            pending.contains(number) && !taken.contains(number) && self.may_run(record, *number)
        };
        let mut activities: Vec<i32> = running.iter().copied().filter(unclaimed).collect();
        let Some(mut events) = self.loaded.as_mut().and_then(|loaded| loaded.events.take()) else {
            return;
        };
        events.scheduled.retain(|number, _| pending.contains(number));
        let served: BTreeSet<Class> =
            self.tickets.iter().map(|ticket| ticket.class.clone()).collect();

        // For each class that has to queue, how many more of its activities are offered.
        let mut queued = BTreeMap::new();
        for (number, scheduled) in &events.scheduled {
            if taken.contains(number) || running.contains(number) || !self.may_run(record, *number)
            {
                continue;
            }

            let class = Class::new(Kind::Activity, &scheduled.name, scheduled.bytes);
            let is_declined =
                record.offer(*number).is_some_and(|offer| self.hub.ownership.has_declined(offer));
            if is_declined && !self.retries && !served.contains(&class) {
                continue;
            }

            if !queued.contains_key(&class)
                && let Some(ticket) =
                    self.ticket(class.clone(), scheduled.bytes, served.contains(&class))
            {
                activities.push(*number);
                commit.started.push((scheduled.at, ticket));
                continue;
            }

            let at_first = |class: &Class| if self.overflows(class) { OFFERS_MAX } else { 0 };
            let left = queued.entry(class).or_insert_with_key(at_first);
            if *left > 0 && record.offer(*number).is_none() {
                record.offers.push(Offer { number: *number, ..Offer::default() });
            }
            *left = left.saturating_sub(1);
        }

        if let Some(loaded) = &mut self.loaded {
            loaded.events = Some(events);
        }
        if !activities.is_empty() {
            commit.is_fenced |= activities.iter().any(|number| record.offer(*number).is_none());
            record
                .offers
                .retain(|offer| !offer.is_overflow() || !activities.contains(&offer.number));
            record.claims.push(Claim { session, since_us: self.hub.now_us(), activities });
        }
    }

    /// Writes the results that no turn can take now to the inbox, where they outlast this process.
    pub(super) async fn store_results(&mut self) -> Result<Next, StoreFault> {
        let outgoing = self.results.iter().map(|result| {
            let (engine, instance) = self.keys.pair();
            Outgoing { engine, instance, message: Message::new(&result.event, &result.run) }
        });
        // They are valid whatever has happened to the record, so a busy owner cannot make this commit fail.
        let commit = Commit { outgoing: outgoing.collect(), is_blind: true, ..Commit::default() };
        if self.commit(commit).await? {
            self.results.clear();
        }
        self.is_stale = true;
        Ok(Next::Again)
    }
}

/// Tells the runner of `instance` when the session of a claim has ended.
fn watch_claim(hub: &Arc<Hub>, session: &str, instance: &str) {
    let start_watching = |session: &str| {
        let world = hub.world();
        let hub = Arc::clone(hub);
        let session = session.to_owned();
        let watching = async move { hub.until_stopped(watch_claimant(&hub, session)).await };
        drop(world.spawn("workflow claims", Box::pin(watching)));
    };
    hub.ownership.await_claimant(session, instance, start_watching);
}

async fn watch_claimant(hub: &Arc<Hub>, session: String) {
    for instance in hub.ownership.claimant_ended(&session).await {
        let session = session.clone();
        let pace = hub.pace(&instance).await;
        hub.signal(&instance, Signal::SessionEnded { session, pace });
    }
}
