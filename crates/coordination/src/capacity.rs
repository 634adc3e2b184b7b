//! Approximate limit on the rows of a store: they are counted periodically, not at every insert.

use outrigger_keyspace::{Direction, KeyRange, Level, ReadError, Space};
use std::sync::atomic::{AtomicUsize, Ordering};

/// Most rows that are read at once while they are counted.
const COUNTED_PER_PAGE: usize = 1_000;

/// How many rows can be added before they are counted again.
#[derive(Debug, Default)]
pub(crate) struct Capacity(AtomicUsize);

impl Capacity {
    /// Whether `count` more rows fit into `range`, which may hold `max`. Processes that count concurrently may exceed
    /// it a little.
    pub(crate) async fn reserve(
        &self,
        space: &Space,
        mut range: KeyRange,
        count: usize,
        max: usize,
    ) -> Result<bool, ReadError> {
        let less = |left: usize| left.checked_sub(count);
        if self.0.try_update(Ordering::Relaxed, Ordering::Relaxed, less).is_ok() {
            return Ok(true);
        }

        // Count outside any transaction, which would conflict with every change of the rows that it read.
        let snapshot = space.snapshot(Level::Local).await?;
        let mut total = count;
        loop {
            let page = snapshot.scan(&range, COUNTED_PER_PAGE, Direction::Forward).await?;
            total += page.entries.len();
            match page.entries.last() {
                _ if total > max => return Ok(false),
                Some(last) if page.more => range = range.after(&last.key),
                _ => break,
            }
        }

        // Reserve only a part of the free room: other processes add rows as well.
        self.0.store((max - total) / 8, Ordering::Relaxed);
        Ok(true)
    }
}
