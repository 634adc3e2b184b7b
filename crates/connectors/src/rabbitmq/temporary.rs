//! The temporary queues that a component reads, which it declares again before it publishes on a new channel.
//!
//! Such a queue ends with a lost connection. The publisher and the reader then reconnect independently, and the events that have
//! waited for the server would be discarded if the publisher came first.

use super::{
    server::Server,
    topology::{Exchange, Routing},
};
use parking_lot::{Mutex, MutexGuard};
use std::sync::{Arc, OnceLock, Weak};

/// The queue of one subscription, once that is known to be temporary. It outlasts the subscription's readers.
pub(super) type TemporaryQueue = OnceLock<Arc<Routing>>;

#[derive(Default)]
pub(super) struct TemporaryQueues(Mutex<Vec<Weak<TemporaryQueue>>>);

impl TemporaryQueues {
    fn all(&self) -> MutexGuard<'_, Vec<Weak<TemporaryQueue>>> {
        self.0.lock()
    }

    /// Restores `routing` for as long as `queue` exists.
    pub(super) fn add(&self, queue: &Arc<TemporaryQueue>, routing: &Arc<Routing>) {
        if queue.set(Arc::clone(routing)).is_ok() {
            let mut queues = self.all();
            queues.retain(|queue| queue.strong_count() > 0);
            queues.push(Arc::downgrade(queue));
        }
    }

    /// Declares and binds the queues of `exchange`.
    pub(super) async fn restore(&self, server: &Server, exchange: &Exchange) {
        let mut routings =
            Vec::from_iter(self.all().iter().filter_map(|queue| queue.upgrade()?.get().cloned()));
        routings.retain(|routing| routing.exchange.name == exchange.name);
        for routing in routings {
            // The reader meets the same failure, and reports it. It must not keep events from other apps.
            if routing.queue.declare(server).await.is_ok() {
                drop(routing.restore(server).await);
            }
        }
    }
}
