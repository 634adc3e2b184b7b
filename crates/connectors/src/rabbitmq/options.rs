//! The metadata of a pub/sub component and of its subscriptions, and the entries that the binding has too.

use super::{
    fault::Fault,
    message::{self, Metadata, TRANSIENT, entry, short, text_value},
};
use lapin::{
    ExchangeKind,
    types::{AMQPValue, FieldTable, ShortString},
};
use outrigger_events::SubscribeOptions;
use outrigger_resources::{Issue, Settings, spellings};
use std::time::Duration;

/// Below the server's default limit of 20 deliveries, with room for renewals that fail.
const RENEW_AFTER: i64 = 15;
/// Entries that limit a queue, each with its argument.
const LIMITS: [(&str, &str); 2] =
    [("maxLen", "x-max-length"), ("maxLenBytes", "x-max-length-bytes")];
const QUEUE_TYPES: &str = "classic or quorum";
pub(super) const QUEUE_TYPE: &str = "x-queue-type";
pub(super) const QUEUE_MODE: &str = "x-queue-mode";
pub(super) const MAX_PRIORITY: &str = "x-max-priority";
/// The in-flight limit of a reader that was opened without a subscription.
const IN_FLIGHT: u32 = 64;

/// The settings of a pub/sub component.
pub(super) struct Options {
    pub(super) exchange_kind: ExchangeKind,
    pub(super) durable: bool,
    /// Whether queues are quorum queues unless their subscription says otherwise.
    pub(super) is_quorum: bool,
    /// Whether each instance of the app has a `consumerID` of its own.
    pub(super) has_group_by_instance: bool,
    /// `deletedWhenUnused`, if the component names it.
    pub(super) auto_delete: Option<bool>,
    /// The arguments that limit the length of each queue.
    pub(super) limits: FieldTable,
    pub(super) has_dead_letters: bool,
    pub(super) requeues: bool,
    pub(super) is_transient: bool,
    pub(super) is_ordered: bool,
    pub(super) with_properties: bool,
    pub(super) prefetch: Option<u16>,
    pub(super) lifetime: Option<Duration>,
    pub(super) renew_after: Option<i64>,
}

impl Options {
    pub(super) fn read(settings: &Settings<'_>) -> Result<Self, Issue> {
        let exchange_kind = match settings.text("exchangeKind") {
            None | Some("fanout") => ExchangeKind::Fanout,
            Some("topic") => ExchangeKind::Topic,
            Some("direct") => ExchangeKind::Direct,
            Some("headers") => ExchangeKind::Headers,
            _ => return Err(settings.malformed("exchangeKind", "fanout, topic, direct or headers")),
        };

        let mut limits = FieldTable::default();
        for (name, argument) in LIMITS {
            if let Some(limit @ 1..) = settings.integer(name, i64::MIN..=i64::MAX)? {
                limits.insert(argument.into(), AMQPValue::LongLongInt(limit));
            }
        }

        let is_single = |name| match settings.text(name) {
            None => Ok(None),
            Some("single") => Ok(Some(true)),
            Some("parallel") => Ok(Some(false)),
            Some(_) => Err(settings.malformed(name, "single or parallel")),
        };

        let is_single = is_single("concurrencyMode")?.or(is_single("concurrency")?) == Some(true);
        let requeues = settings.switch("requeueInFailure")? == Some(true);
        let prefetch = prefetch(settings)?;
        Ok(Self {
            exchange_kind,
            is_quorum: settings
                .text("queueType")
                .map_or(Some(false), is_quorum)
                .ok_or_else(|| settings.malformed("queueType", QUEUE_TYPES))?,
            has_group_by_instance: settings.differs_by_instance("consumerID"),
            durable: settings.switch("durable")?.unwrap_or(true),
            auto_delete: settings.switch("deletedWhenUnused")?,
            limits,
            has_dead_letters: settings.switch("enableDeadLetter")? == Some(true),
            requeues,
            is_transient: settings.integer("deliveryMode", 0..=2)? == Some(TRANSIENT.into()),
            // The second is how users of Dapr keep the order during retries.
            is_ordered: is_single || (requeues && prefetch == Some(1)),
            with_properties: settings.switch("publishMessagePropertiesToMetadata")? == Some(true),
            prefetch,
            lifetime: lifetime(settings)?,
            renew_after: renew_after(settings)?,
        })
    }
}

pub(super) fn time(settings: &Settings<'_>, name: &'static str) -> Result<Option<Duration>, Issue> {
    let read = |text: &str| spellings::duration_or(text.trim(), Duration::from_secs(1));
    settings
        .text(name)
        .map(read)
        .transpose()
        .map_err(|_| settings.malformed(name, "a time, such as 10s"))
}

