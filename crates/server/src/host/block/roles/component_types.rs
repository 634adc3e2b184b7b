//! [`ComponentTypes`]: the role of a block that users configure as components.

use crate::factory::{Assembly, Factory};
use outrigger_command::failure::Failure;

/// Builds the components of a block from their resources.
pub trait ComponentTypes: Sync {
    /// The factories of its component types.
    fn factories(&self) -> &'static [&'static dyn Factory];

    /// All components have been built, for a start or for a reload that may still be refused.
    ///
    /// # Errors
    /// If they do not fit together.
    fn assembled(&self, _assembly: &mut Assembly<'_>) -> Result<(), Failure> {
        Ok(())
    }
}
