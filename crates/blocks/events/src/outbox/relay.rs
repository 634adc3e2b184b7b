//! The outbox relay: forwards messages that were committed here, together with other writes, to another broker.
//!
//! ```text
//!   commit of another block ++ Relay::plan --> topic of ours --> the relay's group --> the other broker
//! ```
//!
//! A message is settled when the other broker has accepted it, so it arrives at least once despite crashes, and waits
//! here while that broker is unavailable. All messages have the same key here, so they arrive in order, however many
//! runtimes take part and however often a publish is retried. One runtime dispatches to the group; when it ends, the
//! others subscribe again, and one of them takes over. A message that the other broker refuses
//! [is set aside](Forwarder::publish), with the later ones of its key.
//!
//! Each app has a topic of ours, its *queue*, for each topic that it has published to. The name of the queue is stored.
//! For the first app it is that of the other topic, where 0.2, which stored no names, has left its messages.

use super::{
    app_queues::OutboxQueues,
    cipher::{self, Cipher},
    names::{GROUP, broker_name},
};
use crate::{
    broker::Broker,
    consumer::{Consumer, Delivery, Verdict},
    error::{IllegalName, PublishError, StoreError, SubscribeError},
    external::{AnyBroker, StoredIn},
    later::Delayed,
    log_scope,
    message::NewMessage,
    names::check_name,
    relay::Results,
    subscription::{Batch, SubscribeOptions},
    survey,
    tables::{RELAY_QUEUES, RelayQueue},
};
use futures_util::future::join_all;
use outrigger_kernel::{AppName, BoxFuture, Deadline, TaskHandle, Wall, within};
use outrigger_keyspace::{Direction, Level, Space, StoreFault, TransactError, Tx, Write};
use outrigger_resilience::Backoff;
use outrigger_server::queues::Work;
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
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use xxhash_rust::xxh3::xxh3_128;

/// The ordering key of all relayed messages.
const IN_ORDER: &str = "relay";
/// The metadata entry that carries a relayed message's original key.
const KEY: &str = "relay.key";
/// The metadata entry of a message whose relay serves one namespace. A message without it may be of any.
const SCOPED: &str = "relay.scoped";
const WHAT: &str = "outbox relay";
/// How long a relay may take to learn its queue, before it is tried again and a transaction fails.
const QUEUE_WITHIN: Duration = Duration::from_secs(10);
/// Most queues of one state store that are read.
const QUEUES_MAX: usize = 10_000;
/// Messages that are published at once.
const BATCH: u32 = 100;
/// The first and the longest pause after a publish that failed.
const BACKOFF_FIRST: Duration = Duration::from_millis(100);
const BACKOFF_MAX: Duration = Duration::from_secs(2);

/// Forwards the messages of one app to another broker, until it is dropped.
pub struct Relay {
    broker: Arc<Broker>,
    app_id: String,
    /// The topic of the other broker.
    topic: String,
    /// The queue of `topic`, once the store has told it.
    queue: watch::Receiver<Option<String>>,
    cipher: Option<Arc<dyn Cipher>>,
    /// They hold the subscriptions to the queues.
    tasks: Vec<TaskHandle>,
}

/// The queue of each topic that `app_id` has published to, and of `topic`.
async fn queues(
    broker: &Broker,
    (app_id, topic): (&str, &str),
) -> Result<BTreeMap<String, String>, StoreError> {
    let space = broker.space();
    let name = broker.name().to_owned();
    let register = async |tx: Tx| {
        let range = RELAY_QUEUES.range(&(name.clone(),));
        let mut queues = BTreeMap::new();
        let mut is_first = true;
        for entry in tx.scan(&range, QUEUES_MAX, Direction::Forward).await?.entries {
            let (_, stored_topic, owner) = RELAY_QUEUES.decode_key(&entry.key)?;
            is_first &= stored_topic != topic;
            if owner == app_id {
                queues.insert(stored_topic, RELAY_QUEUES.decode(entry.value.bytes)?.topic);
            }
        }

        queues.entry(topic.to_owned()).or_insert_with_key(|topic| {
            let hashed = format!("{:032x}", xxh3_128(format!("{app_id}\n{topic}").as_bytes()));
            let queue = RelayQueue { topic: if is_first { topic.clone() } else { hashed } };
            tx.put(&RELAY_QUEUES, &(name.clone(), topic.clone(), app_id.to_owned()), &queue, None);
            queue.topic
        });
        Ok::<_, TransactError<StoreError>>(queues)
    };
    let registered = space.transact(Deadline::after(&**space.world(), QUEUE_WITHIN), register);
    Ok(registered.await?.0)
}

