//! Delivers parcels. One commit of the destination applies some, and remembers the last; a later one of the source deletes them.
//! So any number of processes may deliver the same parcels, and stop at any moment.
//!
//! Each of these commits waits until the clock of its store has reached the time of the commit before it. Stores that are restored to one
//! time therefore agree: no parcel has arrived that was not sent, and none is deleted that has not arrived.

use super::{
    directory::{Directory, Maps},
    layout::Partition,
    map::{MAIN, PARTITIONS},
    tables::{OUTBOX, RECEIVED, Received},
};
use crate::{tables::Keys, transaction::transact};
use futures_util::{StreamExt, future::join_all, stream::FuturesUnordered};
use outrigger_kernel::StorageName;
use outrigger_keyspace::{
    Direction, KeyRange, Level, Snapshot, Space, StoreFault, TransactError, Tx, Write,
    accepted::continuing,
};
use outrigger_work::{Limit, Scan, planted::Bug, until_done};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

/// The most parcels in one commit.
const BATCH: Limit = Limit { rows: 256, bytes: 1 << 20 };
/// How many parcels are read at once to find their destinations.
const SAMPLE: Limit = Limit { rows: 32, bytes: 64 << 10 };
/// A clock that is further behind another is wrong, and messages do not wait for it.
const SKEW_MAX: Duration = Duration::from_secs(1);
/// What the log calls this work.
const WORK: &str = "messages between workflows";

/// An app, and the number of one of its stores.
type StoreId = (StorageName, u32);

fn store_id(maps: &Maps, destination: &Partition) -> StoreId {
    let store = match maps.get(&destination.app) {
        Some(map) if destination.number < PARTITIONS => map.store_of(destination.number),
        _ => MAIN,
    };
    (destination.app.clone(), store)
}

/// Delivers the parcels of `source` as they come. It never ends.
///
/// Each store has one delivery at a time. So a store that is down holds up no other, and its waiting parcels cost almost nothing.
pub(super) async fn run(directory: &Arc<Directory>, source: &Partition) {
    let space = &directory.space();
    let mut changes = space.watch(OUTBOX.range(&(source.app.clone(), source.number)));
    let mut busy = BTreeSet::new();
    let mut deliveries = FuturesUnordered::new();
    let mut is_due = true;
    loop {
        let looking = async {
            if !is_due {
                changes.changed().await;
            }
            until_done(directory.world(), WORK, || destinations(directory, space, source, &busy))
                .await
        };
        let found = tokio::select! {
            biased;
            Some(done) = deliveries.next() => {
                busy.remove(&done);
                None
            }
            found = looking => Some(found),
        };

        // A look that was cut short may have used up a change, and one that has ended may have passed over this store.
        is_due = found.is_none();
        for (store, destinations) in found.into_iter().flatten() {
            busy.insert(store.clone());
            deliveries.push(async move {
                deliver_all(directory, source, Vec::from_iter(destinations)).await;
                store
            });
        }
    }
}

/// The destinations for which `source` has parcels, by their stores. It passes over the stores that are `busy`.
async fn destinations(
    directory: &Directory,
    space: &Space,
    source: &Partition,
    busy: &BTreeSet<StoreId>,
) -> Result<BTreeMap<StoreId, BTreeSet<Partition>>, StoreFault> {
    let snapshot = space.snapshot(Level::Linearizable).await?;
    let maps = directory.maps();
    let mut left = OUTBOX.range(&(source.app.clone(), source.number));
    let mut found = BTreeMap::<_, BTreeSet<_>>::new();
    loop {
        let mut scan = Scan::new(&*snapshot, &OUTBOX, left.clone()).limit(SAMPLE);
        let mut last = None;
        for row in scan.rows().await? {
            let destination = Partition { app: row.key.2, number: row.key.3 };
            let store = store_id(&maps, &destination);
            if !busy.contains(&store) {
                found.entry(store).or_default().insert(destination.clone());
            }
            last = Some(destination);
        }

        let Some(mut last) = last else { return Ok(found) };
        // It may have any number of further parcels, and so may its neighbours in a store that is down.
        while last.number < PARTITIONS
            && busy.contains(&store_id(&maps, &Partition::new(&last.app, last.number + 1)))
        {
            last.number += 1;
        }
        match parcels(source, &last).end {
            Some(next) if scan.has_more() => left.start = next,
            _ => return Ok(found),
        }
    }
}

/// Delivers to `destinations`, which are in one store. While that is down, only one of them is tried again.
async fn deliver_all(directory: &Arc<Directory>, source: &Partition, destinations: Vec<Partition>) {
    let attempts = Vec::from_iter(destinations.iter().map(|to| deliver(directory, source, to)));
    let results = join_all(attempts).await;
    for (destination, result) in destinations.iter().zip(results) {
        if result.is_err() {
            until_done(directory.world(), WORK, || deliver(directory, source, destination)).await;
        }
    }
}

