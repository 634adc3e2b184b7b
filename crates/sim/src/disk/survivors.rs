//! Which unsynced changes survive a simulated power cut.

use super::{PAGE_BYTES, SECTOR_BYTES, draw};

/// Which pending changes survive. Changes are numbered from 0 in the order they were made, names and files together;
/// [`super::Moment::pending`] says how many there are.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Survivors {
    /// Only what was synced.
    Nothing,
    /// Everything, as if it had been synced.
    Everything,
    /// The changes before this one.
    Before(usize),
    /// All but this one.
    Without(usize),
    /// Only this one.
    Only(usize),
    /// The changes before this one, and of this one some sectors.
    Torn {
        /// Which change.
        change: usize,
        /// Which sectors.
        seed: u64,
    },
    /// All changes, but of this one only some sectors.
    Holed {
        /// Which change.
        change: usize,
        /// Which sectors.
        seed: u64,
    },
    /// Each change and each of its sectors survives independently; the seed chooses pages or sectors, and the
    /// probability.
    Random {
        /// The seed.
        seed: u64,
    },
}

/// Applies a choice of survivors to one disk state.
pub(super) struct SurvivorPicker {
    survivors: Survivors,
    stream: u64,
    /// The probability of survival, in 256ths.
    survival_rate: u64,
    pub(super) block_bytes: usize,
}

impl SurvivorPicker {
    pub(super) fn new(survivors: Survivors) -> Self {
        let mut stream = match survivors {
            Survivors::Torn { seed, .. }
            | Survivors::Holed { seed, .. }
            | Survivors::Random { seed } => seed,
            _ => 0,
        };

        let by_pages = draw(&mut stream).is_multiple_of(2);
        let survival_rate = match survivors {
            Survivors::Random { .. } => 16 + draw(&mut stream) % 225,
            _ => 128,
        };
        let block_bytes = if by_pages { PAGE_BYTES } else { SECTOR_BYTES };
        Self { survivors, stream, survival_rate, block_bytes }
    }

    /// Whether this part (one block, the length, a name) of the change survives. Called in a fixed order.
    pub(super) fn survives(&mut self, change: usize) -> bool {
        match self.survivors {
            Survivors::Nothing => false,
            Survivors::Everything => true,
            Survivors::Before(limit) => change < limit,
            Survivors::Without(lost) => change != lost,
            Survivors::Only(kept) => change == kept,
            Survivors::Torn { change: torn, .. } => change < torn || change == torn && self.toss(),
            Survivors::Holed { change: holed, .. } => change != holed || self.toss(),
            Survivors::Random { .. } => self.toss(),
        }
    }

    fn toss(&mut self) -> bool {
        draw(&mut self.stream) % 256 < self.survival_rate
    }
}
