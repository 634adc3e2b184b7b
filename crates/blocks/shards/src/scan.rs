//! Looks through the keys of one shard, whatever the map says of them.

use crate::{Sharded, guards::TIMEOUT};
use outrigger_state::{AnyStore, GetError, Listed, Listing};

impl Sharded {
    /// A page of all that a shard has under `prefix`. It is smaller where values are large.
    pub(crate) async fn page(
        &self,
        shard: &str,
        prefix: &str,
        after: Option<&str>,
    ) -> Result<Listing, GetError> {
        self.in_time(TIMEOUT, shard, self.store(shard)?.page(prefix, after)).await
    }

    /// In Redis, a plain string without a prefix may be a configuration item, or belong to another program.
    pub(crate) fn may_be_foreign(&self, entry: &Listed) -> bool {
        self.prefix.0.is_empty() && entry.item.etag.is_empty()
    }

    /// Whether a store has no key of the app.
    pub(crate) async fn is_empty(&self, shard: &str) -> Result<bool, GetError> {
        Ok(self.find(shard, |_| true).await?.is_none())
    }

    /// The first key of the app in a store that is `wanted`.
    pub(crate) async fn find(
        &self,
        shard: &str,
        wanted: impl Fn(&Listed) -> bool,
    ) -> Result<Option<String>, GetError> {
        self.find_in_pages(shard, |page| {
            std::future::ready(Ok(page.into_iter().find(&wanted).map(|entry| entry.key)))
        })
        .await
    }

    /// A key in a store that would move with the app's, and may belong to another program.
    pub(crate) async fn find_foreign(&self, shard: &str) -> Result<Option<String>, GetError> {
        let AnyStore::External(store) = self.store(shard)? else { return Ok(None) };
        let select =
            async |page: Vec<Listed>| match page.iter().find(|entry| self.may_be_foreign(entry)) {
                Some(plain) => Ok(Some(plain.key.clone())),
                None => store.find_foreign(&page).await,
            };
        if self.prefix.0.is_empty() { self.find_in_pages(shard, select).await } else { Ok(None) }
    }

    /// The first key that `select` finds in a page of the app's entries in a store.
    async fn find_in_pages<F: Future<Output = Result<Option<String>, GetError>>>(
        &self,
        shard: &str,
        select: impl Fn(Vec<Listed>) -> F,
    ) -> Result<Option<String>, GetError> {
        let has_actors =
            self.is_for_actors || self.known_map().is_some_and(|map| map.places_actors);
        let mut walk = self.store(shard)?.walk(&self.prefix.0);
        while let Some(mut page) = self.in_time(TIMEOUT, shard, walk.next()).await? {
            page.retain(|entry| self.prefix.placed(&entry.key, has_actors).is_some());
            if let Some(selected) = select(page).await? {
                return Ok(Some(selected));
            }
        }
        Ok(None)
    }
}
