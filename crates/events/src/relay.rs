//! The outbox relay: forwards messages that were committed here, together with other writes, to another broker.
//!
//! ```text
//!   commit of another block ++ Relay::plan --> topic of ours --> the relay's group --> the other broker
//! ```
//!
//! A message is settled when the other broker has accepted it, so it arrives at least once despite crashes, and waits
//! here while that broker is unavailable. All messages have the same key here, so they arrive in order, however many
//! runtimes take part and however often a publish is retried. One runtime dispatches to the group; when it ends, the
//! others subscribe again, and one of them takes over. A message that the other broker refuses stays at the head, and those
//! of other keys pass it in the same batch.

use crate::{
    AnyBroker, Batch, Broker, Consumer, Delivery, NewMessage, PublishError, SubscribeError,
    SubscribeOptions, Verdict, forward,
};
use outrigger_kernel::{BoxFuture, Deadline, TaskHandle, World};
use outrigger_keyspace::{Space, Write};
use outrigger_resilience::Backoff;
use outrigger_work::{RETRY_DELAY, until_done};
use std::{
    fmt,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};
use tokio_util::sync::CancellationToken;

/// The group that reads the topic of a relay.
const GROUP: &str = "relay";
/// The ordering key of all relayed messages.
const IN_ORDER: &str = "relay";
/// The metadata entry that carries a relayed message's original key.
const KEY: &str = "relay.key";
/// The metadata entry of a message whose relay serves one namespace. A message without it may be of any.
const SCOPED: &str = "relay.scoped";
/// Messages that are published at once.
const BATCH: u32 = 100;
/// The timeout of a publish to the other broker.
const PUBLISHED_WITHIN: Duration = Duration::from_secs(30);
/// The first and the longest pause after a publish that failed.
const PAUSES: (Duration, Duration) = (Duration::from_millis(100), Duration::from_secs(2));

/// Forwards one topic to another broker, until it is dropped.
pub struct Relay {
    broker: Arc<Broker>,
    topic: String,
    /// Holds the subscription.
    task: Option<TaskHandle>,
    /// See [`Relay::adopt`].
    adopted: Option<Box<Self>>,
}

impl Relay {
    /// Starts forwarding the messages of `topic` in `broker` to the same topic of `to`.
    ///
    /// # Errors
    /// See [`SubscribeError`].
    pub async fn start(
        broker: Arc<Broker>,
        topic: &str,
        to: AnyBroker,
        world: Arc<dyn World>,
    ) -> Result<Self, SubscribeError> {
        Self::subscribe(broker, topic, (to, false), world).await
    }

    /// Also forwards the messages in `broker`, that of the default namespace, which may be of any namespace. This ends
    /// at the first message that is known to be of the default one.
    ///
    /// # Errors
    /// See [`SubscribeError`].
    pub async fn adopt(
        &mut self,
        broker: Arc<Broker>,
        to: AnyBroker,
        world: Arc<dyn World>,
    ) -> Result<(), SubscribeError> {
        self.adopted =
            Some(Box::new(Self::subscribe(broker, &self.topic, (to, true), world).await?));
        Ok(())
    }

    async fn subscribe(
        broker: Arc<Broker>,
        topic: &str,
        (to, is_guest): (AnyBroker, bool),
        world: Arc<dyn World>,
    ) -> Result<Self, SubscribeError> {
        let ended = CancellationToken::new();
        let guest = is_guest.then(|| ended.clone());
        let mut options = SubscribeOptions::new(topic, GROUP);
        options.batch = Some(Batch { max_messages: BATCH, max_wait: Duration::ZERO });
        options.retry.backoff = Backoff::exponential(PAUSES.0, PAUSES.1);
        let (topic, is_failing) = (topic.to_owned(), AtomicBool::new(false));
        let forwarder = Arc::new(Forwarder {
            to,
            topic: topic.clone(),
            world: Arc::clone(&world),
            is_failing,
            guest,
        });
        let mut subscription =
            broker.subscribe(options.clone(), Arc::clone(&forwarder) as _).await?;
        let here = Arc::clone(&broker);
        let subscribed = async move {
            let subscribe = || async {
                match here.subscribe(options.clone(), Arc::clone(&forwarder) as _).await {
                    Err(SubscribeError::Closed) if here.is_closed() => Ok(None),
                    subscribed => subscribed.map(Some),
                }
            };
            loop {
                subscription.ended().await;
                forwarder.world.sleep(RETRY_DELAY).await;
                let next = until_done(&*forwarder.world, "outbox relay", subscribe).await;
                let Some(next) = next else { return };
                subscription = next;
            }
        };
        let subscribed = async move { ended.run_until_cancelled(subscribed).await.unwrap_or(()) };
        let task = Some(world.spawn("outbox relay", Box::pin(subscribed)));
        Ok(Self { broker, topic, task, adopted: None })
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
            message.metadata.insert(SCOPED.to_owned(), String::new());
            if !key.is_empty() {
                message.metadata.insert(KEY.to_owned(), key);
            }
        }
        self.broker.plan(&self.topic, messages).await
    }
}

impl Drop for Relay {
    fn drop(&mut self) {
        self.task.take().into_iter().for_each(TaskHandle::abort);
    }
}

impl fmt::Debug for Relay {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Relay({}, {})", self.broker.name(), self.topic)
    }
}

/// The consumer that publishes to the other broker.
struct Forwarder {
    to: AnyBroker,
    topic: String,
    world: Arc<dyn World>,
    /// Whether the last publish failed; an outage is logged once.
    is_failing: AtomicBool,
    /// Ends the subscription, if that is to the broker of another namespace.
    guest: Option<CancellationToken>,
}

impl Consumer for Forwarder {
    fn deliver(&self, mut batch: Vec<Delivery>) -> BoxFuture<'_, Vec<Verdict>> {
        Box::pin(async move {
            let count = batch.len();
            let scoped = batch.iter_mut().filter_map(|one| one.metadata.remove(SCOPED)).count();
            if let Some(guest) = self.guest.as_ref().filter(|_| scoped > 0) {
                guest.cancel();
                return vec![Verdict::retry("it is of another namespace".to_owned()); count];
            }
            let message = |mut delivery: Delivery| NewMessage {
                data: delivery.data,
                content_type: delivery.content_type,
                key: delivery.metadata.remove(KEY).unwrap_or_default(),
                metadata: delivery.metadata,
                ..NewMessage::default()
            };
            let messages: Vec<_> = batch.into_iter().map(message).collect();
            let send = |messages| {
                let due = Deadline::after(&*self.world, PUBLISHED_WITHIN);
                self.to.publish(&self.topic, messages, due)
            };
            let results = forward(&messages, send).await;
            let error = results.iter().find_map(|result| result.as_ref().err());
            let was_failing = self.is_failing.swap(error.is_some(), Ordering::Relaxed);
            if let Some(error) = error.filter(|_| !was_failing) {
                let topic = &self.topic;
                tracing::warn!(%topic, %error, "committed events wait: they could not be published yet");
            }
            let retry = |error: PublishError| Verdict::retry(error.to_string());
            results.into_iter().map(|result| result.map_or_else(retry, |()| Verdict::Ack)).collect()
        })
    }
}
