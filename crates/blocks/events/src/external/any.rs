//! [`AnyBroker`]: one type for the embedded broker and external ones.

use super::{
    deduplication::send_new,
    driver::{Driver, DriverStart},
    held::Held,
    served_groups::ServedGroups,
};
use crate::{
    Broker, BrokerSettings, Consumer, NewMessage, PublishError, StoreError, SubscribeError,
    SubscribeOptions, SubscriptionHandle,
    connector::ExternalBroker,
    dead_letter::Cause,
    delivery::{Subscriber, commands},
    later::is_delayed,
    limits::{BULK_MESSAGES_MAX, MESSAGE_BYTES_MAX, NAME_BYTES_MAX},
    names::check_name,
    relay::{Copies, Gate, Outgoing, Stalls},
};
use outrigger_kernel::{BoxFuture, DEFAULT_NAMESPACE, Deadline, World, within};
use outrigger_keyspace::{ReadError, Space};
use outrigger_work::Tracker;
use std::{fmt, sync::Arc, time::Duration};
use tokio::sync::oneshot;
use tokio_util::sync::CancellationToken;

/// How long a check may wait for another system, such as a schema registry.
const CHECKED_WITHIN: Duration = Duration::from_secs(1);

/// A broker. Cheap to clone; clones are the same broker.
#[derive(Clone, Debug)]
pub enum AnyBroker {
    /// In our own key space.
    Embedded(Arc<Broker>),
    /// In another system.
    External(External),
}

/// An external broker, with the state needed to publish and subscribe.
#[derive(Clone)]
pub struct External {
    pub(crate) broker: Arc<dyn ExternalBroker>,
    pub(crate) world: Arc<dyn World>,
    /// The settings that it was built from.
    settings: Arc<str>,
    pub(crate) stored: Option<Arc<StoreFeatures>>,
    pub(super) groups: ServedGroups,
    pub(crate) held: Tracker<Held>,
    pub(crate) gate: Arc<Gate>,
    pub(crate) stalls: Arc<Stalls>,
}

/// Where messages come from, which decides between [`ExternalBroker::publish`] and [`ExternalBroker::publish_stored`].
#[derive(Clone, Copy)]
enum Provenance {
    /// From a caller that waits for the result.
    Direct,
    /// From our store.
    Stored,
}

/// The features that our store adds to the external broker.
pub(crate) struct StoreFeatures {
    pub(crate) outgoing: Arc<Outgoing>,
    /// Copies of dead letters.
    pub(super) dead_letters: Copies,
    /// Ends the task that publishes delayed messages.
    closing: CancellationToken,
    /// Cancelled when that task has ended.
    closed: CancellationToken,
}

impl Drop for StoreFeatures {
    fn drop(&mut self) {
        self.closing.cancel();
    }
}

