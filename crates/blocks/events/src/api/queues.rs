//! The delayed events of a broker, as a [`Queue`] that a reload must not leave behind.

use super::PubsubComponent;
use crate::AnyBroker;
use outrigger_kernel::{BoxFuture, Wall};
use outrigger_server::{Components, Queue};
use std::sync::Arc;

pub(crate) fn abandoned(old: &Components, new: &Components) -> Vec<Box<dyn Queue>> {
    let is_taken_over = |old: &PubsubComponent| match (
        &old.broker,
        new.of::<PubsubComponent>().get(&*old.name).map(|it| &it.broker),
    ) {
        (AnyBroker::Embedded(old), Some(AnyBroker::Embedded(new))) => Arc::ptr_eq(old, new),
        (AnyBroker::External(_), Some(AnyBroker::External(_))) => true,
        _ => false,
    };
    let left = old.of::<PubsubComponent>().values().filter(|it| !is_taken_over(it));
    left.map(|it| Box::new(DelayedEvents(Arc::clone(it))) as _).collect()
}

struct DelayedEvents(Arc<PubsubComponent>);

impl Queue for DelayedEvents {
    fn component(&self) -> &str {
        &self.0.name
    }

    fn content(&self) -> &'static str {
        "delayed events"
    }

    fn is_ordered(&self) -> bool {
        false
    }

    fn remedy(&self) -> &'static str {
        "keep the old component beside the new one until they are due"
    }

    fn has_work_from(&self, _: Wall) -> BoxFuture<'_, Option<bool>> {
        let delayed = match &self.0.broker {
            AnyBroker::Embedded(broker) => Some(&broker.shared.delayed),
            external => external.outgoing().map(|outgoing| &outgoing.delayed),
        };
        Box::pin(async move { delayed?.has_messages().await.ok() })
    }
}
