//! Adopts the deliveries that an earlier dispatcher of the group began, so that healthy consumers do not get them twice.
//!
//! A consumer keeps each delivery until it is told that the verdict is committed. When its dispatcher ends, it joins the next
//! one with an [`Offer`] of these. The store has the processes of the members, so the new dispatcher knows whom to wait for.
//! Then it reads as far as the last offered message, and counts as in flight each one that it could deliver now. The others
//! are settled, in flight elsewhere, or behind an earlier message of their key that has to be repeated; those are cancelled.

use crate::{
    consumer::Offer,
    delivery::{Consumers, Machine, Outcome, Runner, Subscriber},
    ledger::{Ledger, Pending},
    peers::Peers,
    tables::Members,
};
use futures_util::{FutureExt, StreamExt, future::select, stream::FuturesUnordered};
use outrigger_kernel::{BoxFuture, Deadline, Wall, World, within};
use outrigger_keyspace::Stamp;
use std::{collections::BTreeMap, future::pending, sync::Arc, time::Duration};

/// How long a dispatcher waits for a member that has lost its connection, to this dispatcher or the last.
pub(crate) const REJOIN_WITHIN: Duration = Duration::from_secs(4);

/// For each offered message and the number of its attempt: the index of the offer.
pub(super) type Offered = BTreeMap<(Stamp, u32), usize>;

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

    pub(super) fn stop_awaiting(&mut self, process: &str) {
        if let Some(index) = self.awaited.iter().position(|awaited| awaited == process) {
            self.awaited.remove(index);
        }
        if self.awaited.is_empty() {
            self.waits.clear();
        }
    }

    /// Keeps the offer of a consumer that has just joined, to answer it later.
    pub(super) fn keep_offer(
        &mut self,
        consumers: &mut Consumers,
        subscriber: &Arc<Subscriber>,
        offer: Offer,
    ) {
        // So that it does not leave before the answer.
        consumers.handed(subscriber, offer.attempts.len());
        self.offers.push((Arc::clone(subscriber), offer));
    }

    /// Drops the offers of consumers whose deliveries are cancelled.
    pub(super) fn drop_offers(
        &mut self,
        ledger: &Ledger,
        consumers: &mut Consumers,
        of: impl Fn(&Arc<Subscriber>) -> bool,
    ) {
        for (subscriber, offer) in self.offers.extract_if(.., |(subscriber, _)| of(subscriber)) {
            let count = offer.attempts.len();
            consumers.returned(&subscriber, count, count, ledger.verdict_count());
        }
    }

    /// Queues the list of members for the next commit, if it has changed.
    pub(super) fn store_members(&mut self, ledger: &mut Ledger, consumers: &Consumers) {
        let Self { stored, awaited, .. } = self;
        let now = || consumers.processes().chain(awaited.iter().map(String::as_str));
        if !now().eq(&stored.processes) {
            stored.processes = now().map(str::to_owned).collect();
            ledger.set_members(stored);
        }
    }

    /// Whether there are offers, and all members are back.
    pub(super) fn has_all_offers(&self) -> bool {
        !self.offers.is_empty() && self.awaited.is_empty()
    }

    pub(super) fn offered(&self) -> Offered {
        let mut offered = BTreeMap::new();
        for (index, (_, offer)) in self.offers.iter().enumerate() {
            offered.extend(offer.attempts.iter().map(|attempt| (*attempt, index)));
        }
        offered
    }

    /// Counts as in flight each `offered` message that could be delivered now, and tells the consumers which those are.
    pub(super) fn answer_offers(
        &mut self,
        ledger: &mut Ledger,
        machine: &mut Machine<Pending>,
        runner: &mut Runner,
        reads_since: Wall,
        offered: &Offered,
    ) {
        let offers = std::mem::take(&mut self.offers);
        let mut adopted: Vec<Vec<Pending>> = vec![Vec::new(); offers.len()];
        let mut others = Vec::new();
        let mut previous = None;
        // After an adopted message, the next one of its key may have been delivered too.
        while let Some(message) = ledger.take(previous.as_ref()) {
            let index = offered.get(&(message.stamp, message.failed.saturating_add(1)));
            previous = index.map(|_| message.clone());
            index.map_or(&mut others, |index| &mut adopted[*index]).push(message);
        }

        ledger.put_back(others);
        for ((subscriber, offer), messages) in offers.into_iter().zip(adopted) {
            let Some(survivor) = &subscriber.survivor else { continue };
            let stamps = messages.iter().map(|message| message.stamp).collect();
            let verdicts = survivor.adopt(reads_since, stamps);
            for (message, verdict) in messages.into_iter().zip(verdicts) {
                let outcome = verdict.map(|verdict| Outcome::Verdicts(vec![verdict]));
                let number = machine.begin(Arc::clone(&subscriber), vec![message]);
                runner.spawn(number, outcome);
            }
            let count = offer.attempts.len();
            machine.consumers.returned(&subscriber, count, 0, ledger.verdict_count());
        }
    }
}
