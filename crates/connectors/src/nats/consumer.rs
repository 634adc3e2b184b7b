//! The durable consumer of a group: applies the component's settings to one that exists, and notices when its
//! subject has gone to another stream.

use super::{pubsub::error_text, server::NatsConnection};
use async_nats::{
    datetime::DateTime,
    jetstream::{
        Context,
        consumer::{Config, DeliverPolicy, Info},
        context::ConsumerInfoErrorKind,
        stream::{ConsumerErrorKind, Stream},
    },
};
use serde_json::{Value, json};

/// A consumer that has been read.
#[derive(Clone)]
pub(super) struct Known {
    stream: String,
    name: String,
    subject: String,
    created: DateTime,
    jetstream: Context,
}

impl Known {
    pub(super) fn of(info: &Info, connection: &NatsConnection) -> Self {
        Self {
            stream: info.stream_name.clone(),
            name: info.name.clone(),
            subject: info.config.filter_subject.clone(),
            created: info.created,
            jetstream: connection.jetstream.clone(),
        }
    }

    /// Whether `stream` has taken the place of this consumer's, so that all that it has is new to the group.
    pub(super) async fn is_replaced_by(&self, stream: &Stream<()>) -> Result<bool, String> {
        let info = stream.get_info().await.map_err(|error| error_text(&error))?;
        Ok(info.config.name != self.stream || info.created > self.created)
    }

    /// The stream that keeps the subject in place of this consumer's, once the consumer has nothing left.
    pub(super) async fn moved_to(&self) -> Option<String> {
        let asked = json!({ "subject": self.subject });
        let names: Value = self.jetstream.request("STREAM.NAMES", &asked).await.ok()?;
        let names = names["streams"].as_array()?;
        let other = names.first().filter(|_| !names.iter().any(|name| *name == *self.stream))?;
        let stream = self.jetstream.get_stream_no_info(&self.stream).await.ok()?;
        let left = existing(&stream, &self.name).await.ok()?;
        let is_done = left.is_none_or(|left| left.num_pending == 0 && left.num_ack_pending == 0);
        other.as_str().filter(|_| is_done).map(str::to_owned)
    }
}

/// The consumer `name`; `None` only if the server says that there is none.
pub(super) async fn existing(stream: &Stream<()>, name: &str) -> Result<Option<Info>, String> {
    match stream.consumer_info(name).await {
        Ok(info) => Ok(Some(info)),
        Err(error) => match error.kind() {
            ConsumerInfoErrorKind::NotFound | ConsumerInfoErrorKind::StreamNotFound => Ok(None),
            _ => Err(error_text(&error)),
        },
    }
}

/// Gives the consumer `found` the settings that the component names in `wanted`, as far as they can be changed.
pub(super) async fn update(
    stream: &Stream<()>,
    found: &Info,
    wanted: &Config,
    origin: &str,
) -> Result<(), String> {
    fn named<T: Clone + Default + PartialEq>(wanted: &T, found: &T) -> T {
        if *wanted == T::default() { found } else { wanted }.clone()
    }
    let Info { name, config: old, .. } = found;
    let kept = |what: &str| tracing::warn!("the consumer {name} keeps its {what} {origin}");
    if ![DeliverPolicy::All, old.deliver_policy].contains(&wanted.deliver_policy) {
        kept("deliverPolicy, which cannot be changed");
    }
    if wanted.memory_storage && !old.memory_storage {
        kept("memoryStorage, which cannot be changed");
    }
    let new = Config {
        ack_wait: named(&wanted.ack_wait, &old.ack_wait),
        max_deliver: named(&wanted.max_deliver, &old.max_deliver),
        max_ack_pending: named(&wanted.max_ack_pending, &old.max_ack_pending),
        num_replicas: named(&wanted.num_replicas, &old.num_replicas),
        backoff: named(&wanted.backoff, &old.backoff),
        ..old.clone()
    };
    if new != *old
        && let Err(error) = stream.create_consumer(new).await
    {
        let ConsumerErrorKind::JetStream(cause) = error.kind() else {
            return Err(error_text(&error));
        };
        kept(&format!("settings: {cause}"));
    }
    Ok(())
}
