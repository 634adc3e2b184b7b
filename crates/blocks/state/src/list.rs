//! Listing keys by prefix, a page at a time.

use crate::{
    error::GetError,
    item::{Listed, Listing},
    store::Store,
};
use outrigger_keyspace::{Direction, Level, limits};

impl Store {
    /// Entries whose key begins with `prefix` (all if it is empty) and comes after `after`, in key order, at most
    /// `limit` of them. Each page is read from its own snapshot.
    ///
    /// # Errors
    /// See [`GetError`].
    pub async fn list(
        &self,
        prefix: &str,
        after: Option<&str>,
        limit: usize,
    ) -> Result<Listing, GetError> {
        let mut range = self.region().range(prefix);
        if let Some(after) = after {
            // Never start before the prefix, whatever the caller passes: other keys are stored there.
            let start = range.after(&self.region().key(after)).start;
            range.start = range.start.max(start);
        }
        if range.is_empty() {
            return Ok(Listing::default());
        }

        let limit = limit.clamp(1, limits::PAGE_ENTRIES_MAX);
        let snapshot = self.space().snapshot(Level::Linearizable).await?;
        let page = snapshot.scan(&range, limit, Direction::Forward).await?;
        let next = match page.entries.last() {
            Some(last) if page.more => Some(self.region().strip(&last.key)?),
            _ => None,
        };
        let mut entries = Vec::with_capacity(page.entries.len());
        for entry in page.entries {
            if let Some(item) = self.item(entry.value)? {
                entries.push(Listed { key: self.region().strip(&entry.key)?, item });
            }
        }
        Ok(Listing { entries, next })
    }
}
