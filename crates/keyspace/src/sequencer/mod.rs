//! The sequencer: optimistic concurrency control as a pure state machine, shared by all engines. It decides whether a
//! transaction is accepted, which revision and time it gets, and what it changes.
//!
//! ```text
//!   advance(now) -- time moves --> Plan: what is due becomes absent                 \  an engine writes plans down
//!   sequence(transaction) -- bounds > known id? > conflicts > expansion --> Plan    /  in the order they were made
//! ```
//!
//! It knows no disk, no thread and no clock: the engine hands in the time and a view of the newest state ([`Latest`],
//! plans not yet durable included), and gets back a [`Plan`]: a revision, a time, the ranges that are cleared and the
//! changes, one per key. Nothing is left to decide when a plan is applied, which is what makes a plan fit for a log that
//! others replay.
//!
//! Invariants:
//!
//! - time moves only in [`Sequencer::advance`], and never past a key that is due without making that key absent first;
//! - a plan's clears come before its changes, and its changes hold each key once, so an engine may apply those in any
//!   order;
//! - a range delete costs the same whatever it removes: nothing is listed;
//! - a refused transaction leaves the sequencer as it was.

mod bounds;
mod clears;
mod expansion;
mod expiry_index;
mod ids;
mod overlay;
mod replicated;
mod slice;
mod window;

#[cfg(test)]
mod tests;

pub use window::WINDOW_BYTES_MAX;

use crate::{
    CommitError, CommitId, Committed, KeyRange, ReadError, Transaction, Value, Write,
    planted::{self, Bug},
};
use bytes::Bytes;
use expansion::expand;
use expiry_index::ExpiryIndex;
use ids::Ids;
use outrigger_kernel::{Mono, Wall};
use window::Window;

/// Most keys that expire in one step of time; more keys need further steps, each with its own revision.
pub const DUE_KEYS_PER_STEP: usize = 256;
/// Most bytes of keys that expire in one step, counting [`OVERHEAD_BYTES`](crate::limits::OVERHEAD_BYTES) per key.
pub const DUE_BYTES_PER_STEP: usize = 64 * 1024;

/// The newest state: everything planned so far, durable or not.
pub trait Latest {
    /// The value at `key`, even if it is due: only a plan makes it absent.
    ///
    /// # Errors
    /// When the engine cannot be read.
    fn get(&self, key: &[u8]) -> Result<Option<Value>, ReadError>;

    /// The expiry of the value at `key`, if it has one. Engines can override this to avoid reading the value.
    ///
    /// # Errors
    /// When the engine cannot be read.
    fn expiry(&self, key: &[u8]) -> Result<Option<Wall>, ReadError> {
        Ok(self.get(key)?.and_then(|value| value.expires_at))
    }
}

/// The keys that `transaction` depends on: the keys it read or adds to.
fn read_keys(transaction: &Transaction) -> impl Iterator<Item = &Bytes> {
    let added = transaction.writes.iter().filter_map(|write| match write {
        Write::Add { key, .. } => Some(key),
        _ => None,
    });
    transaction.read_keys.iter().chain(added)
}

/// The size of `transaction` in bytes, for an engine that checks limits before it queues a commit.
///
/// # Errors
/// The limit that the transaction exceeds.
pub fn size(transaction: &Transaction) -> Result<usize, CommitError> {
    bounds::check(transaction)
}

/// An accepted commit, with all its changes resolved.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Plan {
    /// The revision and time of the commit. For an empty plan, the result to return.
    pub committed: Committed,
    /// The transaction's id, to be stored with its changes.
    pub id: Option<CommitId>,
    /// Ranges that are cleared before the changes are applied: non-empty, disjoint, and sorted by start.
    pub clears: Vec<KeyRange>,
    /// The changes of single keys, ordered by key, each key once.
    pub changes: Vec<Change>,
}

impl Plan {
    /// Whether there is nothing to store: the commit has no writes, or is a duplicate. Its result depends on all
    /// earlier plans, so it must still wait until they have the durability that it asks for.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.clears.is_empty() && self.changes.is_empty()
    }

    /// The changed keys, for [`crate::watch::Registry::notify`].
    pub fn changed(&self) -> impl Iterator<Item = (u64, &Bytes)> {
        self.changes.iter().map(|change| (self.committed.revision, &change.key))
    }

    /// The cleared ranges, for [`crate::watch::Registry::notify`].
    pub fn cleared(&self) -> impl Iterator<Item = (u64, &KeyRange)> {
        self.clears.iter().map(|range| (self.committed.revision, range))
    }

    fn empty(committed: Committed) -> Self {
        Self { committed, id: None, clears: Vec::new(), changes: Vec::new() }
    }
}

