//! Adopts the deliveries that an earlier dispatcher of the group began, so that healthy consumers do not get them twice.
//!
//! A consumer keeps each delivery until it is told that the verdict is committed. When its dispatcher ends, it joins the next
//! one with an [`Offer`] of these. The store has the processes of the members, so the new dispatcher knows whom to wait for.
//! Then it reads as far as the last offered message, and counts as in flight each one that it could deliver now. The others
//! are settled, in flight elsewhere, or behind an earlier message of their key that has to be repeated; those are cancelled.

use super::{Dispatcher, loading::LOAD_MAX};
use crate::{
    consumers::{Subscriber, Verdict},
    delivery::Outcome,
    ledger::Pending,
    limits::IN_FLIGHT_MAX,
    member::Peers,
    tables::Members,
};
use futures_util::{FutureExt, StreamExt, future::select, stream::FuturesUnordered};
use outrigger_kernel::{BoxFuture, Deadline, Wall, World, within};
use outrigger_keyspace::Stamp;
use std::{collections::BTreeMap, future::pending, sync::Arc, time::Duration};

/// How long a dispatcher waits for a member that has lost its connection, to this dispatcher or the last.
pub(crate) const REJOIN_WITHIN: Duration = Duration::from_secs(4);
/// Most messages read at once in the search for offered ones.
const PAGE: usize = 1_024;

/// The deliveries that a consumer brings from its last dispatcher: running, or ended but perhaps not committed.
#[derive(Clone, Debug)]
pub(crate) struct Offer {
    /// When the group was registered or last replayed, according to that dispatcher.
    pub(crate) reads_since: Wall,
    /// Each message and the number of its attempt.
    pub(crate) attempts: Vec<(Stamp, u32)>,
}

/// A consumer whose deliveries outlive its dispatcher.
pub(crate) trait Survivor: Send + Sync + 'static {
    /// A random number, which stays the same from one connection or dispatcher to the next.
    fn id(&self) -> u64;

    /// Its process, unless that is this one.
    fn process(&self) -> Option<&str>;

    /// `None` at its first dispatcher. With an offer it joins paused, since it has yet to repeat its last commands.
    fn offer(&self) -> Option<Offer>;

    /// Returns the verdicts to come on the messages `stamps`, and cancels its other deliveries. Each dispatcher calls this
    /// once, before its first delivery.
    fn adopt(&self, reads_since: Wall, stamps: Vec<Stamp>) -> Vec<BoxFuture<'static, Verdict>>;

    /// Says that the deliveries of these messages are over: they are requeued, or their verdicts are committed.
    fn forget(&self, stamps: Vec<Stamp>);
}

/// The members that a dispatcher waits for, and the offers that it has not answered.
pub(super) struct Adoption {
    stored: Members,
    awaited: Vec<String>,
    /// Each ends with the name of a process that is no longer worth waiting for.
    waits: FuturesUnordered<BoxFuture<'static, String>>,
    offers: Vec<(Arc<Subscriber>, Offer)>,
}

impl Adoption {
    pub(super) fn new(
        stored: Members,
        peers: Option<&Arc<dyn Peers>>,
        world: &Arc<dyn World>,
    ) -> Self {
        let deadline = Deadline::after(&**world, REJOIN_WITHIN);
        let wait = |process: &String| -> BoxFuture<'static, String> {
            let process = process.clone();
            let peers = peers.cloned();
            let world = Arc::clone(world);
            Box::pin(async move {
                if let Some(peers) = peers {
                    let lost =
                        select(peers.until_silent(&process), peers.until_gone(&process, true));
                    drop(within(&*world, deadline, lost).await);
                }
                process
            })
        };
        let waits = stored.processes.iter().map(wait).collect();
        Self { awaited: stored.processes.clone(), stored, waits, offers: Vec::new() }
    }

    /// Whether a consumer may be working on a message that seems ready for delivery.
    pub(super) fn is_pending(&self) -> bool {
        !self.awaited.is_empty() || !self.offers.is_empty()
    }

    /// Waits until an awaited member is gone or too late, and stops awaiting it.
    pub(super) async fn until_member_is_lost(&mut self) {
        match self.waits.next().await {
            Some(process) => self.stop_awaiting(&process),
            None => pending().await,
        }
    }

    fn stop_awaiting(&mut self, process: &str) {
        if let Some(index) = self.awaited.iter().position(|one| one == process) {
            self.awaited.remove(index);
        }
        if self.awaited.is_empty() {
            self.waits.clear();
        }
    }
}

