//! The in-memory reference engine: nothing outlives the process. For tests, simulations and in-memory components.
//!
//! The map is persistent in the functional sense: a snapshot is a cheap clone that later commits do not change. Since
//! nothing is written anywhere, a commit is sequenced and applied under one lock, and visible when the lock is
//! released.

use crate::{
    CommitError, Committed, Direction, Entry, KeyRange, KeySpace, Level, Page, ReadError, Snapshot,
    Status, Transaction, Value, Watch, Write,
    clock::SteadyClock,
    limits::{PAGE_BYTES_MAX, PAGE_ENTRIES_MAX, REVISIONS_SKIPPED},
    planted::{self, Bug},
    sequencer::{Latest, Plan, Sequencer},
    watch::Registry,
};
use bytes::Bytes;
use imbl::OrdMap;
use outrigger_kernel::{BoxFuture, Wall, World};
use parking_lot::Mutex;
use std::{fmt, ops::Bound, path::Path, sync::Arc};
use tokio::sync::watch;

/// The approximate memory of an entry beyond its key and value.
const ENTRY_BYTES: usize = 128;

/// An engine without a disk. See the module documentation.
pub struct Memory {
    world: Arc<dyn World>,
    clock: SteadyClock,
    state: Mutex<State>,
    visible: watch::Sender<u64>,
    registry: Registry,
}

struct State {
    sequencer: Sequencer,
    map: OrdMap<Bytes, Value>,
    /// The bytes that keys and values use; `bytes_max` is the limit.
    bytes: usize,
    bytes_max: usize,
}

impl Memory {
    /// An empty map whose commits are stamped with `world`'s time.
    #[must_use]
    pub fn new(world: Arc<dyn World>) -> Arc<Self> {
        Self::bounded(world, usize::MAX)
    }

    /// Like `new`, with a limit of `bytes_max` bytes for keys and values. At the limit, only commits that free space
    /// are accepted.
    #[must_use]
    pub fn bounded(world: Arc<dyn World>, bytes_max: usize) -> Arc<Self> {
        let sequencer = Sequencer::new(0, Wall::default());
        Arc::new(Self {
            world,
            clock: SteadyClock::from(Wall::default()),
            state: Mutex::new(State { sequencer, map: OrdMap::new(), bytes: 0, bytes_max }),
            visible: watch::channel(0).0,
            registry: Registry::default(),
        })
    }

    /// Another engine with what this one has now, as if it was restored from a backup: it skips [`REVISIONS_SKIPPED`].
    #[must_use]
    pub fn restored(&self) -> Arc<Self> {
        let state = self.state.lock();
        let copy = Self::new(Arc::clone(&self.world));
        let revision = state.sequencer.revision() + REVISIONS_SKIPPED;
        let mut sequencer = Sequencer::new(revision, Wall::default());
        for (key, value) in &state.map {
            if let Some(at) = value.expires_at {
                sequencer.restore_expiry(key, at);
            }
        }
        *copy.state.lock() = State { sequencer, map: state.map.clone(), ..*state };
        copy.visible.send_replace(revision);
        copy
    }

    /// Advances time to the present; returns the plans that removed expired keys.
    fn advance(&self, state: &mut State) -> Vec<Plan> {
        let now = self.clock.now(&*self.world);
        let mono = self.world.mono();
        let mut plans = Vec::new();
        let State { sequencer, map, bytes, .. } = state;
        // Reading this map cannot fail.
        while let Ok(Some(plan)) = sequencer.advance(now, mono, map) {
            apply(map, bytes, &plan);
            plans.push(plan);
        }
        plans
    }

    /// Wakes the watches. Called without the lock, so another commit's notification may overtake; revisions only grow,
    /// so the later notification covers the earlier.
    fn publish(&self, plans: &[Plan]) {
        for plan in plans {
            let revision = plan.committed.revision;
            self.visible.send_if_modified(|visible| {
                let newer = *visible < revision;
                *visible = revision.max(*visible);
                newer
            });
        }
        let changed = plans.iter().flat_map(Plan::changed);
        let cleared = plans.iter().flat_map(Plan::cleared);
        self.registry.notify(changed, cleared);
    }

    fn snapshot_now(&self) -> View {
        let state = self.state.lock();
        View { revision: state.sequencer.revision(), map: state.map.clone() }
    }

    fn snapshot_advanced(&self) -> View {
        let mut state = self.state.lock();
        let plans = self.advance(&mut state);
        let view = View { revision: state.sequencer.revision(), map: state.map.clone() };
        drop(state);
        self.publish(&plans);
        view
    }

