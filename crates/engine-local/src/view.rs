//! A published snapshot of the store: shared by all readers until the next one, and valid for as long as it is held.

use crate::{batch::NextState, folder::Lock, hints::Hints, log::Position, stack::Stack};
use bytes::Bytes;
use outrigger_kernel::{BoxFuture, Wall};
use outrigger_keyspace::{
    Committed, Direction, KeyRange, Page, ReadError, Snapshot, Value, limits::KEY_BYTES_MAX,
};
use std::sync::Arc;

#[derive(Clone)]
pub(crate) struct View {
    /// The last commit or time step in the view. Keys due by its time are hidden: the step that removes them may not be
    /// in the view yet.
    pub(crate) last: Committed,
    /// When the view's next key expires.
    next_due: Option<Wall>,
    pub(crate) stack: Stack,
    /// The log position after the view's last commit.
    pub(crate) position: Position,
    generation: u64,
    hints: Arc<Hints>,
    /// No other process may write into the folder while the view is read.
    _lock: Option<Arc<Lock>>,
}

impl View {
    pub(crate) fn new(
        next_state: NextState,
        position: Position,
        hints: Arc<Hints>,
        lock: Option<Arc<Lock>>,
    ) -> Self {
        let NextState { last, next_due, stack, generation } = next_state;
        Self { last, next_due, stack, position, generation, hints, _lock: lock }
    }

    /// Whether the view may show a key that should be absent at `now`.
    pub(crate) fn is_due(&self, now: Wall) -> bool {
        self.next_due.is_some_and(|due| due <= now)
    }

    /// The view without the keys due by `now`: the state after a time step that has no revision yet.
    pub(crate) fn without_due(self: Arc<Self>, now: Wall) -> Arc<Self> {
        if !self.is_due(now) {
            return self;
        }
        let mut later = (*self).clone();
        later.last.time = now.max(self.last.time);
        Arc::new(later)
    }

    fn get_now(&self, key: &[u8]) -> Result<Option<Value>, ReadError> {
        if !(1..=KEY_BYTES_MAX).contains(&key.len()) {
            return Ok(None);
        }
        let stored = self.stack.get(key)?;
        Ok(stored.filter(|value| value.expires_at.is_none_or(|at| at > self.last.time)))
    }

    fn scan_now(
        &self,
        range: &KeyRange,
        limit: usize,
        direction: Direction,
    ) -> Result<Page, ReadError> {
        if range.is_empty() {
            return Ok(Page::default());
        }
        let (page, empty_range) = self.stack.page(range, limit, direction, self.last.time)?;
        if let Some(empty_range) = empty_range {
            self.hints.report(self.generation, empty_range);
        }
        Ok(page)
    }
}

impl Snapshot for View {
    fn revision(&self) -> u64 {
        self.last.revision
    }

    fn get<'a>(&'a self, key: &'a [u8]) -> BoxFuture<'a, Result<Option<Value>, ReadError>> {
        Box::pin(async move { self.get_now(key) })
    }

    fn get_many<'a>(
        &'a self,
        keys: &'a [Bytes],
    ) -> BoxFuture<'a, Result<Vec<Option<Value>>, ReadError>> {
        Box::pin(async move {
            // Collecting results would not know the length.
            let mut values = Vec::with_capacity(keys.len());
            for key in keys {
                values.push(self.get_now(key)?);
            }
            Ok(values)
        })
    }

    fn scan<'a>(
        &'a self,
        range: &'a KeyRange,
        limit: usize,
        direction: Direction,
    ) -> BoxFuture<'a, Result<Page, ReadError>> {
        Box::pin(async move { self.scan_now(range, limit, direction) })
    }
}