pub(super) fn prefetch(settings: &Settings<'_>) -> Result<Option<u16>, Issue> {
    let count = settings.integer("prefetchCount", 0..=u16::MAX.into())?;
    Ok(count.and_then(|count| u16::try_from(count).ok()).filter(|count| *count > 0))
}

pub(super) fn lifetime(settings: &Settings<'_>) -> Result<Option<Duration>, Issue> {
    let read = |name| {
        let lifetime = settings.text(name).map(message::lifetime).transpose();
        lifetime.map_err(|fault| settings.unusable(name, &fault.to_string()))
    };
    Ok(read("ttl")?.or(read("ttlInSeconds")?))
}

pub(super) fn renew_after(settings: &Settings<'_>) -> Result<Option<i64>, Issue> {
    let count = settings.integer("renewAfterDeliveries", 0..=i64::MAX)?.unwrap_or(RENEW_AFTER);
    Ok((count > 0).then_some(count))
}

/// The argument for `maxPriority`. As in Dapr, a number that is too large means the largest.
pub(super) fn max_priority(number: i64) -> AMQPValue {
    AMQPValue::LongLongInt(number.min(u8::MAX.into()))
}

/// What a subscription asks of its queue.
pub(super) struct Subscription {
    pub(super) queue_name: Option<ShortString>,
    /// Empty if it names none.
    pub(super) routing_keys: Vec<ShortString>,
    pub(super) is_quorum: Option<bool>,
    pub(super) is_single_active: bool,
    /// The most events that the app handles at a time.
    pub(super) in_flight: u32,
    numbers: FieldTable,
}

impl Default for Subscription {
    fn default() -> Self {
        Self {
            queue_name: None,
            routing_keys: Vec::new(),
            is_quorum: None,
            is_single_active: false,
            in_flight: IN_FLIGHT,
            numbers: FieldTable::default(),
        }
    }
}

impl Subscription {
    pub(super) fn read(options: &SubscribeOptions) -> Result<Self, Fault> {
        let metadata = &options.metadata;
        let mut numbers = FieldTable::default();
        for (name, argument) in LIMITS {
            if let Some(limit) = number(metadata, name)? {
                numbers.insert(argument.into(), AMQPValue::LongLongInt(limit));
            }
        }
        if let Some(levels) = number(metadata, "maxPriority")? {
            numbers.insert(MAX_PRIORITY.into(), max_priority(levels));
        }

        let is_quorum = entry(metadata, "queueType")
            .map(|queue_type| {
                is_quorum(queue_type).ok_or_else(|| malformed("queueType", QUEUE_TYPES))
            })
            .transpose()?;
        let is_single_active = entry(metadata, "singleActiveConsumer")
            .map_or(Ok(false), spellings::switch)
            .map_err(|_| malformed("singleActiveConsumer", "true or false"))?;
        let keys = entry(metadata, "routingKey").into_iter().flat_map(|keys| keys.split(','));
        let batch = options.batch.map_or(1, |batch| batch.max_messages);
        Ok(Self {
            queue_name: entry(metadata, "queueName")
                .map(|name| short("queueName", name))
                .transpose()?,
            routing_keys: keys.map(|key| short("routingKey", key)).collect::<Result<_, _>>()?,
            is_quorum,
            is_single_active,
            in_flight: options.max_in_flight.max(batch).max(1),
            numbers,
        })
    }

    /// The arguments of its queue, on top of the component's `limits`.
    pub(super) fn arguments(&self, limits: &FieldTable, is_quorum: bool) -> FieldTable {
        let mut arguments = limits.clone();
        for (name, value) in &self.numbers {
            arguments.insert(name.clone(), value.clone());
        }
        let kind = if is_quorum { "quorum" } else { "classic" };
        arguments.insert(QUEUE_TYPE.into(), text_value(kind));
        if self.is_single_active {
            arguments.insert("x-single-active-consumer".into(), AMQPValue::Boolean(true));
        }
        arguments
    }
}

fn is_quorum(queue_type: &str) -> Option<bool> {
    match queue_type {
        "classic" => Some(false),
        "quorum" => Some(true),
        _ => None,
    }
}

fn number(metadata: &Metadata, name: &str) -> Result<Option<i64>, Fault> {
    match entry(metadata, name).map(spellings::whole) {
        None => Ok(None),
        Some(Ok(number @ 0..)) => Ok(Some(number)),
        Some(_) => Err(malformed(name, "a whole number")),
    }
}

fn malformed(name: &str, wanted: &str) -> Fault {
    Fault::Invalid(format!("{name} in the subscription's metadata must be {wanted}"))
}