/// A plan's change of one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    /// The key.
    pub key: Bytes,
    /// The new value; `None` if the key is removed.
    pub value: Option<Value>,
}

/// Assigns revisions and times, and rejects conflicting transactions. See the module documentation.
#[derive(Debug)]
pub struct Sequencer {
    revision: u64,
    time: Wall,
    window: Window,
    expiry_index: ExpiryIndex,
    ids: Ids,
}

impl Sequencer {
    /// A sequencer that continues after `revision`, committed at `time`. It does not know earlier writes, so a
    /// transaction that read earlier is too old.
    #[must_use]
    pub fn new(revision: u64, time: Wall) -> Self {
        Self {
            revision,
            time,
            window: Window::new(revision),
            expiry_index: ExpiryIndex::default(),
            ids: Ids::default(),
        }
    }

    /// Records that the stored `key` may expire at `expires_at`; for an engine that opens existing data. Stale entries
    /// are harmless as long as the key's true expiry, if it has one, is restored too, in any order.
    pub fn restore_expiry(&mut self, key: &[u8], expires_at: Wall) {
        self.expiry_index.restore(key, expires_at);
    }

    /// How many expiries are in memory.
    #[must_use]
    pub fn expiries(&self) -> usize {
        self.expiry_index.len()
    }

    /// The latest expiry in memory.
    #[must_use]
    pub fn latest_expiry(&self) -> Option<Wall> {
        self.expiry_index.last()
    }

    /// A lower bound of the expiries that are not in memory.
    #[must_use]
    pub fn horizon(&self) -> Option<Wall> {
        self.expiry_index.horizon()
    }

    /// Whether the latest expiry in memory lies beyond the horizon, as expiries added during a lookup may. A later
    /// lookup finds such an expiry again.
    #[must_use]
    pub fn has_expiry_beyond_horizon(&self) -> bool {
        self.expiry_index.reaches_beyond()
    }

    /// Evicts the latest expiry, to limit memory. Expiries from that time on are no longer known, so time stops before
    /// it until they have been looked up ([`Sequencer::fill`]).
    pub fn forget_latest_expiry(&mut self) {
        self.expiry_index.forget_last();
    }

    /// Starts a lookup of evicted expiries: returns the expiry and key from which the newest state must be searched, or
    /// `None` if nothing was evicted. All expiries planned from now on are indexed. Pass the results to
    /// [`Sequencer::restore_expiry`], then call [`Sequencer::end_filling`].
    pub fn fill(&mut self) -> Option<(Wall, Bytes)> {
        self.expiry_index.fill()
    }

    /// Ends the lookup: all expiries before `horizon` have been restored. The new horizon is earlier if earlier
    /// expiries were evicted meanwhile.
    pub fn end_filling(&mut self, horizon: Option<(Wall, Bytes)>) {
        self.expiry_index.end_filling(horizon);
    }

    /// Records that the commit `id` was accepted with the result `committed`; for an engine that opens existing data.
    /// Call it for the oldest commit first.
    pub fn remember(&mut self, id: CommitId, committed: Committed, mono: Mono) {
        self.ids.remember(id, committed, mono);
    }

    /// The result of the commit `id`, if it was accepted and is remembered; for an engine that rejects commits for
    /// reasons of its own, and must not reject a duplicate of an accepted commit.
    #[must_use]
    pub fn answered(&self, id: &CommitId) -> Option<Committed> {
        self.ids.get(id)
    }

    /// The remembered commit ids with their results, the oldest first; for an engine to store.
    pub fn ids(&self) -> impl Iterator<Item = (CommitId, Committed)> {
        self.ids.iter()
    }

    /// The last revision assigned.
    #[must_use]
    pub fn revision(&self) -> u64 {
        self.revision
    }

    /// The time the next commit will be stamped with, unless time moves first.
    #[must_use]
    pub fn time(&self) -> Wall {
        self.time
    }

