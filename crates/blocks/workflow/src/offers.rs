//! Offers: work that other processes may do in place of an instance's owner, whose workers lack the code for it or have no
//! room for it.
//!
//! A process that takes an offer commits without the slot's fence. That is safe, since every commit depends on the
//! instance's record.

use crate::{
    hub::{Hub, locked},
    tables::{Claim, Instance, OFFERS, Offer},
};
use outrigger_kernel::{Deadline, within};
use outrigger_keyspace::{Level, StoreFault};
use outrigger_work::{Scan, until_done};
use std::{sync::Arc, time::Duration};

/// The number under which the next turn is offered. Activities have their event numbers.
pub(crate) const TURN: i32 = -1;
/// How often an open offer is tried again, since the processes that have not declined it may have left.
const RETRY_INTERVAL: Duration = Duration::from_secs(10);
/// The pause between two readings of the offers, for each offer, so that many cost a small share of the time.
const PAUSE_PER_OFFER: Duration = Duration::from_micros(100);

impl Offer {
    /// Whether it was made only for lack of room. Such an offer ends when its activity is claimed.
    pub(crate) fn is_overflow(&self) -> bool {
        self.declined_by.is_empty()
    }
}

impl Instance {
    /// The offer of the activity `number`, or of the [`TURN`].
    pub(crate) fn offer(&self, number: i32) -> Option<&Offer> {
        self.offers.iter().find(|offer| offer.number == number)
    }

    /// All that decides who may take the offers, if there are any. The other processes are woken when it changes.
    pub(crate) fn offer_state(&self) -> Option<(&[Offer], &[Claim], bool)> {
        (!self.offers.is_empty()).then_some((&self.offers, &self.claims, self.is_stalled))
    }

    /// Removes and returns an offer.
    pub(crate) fn withdraw(&mut self, number: i32) -> Option<Offer> {
        self.offers.extract_if(.., |offer| offer.number == number).next()
    }
}

impl Hub {
    /// Whether this process runs work of instances that it does not own.
    pub(crate) fn takes_offers(&self) -> bool {
        self.workers.count() > 0
            && !self.ownership.draining.is_cancelled()
            && !self.vault.is_locked_out()
    }

    /// A version of the app that is held back runs only what no other has the code for.
    pub(crate) fn takes(&self, offer: &Offer) -> bool {
        self.takes_offers() && !(offer.is_overflow() && self.ownership.slots.is_on_standby())
    }

    pub(crate) fn is_offered(&self, instance: &str) -> bool {
        locked(&self.ownership.offered).contains_key(instance) && self.takes_offers()
    }

    pub(crate) fn has_declined(&self, offer: &Offer) -> bool {
        offer.declined_by.iter().any(|member| member == self.ownership.member())
    }

    /// Adds this process to those that have declined `offer`. Returns whether all that have workers have.
    pub(crate) async fn decline(&self, offer: &mut Offer) -> Result<bool, StoreFault> {
        let mut members = self.ownership.slots.members_on_standby().await?;
        members.extend(self.members(&self.app).await?);
        offer.declined_by.retain(|member| members.contains(member));
        if !self.has_declined(offer) {
            offer.declined_by.push(self.ownership.member().to_owned());
        }
        Ok(members.iter().all(|member| offer.declined_by.contains(member)))
    }

    /// Wakes the instances whose offers have changed, and all that have offers when the workers have changed.
    pub(crate) async fn follow_offers(self: &Arc<Self>) {
        let world = &**self.world();
        let range = OFFERS.range(&(self.app.clone(),));
        let mut changes = self.space.watch(range.clone());
        let mut workers = self.worker_changes();
        let mut has_new_workers = true;
        let mut retry = Deadline::after(world, RETRY_INTERVAL);
        loop {
            let read = || async {
                let snapshot = self.space.snapshot(Level::Linearizable).await?;
                Scan::new(&*snapshot, &OFFERS, range.clone()).rows().await
            };
            let rows = until_done(world, &self.app, read).await;
            let offered = rows.iter().map(|row| (row.key.1.clone(), row.revision)).collect();
            let known = std::mem::replace(&mut *locked(&self.ownership.offered), offered);
            let is_due = retry.expired(world.mono());
            for row in &rows {
                let retries = has_new_workers || is_due && !row.value.is_stalled;
                if retries || known.get(&row.key.1) != Some(&row.revision) {
                    self.wake_in_turn(&row.key.1, retries).await;
                }
            }
            if is_due {
                retry = Deadline::after(world, RETRY_INTERVAL);
            }
            world.sleep(PAUSE_PER_OFFER * rows.len() as u32).await;
            let changed = async {
                tokio::select! {
                    biased;
                    _ = workers.changed() => true,
                    _ = changes.changed() => false,
                }
            };
            has_new_workers = if rows.iter().all(|row| row.value.is_stalled) {
                changed.await
            } else {
                within(world, retry, changed).await.unwrap_or(false)
            };
        }
    }
}