impl AnyBroker {
    /// Publishes `messages` to `topic`, in this order: see [`Broker::publish`] and [`ExternalBroker::publish`].
    ///
    /// # Errors
    /// See [`PublishError`].
    pub fn publish<'a>(
        &'a self,
        topic: &'a str,
        messages: Vec<NewMessage>,
        due: Deadline,
    ) -> BoxFuture<'a, Result<(), PublishError>> {
        match self {
            Self::Embedded(broker) => {
                Box::pin(async move { broker.publish(topic, messages, due).await.map(drop) })
            }
            Self::External(external) => {
                Box::pin(external.publish(topic, messages, due, Provenance::Direct))
            }
        }
    }

    /// Publishes messages that have waited in a store since they were [checked](AnyBroker::check): see
    /// [`ExternalBroker::publish_stored`].
    ///
    /// # Errors
    /// See [`PublishError`].
    pub fn publish_stored<'a>(
        &'a self,
        topic: &'a str,
        messages: Vec<NewMessage>,
        due: Deadline,
    ) -> BoxFuture<'a, Result<(), PublishError>> {
        match self {
            Self::Embedded(_) => self.publish(topic, messages, due),
            Self::External(external) => {
                Box::pin(external.publish(topic, messages, due, Provenance::Stored))
            }
        }
    }

    /// Validates messages that are stored now and published later, while their publisher can still be told. Otherwise one
    /// that is refused would hold back the later ones of its key.
    ///
    /// # Errors
    /// Why [`AnyBroker::publish`] is known to refuse one of them. A broker that is unreachable causes none.
    pub async fn check(&self, topic: &str, messages: &[NewMessage]) -> Result<(), PublishError> {
        for (index, message) in messages.iter().enumerate() {
            let bytes = message.key.len();
            match self {
                Self::Embedded(_) if bytes > NAME_BYTES_MAX => {
                    return Err(PublishError::TooLong { what: "key", index, bytes });
                }
                Self::Embedded(_) => {}
                Self::External(External { broker, world, .. }) => {
                    let due = Deadline::after(&**world, CHECKED_WITHIN);
                    match within(&**world, due, broker.check(topic, message)).await {
                        Ok(Ok(())) => {}
                        Ok(Err(error)) if error.is_refusal() => return Err(error),
                        _ => break,
                    }
                }
            }
        }
        Ok(())
    }

    /// Subscribes `consumer` to a topic as a member of a group: see [`Broker::subscribe`]. For an external broker,
    /// retries are counted in memory.
    ///
    /// # Errors
    /// See [`SubscribeError`].
    pub fn subscribe(
        &self,
        options: SubscribeOptions,
        consumer: Arc<dyn Consumer>,
    ) -> BoxFuture<'_, Result<SubscriptionHandle, SubscribeError>> {
        Box::pin(async move {
            match self {
                Self::Embedded(broker) => broker.subscribe(options, consumer).await,
                Self::External(external) => external.subscribe(options, consumer).await,
            }
        })
    }

    /// Deletes a group.
    ///
    /// # Errors
    /// When the store cannot be read or written, or the external broker fails.
    pub async fn forget(&self, topic: &str, group: &str) -> Result<(), ForgetError> {
        match self {
            Self::Embedded(broker) => Ok(broker.forget(topic, group).await?),
            Self::External(external) => {
                external.broker.forget(topic, group).await.map_err(ForgetError::External)
            }
        }
    }

    /// See [`ExternalBroker::is_storing_first_position`].
    pub(crate) fn is_storing_first_position(&self) -> bool {
        matches!(self, Self::External(external) if external.broker.is_storing_first_position())
    }

    /// See [`ExternalBroker::takes_back`].
    pub(crate) fn takes_back(&self, cause: Cause) -> bool {
        matches!(self, Self::External(external) if external.broker.takes_back(cause))
    }

    /// See [`ExternalBroker::takes_topic_filters`].
    pub(crate) fn takes_topic_filters(&self) -> bool {
        matches!(self, Self::External(external) if external.broker.takes_topic_filters())
    }

    /// See [`ExternalBroker::has_id_property`].
    pub(crate) fn has_id_property(&self) -> bool {
        matches!(self, Self::External(external) if external.broker.has_id_property())
    }

    /// Whether another system keeps the topics.
    #[must_use]
    pub fn is_external(&self) -> bool {
        matches!(self, Self::External(_))
    }

    /// Whether both are the same broker.
    #[must_use]
    pub fn is(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Embedded(first), Self::Embedded(two)) => Arc::ptr_eq(first, two),
            (Self::External(first), Self::External(two)) => Arc::ptr_eq(&first.broker, &two.broker),
            _ => false,
        }
    }
}

/// Why a group was not deleted.
#[derive(Debug, thiserror::Error)]
pub enum ForgetError {
    /// Our store failed.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The external broker's error.
    #[error("{0}")]
    External(crate::ConnectorError),
}

impl External {
    /// Wraps `broker`. `settings` is its whole configuration, which [`External::or_same`] compares.
    #[must_use]
    pub fn new(broker: Arc<dyn ExternalBroker>, world: Arc<dyn World>, settings: &str) -> Self {
        Self {
            broker,
            stalls: Arc::new(Stalls::new(Arc::clone(&world))),
            world,
            settings: settings.into(),
            stored: None,
            groups: ServedGroups::default(),
            held: Tracker::default(),
            gate: Arc::new(Gate::open()),
        }
    }

    /// Makes stored events wait for `gate`. Call it before [`External::with_store`], which starts to publish them.
    pub(crate) fn with_gate(self, gate: Gate) -> Self {
        Self { gate: Arc::new(gate), ..self }
    }

    /// Names the group of the component. Its dead letters can be redriven before it has subscribed.
    #[must_use]
    pub fn with_group(mut self, group: &str) -> Self {
        self.groups.own = Some(self.broker.group(group).into());
        self
    }

    /// Adds delayed messages, message ids and copies of dead letters, stored in `space` under a `name` that is unique
    /// there.
    #[must_use]
    pub fn with_store(self, space: Space, name: &str) -> Self {
        self.with_store_in(space, None, name)
    }

