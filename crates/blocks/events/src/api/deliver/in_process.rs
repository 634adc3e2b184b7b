//! Receivers inside the runtime: the leases of workers that pull, triggers, and the replies to sagas.
//!
//! Their events pass the same steps as those of an app's route: they are upcast, expire, are counted and get a span.

use super::{
    Subscriptions,
    app_consumer::AppConsumer,
    delivery::{Context, NotSent, Transport},
    event::Event,
};
use crate::{
    Consumer, Delivery, Verdict,
    api::{PubsubComponent, observed},
    deliver_until,
    delivery::EXPIRED,
};
use bytes::Bytes;
use outrigger_kernel::{BoxFuture, Deadline};
use outrigger_server::{Host, trace::Trace};
use std::sync::Arc;

/// Who decides on the events of a receiver inside the runtime.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HandledBy {
    /// The app's code, to which the receiver passes them.
    App,
    /// The receiver itself. Its verdicts say nothing about the app's version.
    Runtime,
}

/// The consumer with which `receiver` subscribes to `topic` of `component`.
#[must_use]
pub fn in_process(
    host: &Host,
    component: &PubsubComponent,
    topic: &str,
    receiver: Arc<dyn Consumer>,
    handled_by: HandledBy,
) -> Arc<dyn Consumer> {
    let context =
        Context::in_process(Subscriptions::of(host).target().clone(), &component.name, topic);
    Arc::new(InProcess(AppConsumer { context, transport: Direct { receiver, handled_by } }))
}

struct InProcess(AppConsumer<Direct>);

impl Consumer for InProcess {
    fn deliver(&self, mut batch: Vec<Delivery>) -> BoxFuture<'_, Vec<Verdict>> {
        Box::pin(async move {
            let Context { target, topic, .. } = &self.0.context;
            let failure = target.upcast(topic, &mut batch).await;
            deliver_until(batch, failure, |batch| self.0.deliver(batch)).await
        })
    }

    fn record_expired(&self, data: &Bytes) -> bool {
        let Context { target, pubsub, topic, .. } = &self.0.context;
        observed::undelivered(&target.metrics, (pubsub, topic), data, EXPIRED);
        true
    }

    fn is_trigger(&self) -> bool {
        self.0.transport.receiver.is_trigger()
    }
}

struct Direct {
    receiver: Arc<dyn Consumer>,
    handled_by: HandledBy,
}

impl Transport for Direct {
    const IS_CALL: bool = false;

    fn reaches_app(&self) -> bool {
        self.handled_by == HandledBy::App
    }

    async fn send(
        &self,
        _: &Context,
        events: &[Event],
        _: &Trace,
        _: Deadline,
    ) -> Result<Vec<Verdict>, NotSent> {
        Ok(self.receiver.deliver(events.iter().map(|event| event.delivery.clone()).collect()).await)
    }
}