/// Hands the messages of `queue` to `forwarder` until the broker is closed.
async fn relay(broker: &Broker, queue: &str, forwarder: Forwarder) {
    let mut options = SubscribeOptions::new(queue, GROUP);
    options.batch = Some(Batch { max_messages: BATCH, max_wait: Duration::ZERO });
    options.retry.backoff = Backoff::exponential(BACKOFF_FIRST, BACKOFF_MAX);

    let world = &**broker.space().world();
    let forwarder = Arc::new(forwarder);
    let subscribe = || async {
        match broker.subscribe(options.clone(), Arc::clone(&forwarder) as _).await {
            Err(SubscribeError::Closed) if broker.is_closed() => Ok(None),
            subscribed => subscribed.map(Some),
        }
    };

    while let Some(subscription) = until_done(world, WHAT, subscribe).await {
        // It subscribes first, because waiting messages are found and retained through their group.
        if forwarder.to.awaits_subscribers() {
            subscription.pause();
            forwarder.to.until_subscribed().await;
            subscription.resume();
        }
        subscription.ended().await;
        world.sleep(RETRY_DELAY).await;
    }
}

impl Relay {
    /// The name of the broker in which the events of a state `store` wait.
    #[must_use]
    pub fn broker_name(namespace: &str, store: &str) -> String {
        broker_name(namespace, store)
    }

    /// Starts forwarding the messages that `app_id` hands over in `broker` to `topic` of `to`. Those that it has handed over
    /// for other topics go to these. It does not wait for the store, which a node needs its majority for.
    ///
    /// # Errors
    /// When `topic` is not a valid name.
    pub fn start(
        broker: Arc<Broker>,
        (app_id, topic): (&str, &str),
        to: AnyBroker,
    ) -> Result<Self, IllegalName> {
        Self::start_with_cipher(broker, (app_id, topic), to, None)
    }

    /// The same, with a `cipher` for the messages while they wait.
    ///
    /// # Errors
    /// When `topic` is not a valid name.
    pub fn start_with_cipher(
        broker: Arc<Broker>,
        (app_id, topic): (&str, &str),
        to: AnyBroker,
        cipher: Option<Arc<dyn Cipher>>,
    ) -> Result<Self, IllegalName> {
        check_name("topic", topic)?;
        let keys = cipher.clone();
        let here = Arc::clone(&broker);
        let relay_app_id = app_id.to_owned();
        let relay_topic = topic.to_owned();
        let (queue_sender, queue) = watch::channel(None);
        let relaying = async move {
            let world = here.space().world();
            let queues =
                until_done(&**world, WHAT, || queues(&here, (&relay_app_id, &relay_topic))).await;
            queue_sender.send_replace(queues.get(&relay_topic).cloned());
            let forwarder = |topic: &str| Forwarder {
                cipher: keys.clone(),
                ..Forwarder::new(to.clone(), topic, None)
            };
            join_all(queues.iter().map(|(topic, queue)| relay(&here, queue, forwarder(topic))))
                .await;
        };

        let tasks = vec![broker.space().world().spawn(WHAT, Box::pin(relaying))];
        Ok(Self {
            broker,
            app_id: app_id.to_owned(),
            topic: topic.to_owned(),
            queue,
            cipher,
            tasks,
        })
    }