    /// As [`External::with_store`], with delayed messages, message ids and copies that belong to `namespace` alone. `None`
    /// is the default namespace.
    #[must_use]
    pub fn with_store_in(self, space: Space, namespace: Option<&str>, name: &str) -> Self {
        let scoped =
            namespace.map_or_else(|| name.to_owned(), |namespace| format!("{namespace}/{name}"));
        let unscoped = namespace.map(|_| name.to_owned());
        let copies = format!("{name}/dead-letters");
        let copies_of = Some(namespace.unwrap_or(DEFAULT_NAMESPACE).to_owned());
        let settings = BrokerSettings { copies_of, ..BrokerSettings::default() };
        let dead_letters = Copies::new(Broker::open(space.clone(), &copies, settings));
        let broker = Arc::clone(&self.broker);
        let stalls = Arc::clone(&self.stalls);
        let outgoing =
            Arc::new(Outgoing::new(space, &scoped, broker, dead_letters.clone(), stalls));
        let closing = CancellationToken::new();
        let closed = CancellationToken::new();
        let gate = Arc::clone(&self.gate);
        let publishing = Box::pin(Arc::clone(&outgoing).run(unscoped, gate, closing.clone()));
        let running = closed.clone().drop_guard();
        let task = async move {
            publishing.await;
            drop(running);
        };
        drop(self.world.spawn("events for later", Box::pin(task)));
        Self {
            stored: Some(Arc::new(StoreFeatures { outgoing, dead_letters, closing, closed })),
            ..self
        }
    }

    /// Stops publishing delayed messages. Waits for those in flight, so that no other process publishes them again.
    pub async fn close(&self) {
        if let Some(stored) = &self.stored {
            stored.closing.cancel();
            stored.closed.cancelled().await;
        }
    }

    /// Returns `old` if it has the same settings, so that its subscriptions and connections continue; otherwise this
    /// broker.
    #[must_use]
    pub fn or_same(self, old: Option<AnyBroker>) -> AnyBroker {
        match old {
            Some(AnyBroker::External(old)) if old.settings == self.settings => {
                AnyBroker::External(old)
            }
            _ => AnyBroker::External(self),
        }
    }

