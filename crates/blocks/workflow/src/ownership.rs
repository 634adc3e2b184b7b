//! Assignment of workflow instances to processes: a process drives those of the slots that it owns while it has workers
//! of the app.
//!
//! A slot's task wakes instances: those that are marked when it takes over, those for which other processes leave a
//! notice, and those whose timers are due.

use crate::{
    flow::FairQueue,
    hub::{Hub, locked},
    runner::Signal,
    search,
    tables::{MARKS, NOTICES, SLOTS, TIMERS},
};
use outrigger_coordination::GroupError;
use outrigger_kernel::{Deadline, within};
use outrigger_keyspace::{Direction, KeyRange, Level, Space, StoreFault, TransactError, Tx, Write};
use outrigger_work::{Limit, Scan, Slot, Slots, TimeUnit, Timers, until_done};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};
use tokio_util::sync::CancellationToken;

/// The name of the lock store that holds the groups of workflows.
pub(crate) const STORE: &str = "workflows";
/// How long a process without workers keeps its slots, so that a reconnecting worker causes no reassignment.
const WORKERLESS_GRACE: Duration = Duration::from_secs(5);
/// The timeout of a request to the store.
const TIMEOUT: Duration = Duration::from_secs(4);
/// How many marks, notices or timers are read at once.
const PAGE: Limit = Limit { rows: 1_000, bytes: 1 << 20 };
/// How many instances are being woken at once, so that a backlog does not become as many runners.
const WAKING_MAX: usize = 256;

/// How many marks of a slot are put into a fair order before the first of them is woken.
const ORDERED_MAX: usize = 100_000;

/// The slots of one app, as one process has them.
pub(crate) struct Ownership {
    pub(crate) slots: Slots,
    pub(crate) lease: Duration,
    /// The session under which this process claims activities.
    session: Mutex<Option<String>>,
    owned: Mutex<BTreeMap<u32, Arc<Slot>>>,
    is_member: Mutex<bool>,
    /// Whether the task that keeps the search index complete has been started.
    keeps_index: AtomicBool,
    /// Whether this process has been given slots; also `true` while it is not a member.
    pub(crate) is_assigned: watch::Sender<bool>,
    /// Changes when a worker connects or disconnects.
    workers: watch::Sender<()>,
    /// Cancelled when this process leaves the group for good.
    pub(crate) draining: CancellationToken,
    /// Cancelled when it gives up its claims too.
    pub(crate) closed: CancellationToken,
    waking: Arc<Semaphore>,
    /// The instances that have offers, with the revisions of those.
    pub(crate) offered: Mutex<BTreeMap<String, u64>>,
    /// The sessions of other processes that have claims, each with the instances that wait for its end.
    claimants: Mutex<BTreeMap<String, BTreeSet<String>>>,
}

impl Ownership {
    pub(crate) fn new(space: &Space, app: &str, lease: Duration) -> Self {
        Self {
            slots: Slots::new(space, STORE, app, SLOTS).with_lease(lease),
            lease,
            session: Mutex::default(),
            owned: Mutex::default(),
            is_member: Mutex::default(),
            keeps_index: AtomicBool::new(false),
            is_assigned: watch::Sender::new(true),
            workers: watch::Sender::new(()),
            draining: CancellationToken::new(),
            closed: CancellationToken::new(),
            waking: Arc::new(Semaphore::new(WAKING_MAX)),
            offered: Mutex::default(),
            claimants: Mutex::default(),
        }
    }

    /// The name of this process in the group.
    pub(crate) fn member(&self) -> &str {
        self.slots.member()
    }

    pub(crate) fn is_member(&self) -> bool {
        *locked(&self.is_member)
    }
}

impl Hub {
    /// The slot with this number, if this process owns it.
    pub(crate) fn slot(&self, number: u32) -> Option<Arc<Slot>> {
        let slot = locked(&self.ownership.owned).get(&number).cloned();
        slot.filter(|slot| !slot.draining.is_cancelled() && !self.ownership.draining.is_cancelled())
    }

