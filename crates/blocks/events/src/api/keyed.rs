//! Publishes with an idempotency key.

use super::operation::{NotPublished, Topic};
use crate::{AnyBroker, NewMessage};
use outrigger_kernel::{BoxFuture, Deadline};
use outrigger_keyspace::Space;
use outrigger_server::{
    errors::Fault,
    idempotency::{RequestKey, once},
    trace::Trace,
};

impl Topic<'_> {
    fn space(&self) -> Option<&Space> {
        match &self.component.broker {
            AnyBroker::Embedded(broker) => Some(broker.space()),
            AnyBroker::External(_) => None,
        }
    }

    /// Publishes `event`, unless the request has a key that is known.
    pub(super) fn publish_once<'a>(
        &'a self,
        (key, event): (Option<Box<RequestKey>>, NewMessage),
        trace: &'a Trace,
        deadline: Deadline,
    ) -> BoxFuture<'a, Result<(), Fault>> {
        if key.is_none() {
            return self.publish(event, trace, deadline);
        }
        let publish = move |due| self.publish(event, trace, due);
        Box::pin(once(key, (self.space(), &self.receipt), deadline, publish))
    }

    /// The same for several events.
    pub(super) async fn publish_all_once(
        &self,
        (key, events): (Option<Box<RequestKey>>, Vec<NewMessage>),
        trace: &Trace,
        deadline: Deadline,
    ) -> Result<(), NotPublished> {
        let mut results = Vec::new();
        let results_so_far = &mut results;
        let publish = |deadline| async move {
            self.publish_all(events, trace, deadline).await.map_err(|failure| {
                *results_so_far = failure.results;
                failure.fault
            })
        };
        let published = once(key, (self.space(), &self.receipt), deadline, publish).await;
        published.map_err(|fault| NotPublished { fault, results })
    }
}
