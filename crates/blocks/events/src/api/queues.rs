//! The delayed events of a broker, as a [`Queue`] that a reload must not leave behind.

use super::{PubsubComponent, leftovers::adopted};
use crate::{AnyBroker, later::Delayed};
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
    // Of a shared broker, a successor may not be able to take all.
    let is_adopted = |own: &Delayed| adopted(new, &own.name).is_some_and(|it| it.app.is_none());
    let left = left.filter(|it| !it.broker.delayed().is_some_and(is_adopted));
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
        "give its successor the entry adopts, as `outrigger doctor` says"
    }

    fn has_work_from(&self, _: Wall) -> BoxFuture<'_, Option<bool>> {
        Box::pin(async move { self.0.broker.delayed()?.has_messages().await.ok() })
    }
}