    /// The session of this process; `None` while it has neither workers nor activities in flight.
    pub(crate) fn session(&self) -> Option<String> {
        locked(&self.ownership.session).clone()
    }

    /// Changes when a worker connects or disconnects.
    pub(crate) fn worker_changes(&self) -> watch::Receiver<()> {
        self.ownership.workers.subscribe()
    }

    /// Joins the group if this process has workers, and gives stalled instances another try.
    pub(crate) fn workers_changed(self: &Arc<Self>) {
        let ownership = &self.ownership;
        ownership.workers.send_replace(());
        let mut is_member = locked(&ownership.is_member);
        if self.workers.count() > 0 && !std::mem::replace(&mut *is_member, true) {
            ownership.is_assigned.send_replace(false);
            let world = self.world();
            let hub = || Arc::clone(self);
            if !ownership.keeps_index.swap(true, Ordering::Relaxed) {
                drop(world.spawn("workflow index", Box::pin(search::keep_index(hub()))));
            }
            drop(world.spawn("workflow member", Box::pin(hub().be_member())));
        }
    }

    /// Keeps a session, and takes part in the group under it.
    async fn be_member(self: Arc<Self>) {
        let Ownership { slots, closed, .. } = &self.ownership;
        loop {
            if let Some(session) = closed.run_until_cancelled(slots.open_session()).await {
                *locked(&self.ownership.session) = Some(session.clone());
                slots.keep_session(&session, self.take_part()).await;
                *locked(&self.ownership.session) = None;
                self.close_permit_session().await;
            }
            let mut is_member = locked(&self.ownership.is_member);
            if closed.is_cancelled() || self.workers.count() == 0 {
                *is_member = false;
                self.ownership.is_assigned.send_replace(true);
                return;
            }
        }
    }

    /// Owns slots while this process has workers and is not draining. Ends when its claims are no longer needed.
    async fn take_part(self: &Arc<Self>) {
        let Ownership { slots, closed, is_assigned, .. } = &self.ownership;
        while !closed.is_cancelled() {
            if self.takes_offers() {
                tokio::select! {
                    biased;
                    () = Box::pin(self.own_slots()) => {}
                    () = self.follow_offers() => {}
                    never = slots.show_standby() => match never {},
                }
                continue;
            }
            is_assigned.send_replace(true);
            if self.workers.count() == 0 && self.is_idle() {
                return;
            }
            let mut workers = self.worker_changes();
            let pause = Deadline::after(&**self.world(), WORKERLESS_GRACE);
            let waiting = within(&**self.world(), pause, workers.changed());
            let _changed = closed.run_until_cancelled(waiting).await;
        }
    }

    /// Owns slots until this process has no workers or drains, unless another version of the app is to have them.
    async fn own_slots(self: &Arc<Self>) {
        let Ownership { slots, draining, is_assigned, .. } = &self.ownership;
        let unable = || draining.run_until_cancelled(self.until_unable());
        while self.takes_offers() {
            // Instances would not replay on the old version once the new one has run them.
            if slots.is_on_standby() {
                is_assigned.send_replace(true);
                tokio::select! {
                    biased;
                    _ = unable() => return,
                    () = slots.until_needed() => {}
                }
            }
            let stop = async {
                tokio::select! {
                    biased;
                    _ = unable() => {}
                    () = slots.until_relieved() => {}
                }
            };
            slots.run(stop, |slot| Arc::clone(self).own(Arc::new(slot))).await;
        }
    }

    /// Waits until this process has no workers, or lacks the key of the instances.
    async fn until_unable(&self) {
        tokio::select! {
            biased;
            () = self.until_workerless() => {}
            () = self.vault.until_locked_out() => {}
        }
    }