    fn publish<'a>(
        &'a self,
        topic: &'a str,
        messages: Vec<NewMessage>,
        due: Deadline,
        provenance: Provenance,
    ) -> BoxFuture<'a, Result<(), PublishError>> {
        Box::pin(async move {
            check_name("topic", topic)?;
            if messages.len() > BULK_MESSAGES_MAX {
                return Err(PublishError::BulkTooMany { count: messages.len() });
            }

            let sizes = messages.iter().map(|message| message.data.len()).enumerate();
            if let Some((index, bytes)) = sizes.max_by_key(|(_, bytes)| *bytes)
                && bytes > MESSAGE_BYTES_MAX
            {
                return Err(PublishError::MessageTooLarge { index, bytes });
            }

            match &self.stored {
                Some(stored) if messages.iter().any(|message| message.once.is_some()) => {
                    self.check_store()?;
                    let outgoing = Arc::clone(&stored.outgoing);
                    self.send_once(outgoing, topic.to_owned(), messages, due, provenance).await
                }
                _ => self.send(topic, messages, due, provenance).await,
            }
        })
    }

    /// Refuses a publish that needs our store during an outage, before anything is sent.
    fn check_store(&self) -> Result<(), PublishError> {
        match self.stored.as_ref().map(|stored| stored.outgoing.delayed.space.check_outage()) {
            Some(Err(ReadError::Unavailable(why))) => Err(PublishError::Unavailable(why)),
            _ => Ok(()),
        }
    }

    /// Sends the messages whose ids are new. Runs in its own task, to finish even if the caller disconnects: such a
    /// caller is the one that will send a duplicate.
    async fn send_once(
        &self,
        outgoing: Arc<Outgoing>,
        topic: String,
        messages: Vec<NewMessage>,
        due: Deadline,
        provenance: Provenance,
    ) -> Result<(), PublishError> {
        let this = self.clone();
        let (answer, answered) = oneshot::channel();
        let sending = async move {
            let send = |messages, due| this.send(&topic, messages, due, provenance);
            let delayed = &outgoing.delayed;
            send_new(&delayed.space, (&delayed.name, &topic), messages, due, send).await
        };
        let task = async move { drop(answer.send(sending.await)) };
        drop(self.world.spawn("events deduplication", Box::pin(task)));
        match within(&*self.world, due, answered).await {
            Ok(Ok(sent)) => sent,
            _ => Err(PublishError::Unknown("the broker did not answer in time".to_owned())),
        }
    }

    async fn send(
        &self,
        topic: &str,
        mut messages: Vec<NewMessage>,
        due: Deadline,
        provenance: Provenance,
    ) -> Result<(), PublishError> {
        let now = self.world.wall();
        let send_now = async |messages: Vec<NewMessage>| match provenance {
            _ if messages.is_empty() => Ok(()),
            Provenance::Stored => self.broker.publish_stored(topic, messages, due).await,
            Provenance::Direct => self.broker.publish(topic, messages, due).await,
        };
        let publishing = async {
            let is_behind = match self.stored.as_ref().map(|stored| &stored.outgoing.delayed) {
                Some(delayed) if delayed.may_overtake(&messages, now) => {
                    delayed.space.is_unavailable() || !delayed.catch_up(topic, &messages, now).await
                }
                _ => false,
            };

            let is_later = |message: &mut NewMessage| is_delayed(message, now, is_behind);
            let mut delays = Vec::with_capacity(messages.len());
            let later = messages.extract_if(.., |message| {
                delays.push(is_later(message));
                delays.ends_with(&[true])
            });
            let later: Vec<_> = later.map(|message| (topic, message)).collect();
            if later.is_empty() {
                return send_now(messages).await;
            }
            let Some(stored) = &self.stored else {
                let why = "it does not support delayed messages".to_owned();
                return Err(PublishError::External(why));
            };

            self.check_store()?;
            for (_, message) in &later {
                self.broker.check(topic, message).await?;
            }

            let count = messages.len();
            let mut sent = match send_now(messages).await {
                Err(error) if !matches!(error, PublishError::Partly(_)) && !error.is_refusal() => {
                    return Err(error);
                }
                sent => PublishError::each(sent, count).into_iter(),
            };
            let kept = stored.outgoing.keep(later).await.map_err(PublishError::from);
            let result = |is_later| if is_later { Some(kept.clone()) } else { sent.next() };
            PublishError::of_each(delays.into_iter().filter_map(result).collect())
        };
        let published = within(&*self.world, due, publishing).await;
        published.unwrap_or_else(|elapsed| Err(PublishError::Unknown(elapsed.to_string())))
    }

    fn subscribe(
        &self,
        mut options: SubscribeOptions,
        consumer: Arc<dyn Consumer>,
    ) -> BoxFuture<'_, Result<SubscriptionHandle, SubscribeError>> {
        Box::pin(async move {
            options.check_names()?;
            if options.dead_letter_topic.is_none() && self.broker.retries_for_ever() {
                options.retry.max_retries = None;
            }

            let own = self.broker.for_options(&options);
            let own = own.map_err(|error| SubscribeError::External(error.to_string()))?;
            let broker = own.as_ref().unwrap_or(&self.broker);
            let world = &self.world;
            if let Some(batch) = &mut options.batch
                && let Some(wait_max) = broker.batch_wait_max(batch.max_messages)
            {
                batch.max_wait = batch.max_wait.min(wait_max);
            }

            let member = format!("{:016x}", world.random());
            let reader = broker.read(&options.topic, &options.group, &member).await?;
            self.groups.add(broker.group(&options.group));

            let subscriber = Subscriber::new("", options, consumer, None, Duration::MAX);
            let (commands, inbox) = commands();
            let start = DriverStart {
                broker: Arc::clone(broker),
                world: Arc::clone(world),
                subscriber: Arc::clone(&subscriber),
                copies: self.stored.as_ref().map(|stored| stored.dead_letters.clone()),
                outgoing: self.stored.as_ref().map(|stored| Arc::clone(&stored.outgoing)),
                held: self.held.clone(),
                member,
                reader,
                commands: commands.clone(),
            };

            let driver = Driver::new(start, inbox);
            drop(world.spawn("events driver", Box::pin(driver.run())));
            Ok(SubscriptionHandle::new(subscriber, commands, Arc::clone(world)))
        })
    }
}

impl fmt::Debug for External {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("another system's broker")
    }
}

impl From<Arc<Broker>> for AnyBroker {
    fn from(broker: Arc<Broker>) -> Self {
        Self::Embedded(broker)
    }
}
