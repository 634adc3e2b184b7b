//! The first step of a delivery to an app: upcasts the events, and passes them to the app's route and streams.

use super::{
    listeners::Listeners, open_streams::StreamingSubscriptions, subscription::Key,
    target::DeliveryTarget, topic_filter::FilterScope,
};
use crate::{
    api::observed,
    consumer::{Consumer, Delivery, StartOrder, Verdict, deliver_until},
    delivery::EXPIRED,
};
use bytes::Bytes;
use outrigger_kernel::BoxFuture;
use std::sync::{Arc, atomic::Ordering};

/// The consumer that the broker delivers a topic to, for the route's subscription or for that of the streams. It upcasts
/// events if the topic has a schema, and passes them to the app's route and to its streams, if it has any.
pub(super) struct TopicConsumer {
    pub(super) key: Key,
    pub(super) streams: Arc<StreamingSubscriptions>,
    pub(super) target: DeliveryTarget,
    /// Set if the topic of `key` is a topic filter.
    pub(super) filter: Option<Arc<FilterScope>>,
    /// Set for the route's subscription.
    pub(super) route: Option<Arc<dyn Consumer>>,
    /// Set for the subscription of the streams.
    pub(super) listeners: Option<Arc<Listeners>>,
}

impl Consumer for TopicConsumer {
    fn deliver(&self, mut batch: Vec<Delivery>) -> BoxFuture<'_, Vec<Verdict>> {
        if self.filter.is_none() && self.target.schemas_for(&self.key.topic, &batch).is_none() {
            return self.forward(batch);
        }
        Box::pin(async move {
            let failure = self.upcast(&mut batch).await;
            deliver_until(batch, failure, |batch| self.forward(batch)).await
        })
    }

    fn start_order(&self) -> Option<&StartOrder> {
        self.listeners.as_ref().map(|_| &StartOrder(()))
    }

    fn record_expired(&self, data: &Bytes) -> bool {
        let topic = (&*self.key.pubsub, &*self.key.topic);
        observed::undelivered(&self.target.metrics, topic, data, EXPIRED);
        true
    }

    fn may_receive(&self, topic: &str) -> bool {
        self.filter.as_ref().is_none_or(|filter| filter.contains(topic))
    }
}

impl TopicConsumer {
    /// Upcasts each event by the schemas of its topic, up to the first for which that fails. Returns its index and its verdict.
    async fn upcast(&self, batch: &mut [Delivery]) -> Option<(usize, Verdict)> {
        if self.filter.is_none() {
            return self.target.upcast(&self.key.topic, batch).await;
        }
        for (index, delivery) in batch.iter_mut().enumerate() {
            let topic = Arc::clone(&delivery.topic);
            let failure = self.target.upcast(&topic, std::slice::from_mut(delivery)).await;
            if let Some((_, verdict)) = failure {
                return Some((index, verdict));
            }
        }
        None
    }

    /// For most deliveries this is the route's own future, which spares each poll a layer.
    fn forward(&self, batch: Vec<Delivery>) -> BoxFuture<'_, Vec<Verdict>> {
        let open = batch
            .first()
            .filter(|delivery| delivery.attempt <= 1)
            .and_then(|_| self.target.metrics.begin_delivery(&self.key.topic));
        let verdicts = match &self.route {
            Some(route) if !self.streams.ever_opened.load(Ordering::Acquire) => {
                route.deliver(batch)
            }
            _ => Box::pin(self.forward_to_all(batch)),
        };
        let Some(open) = open else { return verdicts };
        Box::pin(async move {
            let _open = open;
            verdicts.await
        })
    }

    async fn forward_to_all(&self, batch: Vec<Delivery>) -> Vec<Verdict> {
        let route = self.route.clone().or_else(|| self.streams.route(&self.key));
        let listeners = self.listeners.clone().or_else(|| self.streams.listeners(&self.key));
        match (route, listeners) {
            (route, Some(listeners)) => listeners.judge(&*self.target.world, route, batch).await,
            (Some(route), None) => route.deliver(batch).await,
            (None, None) => Vec::new(),
        }
    }
}