    /// A lower bound of the next expiry.
    #[must_use]
    pub fn next_due(&self) -> Option<Wall> {
        self.expiry_index.next()
    }

    /// Whether a key that is still present may have expired at `now`.
    #[must_use]
    pub fn is_due(&self, now: Wall) -> bool {
        self.next_due().is_some_and(|due| due <= now.max(self.time))
    }

    /// The first expiry after `now` among the keys that `transaction` read or adds to; a decision on the transaction is
    /// valid until then. For a range, any key's expiry counts, and a key without an indexed expiry may expire at the
    /// horizon. Indexed expiries may be stale, but only too early.
    #[must_use]
    pub fn valid_until(&self, transaction: &Transaction, now: Wall) -> Option<Wall> {
        let horizon = self.expiry_index.horizon();
        let keys = read_keys(transaction).filter_map(|key| self.expiry_index.get(key).or(horizon));
        let ranges =
            transaction.read_ranges.first().and_then(|_| self.expiry_index.next_after(now));
        // A past expiry belongs to a key that is about to be removed, or whose expiry was extended since.
        let after_now = Wall(now.0.saturating_add(1));
        keys.map(|at| at.max(after_now)).chain(ranges).min()
    }

    /// An upper bound of the bytes of the next expiry step towards `now`, counting
    /// [`OVERHEAD_BYTES`](crate::limits::OVERHEAD_BYTES) per key; `None` if no key is known to be due by then. For an
    /// engine that must have space for a step before it runs the step.
    #[must_use]
    pub fn step_bytes(&self, now: Wall) -> Option<usize> {
        let bytes = self.expiry_index.due_bytes(self.target(now), DUE_BYTES_PER_STEP);
        (bytes > 0).then_some(bytes)
    }

    /// Whether a key that `transaction` read or adds to may be due at `now` but not yet removed: for an engine whose
    /// time is stalled while its readers already see expired keys as absent.
    #[must_use]
    pub fn depends_on_due_key(&self, transaction: &Transaction, now: Wall) -> bool {
        let is_due = |at: Option<Wall>| at.is_some_and(|at| at <= now.max(self.time));
        let reads_range = !transaction.read_ranges.is_empty();
        let mut keys = read_keys(transaction);
        (reads_range && is_due(self.expiry_index.first()))
            || keys.any(|key| is_due(self.expiry_index.get(key)))
    }

    /// Advances time to `now` (never back). If keys are due by then, returns a plan that removes them; apply it and
    /// call again until the result is `None`.
    ///
    /// # Errors
    /// When the newest state cannot be read; time stands still then.
    pub fn advance(
        &mut self,
        now: Wall,
        mono: Mono,
        latest: &dyn Latest,
    ) -> Result<Option<Plan>, ReadError> {
        let horizon = self.expiry_index.horizon();
        let target = self.target(now);
        self.window.forget(mono);
        self.ids.forget(mono);

        // A step in which all entries are stale changes nothing and uses no revision; continue with the next step.
        while self.expiry_index.first().is_some_and(|due| due <= target) {
            let changes = self.step(target, latest)?;
            if !changes.is_empty() {
                return Ok(Some(self.accept(mono, None, Vec::new(), changes)));
            }
        }
        self.time = match horizon {
            Some(horizon) if horizon <= target => self.time.max(Wall(horizon.0.saturating_sub(1))),
            _ => target,
        };
        Ok(None)
    }

    /// The time that a step towards `now` may reach.
    fn target(&self, now: Wall) -> Wall {
        // Indexed keys due exactly at the horizon expire too; otherwise time could not pass many keys with the same
        // expiry.
        self.expiry_index.horizon().map_or(now, |horizon| now.min(horizon)).max(self.time)
    }

