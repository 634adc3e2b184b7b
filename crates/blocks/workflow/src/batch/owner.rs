//! Which process runs the batches of an app: the owner of a single slot, which the app's processes compete for only while there are batches.

use super::{
    drive::Drive,
    tables::{PLANS, Plan},
};
use crate::{hub::Hub, names::EngineName, workflows::Workflows};
use futures_util::{StreamExt, stream::FuturesUnordered};
use outrigger_kernel::{Deadline, within};
use outrigger_keyspace::{Direction, KeyRange, Level, StoreFault};
use outrigger_work::{Row, Scan, Slot, Slots, until_done};
use std::{
    collections::BTreeSet,
    sync::atomic::{AtomicU32, Ordering},
    time::Duration,
};

/// The name of the lock store that holds the groups.
const STORE: &str = "workflow batches";
/// How soon a process looks for batches again if the store was unreachable.
const LOOK_AGAIN_AFTER: Duration = Duration::from_secs(2);

/// A part of a host: shows that it takes part in running batches.
pub(crate) struct RunsBatches;

impl Workflows {
    /// Has this process take part in running the app's batches until it stops. It needs no worker for that.
    pub(crate) fn run_batches(&self) -> RunsBatches {
        let workflows = self.clone();
        let taking_part = async move { workflows.take_part_in_batches().await };
        drop(self.hub().world().spawn("workflow batches", Box::pin(taking_part)));
        RunsBatches
    }

    async fn take_part_in_batches(&self) {
        let hub = self.hub();
        let slots = Slots::new(&hub.space, STORE, &hub.engine, 1).with_lease(hub.ownership.lease);
        while until_batches(hub, true).await {
            let stop = async {
                until_batches(hub, false).await;
            };
            Box::pin(slots.run(stop, |slot| own(self.clone(), slot))).await;
        }
    }
}

/// The task of the slot: drives all batches side by side, so that a slow one delays no other. It may be cut off at any point.
async fn own(workflows: Workflows, slot: Slot) {
    let hub = workflows.hub();
    let running = AtomicU32::new(0);
    let mut changes = hub.space.watch(plans(hub));
    let mut driven = BTreeSet::new();
    let mut drives = FuturesUnordered::new();
    loop {
        for row in until_done(&**hub.world(), &hub.engine, || read_plans(hub)).await {
            if driven.insert(row.key.clone()) {
                let drive = Drive::new(&workflows, row.key, row.value, &slot);
                drives.push(Box::pin(drive.run(&running)));
            }
        }

        running.store(driven.len() as u32, Ordering::Relaxed);
        tokio::select! {
            biased;
            () = slot.draining.cancelled() => return,
            Some(key) = drives.next() => {
                driven.remove(&key);
            }
            _ = changes.changed() => {}
        }
    }
}

fn plans(hub: &Hub) -> KeyRange {
    PLANS.range(&(hub.engine.clone(),))
}

/// Waits until the app has running batches, or until it has none. Returns `false` if this process stops first.
async fn until_batches(hub: &Hub, are_running: bool) -> bool {
    let watching = async {
        let mut changes = hub.space.watch(plans(hub));
        loop {
            match has_plans(hub).await {
                Ok(has_plans) if has_plans == are_running => return,
                Ok(_) => {
                    changes.changed().await;
                }
                // An outage is not logged from here, since most apps have no batches.
                Err(_) => {
                    let pause = Deadline::after(&**hub.world(), LOOK_AGAIN_AFTER);
                    let _changed = within(&**hub.world(), pause, changes.changed()).await;
                }
            }
        }
    };
    tokio::select! {
        biased;
        () = hub.leaving.cancelled() => false,
        () = hub.stop.cancelled() => false,
        () = watching => true,
    }
}

async fn has_plans(hub: &Hub) -> Result<bool, StoreFault> {
    let snapshot = hub.space.snapshot(Level::Linearizable).await?;
    Ok(!snapshot.scan(&plans(hub), 1, Direction::Forward).await?.entries.is_empty())
}

async fn read_plans(hub: &Hub) -> Result<Vec<Row<(EngineName, String), Plan>>, StoreFault> {
    let snapshot = hub.space.snapshot(Level::Linearizable).await?;
    Scan::new(&*snapshot, &PLANS, plans(hub)).rows().await
}