    async fn until_workerless(&self) {
        let world = &**self.world();
        let mut changes = self.worker_changes();
        loop {
            if self.workers.count() > 0 {
                drop(changes.changed().await);
            } else if within(world, Deadline::after(world, WORKERLESS_GRACE), changes.changed())
                .await
                .is_err()
            {
                return;
            }
        }
    }

    /// The task of a slot. It ends as soon as the slot is to move, since claims protect the activities in flight.
    async fn own(self: Arc<Self>, slot: Arc<Slot>) {
        locked(&self.ownership.owned).insert(slot.number, Arc::clone(&slot));
        self.ownership.is_assigned.send_replace(true);
        let _owned = Owned(&self, slot.number);
        let watching = async {
            if !self.flows.is_empty() {
                until_done(&**self.world(), &self.app, || self.drop_notices(&slot)).await;
            }
            tokio::join!(biased; self.follow_notices(&slot), self.follow_marks(&slot), self.follow_timers(&slot), Box::pin(self.follow_flows(&slot)))
        };
        tokio::select! {
            biased;
            () = slot.draining.cancelled() => {}
            _ = watching => {}
        }
    }

    /// Wakes the marked instances: at first, and whenever the workers have changed.
    async fn follow_marks(self: &Arc<Self>, slot: &Slot) {
        let mut workers = self.worker_changes();
        loop {
            let mut left = Some(MARKS.range(&(self.app.clone(), slot.number)));
            let mut found = FairQueue::default();
            while let Some(range) = left {
                let read = || async {
                    let snapshot = self.space.snapshot(Level::Linearizable).await?;
                    let mut scan = Scan::new(&*snapshot, &MARKS, range.clone()).limit(PAGE);
                    Ok::<_, StoreFault>((scan.rows().await?, scan.has_more()))
                };
                let (marks, has_more) = until_done(&**self.world(), &self.app, read).await;
                left = marks.last().filter(|_| has_more).map(|last| range.after(&last.stored_key));
                marks.into_iter().for_each(|mark| found.push(mark.value, mark.key.2));
                // Reading marks is much faster than waking, so the backlog of one key hardly delays the instances of another.
                if left.is_some() && !self.flows.is_empty() && found.len() < ORDERED_MAX {
                    continue;
                }
                while let Some(instance) = found.pop() {
                    self.wake_in_turn(&instance, true).await;
                }
            }
            drop(workers.changed().await);
        }
    }

    async fn follow_timers(self: &Arc<Self>, slot: &Slot) {
        let prefix = (self.app.clone(), slot.number);
        let mut timers = Timers::new(&self.space, &TIMERS, &prefix, TimeUnit::Micros);
        loop {
            for timer in timers.newly_due(PAGE).await {
                self.wake_in_turn(&timer.key.3, false).await;
            }
        }
    }

    async fn follow_notices(self: &Arc<Self>, slot: &Slot) {
        let range = NOTICES.range(&(self.app.clone(), slot.number));
        let mut changes = self.space.watch(range.clone());
        loop {
            let take = || self.take_notices(slot, &range);
            if !until_done(&**self.world(), &self.app, take).await {
                changes.changed().await;
            }
        }
    }

    /// Deletes the notices that have piled up while the slot had no owner, so that those of other keys do not wait behind them. The
    /// marks and timers, which are read afterwards, stand for the same instances.
    async fn drop_notices(&self, slot: &Slot) -> Result<(), StoreFault> {
        let all = NOTICES.range(&(self.app.clone(), slot.number));
        let snapshot = self.space.snapshot(Level::Linearizable).await?;
        let page = snapshot.scan(&all, 1, Direction::Backward).await?;
        drop(snapshot);
        if let Some(last) = page.entries.first() {
            self.delete_notices(slot, &all, &last.key).await?;
        }
        Ok(())
    }

