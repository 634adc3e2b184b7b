//! Publishes messages and waits for their confirmations. Any number may be unconfirmed at a time.
//!
//! The server answers a bad publish by closing its channel, which leaves the outcome of all others on that channel unknown. So each
//! destination has a channel of its own.

use super::{
    fault::{Fault, refusal},
    message::Outgoing,
    server::Server,
    temporary::TemporaryQueues,
    topology::{Exchange, Queue},
};
use futures_util::future::join_all;
use lapin::{
    Channel, Confirmation, ConnectionStatus, ErrorKind,
    options::{BasicPublishOptions, ConfirmSelectOptions},
    protocol::AMQPSoftError,
    types::ShortString,
};
use parking_lot::Mutex;
use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
};

/// The most channels that stay open. Hosted servers allow as few as 128 for a connection.
const CHANNELS_MAX: usize = 100;
/// The library remembers each confirmation that nobody has waited for. A channel with this many is replaced.
const UNFINISHED_MAX: usize = 50_000;

/// Where messages go.
#[derive(Clone, Copy)]
pub(super) enum Destination<'a> {
    /// A topic, which may have no subscribers.
    Topic(&'a Exchange),
    /// A topic, for messages that fail as [`Fault::Unrouted`] unless a queue takes them.
    Subscribers(&'a Exchange),
    /// A queue that is declared if it is missing.
    Queue(&'a Queue),
    /// A queue that its consumers declare.
    ExistingQueue(&'a ShortString),
}

/// Identifies a destination.
type Key = (&'static str, ShortString);
/// The channel of a destination. It is locked while the channel is opened.
type Slot = Arc<tokio::sync::Mutex<Option<Arc<Outlet>>>>;

pub(super) struct Publisher {
    pub(super) server: Arc<Server>,
    pub(super) temporary_queues: TemporaryQueues,
    slots: Mutex<BTreeMap<Key, Slot>>,
}

/// A channel in confirm mode.
struct Outlet {
    channel: Channel,
    connection: ConnectionStatus,
    /// The publishes that are in progress, or whose callers have given up.
    unfinished: AtomicUsize,
    /// Whether the server has returned a message for which it had no queue.
    has_returned: AtomicBool,
}

impl Publisher {
    pub(super) fn new(server: Arc<Server>) -> Self {
        Self { server, temporary_queues: TemporaryQueues::default(), slots: Mutex::default() }
    }

    /// Sends `messages` in order, and returns the result of each.
    pub(super) async fn send(
        &self,
        to: Destination<'_>,
        messages: &[&Outgoing],
    ) -> Vec<Result<(), Fault>> {
        let mut results = self.attempt(to, messages).await;
        // An exchange disappears with its last queue, and an operator may delete a queue. A new channel declares them again.
        let is_missed = |result: &Result<(), Fault>| match result {
            Err(Fault::Client(_)) => true,
            Err(Fault::Unrouted) => matches!(to, Destination::Queue(_)),
            _ => false,
        };
        let missed: Vec<usize> = (0..results.len()).filter(|&at| is_missed(&results[at])).collect();
        if !missed.is_empty() {
            let again: Vec<&Outgoing> = missed.iter().map(|&at| messages[at]).collect();
            let second = self.attempt(to, &again).await;
            for (at, result) in missed.into_iter().zip(second) {
                results[at] = result;
            }
        }
        results
    }

    pub(super) async fn send_one(
        &self,
        to: Destination<'_>,
        message: &Outgoing,
    ) -> Result<(), Fault> {
        self.send(to, &[message]).await.into_iter().collect()
    }

    async fn attempt(&self, to: Destination<'_>, messages: &[&Outgoing]) -> Vec<Result<(), Fault>> {
        let outlet = match self.outlet(to).await {
            Ok(outlet) => outlet,
            Err(fault) => return vec![Err(fault); messages.len()],
        };
        let mut publishes = Vec::with_capacity(messages.len());
        for message in messages {
            publishes.push(outlet.publish(to, message));
        }
        outlet.unfinished.fetch_add(messages.len(), Ordering::Relaxed);

        // A publish queues its frames when it is first polled, and `join_all` starts them in order.
        let results = join_all(publishes).await;
        outlet.unfinished.fetch_sub(messages.len(), Ordering::Relaxed);
        results
    }

    async fn outlet(&self, to: Destination<'_>) -> Result<Arc<Outlet>, Fault> {
        let slot = self.slot(to);
        let mut slot = slot.lock().await;
        if let Some(outlet) = &*slot
            && outlet.is_usable(to)
        {
            check_unblocked(&outlet.connection)?;
            return Ok(Arc::clone(outlet));
        }
        let outlet = Box::pin(self.open(to)).await?;
        Ok(Arc::clone(slot.insert(Arc::new(outlet))))
    }

    fn slot(&self, to: Destination<'_>) -> Slot {
        let key = match to {
            Destination::Topic(exchange) => ("topic", exchange.name.clone()),
            Destination::Subscribers(exchange) => ("subscribers", exchange.name.clone()),
            Destination::Queue(queue) => ("queue", queue.name.clone()),
            Destination::ExistingQueue(name) => ("existing queue", name.clone()),
        };

        let mut slots = self.slots.lock();
        if slots.len() >= CHANNELS_MAX && !slots.contains_key(&key) {
            // A random choice lets busy destinations keep their channels most of the time.
            let at = self.server.context.world.random() as usize % slots.len();
            if let Some(evicted) = slots.keys().nth(at).cloned() {
                slots.remove(&evicted);
            }
        }
        Arc::clone(slots.entry(key).or_default())
    }

    async fn open(&self, to: Destination<'_>) -> Result<Outlet, Fault> {
        let server = &*self.server;
        let connection = server.publishing_connection().await?;
        check_unblocked(connection.status())?;
        match to {
            Destination::Topic(exchange) | Destination::Subscribers(exchange) => {
                exchange.declare(server).await?;
                Box::pin(self.temporary_queues.restore(server, exchange)).await;
            }
            Destination::Queue(queue) => match queue.declare(server).await {
                // Anybody may publish to the exclusive queue of another connection.
                Err(Fault::Client(error))
                    if matches!(refusal(&error), Some((AMQPSoftError::RESOURCELOCKED, _))) => {}
                declared => declared.map(drop)?,
            },
            Destination::ExistingQueue(_) => {}
        }

        let channel = server.request(connection.create_channel()).await?;
        server.request(channel.confirm_select(ConfirmSelectOptions::default())).await?;
        Ok(Outlet {
            channel,
            connection: connection.status().clone(),
            unfinished: AtomicUsize::new(0),
            has_returned: AtomicBool::new(false),
        })
    }
}

/// On a blocked connection messages would pile up in memory, and be published long after their callers have given up.
fn check_unblocked(connection: &ConnectionStatus) -> Result<(), Fault> {
    if connection.blocked() { Err(Fault::Blocked) } else { Ok(()) }
}

impl Outlet {
    fn is_usable(&self, to: Destination<'_>) -> bool {
        let lacks_queue =
            matches!(to, Destination::Queue(_)) && self.has_returned.load(Ordering::Relaxed);
        self.channel.status().connected()
            && !lacks_queue
            && self.unfinished.load(Ordering::Relaxed) < UNFINISHED_MAX
    }

    async fn publish(&self, to: Destination<'_>, message: &Outgoing) -> Result<(), Fault> {
        let (exchange, key) = match to {
            Destination::Topic(exchange) | Destination::Subscribers(exchange) => {
                (exchange.name.clone(), message.routing_key.clone())
            }
            Destination::Queue(Queue { name, .. }) | Destination::ExistingQueue(name) => {
                (ShortString::default(), name.clone())
            }
        };

        let options = BasicPublishOptions { mandatory: true, immediate: false };
        let properties = message.properties.clone();
        let sent = self.channel.basic_publish(exchange, key, options, &message.data, properties);
        let confirmation = sent.await.map_err(|error| blame(error, message))?;
        match confirmation.await.map_err(|error| blame(error, message))? {
            Confirmation::Ack(None) => Ok(()),
            Confirmation::Ack(Some(returned)) => {
                let is_first = !self.has_returned.swap(true, Ordering::Relaxed);
                if !matches!(to, Destination::Topic(_)) {
                    return Err(Fault::Unrouted);
                }
                if is_first {
                    tracing::warn!(
                        topic = returned.exchange.as_str(),
                        routing_key = returned.routing_key.as_str(),
                        "RabbitMQ discards events of this topic, because no subscriber has a queue for them"
                    );
                }
                Ok(())
            }
            Confirmation::Nack(_) | Confirmation::NotRequested => {
                Err(Fault::Unconfirmed("a queue is full or down".to_owned()))
            }
        }
    }
}

/// What the end of its channel means for `message`. Only the server's text tells which message it has refused.
fn blame(error: lapin::Error, message: &Outgoing) -> Fault {
    let was_not_sent = matches!(error.kind(), ErrorKind::InvalidChannelState(_, "basic.publish"));
    match refusal(&error) {
        Some((AMQPSoftError::NOTFOUND, _)) => Fault::Client(error),
        Some((AMQPSoftError::ACCESSREFUSED, text))
            if !text.contains("to topic '")
                || text.contains(&format!("to topic '{}'", message.routing_key)) =>
        {
            Fault::Refused(text.to_owned())
        }
        Some((AMQPSoftError::PRECONDITIONFAILED, text))
            if text.contains(&format!("message size {} ", message.data.len())) =>
        {
            Fault::Refused(text.to_owned())
        }
        _ if was_not_sent => Fault::Client(error),
        _ => Fault::Unconfirmed(error.to_string()),
    }
}
