//! The row that an instance has in the tables of its group, and the writes that keep it in step with the record.

use super::{
    settings::Flows,
    tables::{AT_ONCE, PLACES, Place, QUEUED},
};
use crate::{
    record::{Instance, Stage},
    tables::{Keys, Mark, put},
};
use bytes::Bytes;
use outrigger_keyspace::Write;
use outrigger_resources::saga::Flow;

/// The row that an instance has.
#[derive(PartialEq, Eq)]
pub(super) enum Entry {
    Queued {
        key: Bytes,
        /// Whether the instance waits for an operator after a restore. Those behind it wait too, so that they keep their order.
        is_stopped: bool,
    },
    Placed {
        key: Bytes,
        place: Place,
    },
}

impl Entry {
    pub(super) fn of(keys: &Keys, record: &Instance) -> Option<Self> {
        if record.has_ended() {
            return None;
        }

        let standing = record.flow.as_ref()?;
        let group = record.group()?;
        let (engine, id) = keys.pair();
        match standing.stage() {
            Stage::Outside | Stage::Nested | Stage::Ungrouped => None,
            // Others pass it, and it gets its position back when it is resumed.
            Stage::Queued if record.is_suspended && !record.is_stopped() => None,
            Stage::Queued => {
                // Ascending keys are descending priorities.
                let rank = i32::MAX.abs_diff(standing.lane.priority);
                let key = QUEUED.key(&(engine, group, rank, standing.since_us, id));
                Some(Self::Queued { key, is_stopped: record.is_stopped() })
            }
            Stage::Admitted | Stage::Free => {
                let is_pending =
                    record.started_us == 0 && !record.is_suspended && !record.is_stalled;
                let place = Place { since_us: standing.since_us, is_pending };
                Some(Self::Placed { key: PLACES.key(&(engine, group, id)), place })
            }
        }
    }

    pub(super) fn key(&self) -> &Bytes {
        let (Self::Queued { key, .. } | Self::Placed { key, .. }) = self;
        key
    }
}

impl Flows {
    /// The writes that go with a change of an instance's record. `before` is `None` if it is being created.
    pub(crate) fn writes(
        &self,
        keys: &Keys,
        before: Option<&Instance>,
        after: &Instance,
    ) -> Vec<Write> {
        let mut writes = Vec::new();
        let old = before.and_then(|before| Entry::of(keys, before));
        let new = Entry::of(keys, after);
        if old == new {
            return writes;
        }

        let was_pending = matches!(&old, Some(Entry::Placed { place, .. }) if place.is_pending);
        let was_queued = matches!(&old, Some(Entry::Queued { .. }));
        let group = after.group();
        let lacks = |has_limit: fn(&Flow) -> bool| {
            group.as_ref().is_some_and(|group| self.lacks(&group.workflow, has_limit))
        };
        writes.extend(old.map(|old| Write::Delete { key: old.key().clone() }));

        let concerns_gate = match new {
            Some(Entry::Placed { key, place }) => {
                writes.push(put(key, &place));
                // A rate counts it from now on. A retried instance has had its first turn before.
                let has_begun = !place.is_pending && (was_pending || was_queued);
                has_begun && after.stage() == Stage::Admitted && !lacks(|flow| flow.rate.is_some())
            }
            Some(Entry::Queued { key, .. }) => {
                writes.push(put(key, &Mark {}));
                true
            }
            None => {
                let was_free = before.is_some_and(|before| before.stage() == Stage::Free);
                !was_free || !lacks(|flow| flow.concurrency.is_some())
            }
        };
        if concerns_gate && let Some(group) = group {
            writes.push(group.gate_write(&keys.engine, AT_ONCE));
        }
        writes
    }
}
