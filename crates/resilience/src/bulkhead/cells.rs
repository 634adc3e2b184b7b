//! Shuffle-sharded bulkhead: each tenant gets a few cells, so a tenant that fills its own leaves capacity for all others.
//!
//! A tenant is admitted to the emptiest of its cells; when none has a permit it waits at the emptiest. See
//! [`crate::ShuffleShard`] for how rarely two tenants have all cells in common.

use super::{Bulkhead, BulkheadSettings, Concurrency, Entry, PermitRequest, Refused};
use crate::{Hand, ShuffleShard};
use outrigger_kernel::Mono;

/// The maximum number of cells.
const CELLS_MAX: u32 = 1_024;

/// The settings of a shuffle-sharded bulkhead.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct CellBulkheadSettings {
    /// The number of cells; clamped to 1..=1024.
    pub cells: u32,
    /// The number of cells per tenant; clamped to between 1 and [`crate::HAND_MAX`].
    pub hand: usize,
    /// The settings of each cell. [`Default`] gives each a fixed ten permits: cells fill one by one only if they have a
    /// size.
    pub cell: BulkheadSettings,
    /// The seed of the assignment of cells; nodes that must agree use the same seed.
    pub seed: u64,
}

impl Default for CellBulkheadSettings {
    /// 16 cells of ten permits, four for each tenant.
    fn default() -> Self {
        let cell =
            BulkheadSettings { seats: Concurrency::Fixed(10), ..BulkheadSettings::default() };
        Self { cells: 16, hand: 4, cell, seed: 0 }
    }
}

/// A shuffle-sharded bulkhead: one bulkhead per cell.
///
/// ```
/// use outrigger_kernel::Mono;
/// use outrigger_resilience::{CellBulkhead, CellBulkheadSettings, PermitRequest};
/// let cells = CellBulkhead::new(CellBulkheadSettings::default());
/// // However much the noisy one asks for, it gets forty permits and a queue.
/// let noisy: Vec<_> = (0..10_000).filter_map(|_| cells.enter(b"noisy", &PermitRequest::default(), Mono(0)).ok()).collect();
/// assert!(noisy.len() <= 40 + 4 * 100);
/// assert!(cells.enter(b"quiet", &PermitRequest::default(), Mono(0)).is_ok());
/// ```
#[derive(Debug)]
pub struct CellBulkhead {
    cells: Box<[Bulkhead]>,
    shard: ShuffleShard,
}

impl CellBulkhead {
    /// A bulkhead whose cells are all empty.
    #[must_use]
    pub fn new(settings: CellBulkheadSettings) -> Self {
        let cells = (0..settings.cells.clamp(1, CELLS_MAX)).map(|_| Bulkhead::new(settings.cell));
        Self { cells: cells.collect(), shard: ShuffleShard::new(settings.hand, settings.seed) }
    }

    /// The cells of a tenant.
    #[must_use]
    pub fn hand(&self, tenant: &[u8]) -> Hand {
        self.shard.deal(tenant, u32::try_from(self.cells.len()).unwrap_or(CELLS_MAX))
    }

    /// The bulkhead of one cell.
    #[must_use]
    pub fn cell(&self, cell: u32) -> Option<&Bulkhead> {
        self.cells.get(usize::try_from(cell).ok()?)
    }

    /// Asks for a permit in one of the tenant's cells.
    ///
    /// # Errors
    /// [`Refused`] if none of the tenant's cells has a permit or room in its queue.
    pub fn enter(
        &self,
        tenant: &[u8],
        permit_request: &PermitRequest,
        now: Mono,
    ) -> Result<Entry, Refused> {
        self.enter_hand(&self.hand(tenant), permit_request, now)
    }

    /// Like [`CellBulkhead::enter`], for a caller that caches the tenant's hand.
    ///
    /// # Errors
    /// As [`CellBulkhead::enter`].
    pub fn enter_hand(
        &self,
        hand: &Hand,
        permit_request: &PermitRequest,
        now: Mono,
    ) -> Result<Entry, Refused> {
        let Some(emptiest) = self.emptiest(hand, now) else {
            return Err(Refused {
                why: super::RefusalReason::Full,
                retry_after: super::RETRY_AFTER_MIN,
            });
        };
        emptiest.enter(permit_request, now)
    }

    /// The least loaded cell of a hand, for a caller that acquires the permit itself.
    #[must_use]
    pub fn emptiest(&self, hand: &Hand, now: Mono) -> Option<&Bulkhead> {
        let load = |cell: &&Bulkhead| {
            let status = cell.status(now);
            // Load is permits in use plus waiters, so among full cells the shorter queue wins.
            (u64::from(status.seated) + u64::from(status.waiting)) * 1_000
                / u64::from(status.seats.max(1))
        };
        let cells = hand.as_slice().iter().filter_map(|cell| self.cell(*cell));
        // `new` makes at least one cell and a hand has at least one.
        cells.min_by_key(load).or(self.cells.first())
    }
}
