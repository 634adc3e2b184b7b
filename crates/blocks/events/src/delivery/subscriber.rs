//! One consumer as a member of its group.

use crate::{
    consumer::{Consumer, Survivor},
    limits::WINDOW_MAX,
    subscription::SubscribeOptions,
    tables::TopicKeys,
};
use outrigger_keyspace::Stamp;
use std::{
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering},
    },
    time::Duration,
};
use tokio_util::sync::CancellationToken;

/// Upper bound of a consumer's in-flight limit: each message stays in memory until its verdict.
const CONSUMER_IN_FLIGHT_MAX: u32 = 10_000;
// Two batches of the largest size fit the window.
const _: () = assert!(2 * CONSUMER_IN_FLIGHT_MAX as usize <= WINDOW_MAX);

/// A consumer and its options, clamped to the limits.
pub(crate) struct Subscriber {
    pub(crate) consumer: Arc<dyn Consumer>,
    /// The same consumer, if its deliveries outlive the dispatcher.
    pub(crate) survivor: Option<Arc<dyn Survivor>>,
    pub(crate) options: SubscribeOptions,
    pub(crate) delivery_timeout: Duration,
    /// Its current in-flight limit.
    in_flight_limit: AtomicU32,
    /// Where dead letters go: the topic of [`SubscribeOptions::dead_letter_topic`].
    pub(crate) dead_letters: Option<TopicKeys>,
    /// Cancelled when the subscription ends.
    pub(crate) ended: CancellationToken,
}

impl Subscriber {
    pub(crate) fn new(
        broker: &str,
        mut options: SubscribeOptions,
        consumer: Arc<dyn Consumer>,
        survivor: Option<Arc<dyn Survivor>>,
        delivery_timeout: Duration,
    ) -> Arc<Self> {
        let mut min = 1;
        if let Some(batch) = &mut options.batch {
            batch.max_messages = batch.max_messages.clamp(1, CONSUMER_IN_FLIGHT_MAX);
            min = batch.max_messages;
        }
        options.max_in_flight = options.max_in_flight.clamp(min, CONSUMER_IN_FLIGHT_MAX);

        let dead_letters = options.dead_letter_topic.as_ref();
        Arc::new(Self {
            consumer,
            survivor,
            delivery_timeout: options.delivery_timeout.unwrap_or(delivery_timeout),
            in_flight_limit: AtomicU32::new(options.max_in_flight),
            dead_letters: dead_letters.map(|topic| TopicKeys::new(broker, topic)),
            options,
            ended: CancellationToken::new(),
        })
    }

    /// Its process, if that is another one, in which its deliveries outlive the dispatcher.
    pub(crate) fn process(&self) -> Option<&str> {
        self.survivor.as_ref()?.process()
    }

    /// See [`Survivor::forget`].
    pub(crate) fn forget(&self, stamps: Vec<Stamp>) {
        if let Some(survivor) = &self.survivor
            && !stamps.is_empty()
        {
            survivor.forget(stamps);
        }
    }

    /// Its current in-flight limit.
    pub(crate) fn in_flight_limit(&self) -> usize {
        as_count(self.in_flight_limit.load(Ordering::Relaxed))
    }

    /// Sets the in-flight limit. The caller must then send a command, to wake the dispatcher.
    pub(crate) fn set_in_flight_limit(&self, messages: u32) {
        self.in_flight_limit.store(messages.min(CONSUMER_IN_FLIGHT_MAX), Ordering::Relaxed);
    }
}

pub(super) fn as_count(messages: u32) -> usize {
    usize::try_from(messages).unwrap_or(usize::MAX)
}
