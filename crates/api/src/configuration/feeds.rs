//! The open configuration subscriptions (change feeds) of one app, by subscription id.
//!
//! Over gRPC a feed is a stream. A subscription made over HTTP has none, so the app is called back (`callback.rs`). An app
//! subscribes at every start and cannot report that it has exited, so HTTP subscriptions to the same keys of the same store
//! are deduplicated: one callback, under the first id.

use outrigger_configuration::AnyStore;
use outrigger_kernel::World;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};
use tokio_util::sync::CancellationToken;

/// Most feeds of one app at once.
const FEEDS_MAX: usize = 1_000;
/// The open feeds of one app. All end with it.
#[derive(Debug, Default)]
pub(crate) struct Feeds(Arc<Mutex<OpenFeeds>>);

type OpenFeeds = BTreeMap<String, OpenFeed>;

#[derive(Debug)]
struct OpenFeed {
    ended: CancellationToken,
    /// `None` for a stream.
    callback: Option<Callback>,
}

/// What an app is called back for.
#[derive(Clone, Debug)]
pub(super) struct Callback {
    /// The store's name, which may come to stand for another store when components are loaded anew.
    pub(super) name: Arc<str>,
    pub(super) store: AnyStore,
    /// All keys where there is none.
    pub(super) keys: BTreeSet<String>,
}

/// Why no feed was opened.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum NoFeed {
    TooMany,
    /// The app is called back for the same keys already, by this id.
    Open(String),
}

/// An open feed. Dropping it ends it.
#[derive(Debug)]
pub(super) struct Feed {
    pub(super) id: String,
    pub(super) ended: CancellationToken,
    all: Arc<Mutex<OpenFeeds>>,
}

impl Feeds {
    /// Opens a feed that ends with `until`, or by its id.
    pub(super) fn open(
        &self,
        world: &dyn World,
        until: CancellationToken,
        callback: Option<Callback>,
    ) -> Result<Feed, NoFeed> {
        let id = outrigger_events::envelope::fresh_id(world);
        let mut all = lock(&self.0);
        let before = all.iter().find_map(|(id, feed)| {
            let (old, new) = feed.callback.as_ref().zip(callback.as_ref())?;
            let same = old.name == new.name && old.keys == new.keys;
            same.then(|| (id.clone(), old.store.is_same(&new.store)))
        });
        match before {
            Some((id, true)) => return Err(NoFeed::Open(id)),
            // Its name stands for another store by now, and nothing changes in the old one any more.
            Some((id, false)) => end(&mut all, &id),
            None if all.len() >= FEEDS_MAX => return Err(NoFeed::TooMany),
            None => false,
        };
        all.insert(id.clone(), OpenFeed { ended: until.clone(), callback });
        Ok(Feed { id, ended: until, all: Arc::clone(&self.0) })
    }

    /// Ends the feed with this id; whether there was one.
    pub(super) fn end(&self, id: &str) -> bool {
        end(&mut lock(&self.0), id)
    }
}

impl Drop for Feeds {
    fn drop(&mut self) {
        lock(&self.0).values().for_each(|feed| feed.ended.cancel());
    }
}

impl Drop for Feed {
    fn drop(&mut self) {
        lock(&self.all).remove(&self.id);
    }
}

fn end(all: &mut OpenFeeds, id: &str) -> bool {
    all.remove(id).inspect(|feed| feed.ended.cancel()).is_some()
}

fn lock<T>(shared: &Mutex<T>) -> MutexGuard<'_, T> {
    shared.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::{Callback, FEEDS_MAX, Feeds, NoFeed};
    use outrigger_configuration::{AnyStore, Store};
    use outrigger_kernel::World;
    use outrigger_keyspace::{Space, memory::Memory};
    use outrigger_sim::SimWorld;
    use std::sync::Arc;
    use tokio_util::sync::CancellationToken;

    #[test]
    fn an_app_that_starts_again_is_not_called_back_twice() {
        let world: Arc<dyn World> = SimWorld::new(1);
        let fresh = || {
            let memory = Memory::new(Arc::clone(&world));
            AnyStore::from(Store::new(Space::new(memory, Arc::clone(&world)), "store"))
        };
        let store = fresh();
        let callback = |store: &AnyStore, keys: &[&str]| {
            let keys = keys.iter().map(|key| (*key).to_owned()).collect();
            Some(Callback { name: "store".into(), store: store.clone(), keys })
        };
        let feeds = Feeds::default();
        let open = |callback| feeds.open(&*world, CancellationToken::new(), callback);
        let first = open(callback(&store, &["a", "b"])).unwrap();
        for _ in 0..FEEDS_MAX {
            let again = open(callback(&store, &["b", "a"])).unwrap_err();
            assert_eq!(again, NoFeed::Open(first.id.clone()));
        }
        let _other = open(callback(&store, &["a"])).unwrap();
        // The component names another store by now.
        let next = open(callback(&fresh(), &["a", "b"])).unwrap();
        assert!(first.ended.is_cancelled() && !next.ended.is_cancelled());
        assert!(feeds.end(&next.id) && next.ended.is_cancelled());
        let again = open(callback(&store, &["a", "b"])).unwrap();
        assert!(!again.ended.is_cancelled());
        // Streams end by themselves, and each is another one.
        let streams: Vec<_> = std::iter::from_fn(|| open(None).ok()).collect();
        assert_eq!(streams.len(), FEEDS_MAX - 2);
        assert_eq!(open(None).unwrap_err(), NoFeed::TooMany);
    }
}