    fn commit_now(&self, transaction: Transaction) -> Result<Committed, CommitError> {
        let mut guard = self.state.lock();
        let state = &mut *guard;
        let mut plans = self.advance(state);
        let mono = self.world.mono();
        if planted::is(Bug::KeepHalf) {
            put_first(state, &transaction.writes);
        }

        let result = match state.lacks_room(&transaction) {
            Some(reason) => Err(CommitError::Full(reason)),
            None => state.sequencer.sequence(mono, transaction, &state.map).map(|plan| {
                let committed = plan.committed;
                if !plan.is_empty() {
                    apply(&mut state.map, &mut state.bytes, &plan);
                    plans.push(plan);
                }
                committed
            }),
        };
        drop(guard);
        self.publish(&plans);
        result
    }
}

impl State {
    /// The reason why there is no space for `transaction`, if any. Deletes and duplicates of accepted commits always
    /// pass.
    fn lacks_room(&self, transaction: &Transaction) -> Option<String> {
        let frees =
            |write: &Write| matches!(write, Write::Delete { .. } | Write::DeleteRange { .. });
        let is_full = self.bytes >= self.bytes_max
            && !transaction.makes_room
            && !transaction.writes.iter().all(frees)
            && transaction.id.is_none_or(|id| self.sequencer.answered(&id).is_none());
        let max = self.bytes_max;
        is_full.then(|| format!("the data in memory takes more than {max} bytes; delete some"))
    }
}

/// Applies `plan` to `map`, whose entries take `total` bytes.
fn apply(map: &mut OrdMap<Bytes, Value>, total: &mut usize, plan: &Plan) {
    let size = |key: &[u8], value: &Value| key.len() + value.bytes.len() + ENTRY_BYTES;
    for clear in &plan.clears {
        let removed: Vec<Bytes> =
            map.range::<_, [u8]>(bounds(clear)).map(|(k, _)| k.clone()).collect();
        for key in &removed {
            let old = map.remove(key).map_or(0, |old| size(key, &old));
            *total = total.saturating_sub(old);
        }
    }

    for change in &plan.changes {
        let old = match &change.value {
            Some(value) => {
                // Copy: a key or value may be a slice that keeps a large request alive.
                let bytes = Bytes::copy_from_slice(&value.bytes);
                let value = Value { bytes, ..*value };
                *total += size(&change.key, &value);
                map.insert(Bytes::copy_from_slice(&change.key), value)
            }
            None => map.remove(&change.key),
        };
        *total = total.saturating_sub(old.map_or(0, |old| size(&change.key, &old)));
    }
}

/// For planted bugs: applies the first write before the commit is decided.
fn put_first(state: &mut State, writes: &[Write]) {
    if let Some(Write::Put { key, value, expires_at: None }) = writes.first() {
        let revision = state.sequencer.revision() + 1;
        state.map.insert(key.clone(), Value { bytes: value.clone(), revision, expires_at: None });
    }
}

impl Memory {
    /// For planted bugs: shows or notifies a write before the commit is decided, and yields so that other tasks see it.
    async fn misbehave(&self, writes: &[Write]) {
        let before = self.state.lock().map.clone();
        if planted::is(Bug::ShowBeforeDeciding) {
            put_first(&mut self.state.lock(), writes);
        } else if let Some(Write::Put { key, .. }) = writes.first() {
            let revision = self.state.lock().sequencer.revision() + 1;
            self.registry.notify([(revision, key)], []);
        }

        tokio::task::yield_now().await;
        if planted::is(Bug::ShowBeforeDeciding)
            && let Some(Write::Put { key, .. }) = writes.first()
        {
            match before.get(key) {
                Some(value) => drop(self.state.lock().map.insert(key.clone(), value.clone())),
                None => drop(self.state.lock().map.remove(key)),
            }
        }
    }
}

impl Latest for OrdMap<Bytes, Value> {
    fn get(&self, key: &[u8]) -> Result<Option<Value>, ReadError> {
        Ok(Self::get(self, key).cloned())
    }
}

fn bounds(range: &KeyRange) -> (Bound<&[u8]>, Bound<&[u8]>) {
    let end = range.end.as_ref().map_or(Bound::Unbounded, |end| Bound::Excluded(&end[..]));
    (Bound::Included(&range.start[..]), end)
}

