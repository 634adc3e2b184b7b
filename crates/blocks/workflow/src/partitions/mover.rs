//! The mover, which brings the map of an app to an even one, one transfer at a time. It keeps nothing in memory, so another process
//! can go on at any point.

use super::{
    copy::{self, Copied},
    directory::{ANNOUNCED_AFTER, Directory},
    map::{MAIN, Map, Transfer},
    sweep::sweep,
};
use outrigger_kernel::StorageName;
use outrigger_keyspace::StoreFault;
use outrigger_work::{RETRY_DELAY, until_done};
use std::{sync::Arc, time::Duration};

/// How long partitions are in use again after a freeze that was called off.
const AFTER_THAW: Duration = Duration::from_secs(3);

/// It never ends.
pub(super) async fn run(directory: &Arc<Directory>, app: &StorageName) {
    loop {
        until_done(directory.world(), "moving workflows", || advance(directory, app)).await;
    }
}

/// Decides the next map, or waits until somebody else has.
async fn advance(directory: &Arc<Directory>, app: &StorageName) -> Result<(), StoreFault> {
    directory.until_mapped(app).await;
    let Some(map) = directory.map_of(app) else { return Ok(()) };
    if directory.seen_guard(app, MAIN).is_some_and(|guard| guard.map.version < map.version) {
        // The main store has been restored, and another has shown the newer map.
        directory.spread(app, &map, MAIN).await?;
    }
    let mover = Mover { directory, app, map: &map };

    let next = tokio::select! {
        biased;
        () = directory.until(app, |newest| newest.version > map.version) => None,
        next = mover.next_map() => next?,
    };
    match next {
        Some(next) => drop(directory.decide(app, next).await?),
        None if map.transfer.as_ref().is_some_and(|transfer| transfer.is_frozen) => {
            directory.world().sleep(AFTER_THAW).await;
        }
        None => {}
    }
    Ok(())
}

struct Mover<'a> {
    directory: &'a Arc<Directory>,
    app: &'a StorageName,
    map: &'a Map,
}

impl Mover<'_> {
    /// Does the work that the next map needs, and returns that; `None` if this one is out of date. While there is no work, it waits.
    async fn next_map(&self) -> Result<Option<Map>, StoreFault> {
        let map = self.map;
        if !map.is_announced {
            self.directory.world().sleep(ANNOUNCED_AFTER).await;
            return Ok(Some(map.changed(|map| map.is_announced = true)));
        }
        if let Some(transfer) = &map.transfer {
            return self.go_on_with(transfer).await;
        }

        // A source is swept once, after its last transfer. A target must not have older rows of what it gets.
        let transfer = map.next_transfer();
        let unswept = match &transfer {
            Some(transfer) => map.unswept.iter().find(|store| **store == transfer.to),
            None => map.unswept.first(),
        };
        if let Some(store) = unswept {
            return self.sweep(*store).await;
        }
        if transfer.is_some() {
            return Ok(Some(map.changed(|map| map.transfer = transfer)));
        }
        match map.stores.iter().find(|store| store.is_draining) {
            Some(drained) => Ok(Some(map.changed(|map| map.remove_store(drained.number)))),
            None => std::future::pending().await,
        }
    }

    async fn sweep(&self, number: u32) -> Result<Option<Map>, StoreFault> {
        let Self { directory, app, map } = *self;
        directory.spread(app, map, number).await?;
        if !sweep(app, &directory.store(app, map, number)?, number, map.version).await? {
            return self.outdated().await;
        }
        Ok(Some(map.changed(|map| map.unswept.retain(|store| *store != number))))
    }

    async fn go_on_with(&self, transfer: &Transfer) -> Result<Option<Map>, StoreFault> {
        let Self { directory, app, map } = *self;
        if map.store(transfer.to).is_none_or(|target| target.is_draining) {
            return Ok(Some(map.changed(Map::cancel)));
        }

        // The source comes last, so that it is not frozen for a target that is down.
        directory.spread(app, map, transfer.to).await?;
        directory.spread(app, map, transfer.from).await?;
        let source = directory.store(app, map, transfer.from)?;
        let target = directory.store(app, map, transfer.to)?;
        loop {
            match copy::step(app, transfer, [&source, &target]).await? {
                Copied::Part => {}
                Copied::All if transfer.is_frozen => return self.outdated().await,
                Copied::All => return Ok(Some(map.changed(|map| map.set_frozen(true)))),
                Copied::Frozen(version) if version == map.version => {
                    return Ok(Some(map.changed(Map::switch)));
                }
                Copied::Frozen(_) | Copied::Nothing => return self.outdated().await,
            }
        }
    }

    /// Learns the newer map that a store has shown.
    async fn outdated(&self) -> Result<Option<Map>, StoreFault> {
        self.directory.world().sleep(RETRY_DELAY).await;
        self.directory.refresh().await?;
        Ok(None)
    }
}
