//! The durable consumer of a group: applies the component's settings to one that exists, notices when its
//! subject has gone to another stream, and remembers where it was in case it is deleted.

use super::{
    attempts::lifted, fault::NatsError, permissions::concerns_consumer, server::NatsConnection,
    unsettled::Unsettled,
};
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
use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering},
};

/// A consumer that has been read.
#[derive(Clone)]
pub(super) struct KnownConsumer {
    stream: String,
    pub(super) name: String,
    pub(super) subject: String,
    created: DateTime,
    /// The group has handled the stream up to this sequence number, at least.
    handled: Arc<AtomicU64>,
    jetstream: Context,
    pub(super) unsettled: Unsettled,
}

impl KnownConsumer {
    /// `earlier` is what was known of a consumer of this name.
    pub(super) fn of(info: &Info, connection: &NatsConnection, earlier: Option<&Self>) -> Self {
        // An acknowledgement for a deleted consumer would settle another message of its successor.
        let same = earlier.filter(|earlier| {
            earlier.created == info.created && earlier.stream == info.stream_name
        });
        Self {
            unsettled: same.map(|earlier| earlier.unsettled.clone()).unwrap_or_default(),
            stream: info.stream_name.clone(),
            name: info.name.clone(),
            subject: info.config.filter_subject.clone(),
            created: info.created,
            handled: Arc::new(AtomicU64::new(handled(info))),
            jetstream: connection.jetstream.clone(),
        }
    }

    /// Asks the server how far the group has got. Only the server knows what its other members have left to do.
    pub(super) async fn note_progress(&self) {
        if let Ok(stream) = self.jetstream.get_stream_no_info(&self.stream).await
            && let Ok(Some(info)) = existing(&stream, &self.name).await
            && info.created == self.created
        {
            self.handled.fetch_max(handled(&info), Ordering::Relaxed);
        }
    }

    /// Where in `stream` the successor of this consumer begins, so that the group misses nothing. `wanted` is where a
    /// new group would.
    pub(super) async fn resumption(
        &self,
        stream: &Stream<()>,
        wanted: DeliverPolicy,
    ) -> Result<DeliverPolicy, NatsError> {
        if matches!(wanted, DeliverPolicy::All | DeliverPolicy::ByStartTime { .. }) {
            return Ok(wanted);
        }

        let info = stream.get_info().await.map_err(|error| NatsError::client(&error))?;
        let handled = self.handled.load(Ordering::Relaxed).min(info.state.last_sequence);
        Ok(if info.config.name != self.stream || info.created > self.created {
            // All of another stream is new to the group.
            DeliverPolicy::All
        } else if skips_backlog(wanted) {
            DeliverPolicy::ByStartSequence { start_sequence: handled.saturating_add(1) }
        } else {
            wanted
        })
    }

    /// The stream that keeps the subject in place of this consumer's, once the consumer has nothing left.
    pub(super) async fn moved_to(&self) -> Option<String> {
        let request = json!({ "subject": self.subject });
        let names: Value = self.jetstream.request("STREAM.NAMES", &request).await.ok()?;
        let names = names["streams"].as_array()?;
        if names.iter().any(|name| *name == *self.stream) {
            return None;
        }

        let other = names.first()?;
        let stream = self.jetstream.get_stream_no_info(&self.stream).await.ok()?;
        let left = existing(&stream, &self.name).await.ok()?;
        let is_done = left.is_none_or(|left| left.num_pending == 0 && left.num_ack_pending == 0);
        if !is_done {
            return None;
        }
        other.as_str().map(str::to_owned)
    }
}

/// Whether a consumer that is created with `policy` passes over events that its predecessor has not handled.
pub(super) fn skips_backlog(policy: DeliverPolicy) -> bool {
    matches!(policy, DeliverPolicy::New | DeliverPolicy::Last)
}

/// The sequence number up to which a consumer has nothing left to do.
fn handled(info: &Info) -> u64 {
    if info.num_ack_pending == 0 { &info.delivered } else { &info.ack_floor }.stream_sequence
}

/// The consumer `name`; `None` only if the server says that there is none.
pub(super) async fn existing(stream: &Stream<()>, name: &str) -> Result<Option<Info>, NatsError> {
    match stream.consumer_info(name).await {
        Ok(info) => Ok(Some(info)),
        Err(error) => match error.kind() {
            ConsumerInfoErrorKind::NotFound | ConsumerInfoErrorKind::StreamNotFound => Ok(None),
            _ => Err(NatsError::client(&error)),
        },
    }
}

/// Gives the consumer `current` the settings that the component names in `wanted`, as far as they can be changed.
pub(super) async fn update(
    stream: &Stream<()>,
    current: &Info,
    wanted: &Config,
    origin: &str,
) -> Result<(), NatsError> {
    fn named<T: Clone + Default + PartialEq>(wanted: &T, current: &T) -> T {
        if *wanted == T::default() { current } else { wanted }.clone()
    }
    let Info { name, config: old, .. } = current;
    let kept = |what: &str| tracing::warn!("the consumer {name} keeps its {what} {origin}");

    // Such a start stands in for `new` or `last` where the consumer was created late, or again.
    let stands_in = skips_backlog(wanted.deliver_policy)
        && matches!(
            old.deliver_policy,
            DeliverPolicy::ByStartTime { .. } | DeliverPolicy::ByStartSequence { .. }
        );
    if ![DeliverPolicy::All, old.deliver_policy].contains(&wanted.deliver_policy) && !stands_in {
        kept("deliverPolicy, which cannot be changed");
    }
    if wanted.memory_storage && !old.memory_storage {
        kept("memoryStorage, which cannot be changed");
    }

    let new = Config {
        ack_wait: named(&wanted.ack_wait, &old.ack_wait),
        max_ack_pending: named(&wanted.max_ack_pending, &old.max_ack_pending),
        num_replicas: named(&wanted.num_replicas, &old.num_replicas),
        backoff: named(&wanted.backoff, &old.backoff),
        ..old.clone()
    };

    if new != *old
        && let Err(error) = stream.create_consumer(lifted(new, wanted.max_deliver)).await
    {
        let ConsumerErrorKind::JetStream(cause) = error.kind() else {
            return Err(NatsError::client(&error));
        };
        kept(&format!("settings: {cause}"));
    }
    Ok(())
}

/// Takes the limit on deliveries from the server, and returns the consumer's settings after that. The error says why the
/// consumer stays as it is.
pub(super) async fn lift(
    connection: &NatsConnection,
    current: &Info,
    max_deliver: i64,
) -> Result<Config, NatsError> {
    let new = lifted(current.config.clone(), max_deliver);
    if new == current.config {
        return Ok(new);
    }
    if new.deliver_subject.is_some() {
        // Dapr does not subscribe to a consumer whose settings differ from the component's.
        return Err(NatsError::PushConsumer);
    }

    let stream = connection.jetstream.get_stream_no_info(&current.stream_name).await;
    let stream = stream.map_err(|error| NatsError::client(&error))?;
    let is_own = |subject: &str| concerns_consumer(subject, &current.name);
    let changed = connection.permissions.guard(is_own, stream.create_consumer(new)).await?;
    Ok(changed.map_err(|error| NatsError::client(&error))?.cached_info().config.clone())
}
