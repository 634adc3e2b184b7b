//! [`Watermark`]: tells whether a store has been written to since an earlier moment.

use crate::{
    Store,
    tables::{COUNTERS, ENTRIES},
};
use outrigger_keyspace::{Direction, Level, StoreFault, limits::PAGE_ENTRIES_MAX};

/// A summary of a store's entries and counters that only writes change, and not the end of a lifetime.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct Watermark {
    /// The latest revision that has written one of them.
    #[prost(uint64, tag = "1")]
    revision: u64,
    /// How many have no lifetime.
    #[prost(uint64, tag = "2")]
    permanent: u64,
}

impl Watermark {
    /// Whether there was a write since `earlier`. The deletion of an entry with a lifetime looks like its expiry, and does not count.
    #[must_use]
    pub fn is_past(self, earlier: Self) -> bool {
        self.revision > earlier.revision || self.permanent != earlier.permanent
    }
}

impl Store {
    /// Its watermark now. This reads the whole store, from one snapshot.
    ///
    /// # Errors
    /// When the store cannot be read.
    pub async fn watermark(&self) -> Result<Watermark, StoreFault> {
        let (name, _) = ENTRIES.decode_key(&self.region().key(""))?;
        let snapshot = self.space().snapshot(Level::Linearizable).await?;
        let mut watermark = Watermark::default();
        for mut range in [self.region().range(""), COUNTERS.range(&(name,))] {
            loop {
                let page = snapshot.scan(&range, PAGE_ENTRIES_MAX, Direction::Forward).await?;
                for entry in &page.entries {
                    watermark.revision = watermark.revision.max(entry.value.revision);
                    watermark.permanent += u64::from(entry.value.expires_at.is_none());
                }
                match page.entries.last() {
                    Some(last) if page.more => range = range.after(&last.key),
                    _ => break,
                }
            }
        }
        Ok(watermark)
    }
}
