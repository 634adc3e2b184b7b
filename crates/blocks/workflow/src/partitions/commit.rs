//! The commits of the view. A transaction goes to the store that it has read. One that has read nothing goes to the first partition that it writes.
//! Its writes for other partitions, and for the main store, become parcels.

use super::{
    directory::{Directory, Maps},
    layout::{Partition, Scope, is_partitioned, partition_of, scope_of, scope_of_write},
    map::{MAIN, Map},
    snapshot::{RoutedSnapshot, SEVERAL_STORES},
    stored_form::{StoredForm, tagged, untagged},
    tables::{CHANGES, Changed, GUARDS, OUTBOX, Parcel, StampedKey},
};
use bytes::Bytes;
use outrigger_kernel::StorageName;
use outrigger_keyspace::{CommitError, Committed, Record, Space, Transaction, Write, accepted};
use outrigger_work::planted::Bug;
use std::{collections::BTreeMap, sync::Arc};

/// How often writes that depend on no read are sent again because a map has changed.
const ATTEMPTS_MAX: usize = 8;

pub(super) async fn commit(
    directory: &Arc<Directory>,
    mut transaction: Transaction,
) -> Result<Committed, CommitError> {
    let is_blind = transaction.read_keys.is_empty() && transaction.read_ranges.is_empty();
    if !transaction.writes.iter().any(|write| is_partitioned(write.start())) && is_blind {
        return directory.main().submit(transaction).await;
    }
    if !is_blind {
        return commit_once(directory, transaction).await;
    }

    // Its caller does not expect a conflict.
    transaction.read_revision = 0;
    for _ in 0..ATTEMPTS_MAX {
        match commit_once(directory, transaction.clone()).await {
            Err(CommitError::Conflict | CommitError::TooOld { .. }) => {}
            result => return result,
        }
        // This is only of use if the main store was the one.
        if directory.fresh_revision().is_some() {
            directory.refresh().await.map_err(CommitError::unreadable)?;
        }
    }
    Err(CommitError::Unavailable("the stores of the workflows keep changing".to_owned()))
}

async fn commit_once(
    directory: &Arc<Directory>,
    mut transaction: Transaction,
) -> Result<Committed, CommitError> {
    let is_blind = transaction.read_keys.is_empty() && transaction.read_ranges.is_empty();
    let mut routes = Routes::of(&transaction, &directory.maps())?;
    let mut maps_revision = 0;
    // A turn does not wait for the main store. If it sends a parcel there that belongs elsewhere, that is passed on.
    if routes.homes.is_empty() || untagged(transaction.read_revision).0 == MAIN && !is_blind {
        maps_revision = directory.ensure_fresh().await.map_err(CommitError::unreadable)?;
        routes = Routes::of(&transaction, &directory.maps())?;
    }

    if is_blind {
        if let Some(home) = routes.homes.first() {
            let snapshot = RoutedSnapshot::new(Arc::clone(directory), None);
            let (guarded, _) =
                snapshot.read_partition(home, &[]).await.map_err(CommitError::unreadable)?;
            transaction.read_revision = tagged(guarded.store, guarded.snapshot.revision());
        } else {
            // Such a commit has no limit on its age, so it depends on the maps themselves.
            transaction.read_revision = maps_revision;
        }
    }

    let (space, generation) = routes.apply(directory, &mut transaction)?;
    if is_blind && routes.homes.is_empty() {
        transaction.read_ranges.push(GUARDS.range(&()));
    }
    let committed = space.submit(transaction).await?;
    Ok(Committed { revision: tagged(generation, committed.revision), ..committed })
}

/// The partition of each part of a transaction; `None` for the main store.
struct Routes {
    read_keys: Vec<Option<Partition>>,
    read_ranges: Vec<Option<Partition>>,
    writes: Vec<Option<Partition>>,
    /// The partitions that it writes directly. The first sends its parcels.
    homes: Vec<Partition>,
}

fn spans_stores() -> CommitError {
    CommitError::Unavailable("one commit cannot depend on several stores of workflows".to_owned())
}

fn only_partition(scope: Scope) -> Result<Option<Partition>, CommitError> {
    match scope {
        Scope::Main => Ok(None),
        Scope::Partition(partition) => Ok(Some(partition)),
        Scope::MainSlot(_) | Scope::App(_) | Scope::AllApps => Err(spans_stores()),
    }
}

impl Routes {
    fn of(transaction: &Transaction, maps: &Maps) -> Result<Self, CommitError> {
        let is_mapped = |app: &StorageName| maps.contains_key(app);
        let route = |scope| if maps.is_empty() { Ok(None) } else { only_partition(scope) };
        let keys = transaction.read_keys.iter();
        let read_keys = Vec::from_iter(keys.map(|key| partition_of(key, &is_mapped)));
        let ranges = transaction.read_ranges.iter();
        let read_ranges: Vec<_> =
            ranges.map(|range| route(scope_of(range, &is_mapped))).collect::<Result<_, _>>()?;
        let writes = transaction.writes.iter();
        let writes: Vec<_> = writes
            .map(|write| route(scope_of_write(write, &is_mapped)))
            .collect::<Result<_, _>>()?;

        let mut homes = Vec::new();
        if read_keys.is_empty() && read_ranges.is_empty() {
            homes.extend(writes.iter().flatten().next().cloned());
        }
        for partition in read_keys.iter().chain(&read_ranges).flatten() {
            if !homes.contains(partition) {
                homes.push(partition.clone());
            }
        }
        Ok(Self { read_keys, read_ranges, writes, homes })
    }

