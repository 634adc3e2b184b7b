//! Deduplication of commits: the ids of recent commits, with their results.

use crate::{
    CommitId, Committed,
    hashing::Hashing,
    limits::{COMMIT_ID_AGE_MAX, COMMIT_IDS_MAX},
};
use outrigger_kernel::Mono;
use std::collections::{HashMap, VecDeque};

#[derive(Debug, Default)]
pub(super) struct Ids {
    results: HashMap<CommitId, Committed, Hashing>,
    /// By age, the oldest first.
    order: VecDeque<(Mono, CommitId)>,
}

impl Ids {
    pub(super) fn get(&self, id: &CommitId) -> Option<Committed> {
        self.results.get(id).copied()
    }

    pub(super) fn remember(&mut self, id: CommitId, committed: Committed, mono: Mono) {
        if self.results.insert(id, committed).is_none() {
            self.order.push_back((mono, id));
        }
        self.forget(mono);
    }

    /// Evicts the ids that exceed the age or count limit.
    pub(super) fn forget(&mut self, now: Mono) {
        while let Some((at, id)) = self.order.front() {
            let is_too_old = now.since(*at) > COMMIT_ID_AGE_MAX;
            if !is_too_old && self.order.len() <= COMMIT_IDS_MAX {
                break;
            }
            self.results.remove(id);
            self.order.pop_front();
        }
    }

    /// Forgets the commits after `revision`.
    pub(super) fn forget_after(&mut self, revision: u64) {
        while let Some((_, id)) = self.order.back()
            && self.get(id).is_some_and(|committed| committed.revision > revision)
        {
            self.results.remove(id);
            self.order.pop_back();
        }
    }

    /// All ids with their results, the oldest first.
    pub(super) fn iter(&self) -> impl Iterator<Item = (CommitId, Committed)> {
        let with_result = |(_, id): &(Mono, CommitId)| Some((*id, self.get(id)?));
        self.order.iter().filter_map(with_result)
    }
}