    /// Advances time towards `target`, past as many due keys as fit one step, and returns their removals.
    fn step(&mut self, target: Wall, latest: &dyn Latest) -> Result<Vec<Change>, ReadError> {
        let mut due = self.expiry_index.due(target, DUE_KEYS_PER_STEP, DUE_BYTES_PER_STEP);
        let last = due.last().map_or(target, |(at, _)| *at);
        // The changes of a plan are ordered by key.
        due.sort_unstable_by(|(_, left), (_, right)| left.cmp(right));

        // All are asked for before any error counts, so that an engine can fetch those that it lacks together.
        let lookups: Vec<_> = due.iter().map(|(_, key)| latest.expiry(key)).collect();
        let expiries: Vec<_> = lookups.into_iter().collect::<Result<_, _>>()?;
        let mut changes = Vec::new();
        for ((_, key), expires_at) in due.into_iter().zip(expiries) {
            // A key that expires later than its entry says is indexed again with its true expiry.
            let is_due =
                expires_at.is_some_and(|at| at <= last) || planted::is(Bug::TrustTheAgenda);
            if is_due {
                self.expiry_index.set(&key, None);
                changes.push(Change { key, value: None });
            } else {
                self.expiry_index.set(&key, expires_at);
            }
        }

        // A step that leaves due keys stops at the expiry of its last key, or just before it if other keys are due at
        // the same instant.
        self.time = match self.expiry_index.next() {
            Some(next) if next <= target => {
                let before_next = Wall(next.0.saturating_sub(1));
                self.time.max(before_next.min(last))
            }
            _ => target,
        };
        Ok(changes)
    }

    /// Decides on `transaction`, given the newest state. An accepted plan must be applied before the next call.
    ///
    /// # Errors
    /// The reason for the rejection; the sequencer is unchanged then.
    pub fn sequence(
        &mut self,
        mono: Mono,
        transaction: Transaction,
        latest: &dyn Latest,
    ) -> Result<Plan, CommitError> {
        bounds::check(&transaction)?;
        // Check the id before conflicts: a duplicate's reads conflict with the writes of its first attempt.
        let first_result = transaction.id.and_then(|id| self.answered(&id));
        if let Some(committed) = first_result
            && !planted::is(Bug::IdsAfterConflicts)
        {
            return Ok(Plan::empty(committed));
        }

        if let Err(refusal) = self.check_reads(&transaction) {
            if let Some(id) = transaction.id
                && planted::is(Bug::RememberRefused)
            {
                self.ids.remember(id, self.last(), mono);
            }
            return Err(refusal);
        }

        // Only a planted bug lets a duplicate get this far.
        if let Some(committed) = first_result {
            return Ok(Plan::empty(committed));
        }

        let (clears, changes) = expand(transaction.writes, self.revision + 1, self.time, latest)?;
        if clears.is_empty() && changes.is_empty() {
            return Ok(Plan::empty(self.last()));
        }
        for change in &changes {
            let expiry = change.value.as_ref().and_then(|value| value.expires_at);
            self.expiry_index.set(&change.key, expiry);
        }
        Ok(self.accept(mono, transaction.id, clears, changes))
    }

    fn last(&self) -> Committed {
        Committed { revision: self.revision, time: self.time }
    }

    fn accept(
        &mut self,
        mono: Mono,
        id: Option<CommitId>,
        clears: Vec<KeyRange>,
        changes: Vec<Change>,
    ) -> Plan {
        if !planted::is(Bug::ReuseRevision)
            || !self.revision.is_multiple_of(4)
            || self.revision == 0
        {
            self.revision += 1;
        }
        let mut committed = self.last();
        if planted::is(Bug::TimeGoesBack) && self.revision.is_multiple_of(2) {
            committed.time.0 = committed.time.0.saturating_sub(1_000);
        }

        let keys = changes.iter().map(|change| &change.key[..]);
        self.window.record(self.revision, mono, keys, &clears);
        if let Some(id) = id
            && !planted::is(Bug::ForgetIds)
        {
            self.ids.remember(id, committed, mono);
        }
        Plan { committed, id, clears, changes }
    }

    fn check_reads(&mut self, transaction: &Transaction) -> Result<(), CommitError> {
        let read = transaction.read_revision;
        if transaction.read_keys.is_empty() && transaction.read_ranges.is_empty() {
            return Ok(());
        }
        if read < self.window.floor() && !planted::is(Bug::AcceptTooOld) {
            return Err(CommitError::TooOld { read });
        }
        // A future revision was not read here: it belongs to another engine, or to the store before a restore.
        let changed = read > self.revision
            || transaction.read_keys.iter().any(|key| self.window.key_changed(key, read))
            || transaction.read_ranges.iter().any(|range| self.window.range_changed(range, read));
        if changed { Err(CommitError::Conflict) } else { Ok(()) }
    }
}
