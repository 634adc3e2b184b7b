//! [`Walk`]: one pass over the entries of a store, for copying, moving and examining them.

use crate::{AnyStore, GetError, Listed, Listing};

/// The most entries of a page.
const PAGE: usize = 500;
/// A page that is too large is asked for again with so many times fewer entries.
const SHRINK_FACTOR: usize = 4;

/// The entries under one prefix, page by page. [`StoredKey`](crate::StoredKey) tells what each is.
#[derive(Debug)]
pub struct Walk<'a> {
    store: &'a AnyStore,
    prefix: &'a str,
    after: Option<String>,
    has_ended: bool,
}

impl AnyStore {
    /// A pass over the entries whose keys begin with `prefix`.
    #[must_use]
    pub fn walk<'a>(&'a self, prefix: &'a str) -> Walk<'a> {
        Walk { store: self, prefix, after: None, has_ended: false }
    }

    /// One page of such a pass, for a caller that keeps the position itself. It is smaller where values are large.
    ///
    /// # Errors
    /// See [`GetError`].
    pub async fn page(&self, prefix: &str, after: Option<&str>) -> Result<Listing, GetError> {
        let mut limit = PAGE;
        loop {
            match self.list(prefix, after, limit).await {
                Err(GetError::AnswerTooLarge) if limit > 1 => limit = limit.div_ceil(SHRINK_FACTOR),
                page => return page,
            }
        }
    }
}

impl Walk<'_> {
    /// The next page, which may be empty; `None` after the last.
    ///
    /// # Errors
    /// See [`GetError`].
    pub async fn next(&mut self) -> Result<Option<Vec<Listed>>, GetError> {
        if self.has_ended {
            return Ok(None);
        }
        let Listing { entries, next } = self.store.page(self.prefix, self.after.as_deref()).await?;
        self.has_ended = next.is_none();
        self.after = next;
        Ok(Some(entries))
    }

    /// The first entry that `is_wanted`.
    ///
    /// # Errors
    /// See [`GetError`].
    pub async fn find(
        mut self,
        is_wanted: impl Fn(&Listed) -> bool,
    ) -> Result<Option<Listed>, GetError> {
        while let Some(page) = self.next().await? {
            if let Some(found) = page.into_iter().find(&is_wanted) {
                return Ok(Some(found));
            }
        }
        Ok(None)
    }
}
