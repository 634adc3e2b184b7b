//! Reads a range of a table as typed rows, page by page, within a limit of rows and bytes.

use bytes::Bytes;
use outrigger_keyspace::{
    Direction, Entry, KeyRange, KeyTuple, Record, Snapshot, StoreFault, Table,
};
use std::{fmt, vec};

/// How much a scan returns. The row that exceeds `bytes` is the last, so a scan always makes progress.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limit {
    /// The maximum number of rows.
    pub rows: usize,
    /// The size of keys and values after which the scan ends.
    pub bytes: usize,
}

impl Limit {
    /// The whole range. Only one page of the store is in memory at a time.
    pub const NONE: Self = Self { rows: usize::MAX, bytes: usize::MAX };
}

/// A row of a table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Row<K, V> {
    /// The parts of its key.
    pub key: K,
    /// Its record.
    pub value: V,
    /// Its key as stored.
    pub stored_key: Bytes,
    /// The revision of the commit that wrote it.
    pub revision: u64,
    /// The size of key and value as stored.
    pub bytes: usize,
}

/// A scan over a range of one table, in key order.
pub struct Scan<'a, K, V> {
    snapshot: &'a dyn Snapshot,
    table: &'a Table<K, V>,
    direction: Direction,
    /// What is left of the limit.
    left: Limit,
    page: vec::IntoIter<Entry>,
    /// The range after the page; `None` if it has no rows.
    rest: Option<KeyRange>,
}

impl<'a, K: KeyTuple, V: Record> Scan<'a, K, V> {
    /// A scan over all of `range`, which must lie in `table`.
    #[must_use]
    pub fn new(snapshot: &'a dyn Snapshot, table: &'a Table<K, V>, range: KeyRange) -> Self {
        let direction = Direction::Forward;
        let page = Vec::new().into_iter();
        Self { snapshot, table, direction, left: Limit::NONE, page, rest: Some(range) }
    }

    /// Ends the scan at `limit`.
    #[must_use]
    pub fn limit(self, limit: Limit) -> Self {
        Self { left: limit, ..self }
    }

    /// Starts at the largest key.
    #[must_use]
    pub fn backward(self) -> Self {
        Self { direction: Direction::Backward, ..self }
    }

    /// The next row; `None` at the end of the range or of the limit.
    ///
    /// # Errors
    /// When the store cannot be read, or the row is damaged. After a damaged row the scan can go on.
    pub async fn next(&mut self) -> Result<Option<Row<K, V>>, StoreFault> {
        if self.left.rows == 0 || self.left.bytes == 0 {
            return Ok(None);
        }
        if self.page.as_slice().is_empty() {
            self.read_page().await?;
        }

        let Some(Entry { key: stored_key, value }) = self.page.next() else { return Ok(None) };
        let bytes = stored_key.len() + value.bytes.len();
        let revision = value.revision;
        self.left =
            Limit { rows: self.left.rows - 1, bytes: self.left.bytes.saturating_sub(bytes) };
        let key = self.table.decode_key(&stored_key)?;
        let value = self.table.decode(value.bytes)?;
        Ok(Some(Row { key, value, stored_key, revision, bytes }))
    }

    /// All remaining rows within the limit.
    ///
    /// # Errors
    /// As [`Scan::next`].
    pub async fn rows(&mut self) -> Result<Vec<Row<K, V>>, StoreFault> {
        let mut rows = Vec::new();
        while let Some(row) = self.next().await? {
            rows.push(row);
        }
        Ok(rows)
    }

    /// Whether the range has rows after the last one that was returned.
    #[must_use]
    pub fn has_more(&self) -> bool {
        !self.page.as_slice().is_empty() || self.rest.is_some()
    }

    async fn read_page(&mut self) -> Result<(), StoreFault> {
        let Some(range) = &self.rest else { return Ok(()) };
        let page = self.snapshot.scan(range, self.left.rows, self.direction).await?;
        self.rest = match page.entries.last() {
            Some(last) if page.more => Some(match self.direction {
                Direction::Forward => range.after(&last.key),
                Direction::Backward => KeyRange::new(range.start.clone(), last.key.clone()),
            }),
            _ => None,
        };
        self.page = page.entries.into_iter();
        Ok(())
    }
}

impl<K, V> fmt::Debug for Scan<'_, K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Scan({:?})", self.rest)
    }
}