    /// Also forwards the messages in `broker`, that of the default namespace, which may be of any namespace. This ends
    /// at the first message that is known to be of the default one.
    pub fn adopt(&mut self, broker: Arc<Broker>, to: AnyBroker) {
        let world = self.broker.space().world();
        let topic = self.topic.clone();
        let ended = CancellationToken::new();
        let forwarder = Forwarder::new(to, &topic, Some(ended.clone()));
        let relaying = async move {
            ended.run_until_cancelled(relay(&broker, &topic, forwarder)).await;
        };
        self.tasks.push(world.spawn(WHAT, Box::pin(relaying)));
    }

    /// Whether it has yet to forward a message from `time` or earlier, or a delayed one.
    ///
    /// # Errors
    /// When the store cannot be read.
    pub async fn has_messages_from(&self, time: Wall) -> Result<bool, StoreError> {
        let own_queues = queues(&self.broker, (&self.app_id, &self.topic)).await?;
        let snapshot = self.broker.space().snapshot(Level::Linearizable).await?;
        for group in survey::groups(&*snapshot, Some(self.broker.name())).await? {
            if own_queues.values().any(|queue| *queue == group.topic)
                && group.oldest_event(&*snapshot).await?.is_some_and(|oldest| oldest <= time)
            {
                return Ok(true);
            }
        }
        Ok(self.broker.publisher.delayed.has_messages().await?)
    }

    /// The [name of the broker](Relay::broker_name) in which its messages wait.
    #[must_use]
    pub fn name(&self) -> &str {
        self.broker.name()
    }

    /// Whether it forwards the same messages as `other`, if both are of one app.
    #[deprecated(note = "use `outrigger_server::queues::Queue::serves`")]
    #[must_use]
    pub fn shares_queues(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.broker, &other.broker)
    }

    /// The names of the state stores whose relays have messages of an app in `space`, whether or not they run.
    ///
    /// # Errors
    /// When the store cannot be read.
    pub async fn waiting(
        space: &Space,
        namespace: &str,
        app_id: &str,
    ) -> Result<BTreeMap<String, Work>, StoreFault> {
        let snapshot = space.snapshot(Level::Linearizable).await?;
        let start = Self::broker_name(namespace, "");
        let queues = OutboxQueues::of(&*snapshot, AppName::new(namespace, app_id)).await?;
        let mut work_by_store = BTreeMap::new();
        for (broker, queue) in queues.0 {
            let Some(store) = broker.strip_prefix(&start) else { continue };
            let groups = survey::groups(&*snapshot, Some(&broker)).await?;
            if let Some(group) = groups.iter().find(|group| group.topic == queue)
                && let Some(oldest) = group.oldest_event(&*snapshot).await?
            {
                work_by_store.insert(store.to_owned(), Work::Due(oldest));
            } else if Delayed::new(space.clone(), &broker).has_messages().await? {
                // The apps that have a store of this name share these.
                work_by_store.entry(store.to_owned()).or_insert(Work::OfOtherApps);
            }
        }
        Ok(work_by_store)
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
            if let Some(cipher) = &self.cipher {
                cipher::encrypt(&**cipher, message)?;
            }
            let key = std::mem::replace(&mut message.key, IN_ORDER.to_owned());
            message.metadata.insert(SCOPED.to_owned(), String::new());
            if !key.is_empty() {
                message.metadata.insert(KEY.to_owned(), key);
            }
        }

        let world = &**self.broker.space().world();
        let mut queue = self.queue.clone();
        let registered = async { queue.wait_for(Option::is_some).await.ok()?.clone() };
        let queue =
            within(world, Deadline::after(world, QUEUE_WITHIN), registered).await.ok().flatten();
        let unknown = || PublishError::Unavailable("the outbox has not reached it yet".to_owned());
        self.broker.plan(&queue.ok_or_else(unknown)?, messages).await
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
    cipher: Option<Arc<dyn Cipher>>,
    /// Whether the last publish failed; an outage is logged once.
    is_failing: AtomicBool,
    /// Ends the subscription, if that is to the broker of another namespace.
    guest: Option<CancellationToken>,
}

