//! The watch of the view. It follows its range from store to store, and reports a move as a change.

use super::{
    directory::{Directory, Maps},
    layout::{Scope, scope_of},
    map::MAIN,
    stored_form::{StoredForm, with_stored_stamps},
};
use futures_util::{StreamExt, stream::FuturesUnordered};
use outrigger_kernel::{BoxFuture, StorageName};
use outrigger_keyspace::{KeyRange, Watch, WatchSource};
use std::{collections::BTreeSet, future::pending, sync::Arc};
use tokio::sync::watch;

/// Where rows of a range can be.
#[derive(PartialEq, Eq)]
struct Place {
    /// The app and the number of its store; `None` for the main store.
    store: Option<(StorageName, u32)>,
    /// The range as it is stored there.
    range: KeyRange,
}

pub(super) struct RoutedWatch {
    directory: Arc<Directory>,
    range: KeyRange,
    maps: watch::Receiver<Arc<Maps>>,
    places: Vec<Place>,
    watches: Vec<Watch>,
}

impl RoutedWatch {
    pub(super) fn new(directory: Arc<Directory>, range: KeyRange) -> Self {
        let maps = directory.subscribe();
        let mut watch = Self { directory, range, maps, places: Vec::new(), watches: Vec::new() };
        watch.follow_range();
        watch
    }

    /// Watches the stores that have the range now. Returns whether those are others than before.
    fn follow_range(&mut self) -> bool {
        let maps = Arc::clone(&self.maps.borrow_and_update());
        let places = places_of(&self.range, &maps);
        if places == self.places && self.watches.len() == places.len() {
            return false;
        }

        let watch = |place: &Place| {
            let space = match &place.store {
                None => self.directory.main().clone(),
                Some((app, number)) => self.directory.store(app, maps.get(app)?, *number).ok()?,
            };
            Some(space.watch(place.range.clone()))
        };
        self.watches = places.iter().filter_map(watch).collect();
        self.places = places;
        true
    }
}

fn places_of(range: &KeyRange, maps: &Maps) -> Vec<Place> {
    let in_store = |app: &StorageName, number| (number != MAIN).then(|| (app.clone(), number));
    let stores_of = |app: &StorageName| {
        let numbers = BTreeSet::from_iter(maps[app].placements.iter().copied());
        Vec::from_iter(numbers.into_iter().map(|number| in_store(app, number)))
    };

    let stores = match scope_of(range, &|app| maps.contains_key(app)) {
        Scope::Main | Scope::MainSlot(_) => {
            return vec![Place { store: None, range: range.clone() }];
        }
        Scope::Partition(partition) => {
            let map = &maps[&partition.app];
            let form = StoredForm {
                partition: partition.number,
                generation: map.generation_of(partition.number),
            };
            let store = in_store(&partition.app, map.store_of(partition.number));
            return vec![Place { store, range: form.range(range) }];
        }
        Scope::App(app) => BTreeSet::from_iter(stores_of(&app)),
        Scope::AllApps => maps.keys().flat_map(stores_of).chain([None]).collect(),
    };
    stores.into_iter().map(|store| Place { store, range: with_stored_stamps(range) }).collect()
}

impl WatchSource for RoutedWatch {
    /// The revisions of several stores cannot be compared, so it only counts the changes.
    fn newer_than(&mut self, seen: u64) -> BoxFuture<'_, u64> {
        Box::pin(async move {
            self.directory.follow();
            loop {
                let changed = async {
                    match &mut self.watches[..] {
                        [] => pending().await,
                        [only] => drop(only.changed().await),
                        // The set has a waker of its own, so they are not all polled whenever the task wakes for another reason.
                        several => {
                            FuturesUnordered::from_iter([Watch::any(several)]).collect().await
                        }
                    }
                };
                tokio::select! {
                    biased;
                    () = changed => break,
                    _ = self.maps.changed() => {}
                }
                if self.follow_range() {
                    break;
                }
            }
            seen + 1
        })
    }
}
