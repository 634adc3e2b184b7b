//! The records that wait for their predecessors, which other instances publish. A predecessor is published once it is no longer stored.

use super::{QUEUED_MAX, Shared, record::Record};
use std::collections::{BTreeMap, BTreeSet};

/// The records of one publisher with one ordering key. They are in commit order by their keys.
type Lane = (u32, String);

#[derive(Default)]
pub(super) struct Line {
    /// By their keys.
    waiting: BTreeMap<String, Record>,
    /// The lanes with a record that did not fit. Their later records are left to the next scan too.
    overflowed: BTreeSet<Lane>,
}

impl Line {
    pub(super) fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    /// A scan begins, and will bring the records that did not fit.
    pub(super) fn rewind(&mut self) {
        self.overflowed.clear();
    }

    pub(super) fn add(&mut self, shared: &Shared, records: Vec<Record>) {
        for record in records {
            let lanes = lanes(shared, &record);
            if lanes.is_disjoint(&self.overflowed) {
                self.waiting.entry(record.key.clone()).or_insert(record);
            } else {
                self.overflowed.extend(lanes);
            }
        }
    }

    /// Takes the records whose predecessors are published, or come before them in the result.
    pub(super) async fn take_ready(&mut self, shared: &Shared) -> Vec<Record> {
        let awaited = self.awaited(shared);
        // If the store does not answer, the records that depend on it wait.
        let items = shared.read_all(&awaited).await.unwrap_or_default();
        let mut done: BTreeSet<_> = awaited
            .into_iter()
            .zip(items)
            .filter(|(_, item)| item.is_none())
            .map(|(key, _)| key)
            .collect();

        let mut held_up = BTreeSet::new();
        let is_ready = |key: &String, record: &mut Record| {
            let lanes = lanes(shared, record);
            let is_ready = lanes.is_disjoint(&held_up)
                && record.links.after.iter().all(|predecessor| done.contains(predecessor));
            if is_ready {
                done.insert(key.clone());
            } else {
                held_up.extend(lanes);
            }
            is_ready
        };
        self.waiting.extract_if(.., is_ready).map(|(_, record)| record).collect()
    }

    /// The first predecessors of each lane that are not in this line.
    fn awaited(&self, shared: &Shared) -> Vec<String> {
        let mut asked = BTreeSet::new();
        let mut awaited = BTreeSet::new();
        for record in self.waiting.values() {
            let elsewhere = Vec::from_iter(
                record.links.after.iter().filter(|key| !self.waiting.contains_key(*key)),
            );
            let lanes = lanes(shared, record);
            if !elsewhere.is_empty() {
                if lanes.is_disjoint(&asked) {
                    awaited.extend(elsewhere.into_iter().cloned());
                }
                asked.extend(lanes);
            }
        }
        awaited.into_iter().filter(|key| !shared.is_lost(key)).collect()
    }

    /// Forgets the newest records if too many wait. Returns whether a scan has to bring any.
    pub(super) fn trim(&mut self, shared: &Shared) -> bool {
        let mut bytes: usize = self.waiting.values().map(Record::bytes).sum();
        while (self.waiting.len() > QUEUED_MAX.rows || bytes > QUEUED_MAX.bytes)
            && let Some((_, record)) = self.waiting.pop_last()
        {
            bytes -= record.bytes();
            self.overflowed.extend(lanes(shared, &record));
        }
        !self.overflowed.is_empty()
    }
}

fn lanes(shared: &Shared, record: &Record) -> BTreeSet<Lane> {
    let publisher = shared.origin(&record.key).map_or(0, |origin| origin.publisher);
    record.ordering_keys().map(|key| (publisher, key.clone())).collect()
}
