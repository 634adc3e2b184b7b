//! A look at the instances that have work or a timer, for diagnoses and metrics. It leaves out the stores that cannot be read.

use crate::{
    findings::Findings,
    hub::Hub,
    names::EngineName,
    partitions::{Directory, Skipped},
    record::PURGE_TIMER,
    tables::{MARKS, SLOTS, TIMERS},
};
use futures_util::future::try_join_all;
use outrigger_keyspace::{KeyRange, Level, Snapshot, StoreFault};
use outrigger_work::{Limit, Scan};
use std::sync::Arc;

/// The most bytes that one scan reads.
const SCAN_BYTES_MAX: usize = 2 << 20;

/// Slots that are read together.
#[derive(Clone, Copy)]
pub(crate) enum SlotSet {
    /// One slot of the main store.
    One(u32),
    /// Those of all partitions that have left it. One scan across the stores reads them.
    OfPartitions,
}

impl SlotSet {
    /// Their share of an effort that allows `rows` for each slot of the main store.
    pub(crate) fn share_of(self, rows: usize) -> usize {
        match self {
            Self::One(_) => rows,
            Self::OfPartitions => rows * SLOTS as usize,
        }
    }
}

/// A timer of the instance `id`.
pub(crate) struct InstanceTimer {
    pub(crate) id: String,
    pub(crate) due_us: u64,
}

pub(crate) struct Survey {
    pub(crate) snapshot: Arc<dyn Snapshot>,
    pub(crate) skipped: Arc<Skipped>,
    directory: Arc<Directory>,
}

impl Survey {
    /// It may look at any app, not only at that of `hub`.
    pub(crate) async fn new(hub: &Hub) -> Result<Self, StoreFault> {
        let skipped = Arc::<Skipped>::default();
        let space = hub.vault.space_skipping(Arc::clone(&skipped));
        let snapshot = space.snapshot(Level::Linearizable).await?;
        Ok(Self { snapshot, skipped, directory: Arc::clone(hub.directory()) })
    }

    /// All slots of `engine`.
    pub(crate) async fn slots(&self, engine: &EngineName) -> Result<Vec<SlotSet>, StoreFault> {
        let has_stores = self.directory.has_map(engine.app()).await?;
        Ok((0..SLOTS)
            .map(SlotSet::One)
            .chain(has_stores.then_some(SlotSet::OfPartitions))
            .collect())
    }

    /// Up to `max` instances that are marked.
    pub(crate) async fn marked(
        &self,
        engine: &EngineName,
        slots: SlotSet,
        max: usize,
    ) -> Result<Findings<Vec<String>>, StoreFault> {
        let range = match slots {
            SlotSet::One(slot) => MARKS.range(&(engine.clone(), slot)),
            SlotSet::OfPartitions => KeyRange {
                start: MARKS.start_with(&(engine.clone(), SLOTS)),
                ..MARKS.range(&(engine.clone(),))
            },
        };
        let mut scan = Scan::new(&*self.snapshot, &MARKS, range).limit(limit(max));
        let items = scan.rows().await?.into_iter().map(|row| row.key.2).collect();
        Ok(Findings { items, is_complete: !scan.has_more() })
    }

    /// About `max` of the earliest timers before `end_us`, in their order. Those for purging count, but are left out.
    pub(crate) async fn timers_before(
        &self,
        engine: &EngineName,
        slots: SlotSet,
        end_us: u64,
        max: usize,
    ) -> Result<Findings<Vec<InstanceTimer>>, StoreFault> {
        let of_slot = |slot: u32| {
            let at = |time_us: u64| TIMERS.start_with(&(engine.clone(), slot, time_us));
            KeyRange::new(at(0), at(end_us))
        };
        if let SlotSet::One(slot) = slots {
            return self.timers_in(of_slot(slot), max).await;
        }

        let start = TIMERS.start_with(&(engine.clone(), SLOTS));
        let all = KeyRange { start, ..TIMERS.range(&(engine.clone(),)) };
        let mut found = self.timers_in(all, max).await?;
        if !found.is_complete {
            // Timers are ordered by time only within a slot, so among many the earliest take a scan for each.
            let readable = self.skipped.readable_slots(&self.directory, engine.app());
            let share = max.div_ceil(readable.len().max(1));
            let scans = Vec::from_iter(
                readable.into_iter().map(|slot| self.timers_in(of_slot(slot), share)),
            );
            let parts = try_join_all(scans).await?;
            found.is_complete = parts.iter().all(|part| part.is_complete);
            found.items = parts.into_iter().flat_map(|part| part.items).collect();
        }
        found.items.retain(|timer| timer.due_us < end_us);
        found.items.sort_by_key(|timer| timer.due_us);
        Ok(found)
    }

    async fn timers_in(
        &self,
        range: KeyRange,
        max: usize,
    ) -> Result<Findings<Vec<InstanceTimer>>, StoreFault> {
        let mut scan = Scan::new(&*self.snapshot, &TIMERS, range).limit(limit(max));
        let mut items = Vec::new();
        for row in scan.rows().await? {
            let (_, _, due_us, id, number) = row.key;
            if number != PURGE_TIMER {
                items.push(InstanceTimer { id, due_us });
            }
        }
        Ok(Findings { items, is_complete: !scan.has_more() })
    }
}

pub(crate) const fn limit(rows: usize) -> Limit {
    Limit { rows, bytes: SCAN_BYTES_MAX }
}
