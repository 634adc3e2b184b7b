//! The roles in which the runtime calls a [`Block`](crate::Block): one trait for each.
//!
//! A block implements the traits of the roles that it has, and lists them in [`Roles`]. A caller asks [`Blocks`](crate::Blocks)
//! for all blocks that have one role, and gets them in the order of the list.

mod callbacks;
mod component_types;
pub(crate) mod diagnostics;
mod erasure;
pub(crate) mod lifecycle;
mod queues;
mod scaling;
mod storage;

pub use crate::recovery::Recovery;
pub use callbacks::Callbacks;
pub use component_types::ComponentTypes;
pub use diagnostics::Diagnostics;
pub use erasure::Erasure;
pub use lifecycle::Lifecycle;
pub use queues::{Queues, Search};
pub use scaling::Scaling;
pub use storage::Storage;

/// The roles of one block. The runtime calls only those that are listed here.
#[derive(Clone, Copy, Default)]
pub struct Roles {
    /// Users configure it as components.
    pub component_types: Option<&'static dyn ComponentTypes>,
    /// It has state or tasks for each app.
    pub lifecycle: Option<&'static dyn Lifecycle>,
    /// It calls the app at paths of its own.
    pub callbacks: Option<&'static dyn Callbacks>,
    /// Its components hold work.
    pub queues: Option<&'static dyn Queues>,
    /// It has rows in the key space.
    pub storage: Option<&'static dyn Storage>,
    /// It keeps copies of an app's text.
    pub erasure: Option<&'static dyn Erasure>,
    /// It reports problems, gauges or metadata.
    pub diagnostics: Option<&'static dyn Diagnostics>,
    /// Its work can wait for an instance of the app.
    pub scaling: Option<&'static dyn Scaling>,
    /// It has work that must not just go on after a restore.
    pub recovery: Option<&'static dyn Recovery>,
}
