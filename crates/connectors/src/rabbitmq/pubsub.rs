//! `pubsub.rabbitmq`: a topic is an exchange, and a group of subscribers is the queue `GROUP-TOPIC`.

use super::{
    fault::Fault,
    intake::Terms,
    message::{self, EXPIRES, Outgoing, PROPERTY_PREFIX, TRANSIENT, entry, short, text_value},
    options::{Options, QUEUE_MODE, Subscription},
    publisher::{Destination, Publisher},
    reader::QueueReader,
    server::Server,
    temporary::TemporaryQueue,
    topology::{DeadLetters, Exchange, Queue, Routing, is_queue_missing},
};
use crate::{
    ConnectorContext,
    sharing::{Membership, Source},
};
use lapin::{ExchangeKind, options::QueueDeleteOptions, types::ShortString};
use outrigger_events::{
    ConnectorError, ExternalBroker, ListTopicsError, NewMessage, PublishError, Reader,
    SubscribeError, SubscribeOptions, TAIL_GROUP,
    dead_letter::{CAUSE, Cause, REDRIVE_GROUP},
};
use outrigger_kernel::{BoxFuture, Deadline};
use outrigger_resources::{Issue, Settings};
use parking_lot::Mutex;
use std::{collections::BTreeMap, sync::Arc};
use tokio::sync::oneshot;

/// How many queues are remembered.
const QUEUES_MAX: usize = 10_000;

/// The queues that have been read, by topic and group.
type Queues = BTreeMap<(String, String), ShortString>;

/// The broker of a component, or of one of its subscriptions.
#[derive(Clone)]
pub(crate) struct RabbitBroker {
    publisher: Arc<Publisher>,
    options: Arc<Options>,
    subscription: Arc<Subscription>,
    temporary_queue: Arc<TemporaryQueue>,
    /// The group of the app's subscriptions, which is the only one that Dapr has.
    own_group: Arc<str>,
    queues: Arc<Mutex<Queues>>,
}

/// How a message reaches its readers.
#[derive(PartialEq)]
enum Route {
    Event,
    DeadLetter,
    /// Straight into this queue. Through the exchange it would reach subscribers on Dapr, which do not skip the redrives of others.
    Redrive(ShortString),
    /// A redrive for a group whose queue is not known here.
    RedriveToAll,
}

impl RabbitBroker {
    pub(crate) fn open(settings: &Settings<'_>, context: &ConnectorContext) -> Result<Self, Issue> {
        Ok(Self {
            publisher: Arc::new(Publisher::new(Server::open(settings, context)?)),
            options: Arc::new(Options::read(settings)?),
            subscription: Arc::default(),
            temporary_queue: Arc::default(),
            own_group: settings.text("consumerID").unwrap_or(&context.app_id).into(),
            queues: Arc::default(),
        })
    }

    fn server(&self) -> &Server {
        &self.publisher.server
    }

    fn publish_error(&self, fault: Fault) -> PublishError {
        fault.into_publish_error(&self.server().context.origin())
    }

    fn exchange(&self, topic: &str) -> Result<Exchange, Fault> {
        Ok(Exchange {
            name: short("the name of a topic", topic)?,
            kind: self.options.exchange_kind.clone(),
            durable: self.options.durable,
            auto_delete: self.options.auto_delete.unwrap_or(true),
        })
    }

    fn route(&self, topic: &str, message: &NewMessage) -> Result<Route, Fault> {
        if message.metadata.contains_key(CAUSE) {
            return Ok(Route::DeadLetter);
        }
        let Some(group) = message.metadata.get(REDRIVE_GROUP) else { return Ok(Route::Event) };
        let remembered = self.queues.lock().get(&(topic.to_owned(), group.clone())).cloned();
        Ok(match remembered {
            Some(queue) => Route::Redrive(queue),
            None if **group == *self.own_group => Route::Redrive(queue_name(group, topic)?),
            // A publisher can set this entry too, and must not reach the queue of another topic with it.
            None => Route::RedriveToAll,
        })
    }

