//! The task of a slot. It wakes instances: those that are marked when it takes over, those for which other processes leave a
//! notice, and those whose timers are due.

use crate::{
    flow::Gates,
    hub::{Hub, REQUEST_TIMEOUT},
    partitions::{OWNERS, Owner, Partition, slot_of_partition},
    tables::{MARKS, NOTICES, SLOTS, TIMERS},
    transaction::transact,
    workers::FairQueue,
};
use outrigger_kernel::Deadline;
use outrigger_keyspace::{Direction, KeyRange, Level, StoreFault, TransactError, Tx, Write};
use outrigger_work::{Limit, Scan, Slot, TimeUnit, Timers, until_done};
use std::sync::Arc;

/// How many marks, notices or timers are read at once.
const PAGE: Limit = Limit { rows: 1_000, bytes: 1 << 20 };
/// How many marks of a slot are put into a fair order before the first of them is woken.
const ORDERED_MAX: usize = 100_000;

/// The task of a slot. It ends as soon as the slot is to move, since claims protect the activities in flight.
pub(super) async fn own(hub: Arc<Hub>, slot: Arc<Slot>) {
    hub.ownership.add_slot(Arc::clone(&slot));
    hub.ownership.is_assigned.send_replace(true);
    let _guard = SlotGuard { hub: &hub, number: slot.number };
    let watching = async {
        if !hub.documents.flows.is_empty() {
            until_done(&**hub.world(), &hub.engine, || drop_notices(&hub, &slot)).await;
        }
        let gates = Gates::new(&hub.space, hub.directory(), &hub.engine, &hub.documents.flows);
        let gating = async {
            // The rows of flow control stay in the main store.
            if slot.number < SLOTS {
                gates.run(&slot).await;
            }
        };
        tokio::join!(
            biased;
            follow_notices(&hub, &slot),
            follow_marks(&hub, &slot),
            follow_timers(&hub, &slot),
            Box::pin(gating),
        )
    };

    tokio::select! {
        biased;
        () = slot.draining.cancelled() => {}
        _ = watching => {}
    }
}

/// The task of a partition. Once that has left the main store, it is a slot of its own.
pub(super) async fn own_partition(hub: Arc<Hub>, assigned: Slot) {
    let partition = Partition::new(hub.engine.app(), assigned.number);
    let slot = Slot { number: slot_of_partition(assigned.number), ..assigned };
    let taking_over = async {
        hub.directory().until_moved(&partition).await;
        until_done(&**hub.world(), &hub.engine, || fence_off_earlier_owners(&hub, &slot)).await
    };
    match slot.draining.run_until_cancelled(taking_over).await {
        Some(true) => own(hub, Arc::new(slot)).await,
        // This process is about to hear that it has lost the slot.
        Some(false) => slot.draining.cancelled().await,
        None => {}
    }
}

/// Writes the epoch of `slot` into its partition. Returns `false` if a later owner has been there.
async fn fence_off_earlier_owners(hub: &Hub, slot: &Slot) -> Result<bool, StoreFault> {
    let key = &(hub.engine.clone(), slot.number);
    let epoch = slot.fence.token();
    let body = |tx: Tx| async move {
        let last = tx.get(&OWNERS, key).await?.map_or(0, |(owner, _)| owner.epoch);
        if last < epoch {
            tx.making_room();
            tx.put(&OWNERS, key, &Owner { epoch }, None);
        }
        Ok::<_, TransactError<StoreFault>>(last <= epoch)
    };
    Ok(transact(&hub.space, body).await?.0)
}