impl Forwarder {
    fn new(to: AnyBroker, topic: &str, guest: Option<CancellationToken>) -> Self {
        Self {
            to,
            topic: topic.to_owned(),
            cipher: None,
            is_failing: AtomicBool::new(false),
            guest,
        }
    }

    /// Relays `messages`. One that the broker refuses is moved to the queue of its key in `relay/outgoing.rs`, as are the later ones of
    /// that key. Here they would hold back all keys.
    async fn publish(&self, messages: &[NewMessage]) -> Results {
        let Some(outgoing) = self.to.outgoing() else {
            return self.to.relay(&self.topic, messages, StoredIn::Runtime).await;
        };
        let keys =
            messages.iter().map(|message| &*message.key).filter(|key| !key.is_empty()).collect();
        let queued = match outgoing.queued_keys(&self.topic, keys).await {
            Ok(queued) => queued,
            Err(fault) => return vec![Err(fault.into()); messages.len()],
        };
        let is_free = |message: &&NewMessage| !queued.contains(&*message.key);
        let free: Vec<_> = messages.iter().filter(is_free).cloned().collect();
        let mut sent = self.to.relay(&self.topic, &free, StoredIn::Runtime).await.into_iter();

        // A message is set aside in plain text. An outage must not do that to the backlog of an encrypted outbox.
        let must_stay = self.cipher.is_some() && outgoing.stalls.may_be_down(&self.topic);
        let mut aside = Vec::new();

        // `None` for a message that is set aside.
        let result_of = |message: &NewMessage| {
            let result = if is_free(&message) { sent.next() } else { None };
            let result = result.filter(|result| {
                must_stay || !result.as_ref().is_err_and(PublishError::is_refusal)
            });
            if result.is_none() {
                aside.push(message.clone());
            }
            result
        };

        let results: Vec<_> = messages.iter().map(result_of).collect();
        let mut kept = Ok(());
        if !aside.is_empty() {
            kept = outgoing.enqueue(&self.topic, aside).await.map_err(PublishError::from);
        }
        results.into_iter().map(|result| result.unwrap_or_else(|| kept.clone())).collect()
    }
}

impl Consumer for Forwarder {
    fn deliver(&self, mut batch: Vec<Delivery>) -> BoxFuture<'_, Vec<Verdict>> {
        Box::pin(async move {
            let count = batch.len();
            // A delivery can begin before the subscription is paused.
            if self.to.awaits_subscribers() {
                return vec![Verdict::Release; count];
            }

            let scoped =
                batch.iter_mut().filter_map(|message| message.metadata.remove(SCOPED)).count();
            if let Some(guest) = &self.guest
                && scoped > 0
            {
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

            let mut messages: Vec<_> = batch.into_iter().map(message).collect();
            let decrypted = messages
                .iter_mut()
                .try_for_each(|message| cipher::decrypt(self.cipher.as_deref(), message));
            let results = match decrypted {
                Ok(()) => self.publish(&messages).await,
                Err(error) => {
                    vec![
                        Err(PublishError::Unavailable(format!("an event cannot be read: {error}")));
                        count
                    ]
                }
            };

            let error = results.iter().find_map(|result| result.as_ref().err());
            let was_failing = self.is_failing.swap(error.is_some(), Ordering::Relaxed);
            if let Some(error) = error
                && !was_failing
            {
                let topic = &self.topic;
                tracing::warn!(target: log_scope::OUTBOX, %topic, %error, "committed events wait: they could not be published yet");
            }
            let retry = |error: PublishError| Verdict::retry(error.to_string());
            results.into_iter().map(|result| result.map_or_else(retry, |()| Verdict::Ack)).collect()
        })
    }
}
