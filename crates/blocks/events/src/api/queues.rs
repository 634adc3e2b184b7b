//! The queue of a broker: its delayed events.

use super::{PubsubComponent, leftovers::adopted_from_external};
use crate::{AnyBroker, later::Delayed};
use outrigger_kernel::{BoxFuture, Wall};
use outrigger_keyspace::Space;
use outrigger_server::{
    Components,
    queues::{Carrier, Content, OpenQueue, Place, Queue, Work},
};
use std::sync::Arc;

pub(crate) fn open(space: Option<&Space>, components: &Components) -> Vec<OpenQueue> {
    let mut queues = Vec::new();
    for (component, pubsub) in components.of::<PubsubComponent>() {
        let Some(delayed) = pubsub.broker.delayed() else { continue };
        let place = match pubsub.broker {
            AnyBroker::Embedded(_) => Place::of(&delayed.space, space),
            AnyBroker::External(_) => Place::External(None),
        };
        queues.push(OpenQueue {
            component: component.clone(),
            queue: Queue { name: component.clone(), content: Content::Delayed(place) },
            carrier: Box::new(DelayedEvents(Arc::clone(pubsub))),
        });

        // The queue of an embedded broker is shared. An app that adopts from it takes only its own events, and not the queue.
        if let Some(name) = adopted_from_external(components, component) {
            let content = Content::Delayed(Place::External(None));
            queues.push(OpenQueue {
                component: component.clone(),
                queue: Queue { name: name.to_owned(), content },
                carrier: Box::new(Adopted),
            });
        }
    }
    queues
}

struct DelayedEvents(Arc<PubsubComponent>);

impl Carrier for DelayedEvents {
    fn work_from(&self, _: Wall) -> BoxFuture<'_, Work> {
        Box::pin(async move {
            match self.0.broker.delayed().map(Delayed::has_messages) {
                Some(asking) => Work::of_carrier(asking.await),
                None => Work::Empty,
            }
        })
    }
}

/// An adoption ends with its component, and takes nothing along. A search finds the events that it has not reached.
struct Adopted;

impl Carrier for Adopted {
    fn work_from(&self, _: Wall) -> BoxFuture<'_, Work> {
        Box::pin(async { Work::Empty })
    }
}