    fn prepare(&self, topic: &str, message: NewMessage) -> Result<(Route, Outgoing), Fault> {
        let world = &*self.server().context.world;
        let route = self.route(topic, &message)?;
        let NewMessage { data, mut metadata, expires_at, .. } = message;
        let lifetime = if route != Route::Event {
            metadata.retain(|name, _| !name.starts_with(PROPERTY_PREFIX));
            None
        } else if let Some(at) = expires_at {
            metadata.insert(EXPIRES.to_owned(), at.0.to_string());
            Some(at.since(world.wall()))
        } else {
            entry(&metadata, "ttl").map(message::lifetime).transpose()?.or(self.options.lifetime)
        };

        let mut outgoing = Outgoing::new(data, metadata, lifetime, world)?;
        if route == Route::DeadLetter {
            // The key was meant for the original topic.
            outgoing.routing_key = ShortString::default();
        } else if self.options.is_transient {
            outgoing.properties = outgoing.properties.with_delivery_mode(TRANSIENT);
        }
        Ok((route, outgoing))
    }

    /// Returns the result of each message, or why none was sent.
    async fn send(
        &self,
        topic: &str,
        messages: Vec<NewMessage>,
    ) -> Result<Vec<Result<(), Fault>>, Fault> {
        let exchange = self.exchange(topic)?;
        let mut runs: Vec<(Route, Vec<Outgoing>)> = Vec::new();
        for message in messages {
            let (route, outgoing) = self.prepare(topic, message)?;
            match runs.last_mut() {
                Some((last, run)) if *last == route => run.push(outgoing),
                _ => runs.push((route, vec![outgoing])),
            }
        }

        let mut results = Vec::new();
        for (route, run) in &runs {
            let to = match route {
                Route::Event => Destination::Topic(&exchange),
                Route::DeadLetter | Route::RedriveToAll => Destination::Subscribers(&exchange),
                Route::Redrive(queue) => Destination::ExistingQueue(queue),
            };
            let sent = self.publisher.send(to, &Vec::from_iter(run)).await;
            for (result, message) in sent.into_iter().zip(run) {
                results.push(match result {
                    Err(Fault::Unrouted) if *route == Route::DeadLetter => {
                        Box::pin(self.keep_unrouted(topic, message)).await
                    }
                    other => other,
                });
            }
        }
        Ok(results)
    }

    /// Keeps a dead letter whose topic has no subscriber. Its event is acknowledged next, and the store may be down.
    async fn keep_unrouted(&self, topic: &str, letter: &Outgoing) -> Result<(), Fault> {
        let queue =
            Queue { name: queue_name("unrouted", topic)?, durable: true, ..Queue::default() };
        self.publisher.send_one(Destination::Queue(&queue), letter).await
    }

    fn queue(&self, topic: &str, group: &str) -> Result<Queue, Fault> {
        let subscription = &*self.subscription;
        let options = &*self.options;
        let is_tail = group.starts_with(TAIL_GROUP);
        let is_quorum = subscription.is_quorum.unwrap_or(options.is_quorum) && !is_tail;
        let is_permanent = is_quorum || *group != *self.own_group;
        let group = self.group(group);
        Ok(Queue {
            name: subscription.queue_name.clone().map_or_else(|| queue_name(group, topic), Ok)?,
            durable: options.durable || is_quorum,
            auto_delete: is_tail || (!is_permanent && options.auto_delete.unwrap_or(true)),
            exclusive: false,
            arguments: subscription.arguments(&options.limits, is_quorum),
        })
    }

    fn routing_keys(&self, group: &str) -> Result<Vec<ShortString>, Fault> {
        if !self.subscription.routing_keys.is_empty() {
            return Ok(self.subscription.routing_keys.clone());
        }
        // The runtime's own readers, such as triggers, have no metadata in which to ask for all events.
        let wants_all = *group != *self.own_group;
        match self.options.exchange_kind {
            ExchangeKind::Topic if wants_all => Ok(vec![ShortString::from("#")]),
            ExchangeKind::Direct if wants_all => Err(Fault::Invalid(format!(
                "a direct exchange cannot give {group} all events: exchangeKind must be topic or fanout"
            ))),
            _ => Ok(vec![ShortString::default()]),
        }
    }

    /// Declares the exchange `dlx-QUEUE` with the queue `dlq-QUEUE`, and has `queue` send its rejected messages there.
    async fn add_dead_letters(&self, queue: &mut Queue) -> Result<DeadLetters, Fault> {
        let auto_delete = queue.auto_delete;
        let name = queue_name("dlx", queue.name.as_str())?;
        let exchange = Exchange { name, kind: ExchangeKind::Fanout, durable: true, auto_delete };
        let mut arguments = self.options.limits.clone();
        // It has no effect since RabbitMQ 3.12, but Dapr declares the same queue with it.
        arguments.insert(QUEUE_MODE.into(), text_value("lazy"));
        let name = queue_name("dlq", queue.name.as_str())?;
        let letters = Queue { name, durable: true, auto_delete, exclusive: false, arguments };
        queue.arguments.insert("x-dead-letter-exchange".into(), text_value(exchange.name.as_str()));
        let letters = DeadLetters { exchange, queue: letters };
        letters.declare(self.server()).await?;
        Ok(letters)
    }

