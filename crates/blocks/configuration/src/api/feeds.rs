//! The open configuration subscriptions (change feeds) of one app, by subscription id.
//!
//! Over gRPC a feed is a stream. A subscription made over HTTP has none, so the app is called back (`callback.rs`). An app
//! subscribes at every start and cannot report that it has exited, so HTTP subscriptions to the same keys of the same store
//! are deduplicated: one callback, under the first id.

use super::follower::Stores;
use crate::api::ConfigurationComponent;
use outrigger_kernel::World;
use outrigger_server::{Components, Host, fresh_id};
use parking_lot::Mutex;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

/// Most feeds of one app at once.
const FEEDS_MAX: usize = 1_000;
/// The open feeds of one app. Dropping this ends them all.
#[derive(Debug, Default)]
pub(crate) struct Feeds {
    feeds: Arc<Mutex<OpenFeeds>>,
    pub(super) stores: watch::Sender<Stores>,
}

type OpenFeeds = BTreeMap<String, OpenFeed>;

#[derive(Debug)]
struct OpenFeed {
    ended: CancellationToken,
    /// `None` for a stream.
    callback: Option<Callback>,
}

/// The store and keys of a callback subscription.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Callback {
    /// The store's name.
    pub(super) name: Arc<str>,
    /// Empty for all keys.
    pub(super) keys: BTreeSet<String>,
}

/// Why no feed was opened.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum OpenFeedError {
    TooMany,
    /// A callback subscription to the same keys exists, with this id.
    Open(String),
}

/// An open feed. Dropping it ends it.
#[derive(Debug)]
pub(super) struct Feed {
    pub(super) id: String,
    pub(super) ended: CancellationToken,
    feeds: Arc<Mutex<OpenFeeds>>,
}

impl Feeds {
    /// The feeds of the app of `host`.
    pub(crate) fn of(host: &Host) -> &Self {
        host.part().get_or_init(Self::default)
    }

    /// Moves the feeds to the stores of `components`.
    pub(crate) fn use_components(&self, components: &Components) {
        let stores = components.of::<ConfigurationComponent>().iter();
        let stores = stores.map(|(name, component)| (name.clone(), component.store.clone()));
        self.stores.send_replace(stores.collect());
    }

    /// Opens a feed that ends when `until` is cancelled, or by [`Feeds::end`].
    pub(super) fn open(
        &self,
        world: &dyn World,
        until: CancellationToken,
        callback: Option<Callback>,
    ) -> Result<Feed, OpenFeedError> {
        let id = fresh_id(world);
        let mut feeds = self.feeds.lock();
        let existing =
            feeds.iter().find(|(_, feed)| callback.is_some() && feed.callback == callback);
        if let Some((id, _)) = existing {
            return Err(OpenFeedError::Open(id.clone()));
        }
        if feeds.len() >= FEEDS_MAX {
            return Err(OpenFeedError::TooMany);
        }
        feeds.insert(id.clone(), OpenFeed { ended: until.clone(), callback });
        Ok(Feed { id, ended: until, feeds: Arc::clone(&self.feeds) })
    }

    /// Ends the feed with this id. Returns whether it existed.
    pub(super) fn end(&self, id: &str) -> bool {
        self.feeds.lock().remove(id).inspect(|feed| feed.ended.cancel()).is_some()
    }
}

impl Drop for Feeds {
    fn drop(&mut self) {
        self.feeds.lock().values().for_each(|feed| feed.ended.cancel());
    }
}

impl Drop for Feed {
    fn drop(&mut self) {
        self.feeds.lock().remove(&self.id);
    }
}

#[cfg(test)]
mod tests {
    use super::{Callback, FEEDS_MAX, Feeds, OpenFeedError};
    use outrigger_kernel::World;
    use outrigger_sim::SimWorld;
    use std::sync::Arc;
    use tokio_util::sync::CancellationToken;

    #[test]
    fn restarted_app_is_not_called_back_twice() {
        let world: Arc<dyn World> = SimWorld::new(1);
        let callback = |keys: &[&str]| {
            let keys = keys.iter().map(|key| (*key).to_owned()).collect();
            Some(Callback { name: "store".into(), keys })
        };
        let feeds = Feeds::default();
        let open = |callback| feeds.open(&*world, CancellationToken::new(), callback);
        let first = open(callback(&["a", "b"])).unwrap();
        for _ in 0..FEEDS_MAX {
            let again = open(callback(&["b", "a"])).unwrap_err();
            assert_eq!(again, OpenFeedError::Open(first.id.clone()));
        }

        let _other = open(callback(&["a"])).unwrap();
        assert!(feeds.end(&first.id) && first.ended.is_cancelled());
        let again = open(callback(&["a", "b"])).unwrap();
        assert!(!again.ended.is_cancelled());
        // Streams end by themselves, so they are not deduplicated.
        let streams: Vec<_> = std::iter::from_fn(|| open(None).ok()).collect();
        assert_eq!(streams.len(), FEEDS_MAX - 2);
        assert_eq!(open(None).unwrap_err(), OpenFeedError::TooMany);
    }
}