impl Dispatcher {
    /// Takes the offer of a consumer that has just joined.
    pub(super) fn take_offer(&mut self, subscriber: &Arc<Subscriber>) {
        let Some(survivor) = &subscriber.survivor else { return };
        if let Some(process) = survivor.process().or(self.start.shared.own()) {
            self.adoption.stop_awaiting(process);
        }
        // It may be back before the end of its last connection has been noticed here.
        for earlier in self.machine.consumers.earlier_of(subscriber) {
            self.machine.consumers.leave(&earlier, None, self.ledger.verdict_count());
            self.take_back(|one| Arc::ptr_eq(one, &earlier));
        }
        let offer = survivor.offer();
        self.machine.consumers.pause(subscriber, offer.is_some());
        match offer.filter(|it| it.reads_since == self.pass.reads_since && !it.attempts.is_empty())
        {
            Some(offer) => {
                // So that it does not leave before the answer.
                self.machine.consumers.handed(subscriber, offer.attempts.len());
                self.adoption.offers.push((Arc::clone(subscriber), offer));
            }
            None => drop(survivor.adopt(self.pass.reads_since, Vec::new())),
        }
    }

    /// Drops the offers of consumers whose deliveries are cancelled.
    pub(super) fn drop_offers(&mut self, of: impl Fn(&Arc<Subscriber>) -> bool) {
        for (subscriber, offer) in self.adoption.offers.extract_if(.., |(one, _)| of(one)) {
            let count = offer.attempts.len();
            self.machine.consumers.returned(&subscriber, count, count, self.ledger.verdict_count());
        }
    }

    /// Queues the list of members for the next commit, if it has changed.
    pub(super) fn store_members(&mut self) {
        let Adoption { stored, awaited, .. } = &mut self.adoption;
        let now = || self.machine.consumers.processes().chain(awaited.iter().map(String::as_str));
        if !now().eq(&stored.processes) {
            stored.processes = now().map(str::to_owned).collect();
            self.ledger.set_members(stored);
        }
    }

    /// Once the members are back: reads the offered messages, and when they are read, answers the offers.
    pub(super) fn continue_adoption(&mut self) {
        if self.adoption.offers.is_empty() || !self.adoption.awaited.is_empty() {
            return;
        }
        let is_reading = self.reading.is_some() || self.loading.is_some();
        let is_overtaking = self.searching.is_some() || self.ledger.is_overtaking();
        let is_taking_back = self.runner.is_cancelling();
        if is_reading || is_overtaking || is_taking_back || self.retry_read_at.is_some() {
            return;
        }
        let mut offered = BTreeMap::new();
        for (index, (_, offer)) in self.adoption.offers.iter().enumerate() {
            offered.extend(offer.attempts.iter().map(|attempt| (*attempt, index)));
        }
        let parked = self
            .ledger
            .take_parked(LOAD_MAX, |stamp, attempt| offered.contains_key(&(stamp, attempt)));
        let is_unread =
            offered.last_key_value().is_some_and(|(last, _)| last.0 > self.ledger.unread().0);
        // The last dispatcher had no more than this in flight.
        let (messages, bytes) = self.ledger.read_ahead();
        let has_room = messages < IN_FLIGHT_MAX
            && bytes <= self.start.shared.settings.in_flight_bytes
            && self.ledger.held() < self.held_max();
        if !parked.is_empty() {
            self.load(parked);
        } else if is_unread && has_room && !self.caught_up {
            self.read(PAGE);
        } else {
            self.answer_offers(&offered);
        }
    }

    /// `offered` has the index of the offer for each attempt.
    fn answer_offers(&mut self, offered: &BTreeMap<(Stamp, u32), usize>) {
        let offers = std::mem::take(&mut self.adoption.offers);
        let mut adopted: Vec<Vec<Pending>> = vec![Vec::new(); offers.len()];
        let mut others = Vec::new();
        let mut previous = None;
        // After an adopted message, the next one of its key may have been delivered too.
        while let Some(message) = self.ledger.take(previous.as_ref()) {
            let index = offered.get(&(message.stamp, message.failed.saturating_add(1)));
            previous = index.map(|_| message.clone());
            index.map_or(&mut others, |index| &mut adopted[*index]).push(message);
        }
        self.ledger.put_back(others);
        for ((subscriber, offer), messages) in offers.into_iter().zip(adopted) {
            let Some(survivor) = &subscriber.survivor else { continue };
            let stamps = messages.iter().map(|message| message.stamp).collect();
            let verdicts = survivor.adopt(self.pass.reads_since, stamps);
            for (message, verdict) in messages.into_iter().zip(verdicts) {
                let outcome = verdict.map(|verdict| Outcome::Verdicts(vec![verdict]));
                let number = self.machine.begin(Arc::clone(&subscriber), vec![message]);
                self.runner.spawn(number, outcome);
            }
            let count = offer.attempts.len();
            self.machine.consumers.returned(&subscriber, count, 0, self.ledger.verdict_count());
        }
    }
}
