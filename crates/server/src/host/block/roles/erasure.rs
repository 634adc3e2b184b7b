//! [`Erasure`]: the role of a block that keeps [quotes](crate::quotes) of an app's text.

use crate::{Blocks, Host};
use outrigger_kernel::BoxFuture;
use outrigger_keyspace::{Space, StoreFault};
use std::future::ready;

/// Removes quotes, first from the store and then from memory.
pub trait Erasure: Sync {
    /// For `outrigger compact`: removes the [quotes](crate::quotes) from its rows in `space`, which is one range of the store.
    fn erase_quotes<'a>(
        &self,
        _space: &'a Space,
        _blocks: &'static Blocks,
    ) -> BoxFuture<'a, Result<(), StoreFault>> {
        Box::pin(ready(Ok(())))
    }

    /// Drops the [quotes](crate::quotes) that it has in memory, after [`Self::erase_quotes`] of all blocks.
    fn forget_quotes<'a>(&self, _host: &'a Host) -> BoxFuture<'a, ()> {
        Box::pin(ready(()))
    }
}
