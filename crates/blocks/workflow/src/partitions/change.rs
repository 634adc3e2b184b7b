//! What an operator does: adding a store, draining one, and asking how far that is. Each only changes the map, and can be repeated.

use super::{
    directory::Directory,
    guard::{self, WrongStore},
    map::{MAIN, Map, PARTITIONS},
    stored_form::TAG_MAX,
    tables::{GUARDS, Guard, INTAKES},
};
use crate::transaction::transact;
use futures_util::future::join_all;
use outrigger_kernel::StorageName;
use outrigger_keyspace::{Level, ReadError, Space, StoreFault, TransactError, Tx};

/// How often a change is decided anew because the map has changed meanwhile.
const ATTEMPTS_MAX: usize = 16;

/// Why stores were not added or drained.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ChangeError {
    /// The database of a store cannot be used.
    #[error("the workflow store {name:?} cannot be used: {why}")]
    Wrong {
        /// The name of the store.
        name: String,
        /// What is wrong with it.
        why: WrongStore,
    },
    /// The app has no store with this name.
    #[error("the workflow store {0:?} has not been added")]
    NotAdded(String),
    /// No other store would be left.
    #[error(
        "the workflow store {0:?} is the last one, and instances do not move back into the main store"
    )]
    Last(String),
    /// Each store needs a partition.
    #[error("an app can have at most {PARTITIONS} workflow stores")]
    TooMany,
    /// The numbers of stores, or of a partition's moves, are used up.
    #[error("the workflow stores of an app can be changed about {TAG_MAX} times, and no more")]
    TooOften,
    /// The main store failed.
    #[error(transparent)]
    Store(StoreFault),
}

impl<T: Into<StoreFault>> From<T> for ChangeError {
    fn from(fault: T) -> Self {
        Self::Store(fault.into())
    }
}

/// Where the instances of an app are.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StoresStatus {
    /// The stores that have been added.
    pub stores: Vec<StoreState>,
    /// How many partitions are in the main store.
    pub in_main_store: usize,
    /// How many partitions are still to move.
    pub to_move: usize,
    /// The move that is under way.
    pub transfer: Option<TransferStatus>,
    /// Whether nothing is left to move or to delete.
    pub is_settled: bool,
}

impl StoresStatus {
    /// That of an app which has only the main store.
    pub(crate) fn without_map() -> Self {
        Self { in_main_store: PARTITIONS as usize, is_settled: true, ..Self::default() }
    }
}

/// One store of an app.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoreState {
    /// Its name.
    pub name: String,
    /// How many partitions it has.
    pub partitions: usize,
    /// Whether it is giving them away.
    pub is_draining: bool,
    /// Why it cannot be used now.
    pub failure: Option<String>,
}

/// A move of partitions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TransferStatus {
    /// The store that they leave; `None` for the main store.
    pub from: Option<String>,
    /// The store that they go to.
    pub to: String,
    /// How many they are.
    pub partitions: usize,
    /// How many rows have been copied.
    pub copied_rows: u64,
}

impl Directory {
    /// Adds the stores with these names to the map of `app`, or keeps them if they are being drained.
    pub(crate) async fn add(&self, app: &StorageName, names: &[String]) -> Result<(), ChangeError> {
        for _ in 0..ATTEMPTS_MAX {
            self.refresh().await?;
            let known = self.map_of(app);
            let map = known.as_deref().cloned().unwrap_or_else(|| Map::new(self.world().random()));
            let next = map.changed(|next| {
                for name in names {
                    match next.stores.iter_mut().find(|store| store.name == *name) {
                        Some(store) => store.is_draining = false,
                        None => next.add_store(name),
                    }
                }
            });
            if next.stores == map.stores {
                return Ok(());
            }
            check_limits(&next)?;

            for name in names.iter().filter(|name| map.store_named(name).is_none()) {
                let initialized = initialize(&self.named(app, name)?, app, name, &map).await;
                initialized.map_err(|why| ChangeError::Wrong { name: name.clone(), why })?;
            }
            if self.decide(app, next).await? {
                return Ok(());
            }
        }
        Err(StoreFault::Contended.into())
    }

