//! How keys and revisions differ between the view and the store that has them. In the main store they do not.
//!
//! **Revisions.** Each store counts its own. So the view puts the partition's *generation*, the number of its moves, into the bits
//! that no store reaches. A stamp is filled in by the store, so a stored key has the generation in two more bytes before it.
//! Older rows thus come before newer ones wherever they were written, and a move copies them as they are.
//!
//! **Slots.** Outside the main store, a key has the slot of its partition.

use super::layout::{slot_of_partition, slot_position, stamp_position};
use bytes::Bytes;
use outrigger_keyspace::{KeyRange, Write};

/// The bits of a store's revisions, which stay within JavaScript's safe integers.
const REVISION_BITS: u32 = 53;
/// The largest number that fits above them.
pub(super) const TAG_MAX: u32 = (1 << (u64::BITS - REVISION_BITS)) - 1;
/// Where the generation begins in the first two bytes of a stamp, and the bits that it has there.
const GENERATION_SHIFT: u32 = REVISION_BITS - (u64::BITS - u16::BITS);
const GENERATION_MASK: u16 = u16::MAX << GENERATION_SHIFT;

/// A store's `revision` with `tag` in its unused bits.
pub(super) fn tagged(tag: u32, revision: u64) -> u64 {
    u64::from(tag) << REVISION_BITS | revision
}

/// The inverse of [`tagged`].
pub(super) fn untagged(revision: u64) -> (u32, u64) {
    ((revision >> REVISION_BITS) as u32, revision & ((1 << REVISION_BITS) - 1))
}

fn pair_at(key: &[u8], at: usize) -> Option<u16> {
    Some(u16::from_be_bytes(*key.get(at..)?.first_chunk()?))
}

/// A key, or the bound of a range, with its stamp as it is stored.
pub(super) fn with_stored_stamp(key: &Bytes) -> Bytes {
    let Some(at) = stamp_position(key) else { return key.clone() };
    let Some(first) = pair_at(key, at).filter(|first| first & GENERATION_MASK != 0) else {
        return key.clone();
    };
    let generation = (first & GENERATION_MASK).to_be_bytes();
    let revision = (first & !GENERATION_MASK).to_be_bytes();
    [&key[..at], &generation, &revision, &key[at + 2..]].concat().into()
}

/// The inverse of [`with_stored_stamp`].
pub(super) fn with_viewed_stamp(key: Bytes) -> Bytes {
    let Some(at) = stamp_position(&key) else { return key };
    match (pair_at(&key, at), pair_at(&key, at + 2)) {
        (Some(generation), Some(revision)) if generation & GENERATION_MASK != 0 => {
            [&key[..at], &(generation | revision).to_be_bytes(), &key[at + 4..]].concat().into()
        }
        _ => key,
    }
}

/// A key of `partition` with the slot that it has outside the main store.
pub(super) fn with_own_slot(key: Bytes, partition: u32) -> Bytes {
    let Some(at) = slot_position(&key) else { return key };
    let slot = slot_of_partition(partition).to_be_bytes();
    [&key[..at], &slot, &key[at + slot.len()..]].concat().into()
}

/// A range of several partitions as it is stored.
pub(super) fn with_stored_stamps(range: &KeyRange) -> KeyRange {
    KeyRange {
        start: with_stored_stamp(&range.start),
        end: range.end.as_ref().map(with_stored_stamp),
    }
}

/// The form of one partition's keys in the store that has it now.
#[derive(Clone, Copy)]
pub(super) struct StoredForm {
    pub(super) partition: u32,
    /// 0 in the main store.
    pub(super) generation: u32,
}

impl StoredForm {
    pub(super) fn key(self, key: &Bytes) -> Bytes {
        if self.generation == 0 {
            return key.clone();
        }
        with_own_slot(with_stored_stamp(key), self.partition)
    }

    pub(super) fn range(self, range: &KeyRange) -> KeyRange {
        let start = self.key(&range.start);
        let end = match &range.end {
            // The range of a whole slot ends with the number of the next, which has to stay.
            Some(end)
                if slot_position(end).is_some_and(|at| end.len() == at + size_of::<u32>()) =>
            {
                Some(end.clone())
            }
            end => end.as_ref().map(|end| self.key(end)),
        };
        KeyRange { start, end }
    }

    pub(super) fn write(self, write: &mut Write) {
        match write {
            Write::Put { key, .. } | Write::Delete { key } | Write::Add { key, .. } => {
                *key = self.key(key);
            }
            Write::DeleteRange { range } => *range = self.range(range),
            Write::PutStamped { prefix, .. } if self.generation > 0 => {
                let generation = (self.generation as u16) << GENERATION_SHIFT;
                *prefix = [&self.key(prefix)[..], &generation.to_be_bytes()].concat().into();
            }
            Write::PutStamped { .. } => {}
        }
    }
}

#[cfg(test)]
#[test]
fn stamps_keep_their_order_across_generations() {
    use crate::tables::{INBOX, Keys};
    use outrigger_keyspace::Stamp;

    let keys = Keys::from_text("shop", "order-1");
    let mut last = Bytes::new();
    for generation in [0, 1, 7, 8, TAG_MAX] {
        for revision in [0, 1, 1 << 48, (1 << REVISION_BITS) - 1] {
            let [mut write, _] = keys.enqueue_writes(&crate::tables::Message::default());
            StoredForm { partition: 3, generation }.write(&mut write);
            let filled_in = Stamp { revision, index: 2 }.to_bytes();
            let stored = Bytes::from([&write.start()[..], &filled_in].concat());

            let stamp = Stamp { revision: tagged(generation, revision), index: 2 };
            let viewed = INBOX.key(&(keys.engine.clone(), keys.instance.clone(), stamp));
            assert_eq!(with_viewed_stamp(stored.clone()), viewed);
            assert_eq!(with_stored_stamp(&viewed), stored);

            let later = with_stored_stamps(&INBOX.range_after(&keys.pair(), stamp));
            assert!(last < stored && stored < later.start);
            last = stored;
        }
    }
}
