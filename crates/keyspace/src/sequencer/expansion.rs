//! Expands a transaction's writes into a plan: the cleared ranges, and the resulting change of each key.
//!
//! Writes apply in order and see the earlier writes, so they are applied to a small overlay of the newest state; the
//! final overlay is the plan's changes. A range delete removes its keys from the overlay and is recorded as a clear.
//! Clears apply first, so a key written after a range delete is in both a clear and the changes.

use super::{Change, Latest, clears::Clears, overlay::Overlay};
use crate::{
    CommitError, KeyRange, Stamp, Value, Write,
    planted::{self, Bug},
};
use bytes::Bytes;
use outrigger_kernel::Wall;

/// The cleared ranges and the changes of a commit with `writes`.
pub(super) fn expand(
    writes: Vec<Write>,
    revision: u64,
    time: Wall,
    latest: &dyn Latest,
) -> Result<(Vec<KeyRange>, Vec<Change>), CommitError> {
    let overlay = Overlay::for_writes(writes.len());
    let mut expansion = Expansion { revision, time, stamped: 0, latest, clears: None, overlay };
    for write in writes {
        expansion.apply(write)?;
    }

    let mut changes = expansion.overlay.into_changes();
    let Some(clears) = expansion.clears else { return Ok((Vec::new(), changes)) };
    if planted::is(Bug::ClearsLast) {
        changes.retain(|change| !clears.contains(&change.key));
    }
    Ok((clears.into_ranges(), changes))
}

struct Expansion<'a> {
    revision: u64,
    time: Wall,
    stamped: u16,
    latest: &'a dyn Latest,
    /// Most commits have none, and even an empty map takes time to list and to drop.
    clears: Option<Clears>,
    overlay: Overlay,
}

impl Expansion<'_> {
    fn apply(&mut self, write: Write) -> Result<(), CommitError> {
        let change = match write {
            Write::Put { key, value, expires_at } => self.put(key, value, expires_at),
            Write::Delete { key } => Change { key, value: None },
            Write::DeleteRange { range } => {
                self.clear(&range);
                return Ok(());
            }
            Write::Add { key, delta } => self.add(key, delta)?,
            Write::PutStamped { prefix, suffix, value, expires_at } => {
                let stamp = Stamp { revision: self.revision, index: self.stamped };
                self.stamped = self.stamped.saturating_add(1);
                let mut key = Vec::with_capacity(prefix.len() + Stamp::BYTES + suffix.len());
                key.extend_from_slice(&prefix);
                key.extend_from_slice(&stamp.to_bytes());
                key.extend_from_slice(&suffix);
                self.put(key.into(), value, expires_at)
            }
        };
        self.overlay.insert(change);
        Ok(())
    }

    /// A value that has already expired is never visible: the key is absent from this commit on.
    fn put(&self, key: Bytes, bytes: Bytes, expires_at: Option<Wall>) -> Change {
        let alive = expires_at.is_none_or(|at| at > self.time);
        Change { key, value: alive.then_some(Value { bytes, revision: self.revision, expires_at }) }
    }

    /// A counter keeps the expiry it was put with.
    fn add(&self, key: Bytes, delta: i64) -> Result<Change, CommitError> {
        let before = match self.overlay.get(&key) {
            Some(seen) => seen.clone(),
            None if self.clears.as_ref().is_some_and(|clears| clears.contains(&key)) => None,
            None => self.latest.get(&key).map_err(CommitError::unreadable)?,
        };
        let (sum, expires_at) = match before {
            None => (0, None),
            Some(value) => {
                let bytes = <[u8; 8]>::try_from(&value.bytes[..]);
                (i64::from_le_bytes(bytes.map_err(|_| CommitError::NotACounter)?), value.expires_at)
            }
        };
        let bytes = Bytes::copy_from_slice(&sum.wrapping_add(delta).to_le_bytes());
        Ok(self.put(key, bytes, expires_at))
    }

    fn clear(&mut self, range: &KeyRange) {
        // Truncate the bounds, so that an engine stores no more for a bound than for a key.
        let range = range.cut();
        if range.is_empty() {
            return;
        }

        self.overlay.remove(&range);
        self.clears.get_or_insert_default().add(range);
    }
}
