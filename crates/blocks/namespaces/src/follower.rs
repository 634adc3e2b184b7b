//! A copy of the catalog in the process that enforces it. It is read when it is first needed, and again after each change.

use crate::{
    catalog::{self, Catalog},
    tables::{COMMON, Grant, NAMESPACES, Namespace, prefix_of},
};
use arc_swap::ArcSwapOption;
use bytes::Bytes;
use outrigger_events::TopicLog;
use outrigger_keyspace::{ReadError, Space, StoreFault};
use outrigger_work::until_done;
use std::{
    collections::HashMap,
    sync::{Arc, Once},
};
use tokio::sync::Mutex;
use tokio_util::sync::CancellationToken;

/// The catalog, indexed for decisions on commits.
#[derive(Debug, Default)]
pub(crate) struct CatalogIndex {
    pub(crate) catalog: Catalog,
    /// The name of the namespace of each range, also of one that is being filled.
    names: HashMap<u32, String>,
    /// The granted topics, by what the keys of their events begin with.
    pub(crate) topics: HashMap<Bytes, GrantedTopic>,
    /// The topics that receive copies, by the key that would make them topics of streams.
    pub(crate) never_streams: HashMap<Bytes, String>,
}

#[derive(Debug)]
pub(crate) struct GrantedTopic {
    pub(crate) name: String,
    pub(crate) log: TopicLog,
    /// The namespace that grants it.
    pub(crate) sender: String,
    /// The ranges that get its events.
    pub(crate) receivers: Vec<u32>,
}

impl CatalogIndex {
    fn new(catalog: Catalog) -> Self {
        let mut index = Self::default();
        for (name, row) in &catalog {
            let ranges =
                row.next_range.into_iter().chain([row.range]).filter(|range| *range != COMMON);
            index.names.extend(ranges.map(|range| (range, name.clone())));
            for grant in row.grants.iter().filter(|grant| grant.to == *name) {
                index.add_receiver(grant, row.range);
            }
        }
        Self { catalog, ..index }
    }

    fn add_receiver(&mut self, grant: &Grant, to: u32) {
        let Some((name, log)) = grant.topic() else { return };
        let streams_key = [&prefix_of(to)[..], log.streams_key()].concat();
        self.never_streams.insert(streams_key.into(), name.clone());
        let start = [&prefix_of(grant.from_range)[..], log.start()].concat();
        let new = GrantedTopic {
            name: name.clone(),
            log,
            sender: grant.from.clone(),
            receivers: Vec::new(),
        };
        let topic = self.topics.entry(start.into()).or_insert(new);
        topic.receivers.push(to);
    }

    pub(crate) fn namespace_of(&self, range: u32) -> Option<(&String, &Namespace)> {
        self.catalog.get_key_value(self.names.get(&range)?)
    }
}

/// Keeps a copy of the catalog of one store.
#[derive(Debug)]
pub struct CatalogFollower {
    pub(crate) store: Space,
    pub(crate) index: ArcSwapOption<CatalogIndex>,
    /// Held during a read, so that an older copy never replaces a newer one.
    reading: Mutex<()>,
    following: Once,
    stop: CancellationToken,
}

impl CatalogFollower {
    /// A follower of the catalog in `store`, until `stop`.
    #[must_use]
    pub fn new(store: Space, stop: CancellationToken) -> Arc<Self> {
        Arc::new(Self {
            store,
            index: ArcSwapOption::empty(),
            reading: Mutex::default(),
            following: Once::new(),
            stop,
        })
    }

    /// The copy. It is read again first unless it `is_enough`, since it may lack a namespace that was created a moment ago.
    pub(crate) async fn get(
        self: &Arc<Self>,
        is_enough: impl Fn(&CatalogIndex) -> bool,
    ) -> Result<Arc<CatalogIndex>, ReadError> {
        let enough = || self.index.load_full().filter(|index| is_enough(index));
        if let Some(index) = enough() {
            return Ok(index);
        }
        self.following.call_once(|| self.follow());
        // If the store is down, requests fail side by side instead of queueing for the lock.
        self.store.ping().await?;
        let _reading = self.reading.lock().await;
        match enough() {
            Some(index) => Ok(index),
            None => Box::pin(self.read()).await,
        }
    }

    async fn read(&self) -> Result<Arc<CatalogIndex>, ReadError> {
        let catalog = catalog::all(&self.store).await.map_err(|fault| match fault {
            StoreFault::Unavailable(why) => ReadError::Unavailable(why),
            fault => ReadError::Damaged(fault.to_string()),
        })?;
        let index = Arc::new(CatalogIndex::new(catalog));
        self.index.store(Some(Arc::clone(&index)));
        Ok(index)
    }

    fn follow(self: &Arc<Self>) {
        let mut changes = self.store.watch(NAMESPACES.range(&()));
        let this = Arc::clone(self);
        self.spawn("namespaces", async move {
            loop {
                changes.changed().await;
                let _reading = this.reading.lock().await;
                until_done(&**this.store.world(), "namespaces", || this.read()).await;
            }
        });
    }

    /// Runs `work` for as long as the store is open.
    pub(crate) fn spawn(
        &self,
        name: &'static str,
        work: impl Future<Output = ()> + Send + 'static,
    ) {
        let work = self.stop.clone().run_until_cancelled_owned(Box::pin(work));
        drop(self.store.world().spawn(name, Box::pin(async { work.await.unwrap_or_default() })));
    }
}
