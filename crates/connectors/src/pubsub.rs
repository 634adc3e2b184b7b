//! Which connector serves a type of broker.

use crate::{ConnectorContext, pluggable::pubsub::PluggableBroker};
use outrigger_events::ExternalBroker;
use outrigger_resources::{Issue, Settings};
use std::sync::Arc;

/// The types of brokers that are served.
pub const TYPES: &[&str] = &[
    #[cfg(feature = "redis")]
    "pubsub.redis",
    #[cfg(feature = "nats")]
    "pubsub.jetstream",
    #[cfg(feature = "kafka")]
    "pubsub.kafka",
];

/// Makes the broker that a component describes; `None` for a type that is not in [`TYPES`].
///
/// # Errors
/// What is wrong with its settings.
pub fn open(
    type_name: &str,
    settings: &Settings<'_>,
    means: &ConnectorContext,
) -> Result<Option<Arc<dyn ExternalBroker>>, Issue> {
    if let Some(link) = &means.plugged {
        return Ok(Some(Arc::new(PluggableBroker {
            link: Arc::clone(link),
            metadata: Default::default(),
        })));
    }
    Ok(Some(match type_name.to_ascii_lowercase().as_str() {
        #[cfg(feature = "redis")]
        "pubsub.redis" => Arc::new(crate::redis::pubsub::Streams::open(settings, means)?),
        #[cfg(feature = "nats")]
        "pubsub.jetstream" => Arc::new(crate::nats::JetStream::open(settings, means)?),
        #[cfg(feature = "kafka")]
        "pubsub.kafka" => Arc::new(crate::kafka::KafkaBroker::new(settings, means)?),
        _ => return Ok(None),
    }))
}