/// Wakes the marked instances: at first, and whenever the workers have changed.
async fn follow_marks(hub: &Arc<Hub>, slot: &Slot) {
    let mut workers = hub.ownership.worker_changes();
    loop {
        let mut left = Some(MARKS.range(&(hub.engine.clone(), slot.number)));
        let mut marked = FairQueue::default();
        while let Some(range) = left {
            let read = || async {
                let snapshot = hub.space.snapshot(Level::Linearizable).await?;
                let mut scan = Scan::new(&*snapshot, &MARKS, range.clone()).limit(PAGE);
                Ok::<_, StoreFault>((scan.rows().await?, scan.has_more()))
            };
            let (marks, has_more) = until_done(&**hub.world(), &hub.engine, read).await;
            left = if has_more {
                marks.last().map(|last| range.after(&last.stored_key))
            } else {
                None
            };
            marks.into_iter().for_each(|mark| marked.push(mark.value, mark.key.2));

            // Reading marks is much faster than waking, so the backlog of one key hardly delays the instances of another.
            if left.is_some() && !hub.documents.flows.is_empty() && marked.len() < ORDERED_MAX {
                continue;
            }
            while let Some(instance) = marked.pop() {
                hub.retry_in_turn(&instance).await;
            }
        }
        drop(workers.changed().await);
    }
}

async fn follow_timers(hub: &Arc<Hub>, slot: &Slot) {
    let prefix = (hub.engine.clone(), slot.number);
    let mut timers = Timers::new(&hub.space, &TIMERS, &prefix, TimeUnit::Micros);
    loop {
        for timer in timers.newly_due(PAGE).await {
            let (_, _, _, instance, _) = &timer.key;
            hub.wake_in_turn(instance).await;
        }
    }
}

async fn follow_notices(hub: &Arc<Hub>, slot: &Slot) {
    let range = NOTICES.range(&(hub.engine.clone(), slot.number));
    let mut changes = hub.space.watch(range.clone());
    loop {
        let take = || take_notices(hub, slot, &range);
        if !until_done(&**hub.world(), &hub.engine, take).await {
            changes.changed().await;
        }
    }
}

/// Deletes the notices that have piled up while the slot had no owner, so that those of other keys do not wait behind them. The
/// marks and timers, which are read afterwards, stand for the same instances.
async fn drop_notices(hub: &Hub, slot: &Slot) -> Result<(), StoreFault> {
    let all = NOTICES.range(&(hub.engine.clone(), slot.number));
    let snapshot = hub.space.snapshot(Level::Linearizable).await?;
    let page = snapshot.scan(&all, 1, Direction::Backward).await?;
    drop(snapshot);
    if let Some(last) = page.entries.first() {
        delete_notices(hub, slot, &all, &last.key).await?;
    }
    Ok(())
}

/// Wakes the instances of the first notices, and deletes those. Returns whether there are more.
async fn take_notices(hub: &Arc<Hub>, slot: &Slot, all: &KeyRange) -> Result<bool, StoreFault> {
    let snapshot = hub.space.snapshot(Level::Linearizable).await?;
    let mut scan = Scan::new(&*snapshot, &NOTICES, all.clone()).limit(PAGE);
    let notices = scan.rows().await?;
    let has_more = scan.has_more();
    drop(snapshot);
    let Some(last) = notices.last() else { return Ok(false) };
    for notice in &notices {
        hub.wake_in_turn(&notice.value.instance).await;
    }
    Ok(delete_notices(hub, slot, all, &last.stored_key).await? && has_more)
}

/// Deletes the notices up to the key `last`. Returns `false` if the slot has another owner.
async fn delete_notices(
    hub: &Hub,
    slot: &Slot,
    all: &KeyRange,
    last: &[u8],
) -> Result<bool, StoreFault> {
    let range = KeyRange::new(all.start.clone(), all.after(last).start);
    let delete = async |tx: Tx| {
        // If this deletion is lost, the instances are merely woken again.
        tx.relaxed();
        tx.making_room();
        let is_owned = hub.ownership.holds(slot, &tx).await?;
        if is_owned {
            tx.write(Write::DeleteRange { range: range.clone() });
        }
        Ok::<_, TransactError<StoreFault>>(is_owned)
    };

    let deadline = Deadline::after(&**hub.world(), REQUEST_TIMEOUT);
    let deleted = hub.space.transact(deadline, delete).await;
    Ok(deleted.map_err(TransactError::into_error)?.0)
}

/// Tells the runners of a slot when its task has ended, so that they abandon their turns.
struct SlotGuard<'a> {
    hub: &'a Hub,
    number: u32,
}

impl Drop for SlotGuard<'_> {
    fn drop(&mut self) {
        self.hub.mailboxes.wake(|id| self.hub.ownership.slot_number(id) == self.number);
    }
}
