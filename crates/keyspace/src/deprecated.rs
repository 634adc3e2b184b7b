//! The former names of public items, which released programs may use.

use crate::{StoreFault, Transaction, clock::TimeEstimate, sequencer::Sequencer};
use outrigger_kernel::Wall;

/// The old name of [`TimeEstimate`].
#[deprecated(note = "renamed to `TimeEstimate`")]
pub type Reckoned = TimeEstimate;

impl StoreFault {
    /// The former name of [`Self::is_transient`].
    #[deprecated(note = "renamed to `is_transient`")]
    #[must_use]
    pub fn is_passing(&self) -> bool {
        self.is_transient()
    }
}

/// The old name of [`crate::conformance`].
#[cfg(feature = "exam")]
#[deprecated(note = "renamed to `conformance`")]
pub mod exam {
    pub use crate::conformance::{Clock, history, model};

    /// The old name of [`crate::conformance::Suite`].
    #[deprecated(note = "renamed to `conformance::Suite`")]
    pub type Examiner = crate::conformance::Suite;
}

impl Sequencer {
    /// The old name of [`Self::has_expiry_beyond_horizon`].
    #[deprecated(note = "renamed to `has_expiry_beyond_horizon`")]
    #[must_use]
    pub fn knows_beyond_horizon(&self) -> bool {
        self.has_expiry_beyond_horizon()
    }

    /// The old name of [`Self::valid_until`].
    #[deprecated(note = "renamed to `valid_until`")]
    #[must_use]
    pub fn rests_until(&self, transaction: &Transaction, now: Wall) -> Option<Wall> {
        self.valid_until(transaction, now)
    }

    /// The old name of [`Self::depends_on_due_key`].
    #[deprecated(note = "renamed to `depends_on_due_key`")]
    #[must_use]
    pub fn rests_on_due(&self, transaction: &Transaction, now: Wall) -> bool {
        self.depends_on_due_key(transaction, now)
    }
}

#[cfg(feature = "conformance")]
impl crate::conformance::Suite {
    /// The old name of [`Self::run_all`].
    #[deprecated(note = "renamed to `run_all`")]
    pub async fn sit(&self) {
        self.run_all().await;
    }
}
