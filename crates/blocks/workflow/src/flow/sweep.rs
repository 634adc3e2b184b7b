//! The slow round over all groups of a slot. It applies limits that have changed, and frees the places of instances that a runtime of
//! release 0.4 has ended, or whose standing it has dropped.

use super::{
    entry::Entry,
    gate::{Attempt, Gates},
    tables::{AT_ONCE, Group, PLACES, Place, QUEUED},
};
use crate::{
    names::EngineName,
    tables::{INSTANCES, Keys},
};
use futures_util::future::try_join_all;
use outrigger_keyspace::{KeyRange, Level, StoreFault, Tx, Write};
use outrigger_work::{Limit, Row, Scan, Slot, until_done};
use std::time::Duration;
use tokio::sync::watch;

/// After this many groups or places, a round pauses.
const STEP: usize = 100;
const PAUSE: Duration = Duration::from_secs(1);
/// The time between two rounds, unless a flow changes.
const REST: Duration = Duration::from_secs(300);

type Placed = Row<(EngineName, Group, String), Place>;

impl Gates {
    /// Makes a round at once, whenever `changes` says so, and now and then. It never ends.
    pub(super) async fn sweep_flows<T>(&self, slot: &Slot, mut changes: watch::Receiver<T>) {
        let world = &**self.world();
        loop {
            let round = async {
                if slot.number == 0 {
                    until_done(world, &self.engine, || self.flows.store(&self.space, &self.engine))
                        .await;
                }
                until_done(world, &self.engine, || self.sweep_queues(slot)).await;
                until_done(world, &self.engine, || self.sweep_places(slot)).await;
                world.sleep(REST).await;
            };
            tokio::select! {
                biased;
                _ = changes.changed() => {}
                () = Box::pin(round) => {}
            }
        }
    }

    async fn sweep_queues(&self, slot: &Slot) -> Result<(), StoreFault> {
        let mut left = QUEUED.range(&(self.engine.clone(), slot.number));
        for count in 1_usize.. {
            let snapshot = self.space.snapshot(Level::Linearizable).await?;
            let one = Limit { rows: 1, ..Limit::NONE };
            let first = Scan::new(&*snapshot, &QUEUED, left.clone()).limit(one).next().await?;
            drop(snapshot);
            let Some(Row { key: (_, group, ..), .. }) = first else { break };
            self.admit(slot, &group).await?;
            let Some(next) = QUEUED.range(&group.of(&self.engine)).end else { break };
            left = KeyRange { start: next, end: left.end };
            if count.is_multiple_of(STEP) {
                self.world().sleep(PAUSE).await;
            }
        }
        Ok(())
    }

    async fn sweep_places(&self, slot: &Slot) -> Result<(), StoreFault> {
        let mut left = PLACES.range(&(self.engine.clone(), slot.number));
        loop {
            // With several stores no place counts, and a commit could not compare one with its instance.
            if self.directory.has_map(self.engine.app()).await? {
                return Ok(());
            }
            let snapshot = self.space.snapshot(Level::Linearizable).await?;
            let step = Limit { rows: STEP, ..Limit::NONE };
            let places = &Scan::new(&*snapshot, &PLACES, left.clone()).limit(step).rows().await?;
            drop(snapshot);
            let Some(last) = places.last() else { return Ok(()) };
            let free = |tx: Tx| async move {
                try_join_all(places.iter().map(|place| free_if_abandoned(&tx, place))).await?;
                Ok(())
            };
            self.as_owner(slot, free).await?;
            left = left.after(&last.stored_key);
            self.world().sleep(PAUSE).await;
        }
    }
}

async fn free_if_abandoned(tx: &Tx, place: &Placed) -> Attempt<()> {
    let (engine, group, id) = &place.key;
    let keys = Keys::new(engine, id);
    let found = tx.peek::<_, _, StoreFault>(&INSTANCES, &keys.pair()).await?;
    let entry = found.and_then(|record| Entry::of(&keys, &record));
    if entry.is_some_and(|entry| *entry.key() == place.stored_key) {
        return Ok(());
    }

    // Usually the instance has ended since the place was read.
    if tx.get_raw(&place.stored_key).await?.is_some() {
        tx.write(Write::Delete { key: place.stored_key.clone() });
        tx.write(group.gate_write(engine, AT_ONCE));
    }
    Ok(())
}
