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
//!
//! Each app has a topic of ours, its *queue*, for each topic that it has published to. The name of the queue is stored.
//! For the first app it is that of the other topic, where releases without stored names have left their messages.

use crate::{
    AnyBroker, Batch, Broker, Consumer, Delivery, NewMessage, PublishError, StoreError,
    SubscribeError, SubscribeOptions, Verdict, forward,
    publish::check_name,
    tables::{RELAY_QUEUES, RelayQueue},
};
use outrigger_kernel::{BoxFuture, Deadline, TaskHandle, World};
use outrigger_keyspace::{Direction, Space, TransactError, Tx, Write};
use outrigger_resilience::Backoff;
use outrigger_work::{RETRY_DELAY, until_done};
use std::{
    collections::BTreeMap,
    fmt,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};
use tokio_util::sync::CancellationToken;
use xxhash_rust::xxh3::xxh3_128;

/// The group that reads the topic of a relay.
const GROUP: &str = "relay";
/// The ordering key of all relayed messages.
const IN_ORDER: &str = "relay";
/// The metadata entry that carries a relayed message's original key.
const KEY: &str = "relay.key";
/// The metadata entry of a message whose relay serves one namespace. A message without it may be of any.
const SCOPED: &str = "relay.scoped";
/// Most queues of one state store that are read.
const QUEUES_MAX: usize = 10_000;
/// Messages that are published at once.
const BATCH: u32 = 100;
/// The timeout of a publish to the other broker.
const PUBLISHED_WITHIN: Duration = Duration::from_secs(30);
/// The first and the longest pause after a publish that failed.
const PAUSES: (Duration, Duration) = (Duration::from_millis(100), Duration::from_secs(2));

/// Forwards the messages of one app to another broker, until it is dropped.
pub struct Relay {
    broker: Arc<Broker>,
    /// The topic of the other broker.
    topic: String,
    queue: String,
    /// Each holds the subscription to one queue.
    tasks: Vec<TaskHandle>,
}

/// The queue of each topic that `app` has published to, and of `topic`.
async fn queues(
    broker: &Broker,
    (app, topic): (&str, &str),
) -> Result<BTreeMap<String, String>, StoreError> {
    let (space, name) = (&broker.shared.space, broker.name().to_owned());
    let register = async |tx: Tx| {
        let all = RELAY_QUEUES.range(&(name.clone(),));
        let (mut queues, mut is_first) = (BTreeMap::new(), true);
        for entry in tx.scan(&all, QUEUES_MAX, Direction::Forward).await?.entries {
            let (_, known, owner) = RELAY_QUEUES.decode_key(&entry.key)?;
            is_first &= known != topic;
            if owner == app {
                queues.insert(known, RELAY_QUEUES.decode(entry.value.bytes)?.topic);
            }
        }
        queues.entry(topic.to_owned()).or_insert_with_key(|topic| {
            let own = format!("{:032x}", xxh3_128(format!("{app}\n{topic}").as_bytes()));
            let queue = RelayQueue { topic: if is_first { topic.clone() } else { own } };
            tx.put(&RELAY_QUEUES, &(name.clone(), topic.clone(), app.to_owned()), &queue, None);
            queue.topic
        });
        Ok::<_, TransactError<StoreError>>(queues)
    };
    let registered = space.transact(Deadline::after(&**space.world(), PUBLISHED_WITHIN), register);
    Ok(registered.await?.0)
}

impl Relay {
    /// Starts forwarding the messages that `app` hands over in `broker` to `topic` of `to`. Those that it has handed over
    /// for other topics go to these.
    ///
    /// # Errors
    /// See [`SubscribeError`].
    pub async fn start(
        broker: Arc<Broker>,
        (app, topic): (&str, &str),
        to: AnyBroker,
    ) -> Result<Self, SubscribeError> {
        check_name("topic", topic)?;
        let queues = queues(&broker, (app, topic)).await?;
        let (queue, topic) = (queues[topic].clone(), topic.to_owned());
        let mut relay = Self { broker: Arc::clone(&broker), topic, queue, tasks: Vec::new() };
        for (topic, queue) in queues {
            let task = Self::subscribe(Arc::clone(&broker), (&queue, topic), (to.clone(), false));
            relay.tasks.push(task.await?);
        }
        Ok(relay)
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
    ) -> Result<(), SubscribeError> {
        let task = Self::subscribe(broker, (&self.topic, self.topic.clone()), (to, true)).await?;
        self.tasks.push(task);
        Ok(())
    }

    async fn subscribe(
        broker: Arc<Broker>,
        (queue, topic): (&str, String),
        (to, is_guest): (AnyBroker, bool),
    ) -> Result<TaskHandle, SubscribeError> {
        let world = Arc::clone(broker.shared.space.world());
        let ended = CancellationToken::new();
        let guest = is_guest.then(|| ended.clone());
        let mut options = SubscribeOptions::new(queue, GROUP);
        options.batch = Some(Batch { max_messages: BATCH, max_wait: Duration::ZERO });
        options.retry.backoff = Backoff::exponential(PAUSES.0, PAUSES.1);
        let is_failing = AtomicBool::new(false);
        let forwarder =
            Arc::new(Forwarder { to, topic, world: Arc::clone(&world), is_failing, guest });
        let mut subscription =
            broker.subscribe(options.clone(), Arc::clone(&forwarder) as _).await?;
        let subscribed = async move {
            let subscribe = || async {
                match broker.subscribe(options.clone(), Arc::clone(&forwarder) as _).await {
                    Err(SubscribeError::Closed) if broker.is_closed() => Ok(None),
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
        Ok(world.spawn("outbox relay", Box::pin(subscribed)))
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
        self.broker.plan(&self.queue, messages).await
    }
}

impl Drop for Relay {
    fn drop(&mut self) {
        self.tasks.drain(..).for_each(TaskHandle::abort);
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
