//! The former names of public items, which released programs may use.

use crate::{
    Wall,
    logical::{HybridStamp, SharedClock, TooFarAhead, VersionVector, observe},
};

/// The old name of [`observe`].
#[deprecated(note = "renamed to `observe`")]
pub fn hear(world: &dyn crate::World, stamp: HybridStamp) {
    observe(world, stamp);
}

impl SharedClock {
    /// The old name of [`Self::observe`].
    #[deprecated(note = "renamed to `observe`")]
    pub fn hear(&self, other: HybridStamp, wall: Wall) -> Result<(), TooFarAhead> {
        self.observe(other, wall)
    }
}

impl<R: Ord> VersionVector<R> {
    /// The old name of [`Self::advance_to`].
    #[deprecated(note = "renamed to `advance_to`")]
    pub fn learn(&mut self, replica: R, counter: u64) {
        self.advance_to(replica, counter)
    }
}
