//! The outbox relay: forwards messages that were committed here, together with other writes, to another broker.
//!
//! ```text
//!   commit of another block ++ Relay::plan --> topic of ours --> the relay's group --> the other broker
//! ```
//!
//! A message is done with when the other broker has it, so it arrives there at least once, whatever is killed in between,
//! and waits here for as long as the other broker is away. All messages have one key here, so they arrive in their order, however
//! many runtimes take part and however often a publish has to be tried again.

use crate::{
    AnyBroker, Batch, Broker, Consumer, Delivery, NewMessage, PublishError, SubscribeError,
    SubscribeOptions, SubscriptionHandle, Verdict,
};
use outrigger_kernel::{BoxFuture, Deadline, World};
use outrigger_keyspace::{Space, Write};
use outrigger_resilience::Backoff;
use std::{
    fmt,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

/// The group that reads the topic of a relay.
const GROUP: &str = "relay";
/// The key of all messages on their way.
const IN_ORDER: &str = "relay";
/// Metadata of a message on its way: its own key.
const KEY: &str = "relay.key";
/// Messages that are published at once.
const BATCH: u32 = 100;
/// How long the other broker may take for them.
const PUBLISHED_WITHIN: Duration = Duration::from_secs(30);
/// The first and the longest pause after a publish that failed.
const PAUSES: (Duration, Duration) = (Duration::from_millis(100), Duration::from_secs(2));

/// Brings one topic to another broker, until it is dropped.
pub struct Relay {
    broker: Arc<Broker>,
    topic: String,
    _subscription: SubscriptionHandle,
}

impl Relay {
    /// Publishes what is committed to `topic` of `broker` to the same topic of `to`.
    ///
    /// # Errors
    /// See [`SubscribeError`].
    pub async fn start(
        broker: Arc<Broker>,
        topic: &str,
        to: AnyBroker,
        world: Arc<dyn World>,
    ) -> Result<Self, SubscribeError> {
        let mut options = SubscribeOptions::new(topic, GROUP);
        options.batch = Some(Batch { max_messages: BATCH, max_wait: Duration::ZERO });
        options.retry.backoff = Backoff::exponential(PAUSES.0, PAUSES.1);
        let onward =
            Forwarder { to, topic: topic.to_owned(), world, is_away: AtomicBool::new(false) };
        let _subscription = broker.subscribe(options, Arc::new(onward)).await?;
        Ok(Self { broker, topic: topic.to_owned(), _subscription })
    }

    /// Whether [`Relay::plan`] can be part of a commit in `space`.
    #[must_use]
    pub fn is_in(&self, space: &Space) -> bool {
        self.broker.is_in(space)
    }

    /// The writes that hand `messages` to the relay; see [`Broker::plan`].
    ///
    /// # Errors
    /// See [`PublishError`].
    pub async fn plan(&self, mut messages: Vec<NewMessage>) -> Result<Vec<Write>, PublishError> {
        for message in &mut messages {
            let key = std::mem::replace(&mut message.key, IN_ORDER.to_owned());
            if !key.is_empty() {
                message.metadata.insert(KEY.to_owned(), key);
            }
        }
        self.broker.plan(&self.topic, messages).await
    }
}

impl fmt::Debug for Relay {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Relay({}, {})", self.broker.name(), self.topic)
    }
}

/// Publishes what it is handed.
struct Forwarder {
    to: AnyBroker,
    topic: String,
    world: Arc<dyn World>,
    /// Whether the last publish failed: said once, not for every message.
    is_away: AtomicBool,
}

impl Consumer for Forwarder {
    fn deliver(&self, batch: Vec<Delivery>) -> BoxFuture<'_, Vec<Verdict>> {
        Box::pin(async move {
            let count = batch.len();
            let message = |mut delivery: Delivery| NewMessage {
                data: delivery.data,
                content_type: delivery.content_type,
                key: delivery.metadata.remove(KEY).unwrap_or_default(),
                metadata: delivery.metadata,
                ..NewMessage::default()
            };
            let messages = batch.into_iter().map(message).collect();
            let due = Deadline::after(&*self.world, PUBLISHED_WITHIN);
            let Err(error) = self.to.publish(&self.topic, messages, due).await else {
                self.is_away.store(false, Ordering::Relaxed);
                return vec![Verdict::Ack; count];
            };
            if !self.is_away.swap(true, Ordering::Relaxed) {
                let topic = &self.topic;
                tracing::warn!(%topic, %error, "committed events wait: they could not be published yet");
            }
            vec![Verdict::retry(error.to_string()); count]
        })
    }
}