    async fn open_reader(&self, topic: &str, group: &str) -> Result<QueueReader, Fault> {
        if !self.queue(topic, group)?.auto_delete {
            return self.declare_and_consume(topic, group).await;
        }

        // The server deletes a temporary queue only after it has had a consumer. So this goes on if the caller gives up.
        let broker = self.clone();
        let topic = topic.to_owned();
        let group = group.to_owned();
        let (sender, opened) = oneshot::channel();
        let opening = async move {
            let mut result = broker.declare_and_consume(&topic, &group).await;
            // The queue's last consumer has left in between, as that of an abandoned opening does.
            if result.as_ref().is_err_and(is_queue_missing) && !sender.is_closed() {
                result = broker.declare_and_consume(&topic, &group).await;
            }
            drop(sender.send(result));
        };
        drop(self.server().context.world.spawn("RabbitMQ subscription", Box::pin(opening)));
        opened.await.unwrap_or(Err(Fault::Cancelled))
    }

    async fn declare_and_consume(&self, topic: &str, group: &str) -> Result<QueueReader, Fault> {
        let server = self.server();
        let options = &*self.options;
        let is_tail = group.starts_with(TAIL_GROUP);
        let exchange = self.exchange(topic)?;
        let keys = self.routing_keys(group)?;
        let mut queue = self.queue(topic, group)?;
        let mut dead_letters = None;
        if options.has_dead_letters && !is_tail {
            dead_letters = Some(self.add_dead_letters(&mut queue).await?);
        }

        let is_auto_deleted = queue.declare(server).await?;
        queue.bind(server, &exchange, &keys).await?;
        let is_new = self.remember(topic, group, &queue.name);
        if is_new && is_auto_deleted && !is_tail && options.auto_delete != Some(true) {
            tracing::warn!(
                "RabbitMQ deletes the queue {} with its events whenever its last subscriber disconnects, and likewise a dead-letter queue: to keep them, set deletedWhenUnused to false, as the manual says under \"Change a queue that exists\" {}",
                queue.name,
                server.context.origin()
            );
        }

        // Reading ahead hides the round trip of an acknowledgement, but would overtake an event that another consumer gives back.
        let ahead =
            self.subscription.in_flight.saturating_mul(if options.is_ordered { 1 } else { 2 });
        let system = server.access.system();
        let source = Source { system, topic: topic.to_owned(), group: queue.name.to_string() };
        let is_single_active = self.subscription.is_single_active;
        let is_classic = !self.subscription.is_quorum.unwrap_or(options.is_quorum);

        // Events that go back to such a queue can be overtaken by those that another consumer has got already.
        let guards_order =
            options.is_ordered && (is_auto_deleted || (is_single_active && is_classic));
        let routing = Arc::new(Routing { exchange, queue, keys });
        if is_auto_deleted {
            self.publisher.temporary_queues.add(&self.temporary_queue, &routing);
        }

        let terms = Terms {
            queue: routing.queue.name.clone(),
            routing: Some(routing),
            prefetch: match options.prefetch {
                Some(count) if !options.is_ordered => count,
                _ if guards_order => 1,
                _ => u16::try_from(ahead).unwrap_or(u16::MAX),
            },
            reads_past_failures: !options.is_ordered && !is_single_active,
            is_auto_deleted,
            requeues: false,
            is_single_active,
            returns_first: guards_order,
            dead_letters,
            // With a dead-letter exchange, the delivery limit loses nothing.
            renew_after: if options.has_dead_letters { None } else { options.renew_after },
            with_properties: options.with_properties,
        };
        let membership = Membership::join(&server.context, source, group);
        QueueReader::open(&self.publisher, terms, Some(membership)).await
    }

    /// Returns whether the group is new.
    fn remember(&self, topic: &str, group: &str, queue: &ShortString) -> bool {
        let mut queues = self.queues.lock();
        if queues.len() >= QUEUES_MAX {
            queues.pop_first();
        }
        queues.insert((topic.to_owned(), self.group(group).to_owned()), queue.clone()).is_none()
    }