    /// Has the store `name` give up its partitions, and then leave the map.
    pub(crate) async fn drain(&self, app: &StorageName, name: &str) -> Result<(), ChangeError> {
        for _ in 0..ATTEMPTS_MAX {
            self.refresh().await?;
            let not_added = || ChangeError::NotAdded(name.to_owned());
            let map = self.map_of(app).ok_or_else(not_added)?;
            let number = map.store_named(name).ok_or_else(not_added)?.number;
            if map.stores.iter().all(|store| store.is_draining || store.number == number) {
                return Err(ChangeError::Last(name.to_owned()));
            }

            // A store that is down cannot be swept. Without partitions, nothing is lost with it.
            let is_abandoned = map.partitions_in(number).is_empty()
                && self.copied_rows(app, &map, number).await.is_err();
            let next = map.changed(|next| {
                next.stores
                    .iter_mut()
                    .for_each(|store| store.is_draining |= store.number == number);
                if is_abandoned {
                    if next.transfer.as_ref().is_some_and(|transfer| transfer.to == number) {
                        next.cancel();
                    }
                    next.remove_store(number);
                }
            });
            if next.stores == map.stores {
                return Ok(());
            }
            check_limits(&next)?;
            if self.decide(app, next).await? {
                return Ok(());
            }
        }
        Err(StoreFault::Contended.into())
    }

    /// Asks each store of `app`; `None` if it has no map.
    pub(crate) async fn status(
        &self,
        app: &StorageName,
    ) -> Result<Option<StoresStatus>, StoreFault> {
        self.refresh().await?;
        let Some(map) = self.map_of(app) else { return Ok(None) };
        let asked = Vec::from_iter(
            map.stores.iter().map(|store| self.copied_rows(app, &map, store.number)),
        );

        let mut status = StoresStatus::default();
        for (store, answer) in map.stores.iter().zip(join_all(asked).await) {
            if let Some(transfer) =
                map.transfer.as_ref().filter(|transfer| transfer.to == store.number)
            {
                status.transfer = Some(TransferStatus {
                    from: map.store(transfer.from).map(|source| source.name.clone()),
                    to: store.name.clone(),
                    partitions: transfer.partitions.len(),
                    copied_rows: answer.clone().unwrap_or(0),
                });
            }
            status.stores.push(StoreState {
                name: store.name.clone(),
                partitions: map.partitions_in(store.number).len(),
                is_draining: store.is_draining,
                failure: answer
                    .err()
                    .map(|(ReadError::Unavailable(why) | ReadError::Damaged(why))| why),
            });
        }

        status.in_main_store = map.partitions_in(MAIN).len();
        status.to_move =
            map.shares().iter().map(|share| share.held.saturating_sub(share.wanted)).sum();
        status.is_settled = status.to_move == 0
            && map.transfer.is_none()
            && map.unswept.is_empty()
            && map.stores.iter().all(|store| !store.is_draining);
        Ok(Some(status))
    }

    /// How many rows the store `number` has got in the current transfer. It fails unless the store is the right one.
    async fn copied_rows(
        &self,
        app: &StorageName,
        map: &Map,
        number: u32,
    ) -> Result<u64, ReadError> {
        let keys = [GUARDS.key(&(app.clone(),)), INTAKES.key(&(app.clone(),))];
        let read = |space: Space| async move {
            let snapshot = space.snapshot(Level::Linearizable).await?;
            let values = snapshot.get_many(&keys).await?;
            Ok((snapshot, values))
        };
        let (snapshot, values) = self.read_from((app, map, number), read).await?;
        let [guard, intake] = <[_; 2]>::try_from(values).unwrap_or_default();
        let guard = self.check_guard((app, map, number), &*snapshot, guard)?;
        if guard.partitions_in(number) != map.partitions_in(number) {
            // This fails for a database that is older than its partitions.
            self.spread(app, map, number).await?;
        }

        let intake =
            intake.and_then(|stored| INTAKES.decode(stored.bytes).ok()).unwrap_or_default();
        let is_current =
            map.transfer.as_ref().is_some_and(|transfer| transfer.id == intake.transfer);
        Ok(if is_current { intake.copied_rows } else { 0 })
    }
}

fn check_limits(map: &Map) -> Result<(), ChangeError> {
    if map.stores.len() > PARTITIONS as usize {
        return Err(ChangeError::TooMany);
    }
    // Changes that are under way may still move a partition a few times.
    let last = TAG_MAX - ATTEMPTS_MAX as u32;
    let is_used_up = map.generations.iter().chain([&map.last_number]).any(|count| *count > last);
    if is_used_up { Err(ChangeError::TooOften) } else { Ok(()) }
}

/// Gives a database that is about to be added its first guard: `map`, in which it has no partitions.
async fn initialize(
    space: &Space,
    app: &StorageName,
    name: &str,
    map: &Map,
) -> Result<(), WrongStore> {
    let key = &(app.clone(),);
    let body = |tx: Tx| async move {
        let found = tx.get(&GUARDS, key).await?;
        guard::check(Some(map), app, name, tx.snapshot()).await.map_err(TransactError::Refused)?;
        // Another request may have added it since this one has read the map.
        if found.is_none_or(|(guard, _)| guard.map.version <= map.version) {
            tx.put(&GUARDS, key, &Guard { name: name.to_owned(), map: map.clone() }, None);
        }
        Ok(())
    };
    transact(space, body).await.map(drop)
}
