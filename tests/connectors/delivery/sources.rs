//! Where events come from.

use super::receivers::PROCESS;
use anyhow::Result;
use outrigger_tests::{
    components::component,
    servers::{Kafka, Nats, RabbitMq, Redis, kafka::Listener},
};
use tokio::runtime::Builder;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Source {
    Embedded,
    /// A topic of event streams, whose subscribers are projections.
    Streams,
    Redis,
    Nats,
    Kafka,
    RabbitMq,
}

/// The topics of one receiver. The servers are shared, so their names differ from those of all others.
#[derive(Clone)]
pub(super) struct Topics {
    pub(super) events: String,
    pub(super) dead_letters: String,
    /// Where sagas ask for the replies that come as `events`.
    pub(super) requests: String,
}

impl Source {
    pub(super) fn is_external(self) -> bool {
        !matches!(self, Self::Embedded | Self::Streams)
    }

    pub(super) fn create_topics(self, prefix: &str) -> Result<Topics> {
        let names = ["events", "dead", "requests"].map(|name| format!("{prefix}.{name}"));
        match self {
            Self::Nats => Nats::shared()?.make_stream(prefix)?,
            Self::Kafka => {
                let runtime = Builder::new_current_thread().enable_all().build()?;
                for name in &names {
                    runtime.block_on(Kafka::shared()?.topic(name, 1))?;
                }
            }
            // It keeps no events for a group that comes later.
            Self::RabbitMq => {
                let [events, _, requests] = &names;
                for group in ["shop", "shop--saga-replies", &format!("shop--{PROCESS}")] {
                    RabbitMq::shared()?.make_group(events, group)?;
                }
                RabbitMq::shared()?.make_group(requests, "front")?;
            }
            Self::Embedded | Self::Streams | Self::Redis => {}
        }
        let [events, dead_letters, requests] = names;
        Ok(Topics { events, dead_letters, requests })
    }

    /// The component `pubsub`, with the settings that keep order, and with which the events of a killed runtime return soon.
    pub(super) fn component(self, topics: &Topics, more: &[(&str, &str)]) -> Result<String> {
        let with =
            |kind, own: &[(&str, &str)]| component("pubsub", kind, "v1", &[own, more].concat());
        Ok(match self {
            Self::Embedded => with("pubsub.outrigger", &[]),
            Self::Streams => with("pubsub.outrigger", &[("streams", &topics.events)]),
            Self::Redis => with(
                "pubsub.redis",
                &[
                    ("redisHost", &Redis::shared()?.address()),
                    ("concurrency", "1"),
                    ("processingTimeout", "4s"),
                    ("redeliverInterval", "200ms"),
                ],
            ),
            Self::Nats => with(
                "pubsub.jetstream",
                &[
                    ("natsURL", &Nats::shared()?.address()),
                    ("concurrency", "single"),
                    ("ackWait", "4s"),
                ],
            ),
            Self::RabbitMq => with(
                "pubsub.rabbitmq",
                &[
                    ("connectionString", &RabbitMq::shared()?.address()),
                    ("concurrencyMode", "single"),
                    ("deletedWhenUnused", "false"),
                ],
            ),
            Self::Kafka => with(
                "pubsub.kafka",
                &[
                    ("brokers", &Kafka::shared()?.addresses(Listener::Open)),
                    ("consumerID", &format!("{}-{{appID}}", topics.events)),
                    ("initialOffset", "oldest"),
                    ("heartbeatInterval", "200ms"),
                    ("sessionTimeout", "6s"),
                    crate::kafka::SLOW_BROKER,
                ],
            ),
        })
    }
}