    async fn delete_queue(&self, topic: &str, group: &str) -> Result<(), Fault> {
        let group = self.group(group);
        let remembered = self.queues.lock().remove(&(topic.to_owned(), group.to_owned()));
        let name = remembered.map_or_else(|| queue_name(group, topic), Ok)?;
        let channel = self.server().channel().await?;
        let deleting = channel.queue_delete(name, QueueDeleteOptions::default());
        self.server().request(deleting).await.map(drop)
    }
}

fn queue_name(prefix: &str, name: &str) -> Result<ShortString, Fault> {
    short("the name of a queue, GROUP-TOPIC,", &format!("{prefix}-{name}"))
}

impl ExternalBroker for RabbitBroker {
    fn publish<'a>(
        &'a self,
        topic: &'a str,
        messages: Vec<NewMessage>,
        _: Deadline,
    ) -> BoxFuture<'a, Result<(), PublishError>> {
        Box::pin(async move {
            let to_error = |fault| self.publish_error(fault);
            let results = self.send(topic, messages).await.map_err(to_error)?;
            PublishError::of_each(
                results.into_iter().map(|result| result.map_err(to_error)).collect(),
            )
        })
    }

    fn list_topics<'a>(
        &'a self,
        _prefix: &'a str,
    ) -> BoxFuture<'a, Result<Vec<String>, ListTopicsError>> {
        // AMQP cannot list exchanges, and a queue that is bound to a new one would miss its first events.
        let remedy = "a topic of RabbitMQ is an exchange, and only routing keys have wildcards. Subscribe to each topic by its name. Or use one topic with exchangeKind: topic, publish with metadata.routingKey, and put the pattern into the subscription's routingKey";
        Box::pin(std::future::ready(Err(ListTopicsError::Unsupported(remedy.to_owned()))))
    }

    fn check<'a>(
        &'a self,
        topic: &'a str,
        message: &'a NewMessage,
    ) -> BoxFuture<'a, Result<(), PublishError>> {
        let prepared = self.exchange(topic).and_then(|_| self.prepare(topic, message.clone()));
        Box::pin(std::future::ready(prepared.map(drop).map_err(|fault| self.publish_error(fault))))
    }

    fn read<'a>(
        &'a self,
        topic: &'a str,
        group: &'a str,
        _: &'a str,
    ) -> BoxFuture<'a, Result<Arc<dyn Reader>, SubscribeError>> {
        Box::pin(async move {
            match self.open_reader(topic, group).await {
                Ok(reader) => Ok(Arc::new(reader) as Arc<dyn Reader>),
                Err(fault) => {
                    Err(SubscribeError::External(self.server().locate(fault).to_string()))
                }
            }
        })
    }

    fn for_options(
        &self,
        options: &SubscribeOptions,
    ) -> Result<Option<Arc<dyn ExternalBroker>>, ConnectorError> {
        let subscription = Subscription::read(options).map_err(ConnectorError::new)?;
        Ok(Some(Arc::new(Self {
            subscription: Arc::new(subscription),
            temporary_queue: Arc::default(),
            ..self.clone()
        })))
    }

    fn group<'a>(&'a self, group: &'a str) -> &'a str {
        if !self.options.has_group_by_instance {
            return group;
        }
        // Sagas and triggers read as `CONSUMER--APP--NAME`. Their queues and dead letters outlast the instance, whichever it was.
        let marker = format!("--{}--", self.server().context.app_id);
        group.find(&marker).and_then(|at| group.get(at..)?.strip_prefix("--")).unwrap_or(group)
    }

    fn takes_back(&self, _: Cause) -> bool {
        self.options.has_dead_letters
    }

    fn has_temporary_groups(&self) -> bool {
        !self.options.is_quorum && self.options.auto_delete.unwrap_or(true)
    }

    fn has_id_property(&self) -> bool {
        true
    }

    fn retries_for_ever(&self) -> bool {
        // A real requeue would let other events overtake, and count towards the delivery limit of a quorum queue.
        self.options.requeues
    }

    fn in_flight(&self, general: Option<u32>) -> Option<u32> {
        let of_component = if self.options.is_ordered { Some(1) } else { self.options.prefetch };
        general.into_iter().chain(of_component.map(u32::from)).min()
    }

    fn is_ordered(&self) -> bool {
        self.options.is_ordered
    }

    fn forget<'a>(
        &'a self,
        topic: &'a str,
        group: &'a str,
    ) -> BoxFuture<'a, Result<(), ConnectorError>> {
        Box::pin(async move {
            self.delete_queue(topic, group)
                .await
                .map_err(|fault| ConnectorError::new(self.server().locate(fault)))
        })
    }
}
