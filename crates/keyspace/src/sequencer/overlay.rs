//! The changes of a transaction so far: ordered by key, each key once.

use super::Change;
use crate::{KeyRange, Value};
use bytes::Bytes;
use std::{collections::BTreeMap, ops::Bound};

/// Up to this many writes, inserting into a sorted list is cheaper than a map, and the list is the plan's as it is.
const FEW_WRITES_MAX: usize = 32;

pub(super) enum Overlay {
    Few(Vec<Change>),
    Many(BTreeMap<Bytes, Option<Value>>),
}

impl Overlay {
    pub(super) fn for_writes(count: usize) -> Self {
        if count <= FEW_WRITES_MAX {
            Self::Few(Vec::with_capacity(count))
        } else {
            Self::Many(BTreeMap::new())
        }
    }

    pub(super) fn get(&self, key: &[u8]) -> Option<&Option<Value>> {
        match self {
            Self::Few(changes) => position(changes, key).ok().map(|at| &changes[at].value),
            Self::Many(changes) => changes.get(key),
        }
    }

    pub(super) fn insert(&mut self, change: Change) {
        match self {
            Self::Few(changes) => match position(changes, &change.key) {
                Ok(at) => changes[at] = change,
                Err(at) => changes.insert(at, change),
            },
            Self::Many(changes) => drop(changes.insert(change.key, change.value)),
        }
    }

    /// Removes the changes in `range`, which is not empty.
    pub(super) fn remove(&mut self, range: &KeyRange) {
        match self {
            Self::Few(changes) => changes.retain(|change| !range.contains(&change.key)),
            Self::Many(changes) => {
                let start = Bound::Included(&range.start[..]);
                let end = range.end.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
                let removed: Vec<Bytes> =
                    changes.range::<[u8], _>((start, end)).map(|(key, _)| key.clone()).collect();
                for key in &removed {
                    changes.remove(key);
                }
            }
        }
    }

    pub(super) fn into_changes(self) -> Vec<Change> {
        match self {
            Self::Few(changes) => changes,
            Self::Many(changes) => {
                changes.into_iter().map(|(key, value)| Change { key, value }).collect()
            }
        }
    }
}

fn position(changes: &[Change], key: &[u8]) -> Result<usize, usize> {
    changes.binary_search_by(|change| change.key[..].cmp(key))
}

#[cfg(test)]
mod tests {
    use super::{Bytes, Change, KeyRange, Overlay, Value};
    use proptest::{collection::vec, prelude::*};

    proptest! {
        #[test]
        fn a_list_and_a_map_agree(steps in vec((vec(0..3_u8, 1..3), 0..5_u64), 0..40)) {
            let mut both = [Overlay::for_writes(0), Overlay::for_writes(usize::MAX)];
            for (key, revision) in steps {
                let key = Bytes::from(key);
                prop_assert_eq!(both[0].get(&key), both[1].get(&key));
                let value = Value { bytes: Bytes::new(), revision, expires_at: None };
                for overlay in &mut both {
                    match revision {
                        0 => overlay.remove(&KeyRange::prefix(key.clone())),
                        1 => overlay.insert(Change { key: key.clone(), value: None }),
                        _ => overlay.insert(Change { key: key.clone(), value: Some(value.clone()) }),
                    }
                }
            }
            let [list, map] = both.map(Overlay::into_changes);
            prop_assert_eq!(list, map);
        }
    }
}
