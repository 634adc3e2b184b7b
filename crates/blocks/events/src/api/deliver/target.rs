//! The app that events are delivered to.

use super::subscription::Subscription;
use crate::{
    AppVersion,
    api::{
        component::PubsubComponent,
        upcast::{may_upcast, upcast},
    },
    consumer::{Delivery, Verdict},
    subscription::SubscribeOptions,
};
use outrigger_calls::AppChannel;
use outrigger_kernel::World;
use outrigger_server::{
    metrics::AppMetrics,
    trace::{SamplingRate, TelemetrySink},
};
use std::{fmt, sync::Arc};

/// The app that events are delivered to.
#[derive(Clone)]
pub struct DeliveryTarget {
    /// The app's id.
    pub app_id: Arc<str>,
    /// Clocks, randomness and tasks.
    pub world: Arc<dyn World>,
    /// The channel to the app; `None` for an app without a port, which can only open streams.
    pub app: Option<Arc<AppChannel>>,
    /// The app's metrics.
    pub metrics: AppMetrics,
    /// The sink for spans.
    pub telemetry: Arc<dyn TelemetrySink>,
    /// The share of new traces that is recorded, for events that come without one.
    pub sampling_rate: SamplingRate,
    /// Whether the app is asked for its subscriptions.
    pub ask_for_subscriptions: bool,
    /// Whether it is also asked while it has no broker, no declared subscription and no request from a gateway.
    pub ask_without_broker: bool,
    /// The schemas by which events are upcast.
    pub schemas: Option<Arc<outrigger_schemas::Checker>>,
    /// What a rollout divides the events by.
    pub instance_of: AppVersion,
    /// Whether another version takes the events of other systems' brokers.
    pub standby: tokio::sync::watch::Receiver<bool>,
}

impl DeliveryTarget {
    /// The schemas, if an event of `batch` may have to be upcast.
    pub(super) fn schemas_for(
        &self,
        topic: &str,
        batch: &[Delivery],
    ) -> Option<&Arc<outrigger_schemas::Checker>> {
        self.schemas.as_ref().filter(|checker| may_upcast(checker, topic, batch))
    }

    /// Upcasts the events of `batch`, up to the first for which that fails. Returns its index and its verdict.
    pub(super) async fn upcast(
        &self,
        topic: &str,
        batch: &mut [Delivery],
    ) -> Option<(usize, Verdict)> {
        upcast(self.schemas_for(topic, batch)?, topic, batch).await
    }

    /// The options with which this instance takes part in `subscription`.
    pub(super) fn options(
        &self,
        subscription: &Subscription,
        component: &PubsubComponent,
    ) -> SubscribeOptions {
        SubscribeOptions {
            instance_of: self.instance_of.clone(),
            ..subscription.options(component)
        }
    }
}

impl fmt::Debug for DeliveryTarget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "DeliveryTarget({})", self.app_id)
    }
}