impl KeySpace for Memory {
    fn snapshot(&self, level: Level) -> BoxFuture<'_, Result<Arc<dyn Snapshot>, ReadError>> {
        Box::pin(async move {
            let view = match level {
                Level::Linearizable => self.snapshot_advanced(),
                Level::Local => self.snapshot_now(),
                Level::AtLeast(revision) => {
                    let mut visible = self.visible.subscribe();
                    // The sender lives as long as `self`, so this cannot fail.
                    let waited = visible.wait_for(|visible| *visible >= revision).await;
                    waited.map_err(|_| ReadError::Unavailable("the engine is gone".to_owned()))?;
                    self.snapshot_now()
                }
            };
            Ok(Arc::new(view) as Arc<dyn Snapshot>)
        })
    }

    fn commit(&self, transaction: Transaction) -> BoxFuture<'_, Result<Committed, CommitError>> {
        Box::pin(async move {
            if planted::is(Bug::ShowBeforeDeciding) || planted::is(Bug::WakeBeforeShowing) {
                self.misbehave(&transaction.writes).await;
            }
            self.commit_now(transaction)
        })
    }

    fn watch(&self, range: KeyRange) -> Watch {
        self.registry.watch(range)
    }

    fn now(&self) -> Wall {
        self.clock.now(&*self.world)
    }

    fn status(&self) -> Status {
        let revision = self.state.lock().sequencer.revision();
        Status { engine: "memory", revision, durable: false, disk_bytes: 0, failed: None }
    }

    fn checkpoint<'a>(&'a self, _target: &'a Path) -> BoxFuture<'a, Result<u64, ReadError>> {
        let refusal = "the memory engine has no stored form to copy; use a durable engine";
        Box::pin(async move { Err(ReadError::Unavailable(refusal.to_owned())) })
    }
}

impl fmt::Debug for Memory {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Memory(at {})", self.state.lock().sequencer.revision())
    }
}

struct View {
    revision: u64,
    map: OrdMap<Bytes, Value>,
}

impl View {
    fn page(&self, range: &KeyRange, limit: usize, direction: Direction) -> Page {
        if range.is_empty() {
            return Page::default();
        }
        let entries = self.map.range::<_, [u8]>(bounds(range));
        match direction {
            Direction::Forward => page_of(entries, limit),
            Direction::Backward => page_of(entries.rev(), limit),
        }
    }
}

fn page_of<'a>(entries: impl Iterator<Item = (&'a Bytes, &'a Value)>, limit: usize) -> Page {
    let limit = limit.min(PAGE_ENTRIES_MAX);
    let mut page = Page::default();
    let mut bytes = 0;
    for (key, value) in entries {
        if page.entries.len() >= limit || bytes > PAGE_BYTES_MAX {
            page.more = true;
            break;
        }
        bytes += key.len() + value.bytes.len();
        page.entries.push(Entry { key: key.clone(), value: value.clone() });
    }
    page
}

impl Snapshot for View {
    fn revision(&self) -> u64 {
        self.revision
    }

    fn get<'a>(&'a self, key: &'a [u8]) -> BoxFuture<'a, Result<Option<Value>, ReadError>> {
        Box::pin(async move { Ok(self.map.get(key).cloned()) })
    }

    fn get_many<'a>(
        &'a self,
        keys: &'a [Bytes],
    ) -> BoxFuture<'a, Result<Vec<Option<Value>>, ReadError>> {
        Box::pin(async move { Ok(keys.iter().map(|key| self.map.get(key).cloned()).collect()) })
    }

    fn scan<'a>(
        &'a self,
        range: &'a KeyRange,
        limit: usize,
        direction: Direction,
    ) -> BoxFuture<'a, Result<Page, ReadError>> {
        Box::pin(async move { Ok(self.page(range, limit, direction)) })
    }
}

#[cfg(test)]
mod tests {
    use super::Memory;
    use crate::{CommitError, Space, Write};
    use bytes::Bytes;
    use outrigger_sim::SimWorld;

    #[tokio::test]
    async fn a_full_store_accepts_deletes_and_then_writes_again() {
        let world = SimWorld::new(1);
        let space = Space::new(Memory::bounded(world.clone(), 3_000), world);
        let key = |n: usize| Bytes::from(n.to_string());
        let put = |n| Write::Put { key: key(n), value: vec![0; 900].into(), expires_at: None };
        for round in 0..3 {
            // Overwriting needs no more space.
            for n in [0, 0, 0, 1, 2] {
                space.write(vec![put(n)]).await.unwrap();
            }
            let refused = space.write(vec![put(3)]).await;
            assert!(matches!(refused, Err(CommitError::Full(_))), "{round}: {refused:?}");
            space.write_making_room(vec![put(2)]).await.unwrap();
            space.write((0..3).map(|n| Write::Delete { key: key(n) }).collect()).await.unwrap();
        }
    }
}
