//! Listing keys by prefix, a page at a time.

use crate::{GetError, Item, Store};
use outrigger_keyspace::{Direction, Level, limits};

/// A page of entries in key order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Listing {
    /// The entries. A page can hold fewer than asked for, or none, and still have a successor.
    pub entries: Vec<Listed>,
    /// The value to pass as `after` for the next page; `None` on the last page.
    pub next: Option<String>,
}

/// A key and its value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Listed {
    /// The physical key.
    pub key: String,
    /// Its value.
    pub item: Item,
}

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
