//! Whether a store is the one that a map means, and bringing its guard up to date.

use super::{
    map::{MAIN, Map},
    tables::{GUARDS, Guard, INTAKES},
};
use crate::transaction::transact;
use bytes::Bytes;
use outrigger_kernel::StorageName;
use outrigger_keyspace::{
    Corrupt, Direction, KeyRange, Level, Snapshot, Space, StoreFault, TransactError, Tx,
};
use outrigger_work::Scan;

/// Why the database at a store's address cannot be used as that store.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum WrongStore {
    /// The store has been added, and the database has no data.
    #[error("its database is empty, so this is not the address with which it was added")]
    Empty,
    /// The database is another store of the same app. Holds its name.
    #[error("its database is that of the store {0:?}")]
    Swapped(String),
    /// The database has other data.
    #[error("its database belongs to another app or another system")]
    Foreign,
    /// The database is older than the map.
    #[error(
        "its database lacks instances that have moved there, as after the restore of an older backup"
    )]
    Outdated,
    /// It could not be found out.
    #[error(transparent)]
    Unknown(StoreFault),
}

impl<T: Into<StoreFault>> From<T> for WrongStore {
    fn from(fault: T) -> Self {
        Self::Unknown(fault.into())
    }
}

pub(super) fn decode(stored: Bytes) -> Result<Guard, Corrupt> {
    let guard = GUARDS.decode(stored)?;
    if guard.map.is_whole() { Ok(guard) } else { Err(Corrupt("a map lacks partitions")) }
}

pub(super) async fn read(
    snapshot: &dyn Snapshot,
    app: &StorageName,
) -> Result<Option<Guard>, StoreFault> {
    let stored = snapshot.get(&GUARDS.key(&(app.clone(),))).await?;
    Ok(stored.map(|stored| decode(stored.bytes)).transpose()?)
}

/// Passes `found` if it is the guard of the store `name` of `map`.
pub(super) fn verify(found: Option<Guard>, map: &Map, name: &str) -> Result<Guard, WrongStore> {
    match found {
        None => Err(WrongStore::Empty),
        // Of two requests that add the first store at once, the one that has lost may have left its undecided map there.
        Some(guard) if guard.map.id != map.id && guard.map.version > 0 => Err(WrongStore::Foreign),
        Some(guard) if guard.name.is_empty() != name.is_empty() => Err(WrongStore::Foreign),
        Some(guard) if guard.name != name => Err(WrongStore::Swapped(guard.name)),
        Some(guard) => Ok(guard),
    }
}

/// Checks that `store` is the store `name` of `app`, whose main store is `main`, or can become it. It writes nothing.
///
/// # Errors
/// If it is not, or one of the two cannot be read.
pub async fn check_store(
    main: &Space,
    app: &StorageName,
    name: &str,
    store: &Space,
) -> Result<(), WrongStore> {
    let map = read(&*main.snapshot(Level::Linearizable).await?, app).await?.map(|guard| guard.map);
    check(map.as_ref(), app, name, &*store.snapshot(Level::Linearizable).await?).await
}

/// [`check_store`] and [`name_of_store`] need only the first row of each of these ranges of a database.
#[must_use]
pub fn identifying_ranges() -> [KeyRange; 2] {
    [GUARDS.range(&()), KeyRange::all()]
}

/// The app and the name of the store that `space` is; `None` for a main store, or an empty one.
///
/// # Errors
/// When it cannot be read.
pub async fn name_of_store(space: &Space) -> Result<Option<(StorageName, String)>, StoreFault> {
    let snapshot = space.snapshot(Level::Linearizable).await?;
    let first = Scan::new(&*snapshot, &GUARDS, GUARDS.range(&())).next().await?;
    Ok(first.filter(|row| !row.value.name.is_empty()).map(|row| (row.key.0, row.value.name)))
}

/// The names of the stores that have been added to `app`, whose main store is `main`.
///
/// # Errors
/// When that cannot be read.
pub async fn added_stores(main: &Space, app: &StorageName) -> Result<Vec<String>, StoreFault> {
    let guard = read(&*main.snapshot(Level::Linearizable).await?, app).await?;
    Ok(guard.into_iter().flat_map(|guard| guard.map.stores).map(|store| store.name).collect())
}

/// [`check_store`] with the app's map, if it has one.
pub(super) async fn check(
    map: Option<&Map>,
    app: &StorageName,
    name: &str,
    store: &dyn Snapshot,
) -> Result<(), WrongStore> {
    let found = read(store, app).await?;
    if found.is_none()
        && !store.scan(&KeyRange::all(), 1, Direction::Forward).await?.entries.is_empty()
    {
        return Err(WrongStore::Foreign);
    }

    match (map, found) {
        (Some(map), found) if map.store_named(name).is_some() => verify(found, map, name).map(drop),
        (_, None) => Ok(()),
        // An attempt to add it was interrupted before the app had a map.
        (_, Some(guard)) if guard.map.version == 0 && guard.name == name => Ok(()),
        (_, Some(guard)) if guard.map.version == 0 => Err(WrongStore::Swapped(guard.name)),
        (Some(map), found) => verify(found, map, name).map(drop),
        (None, Some(_)) => Err(WrongStore::Foreign),
    }
}

/// Makes `map` the guard of its store `number`, which is `space`, unless that has a newer one. Returns the guard's map.
pub(super) async fn spread(
    space: &Space,
    app: &StorageName,
    map: &Map,
    number: u32,
) -> Result<Map, WrongStore> {
    let name = map.name_of(number);
    let key = &(app.clone(),);
    let body = |tx: Tx| async move {
        let found = tx.get_raw(&GUARDS.key(key)).await?.map(|stored| decode(stored.bytes));
        let before = verify(found.transpose()?, map, name).map_err(TransactError::Refused)?.map;
        if before.version >= map.version {
            return Ok(before);
        }

        let is_gained = |partition: &u32| {
            before.store_of(*partition) != number
                || before.generation_of(*partition) != map.generation_of(*partition)
        };
        let gained = Vec::from_iter(map.partitions_in(number).into_iter().filter(is_gained));
        if number != MAIN && !gained.is_empty() {
            let intake = tx.get(&INTAKES, key).await?.map(|(intake, _)| intake).unwrap_or_default();
            let has_arrived = |partition: &u32| {
                before
                    .transfer_of(*partition)
                    .is_some_and(|transfer| transfer.id == intake.transfer)
                    && before.generation_of(*partition) + 1 == map.generation_of(*partition)
            };
            if !intake.is_complete || !gained.iter().all(has_arrived) {
                return Err(TransactError::Refused(WrongStore::Outdated));
            }
        }

        // A full store must be able to give its partitions away.
        tx.making_room();
        tx.put(&GUARDS, key, &Guard { name: name.to_owned(), map: map.clone() }, None);
        Ok(map.clone())
    };
    Ok(transact(space, body).await?.0)
}

#[cfg(test)]
#[test]
fn only_a_decided_map_makes_a_store_foreign() {
    let ours = Map::new(1).changed(|map| map.add_store("a"));
    let guard = |map| Some(Guard { name: "a".to_owned(), map });
    assert!(verify(guard(Map::new(2)), &ours, "a").is_ok());

    let theirs = Map::new(2).changed(|map| map.add_store("a"));
    assert_eq!(verify(guard(theirs), &ours, "a"), Err(WrongStore::Foreign));
}
