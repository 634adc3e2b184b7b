//! [`Scaling`]: the role of a block whose work decides how many instances an app needs.

use crate::{FromStore, Host};
use outrigger_kernel::BoxFuture;
use outrigger_keyspace::StoreFault;
use std::{future::ready, sync::Arc};

/// What a block tells an autoscaler.
pub trait Scaling: Sync {
    /// The work that could start now, for the app with this storage name: each kind of it, and how much.
    fn backlog<'a>(
        &self,
        _host: &'a Arc<Host>,
        _app: &'a str,
    ) -> FromStore<'a, (&'static str, u64)> {
        Box::pin(ready(Ok(Vec::new())))
    }

    /// Whether the app with this storage name has lately done such work. One that keeps up has no backlog, but is needed.
    fn is_busy<'a>(
        &self,
        _host: &'a Host,
        _app: &'a str,
    ) -> BoxFuture<'a, Result<bool, StoreFault>> {
        Box::pin(ready(Ok(false)))
    }
}
