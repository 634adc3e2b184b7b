//! Issues and observes stamps with the hybrid clock of a [`World`], which may have none.

use crate::{Wall, World, logical::HybridStamp};

/// Issues a stamp for an event at `wall` from `world`'s hybrid clock, or from `wall` alone if there is no such clock.
#[must_use]
pub fn stamp(world: &dyn World, wall: Wall) -> HybridStamp {
    world.hybrid().map_or_else(|| HybridStamp::first_of(wall), |clock| clock.tick(wall))
}

/// Passes a received stamp to `world`'s hybrid clock. A stamp that is too far ahead is counted and ignored.
pub fn observe(world: &dyn World, stamp: HybridStamp) {
    if let Some(clock) = world.hybrid()
        && stamp > clock.last()
    {
        let _ = clock.observe(stamp, world.wall());
    }
}
