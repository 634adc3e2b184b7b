//! What one process has of an app's instances: its slots, its session, and the offers of the other processes.
//!
//! The tasks of the [owner](crate::owner) keep it up to date.

use crate::{
    names::EngineName,
    partitions::{Directory, OWNERS, PARTITIONS},
    record::Offer,
    tables::{Keys, SLOTS, slot_of},
};
use outrigger_coordination::{GroupError, Locks};
use outrigger_kernel::{Deadline, World};
use outrigger_keyspace::{StoreFault, TransactError, Tx};
use outrigger_work::{Slot, Slots};
use parking_lot::Mutex;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, atomic::AtomicBool},
    time::Duration,
};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

/// The name of the lock store that holds the groups of workflows.
const STORE: &str = "workflows";
/// The same for the groups that share out partitions.
const PARTITIONS_STORE: &str = "workflow-partitions";
/// The timeout of a request to the store.
pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_secs(4);

/// The slots of one app, as one process has them.
pub(crate) struct Ownership {
    engine: EngineName,
    world: Arc<dyn World>,
    /// The lock store that has the groups of workflows.
    pub(super) locks: Locks,
    /// The group of all processes with workers, which shares out the slots of the main store.
    pub(crate) slots: Slots,
    directory: Arc<Directory>,
    pub(crate) lease: Duration,
    /// The session under which this process claims activities.
    session: Mutex<Option<String>>,
    owned: Mutex<BTreeMap<u32, Arc<Slot>>>,
    pub(crate) is_member: Mutex<bool>,
    /// Whether the task that keeps the search index complete has been started.
    pub(crate) keeps_index: AtomicBool,
    /// Whether this process has been given slots; also `true` while it is not a member.
    pub(crate) is_assigned: watch::Sender<bool>,
    /// Changes when a worker connects or disconnects.
    workers: watch::Sender<()>,
    /// Cancelled when this process leaves the group for good.
    pub(crate) draining: CancellationToken,
    /// Cancelled when it gives up its claims too.
    pub(crate) closed: CancellationToken,
    /// The instances that have offers, with the revisions of those.
    pub(crate) offered: Mutex<BTreeMap<String, u64>>,
    /// The sessions of other processes that have claims, each with the instances that wait for its end.
    claimants: Mutex<BTreeMap<String, BTreeSet<String>>>,
}

impl Ownership {
    pub(crate) fn new(directory: &Arc<Directory>, engine: &EngineName, lease: Duration) -> Self {
        let space = directory.main();
        Self {
            engine: engine.clone(),
            world: Arc::clone(space.world()),
            slots: Slots::new(space, STORE, engine, SLOTS).with_lease(lease),
            directory: Arc::clone(directory),
            locks: Locks::new(space.clone(), STORE),
            lease,
            session: Mutex::default(),
            owned: Mutex::default(),
            is_member: Mutex::default(),
            keeps_index: AtomicBool::new(false),
            is_assigned: watch::Sender::new(true),
            workers: watch::Sender::new(()),
            draining: CancellationToken::new(),
            closed: CancellationToken::new(),
            offered: Mutex::default(),
            claimants: Mutex::default(),
        }
    }

    /// The name of this process in the group.
    pub(crate) fn member(&self) -> &str {
        self.slots.member()
    }

    /// The group that shares out the partitions, once the app has several stores.
    pub(crate) fn partitions(&self) -> Slots {
        let group = Slots::new(self.directory.main(), PARTITIONS_STORE, &self.engine, PARTITIONS);
        group.with_member(self.member()).with_lease(self.lease)
    }

    pub(crate) fn is_member(&self) -> bool {
        *self.is_member.lock()
    }

    pub(crate) fn has_declined(&self, offer: &Offer) -> bool {
        offer.declined_by.iter().any(|member| member == self.member())
    }

