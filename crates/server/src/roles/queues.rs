//! [`Queues`]: the role of a block whose components hold work that a change of configuration could strand.

use crate::{Components, FromStore, Host, Leftover, Queue};
use outrigger_kernel::{BoxFuture, Deadline};
use std::{future::ready, sync::Arc};

/// Finds the work that waits in components.
pub trait Queues: Sync {
    /// The queues of the `old` components that none of the `new` ones would take over. A reload lets them run empty first.
    fn abandoned_queues(&self, _old: &Components, _new: &Components) -> Vec<Box<dyn Queue>> {
        Vec::new()
    }

    /// The app's work that none of `components` passes on. External systems are searched until the deadline.
    fn leftovers<'a>(
        &self,
        _host: &'a Arc<Host>,
        _components: &'a Components,
        _deadline: Deadline,
    ) -> FromStore<'a, Leftover> {
        Box::pin(ready(Ok(Vec::new())))
    }

    /// Tries for a while to pass on a leftover that is due, if it is of this block and its destination is known.
    fn pass_on<'a>(&self, _host: &'a Arc<Host>, _leftover: &'a Leftover) -> BoxFuture<'a, ()> {
        Box::pin(ready(()))
    }
}
