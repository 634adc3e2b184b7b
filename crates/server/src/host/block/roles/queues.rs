//! [`Queues`]: the role of a block whose components hold work that a change of configuration could strand.

use crate::{
    Components, FromStore, Host,
    queues::{Backlog, OpenQueue, Queue},
};
use outrigger_kernel::{AppName, BoxFuture};
use outrigger_keyspace::Space;
use std::{future::ready, sync::Arc, time::Duration};

/// Says which queues components have, and what waits in them. It has no rule about changes.
pub trait Queues: Sync {
    /// The queues of the `components` of `app`, in a runtime whose own store is `space`.
    /// Their names are those that the settings give. A [carrier](crate::queues::Carrier::stored_name) may know better.
    fn open_queues(
        &self,
        app: AppName<'_>,
        space: Option<&Space>,
        components: &Components,
    ) -> Vec<OpenQueue>;

    /// The app's queues that have, or may have, [ordered](crate::queues::Content::is_ordered) work.
    /// It need not include those that the search has open.
    fn search_ordered<'a>(&self, _search: Search<'a>) -> FromStore<'a, Backlog> {
        Box::pin(ready(Ok(Vec::new())))
    }

    /// The same for other work.
    fn search_unordered<'a>(&self, search: Search<'a>) -> FromStore<'a, Backlog>;

    /// Tries for a while to pass on the work of a `queue` that no component has, if it is of this block and its destination is known.
    fn pass_on<'a>(&self, _host: &'a Arc<Host>, _queue: &'a Queue) -> BoxFuture<'a, ()> {
        Box::pin(ready(()))
    }
}

/// A search of the stores for the queues of an app that have work.
#[derive(Clone, Copy)]
pub struct Search<'a> {
    /// The runtime's own store.
    pub space: &'a Space,
    /// The app.
    pub app: AppName<'a>,
    /// Its host, if it runs in this process with these components. Without one, a search writes nothing.
    pub host: Option<&'a Arc<Host>>,
    /// The components through which external systems are reached.
    pub components: &'a Components,
    /// The queues of those components, which need no search.
    pub open: &'a [Queue],
    /// For how long external systems are searched. The time that the runtime's own store takes does not count.
    pub timeout: Duration,
}

impl Search<'_> {
    /// Whether one of the components passes on the work of `queue`.
    #[must_use]
    pub fn is_served(&self, queue: &Queue) -> bool {
        self.open.iter().any(|open| open.serves(queue))
    }
}