    /// Wakes the instances of the first notices, and deletes those. Returns whether there are more.
    async fn take_notices(
        self: &Arc<Self>,
        slot: &Slot,
        all: &KeyRange,
    ) -> Result<bool, StoreFault> {
        let snapshot = self.space.snapshot(Level::Linearizable).await?;
        let mut scan = Scan::new(&*snapshot, &NOTICES, all.clone()).limit(PAGE);
        let notices = scan.rows().await?;
        let has_more = scan.has_more();
        drop(snapshot);
        let Some(last) = notices.last() else { return Ok(false) };
        for notice in &notices {
            self.wake_in_turn(&notice.value.instance, false).await;
        }
        Ok(self.delete_notices(slot, all, &last.stored_key).await? && has_more)
    }

    /// Deletes the notices up to the key `last`. Returns `false` if the slot has another owner.
    async fn delete_notices(
        &self,
        slot: &Slot,
        all: &KeyRange,
        last: &[u8],
    ) -> Result<bool, StoreFault> {
        let range = KeyRange::new(all.start.clone(), all.after(last).start);
        let delete = async |tx: Tx| {
            // If this deletion is lost, the instances are merely woken again.
            tx.relaxed();
            tx.making_room();
            let is_owned = slot.fence.holds(&tx).await?;
            if is_owned {
                tx.write(Write::DeleteRange { range: range.clone() });
            }
            Ok::<_, TransactError<StoreFault>>(is_owned)
        };
        let deadline = Deadline::after(&**self.world(), TIMEOUT);
        let deleted = self.space.transact(deadline, delete).await;
        Ok(deleted.map_err(TransactError::into_error)?.0)
    }

    /// Wakes an instance once few enough others are being woken. With `retries`, a stalled one is tried again.
    pub(crate) async fn wake_in_turn(self: &Arc<Self>, instance: &str, retries: bool) {
        self.signal(instance, Signal::Woken { pace: self.pace().await, retries });
    }

    async fn pace(&self) -> Option<OwnedSemaphorePermit> {
        Arc::clone(&self.ownership.waking).acquire_owned().await.ok()
    }

    /// Tells the runner of `instance` when the session of a claim has ended.
    pub(crate) fn watch_claim(self: &Arc<Self>, session: &str, instance: &str) {
        let mut claimants = locked(&self.ownership.claimants);
        let waiting = claimants.entry(session.to_owned()).or_insert_with_key(|session| {
            let hub = Arc::clone(self);
            let session = session.clone();
            let watching = async move { hub.until_stopped(hub.watch_claimant(session)).await };
            drop(self.world().spawn("workflow claims", Box::pin(watching)));
            BTreeSet::new()
        });
        waiting.insert(instance.to_owned());
    }

    /// The end is not remembered: a process that comes back makes new claims under the same session.
    async fn watch_claimant(self: &Arc<Self>, session: String) {
        self.ownership.slots.session_ended(&session).await;
        let waiting = locked(&self.ownership.claimants).remove(&session);
        for instance in waiting.unwrap_or_default() {
            let session = session.clone();
            let pace = self.pace().await;
            self.signal(&instance, Signal::SessionEnded { session, pace });
        }
    }

    /// The members of the group of `app`: the processes that have had a worker in the last seconds.
    pub(crate) async fn members(&self, app: &str) -> Result<Vec<String>, StoreFault> {
        match self.locks.groups().status(app, Deadline::after(&**self.world(), TIMEOUT)).await {
            Ok(status) => Ok(status.members.into_iter().map(|member| member.name).collect()),
            Err(GroupError::Store(fault)) => Err(fault),
            // The group has never existed.
            Err(_) => Ok(Vec::new()),
        }
    }
}

/// Tells the runners of a slot when its task has ended, so that they abandon their turns.
struct Owned<'a>(&'a Hub, u32);

impl Drop for Owned<'_> {
    fn drop(&mut self) {
        self.0.wake_runners(|slot| slot == self.1);
    }
}