    /// Gives `transaction` the form for its store. Returns that store, and the generation of the first home.
    fn apply(
        &self,
        directory: &Directory,
        transaction: &mut Transaction,
    ) -> Result<(Space, u32), CommitError> {
        let (store, revision) = untagged(transaction.read_revision);
        let reads_main = self.read_keys.iter().chain(&self.read_ranges).any(Option::is_none);
        if transaction.read_revision == SEVERAL_STORES
            || store != MAIN && (reads_main || self.homes.is_empty())
        {
            return Err(spans_stores());
        }
        transaction.read_revision = revision;

        let guards = self.guards(directory, store, revision)?;
        let form = |partition: &Partition| StoredForm {
            partition: partition.number,
            generation: guards[&partition.app].generation_of(partition.number),
        };
        for (key, partition) in transaction.read_keys.iter_mut().zip(&self.read_keys) {
            if let Some(partition) = partition {
                *key = form(partition).key(key);
            }
        }
        for (range, partition) in transaction.read_ranges.iter_mut().zip(&self.read_ranges) {
            if let Some(partition) = partition {
                *range = form(partition).range(range);
            }
        }
        if !Bug::CommitWithoutGuard.is_planted() {
            transaction.read_keys.extend(guards.keys().map(|app| GUARDS.key(&(app.clone(),))));
        }

        let mark = transaction.writes.pop_if(|last| last.start() == accepted::MARK);
        let mut logs = BTreeMap::<_, Changed>::new();
        let mut stamp_index = 0;
        for (partition, mut write) in
            self.with_parcels(std::mem::take(&mut transaction.writes), store)
        {
            if let Some(partition) = partition {
                form(partition).write(&mut write);
                if let Some(transfer) = guards[&partition.app].transfer_of(partition.number) {
                    log(
                        logs.entry((partition.app.clone(), transfer.id)).or_default(),
                        &write,
                        stamp_index,
                    );
                }
            }
            stamp_index += u32::from(matches!(write, Write::PutStamped { .. }));
            transaction.writes.push(write);
        }
        let logs =
            logs.iter().map(|(transfer, changed)| append(CHANGES.start_with(transfer), changed));
        transaction.writes.extend(logs.chain(mark));

        let Some(home) = self.homes.first() else { return Ok((directory.main().clone(), 0)) };
        let space = directory.store(&home.app, &guards[&home.app], store);
        Ok((space.map_err(CommitError::unreadable)?, form(home).generation))
    }

    /// By app, the guard of `store` at `revision`. It must serve all homes.
    fn guards(
        &self,
        directory: &Directory,
        store: u32,
        revision: u64,
    ) -> Result<BTreeMap<StorageName, Arc<Map>>, CommitError> {
        let mut guards = BTreeMap::new();
        for home in &self.homes {
            // The transaction's snapshot has read the guard, so a guard that is no newer is the one that it has seen.
            let guard = directory
                .seen_guard(&home.app, store)
                .filter(|guard| guard.revision <= revision && guard.map.serves(store, home.number));
            guards.insert(home.app.clone(), guard.ok_or(CommitError::Conflict)?.map);
        }
        Ok(guards)
    }

    /// The writes for `store`, each with its partition: the direct ones in their order, and then a parcel for each other destination.
    fn with_parcels(&self, writes: Vec<Write>, store: u32) -> Vec<(Option<&Partition>, Write)> {
        let mut direct = Vec::with_capacity(writes.len());
        let mut parcels = BTreeMap::<_, Parcel>::new();
        for (write, partition) in writes.into_iter().zip(&self.writes) {
            let partition = partition.as_ref();
            if partition.map_or(store == MAIN, |partition| self.homes.contains(partition)) {
                direct.push((partition, write));
            } else {
                parcels.entry(partition).or_default().writes.push(write.into());
            }
        }

        let source = self.homes.first();
        for (destination, parcel) in parcels {
            let Some([from, to]) = Partition::link(source, destination) else { continue };
            let link = (from.app, from.number, to.app, to.number);
            direct.push((source, append(OUTBOX.start_with(&link), &parcel)));
        }
        direct
    }
}

pub(super) fn append(prefix: Bytes, record: &impl Record) -> Write {
    Write::PutStamped {
        prefix,
        suffix: Bytes::new(),
        value: record.encode_record(),
        expires_at: None,
    }
}

/// Adds the keys of `write` to `changed`. `index` is the number of stamped writes before it.
fn log(changed: &mut Changed, write: &Write, index: u32) {
    match write {
        Write::DeleteRange { range } => changed.ranges.push(range.clone().into()),
        Write::PutStamped { prefix, suffix, .. } => {
            changed.stamped.push(StampedKey {
                prefix: prefix.clone(),
                index,
                suffix: suffix.clone(),
            });
        }
        write => changed.keys.push(write.start().clone()),
    }
}
