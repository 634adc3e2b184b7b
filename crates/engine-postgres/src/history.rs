//! The commits since the last backup, in memory. The database has only their result.

use outrigger_keyspace::{Commits, limits::OVERHEAD_BYTES, sequencer::Plan};
use std::{collections::VecDeque, sync::Arc};

/// If more changes between two backups, the second one is full.
const BYTES_MAX: usize = 64 << 20;

/// Keeps nothing until a backup has asked for commits.
#[derive(Default)]
pub(crate) struct History {
    is_wanted: bool,
    /// Without gaps.
    plans: VecDeque<Arc<Plan>>,
    bytes: usize,
}

fn bytes_of(plan: &Plan) -> usize {
    let changes = plan.changes.iter().map(|change| {
        let value_bytes = change.value.as_ref().map_or(0, |value| value.bytes.len());
        OVERHEAD_BYTES + change.key.len() + value_bytes
    });
    size_of::<Plan>() + changes.sum::<usize>()
}

impl History {
    pub(crate) fn add(&mut self, plans: &[Plan]) {
        if !self.is_wanted {
            return;
        }
        self.bytes += plans.iter().map(bytes_of).sum::<usize>();
        self.plans.extend(plans.iter().cloned().map(Arc::new));
        while self.bytes > BYTES_MAX {
            self.drop_first();
        }
    }

    /// The commits from after `revision` to the `last` one, if all are here.
    pub(crate) fn after(&mut self, revision: u64, last: u64) -> Option<Commits> {
        self.is_wanted = true;
        let plans = Vec::from_iter(
            self.plans.iter().filter(|plan| plan.committed.revision > revision).cloned(),
        );
        let begins_after = plans.first().map_or(last, |first| first.committed.revision - 1);
        if begins_after != revision {
            return None;
        }
        Some(Box::new(plans.into_iter().map(|plan| Ok(Arc::unwrap_or_clone(plan)))))
    }

    /// After a failover has lost commits, the earlier ones no longer lead to the later ones.
    pub(crate) fn clear(&mut self) {
        self.plans.clear();
        self.bytes = 0;
    }

    fn drop_first(&mut self) {
        self.bytes -= self.plans.pop_front().map_or(self.bytes, |plan| bytes_of(&plan));
    }
}