    /// Adds this process to those that have declined `offer`. Returns whether all that have workers have.
    pub(crate) async fn decline(&self, offer: &mut Offer) -> Result<bool, StoreFault> {
        let mut members = self.slots.members_on_standby().await?;
        members.extend(self.members(&self.engine).await?);
        offer.declined_by.retain(|member| members.contains(member));
        if !self.has_declined(offer) {
            offer.declined_by.push(self.member().to_owned());
        }
        Ok(members.iter().all(|member| offer.declined_by.contains(member)))
    }

    /// The slot with this number, if this process owns it.
    pub(crate) fn slot(&self, number: u32) -> Option<Arc<Slot>> {
        let slot = self.owned.lock().get(&number).cloned();
        slot.filter(|slot| !slot.draining.is_cancelled() && !self.draining.is_cancelled())
    }

    /// The number of the slot whose owner drives the instance now.
    pub(crate) fn slot_number(&self, instance: &str) -> u32 {
        self.directory.slot_of(&self.engine, instance).unwrap_or_else(|| slot_of(instance))
    }

    /// The slot of an instance, if this process owns it.
    pub(crate) fn slot_of(&self, keys: &Keys) -> Option<Arc<Slot>> {
        self.slot(self.directory.slot_of(&self.engine, &keys.instance).unwrap_or(keys.slot))
    }

    /// Whether `slot` is still owned. The transaction then commits only if that stays so.
    pub(crate) async fn holds<E>(&self, slot: &Slot, tx: &Tx) -> Result<bool, TransactError<E>> {
        if slot.number < SLOTS {
            return slot.fence.holds(tx).await;
        }
        // The slot itself is in the main store, so the partition has a copy of its epoch.
        let owner = tx.get(&OWNERS, &(self.engine.clone(), slot.number)).await?;
        Ok(owner.is_some_and(|(owner, _)| owner.epoch == slot.fence.token()))
    }

    /// The session of this process; `None` while it has neither workers nor activities in flight.
    pub(crate) fn session(&self) -> Option<String> {
        self.session.lock().clone()
    }

    /// Changes when a worker connects or disconnects.
    pub(crate) fn worker_changes(&self) -> watch::Receiver<()> {
        self.workers.subscribe()
    }

    /// The members of the group of `engine`: the processes that have had a worker in the last seconds.
    pub(crate) async fn members(&self, engine: &EngineName) -> Result<Vec<String>, StoreFault> {
        match self
            .locks
            .groups()
            .status(engine, Deadline::after(&*self.world, REQUEST_TIMEOUT))
            .await
        {
            Ok(status) => Ok(status.members.into_iter().map(|member| member.name).collect()),
            Err(GroupError::Store(fault)) => Err(fault),
            // The group has never existed.
            Err(_) => Ok(Vec::new()),
        }
    }

    pub(crate) fn add_slot(&self, slot: Arc<Slot>) {
        self.owned.lock().insert(slot.number, slot);
    }

    pub(crate) fn set_session(&self, session: Option<String>) {
        *self.session.lock() = session;
    }

    pub(crate) fn note_worker_change(&self) {
        self.workers.send_replace(());
    }

    /// Records that `instance` waits for the end of `session`. If it is the first, `start_watching` must have a task wait for
    /// [that](Self::claimant_ended).
    pub(crate) fn await_claimant(
        &self,
        session: &str,
        instance: &str,
        start_watching: impl FnOnce(&str),
    ) {
        let mut claimants = self.claimants.lock();
        let waiting = claimants.entry(session.to_owned()).or_insert_with_key(|session| {
            start_watching(session);
            BTreeSet::new()
        });
        waiting.insert(instance.to_owned());
    }

    /// Waits for the end of `session`, and returns the instances that have waited for it.
    ///
    /// The end is not remembered: a process that comes back makes new claims under the same session.
    pub(crate) async fn claimant_ended(&self, session: &str) -> BTreeSet<String> {
        self.slots.session_ended(session).await;
        self.claimants.lock().remove(session).unwrap_or_default()
    }
}