/// How many parcels wait for the relays of `app`. It counts only the first.
pub(crate) async fn waiting_parcels(
    snapshot: &dyn Snapshot,
    app: &StorageName,
) -> Result<u64, StoreFault> {
    let mut count = 0;
    for range in [OUTBOX.range(&(app.clone(),)), OUTBOX.range(&(app.clone(), PARTITIONS))] {
        count += snapshot.scan(&range, BATCH.rows, Direction::Forward).await?.entries.len() as u64;
    }
    Ok(count)
}

fn parcels(source: &Partition, destination: &Partition) -> KeyRange {
    OUTBOX.range(&(source.app.clone(), source.number, destination.app.clone(), destination.number))
}

/// Delivers the parcels that `source` has for `destination`.
async fn deliver(
    directory: &Arc<Directory>,
    source: &Partition,
    destination: &Partition,
) -> Result<(), StoreFault> {
    let space = &directory.space();
    let all = parcels(source, destination);
    let link = &(destination.app.clone(), destination.number, source.app.clone(), source.number);
    loop {
        let snapshot = space.snapshot(Level::Linearizable).await?;
        let mut scan = Scan::new(&*snapshot, &OUTBOX, all.clone()).limit(BATCH);
        let rows = &scan.rows().await?;
        let has_more = scan.has_more();
        drop(snapshot);
        let Some(last) = rows.last() else { return Ok(()) };

        catch_up(directory, destination, source).await?;
        let apply = |tx: Tx| async move {
            let received = tx.get(&RECEIVED, link).await?.map(|(received, _)| received);
            let is_new = |stamp| {
                received.is_none_or(|received| !received.includes(stamp))
                    || Bug::ApplyParcelsTwice.is_planted()
            };
            for row in rows.iter().filter(|row| is_new(row.key.4)) {
                for write in row.value.effect(&tx).await? {
                    tx.write(write.clone().try_into()?);
                }
            }
            if is_new(last.key.4) {
                tx.put(&RECEIVED, link, &Received::from(last.key.4), None);
            }
            Ok::<_, TransactError<StoreFault>>(())
        };
        continuing(transact(space, apply)).await?;

        catch_up(directory, source, destination).await?;
        let range = KeyRange::new(all.start.clone(), all.after(&last.stored_key).start);
        space.write_making_room(vec![Write::DeleteRange { range }]).await?;
        if !has_more {
            return Ok(());
        }
    }
}

/// Waits until the store of `behind` has reached the time that the store of `ahead` has now.
async fn catch_up(
    directory: &Directory,
    behind: &Partition,
    ahead: &Partition,
) -> Result<(), StoreFault> {
    let [behind, ahead] = [directory.store_of(behind)?, directory.store_of(ahead)?];
    if !behind.engine().knows_time() {
        behind.ping().await?;
    }
    let lag = ahead.now().since(behind.now());
    if !lag.is_zero() && lag <= SKEW_MAX {
        directory.world().sleep(lag).await;
    }
    Ok(())
}

impl Directory {
    /// Delivers what the instance `from` has sent to the instance `to` so far, so that a read of `to` sees it.
    pub(crate) async fn flush(self: &Arc<Self>, from: &Keys, to: &Keys) -> Result<(), StoreFault> {
        let [source, destination] =
            [from, to].map(|keys| self.partition_of(&keys.engine, &keys.instance));
        self.flush_between(source.as_ref(), destination.as_ref()).await
    }

    /// The same for what commits in the main store have sent to `to`.
    pub(crate) async fn flush_from_main(self: &Arc<Self>, to: &Keys) -> Result<(), StoreFault> {
        self.flush_between(None, self.partition_of(&to.engine, &to.instance).as_ref()).await
    }

    /// The same for what all partitions of `app` have sent to the main store.
    pub(crate) async fn flush_to_main(
        self: &Arc<Self>,
        app: &StorageName,
    ) -> Result<(), StoreFault> {
        for number in 0..PARTITIONS {
            self.flush_between(Some(&Partition::new(app, number)), None).await?;
        }
        Ok(())
    }

    async fn flush_between(
        self: &Arc<Self>,
        source: Option<&Partition>,
        destination: Option<&Partition>,
    ) -> Result<(), StoreFault> {
        match Partition::link(source, destination) {
            Some([source, destination]) if source != destination => {
                Box::pin(deliver(self, &source, &destination)).await
            }
            _ => Ok(()),
        }
    }
}
