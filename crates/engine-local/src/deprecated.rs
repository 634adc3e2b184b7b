//! The former names of public items, which released programs may use.

use crate::{Driver, EngineStats, Local, OpenError, Options};
use outrigger_kernel::{World, disk::Disk};
use std::sync::Arc;

/// The old name of [`Driver`].
#[deprecated(note = "renamed to `Driver`")]
pub type Hands = Driver;

/// The old name of [`EngineStats`].
#[deprecated(note = "renamed to `EngineStats`")]
pub type Figures = EngineStats;

impl Local {
    /// The old name of [`Self::open_with_driver`].
    #[deprecated(note = "renamed to `open_with_driver`")]
    #[doc(hidden)]
    pub fn open_by_hand(
        disk: Arc<dyn Disk>,
        world: Arc<dyn World>,
        options: Options,
    ) -> Result<(Arc<Self>, Driver), OpenError> {
        Self::open_with_driver(disk, world, options)
    }

    /// The old name of [`Self::verify_on`].
    #[deprecated(note = "renamed to `verify_on`")]
    #[doc(hidden)]
    pub fn verify_by_hand(disk: Arc<dyn Disk>) -> Result<u64, OpenError> {
        Self::verify_on(disk)
    }

    /// The old name of [`Self::stats`].
    #[deprecated(note = "renamed to `stats`")]
    #[must_use]
    pub fn figures(&self) -> EngineStats {
        self.stats()
    }
}
