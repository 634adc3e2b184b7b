//! [`Queue`]: acknowledged work that waits under the name of a component, and that a reload must not leave behind.

use outrigger_kernel::{BoxFuture, Wall};

/// The work of one kind that waits in one component. Whatever passes that work on goes on until this is dropped.
pub trait Queue: Send + Sync {
    /// The name of the component.
    fn component(&self) -> &str;

    /// The work, in words, such as `delayed events`.
    fn content(&self) -> &'static str;

    /// Whether it must be empty before the reload, since later work could overtake it.
    fn is_ordered(&self) -> bool;

    /// What a user can do to empty it.
    fn remedy(&self) -> &'static str;

    /// Whether work from `time` or earlier still waits; `None` if its store does not tell.
    fn has_work_from(&self, time: Wall) -> BoxFuture<'_, Option<bool>>;
}
