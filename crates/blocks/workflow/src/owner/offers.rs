//! Offers: work that other processes may do in place of an instance's owner, whose workers lack the code for it or have no
//! room for it.
//!
//! A process that takes an offer commits without the slot's fence. That is safe, since every commit depends on the
//! instance's record.

use crate::{hub::Hub, partitions::Skipped, tables::OFFERS};
use outrigger_kernel::{Deadline, within};
use outrigger_keyspace::Level;
use outrigger_work::{Scan, until_done};
use std::{sync::Arc, time::Duration};

/// How often an open offer is tried again, since the processes that have not declined it may have left.
const RETRY_INTERVAL: Duration = Duration::from_secs(10);
/// How often the offers are read while a store is down. No watch need report that it is back.
const SKIPPED_INTERVAL: Duration = Duration::from_secs(2);
/// The pause between two readings of the offers, for each offer, so that many cost a small share of the time.
const PAUSE_PER_OFFER: Duration = Duration::from_micros(100);

/// Wakes the instances whose offers have changed, and all that have offers when the workers have changed.
pub(super) async fn follow_offers(hub: &Arc<Hub>) {
    let world = &**hub.world();
    let range = OFFERS.range(&(hub.engine.clone(),));
    let mut changes = hub.space.watch(range.clone());
    let mut workers = hub.ownership.worker_changes();
    let mut has_new_workers = true;
    let mut retry = Deadline::after(world, RETRY_INTERVAL);
    let mut was_partial = false;
    loop {
        // The offers of one store go on while another is down.
        let skipped = Arc::<Skipped>::default();
        let space = hub.vault.space_skipping(Arc::clone(&skipped));
        let read = || async {
            let snapshot = space.snapshot(Level::Linearizable).await?;
            Scan::new(&*snapshot, &OFFERS, range.clone()).rows().await
        };
        let rows = until_done(world, &hub.engine, read).await;
        let is_partial = !skipped.is_empty();
        // The instances of a store that is back have missed the changes of the workers.
        has_new_workers |= was_partial && !is_partial;
        was_partial = is_partial;

        let offered = rows.iter().map(|row| (row.key.1.clone(), row.revision)).collect();
        let previous = std::mem::replace(&mut *hub.ownership.offered.lock(), offered);
        let is_due = retry.expired(world.mono());
        for row in &rows {
            let (_, instance) = &row.key;
            let retries = has_new_workers || is_due && !row.value.is_stalled;
            if retries {
                hub.retry_in_turn(instance).await;
            } else if previous.get(instance) != Some(&row.revision) {
                hub.wake_in_turn(instance).await;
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
        has_new_workers = if is_partial {
            within(world, Deadline::after(world, SKIPPED_INTERVAL), changed).await.unwrap_or(false)
        } else if rows.iter().all(|row| row.value.is_stalled) {
            changed.await
        } else {
            within(world, retry, changed).await.unwrap_or(false)
        };
    }
}
