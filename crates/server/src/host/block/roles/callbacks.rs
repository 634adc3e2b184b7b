//! [`Callbacks`]: the role of a block that calls the app at paths of its own.

use crate::{FoldedPath, Host};

/// Names the paths of an app that only the runtime may call.
pub trait Callbacks: Sync {
    /// Whether the block calls the app at `path`; `None` while it does not know yet.
    fn is_callback(&self, host: &Host, path: &FoldedPath) -> Option<bool>;
}
