//! The options of a subscription, and the handle by which a consumer pauses and leaves its group.

use crate::{
    dispatch::consumers::{Order, Orders, Subscriber},
    error::SubscribeError,
    publish::check_name,
};
use outrigger_kernel::{Deadline, World, within};
use outrigger_resilience::{Backoff, Matching, Retry};
use std::{collections::BTreeMap, fmt, sync::Arc, time::Duration};
use tokio::sync::oneshot;

/// What a consumer asks for.
#[derive(Clone, Debug)]
pub struct SubscribeOptions {
    /// The topic.
    pub topic: String,
    /// The group. Consumers of one group share its messages; two groups each get every message.
    pub group: String,
    /// Most messages this consumer holds unjudged; at least 1, and at least a whole batch where batches are asked for.
    pub max_in_flight: u32,
    /// Several messages per delivery; `None` for one at a time.
    pub batch: Option<Batch>,
    /// How often and after which pauses a failed message is delivered again. Only the backoff and the number of
    /// retries count here: which answers are failures at all is for the consumer to judge.
    pub retry: Retry,
    /// Where messages go that were given up, in the same commit in which the group is done with them.
    pub dead_letter_topic: Option<String>,
    /// How long a consumer may stay silent; [`crate::BrokerSettings::delivery_timeout`] where absent.
    pub delivery_timeout: Option<Duration>,
    /// Settings for the connector of another system's broker.
    pub metadata: BTreeMap<String, String>,
}

impl SubscribeOptions {
    /// One message at a time, retried for ever with a growing pause (100 ms to 1 min), no dead letters.
    #[must_use]
    pub fn new(topic: impl Into<String>, group: impl Into<String>) -> Self {
        let backoff = Backoff::exponential(Duration::from_millis(100), Duration::from_secs(60));
        Self {
            topic: topic.into(),
            group: group.into(),
            max_in_flight: 1,
            batch: None,
            retry: Retry { backoff, max_retries: None, matching: Matching::default() },
            dead_letter_topic: None,
            delivery_timeout: None,
            metadata: BTreeMap::new(),
        }
    }

    /// Validates the names of the topic, the group and the dead-letter topic.
    pub(crate) fn check_names(&self) -> Result<(), SubscribeError> {
        check_name("topic", &self.topic)?;
        check_name("group", &self.group)?;
        if let Some(dead_letters) = &self.dead_letter_topic {
            check_name("topic", dead_letters)?;
            if *dead_letters == self.topic {
                return Err(SubscribeError::DeadLetterLoop(dead_letters.clone()));
            }
        }
        Ok(())
    }
}

/// When a batch is handed over: as soon as it is full, or once its oldest message has waited long enough.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Batch {
    /// Most messages in a batch; at least 1.
    pub max_messages: u32,
    /// Longest wait of the oldest message for the batch to fill.
    pub max_wait: Duration,
}

/// How a consumer left.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Left {
    /// Messages it held when its time was up. They are delivered again, to others or after a restart, without the
    /// attempt being counted.
    pub abandoned: usize,
    /// Whether everything it judged is durably so.
    pub settled: bool,
}

/// How long [`SubscriptionHandle::stop`] waits, once its consumer holds nothing any more, for the last verdicts to be
/// committed. A store that takes longer has its verdicts lost: those messages are delivered again.
pub(crate) const SETTLING_MAX: Duration = Duration::from_secs(5);

/// A consumer's place in its group. Dropping it is leaving without waiting: nothing new is handed over, and what the
/// consumer holds it may still finish.
pub struct SubscriptionHandle {
    subscriber: Arc<Subscriber>,
    /// To the dispatcher, or to the connection that leads to one in another process.
    orders: Orders,
    world: Arc<dyn World>,
}

impl SubscriptionHandle {
    pub(crate) fn new(subscriber: Arc<Subscriber>, orders: Orders, world: Arc<dyn World>) -> Self {
        Self { subscriber, orders, world }
    }

    /// Gives an order. A dispatcher that is gone has nothing left to do, and drops the reply.
    fn order(&self, order: impl FnOnce(Arc<Subscriber>) -> Order) {
        drop(self.orders.send(order(Arc::clone(&self.subscriber))));
    }

    pub(crate) fn set_paused(&self, paused: bool) {
        self.order(|subscriber| Order::Pause { subscriber, paused });
    }

    /// Hands over nothing new until [`SubscriptionHandle::resume`]; what the consumer holds goes on. The other consumers
    /// of the group take what comes meanwhile.
    pub fn pause(&self) {
        self.set_paused(true);
    }

    /// Ends a pause.
    pub fn resume(&self) {
        self.set_paused(false);
    }

    /// Has the consumer hold up to so many messages from now on, none at all included, whatever it asked for at first.
    pub fn hold_up_to(&self, messages: u32) {
        self.subscriber.hold_up_to(messages);
        self.order(|_| Order::HoldUpTo { messages });
    }

    /// Whether this subscription is served no more; see [`SubscriptionHandle::ended`].
    #[must_use]
    pub fn has_ended(&self) -> bool {
        self.subscriber.ended.is_cancelled()
    }

    /// Waits until this subscription is served no more, though it was not stopped: the group was forgotten, another broker
    /// of the name took it over, the process that dispatched is gone, or this broker was closed. A caller that still wants
    /// messages subscribes again.
    pub async fn ended(&self) {
        self.subscriber.ended.cancelled().await;
    }

    /// Hands over nothing new. The answer comes once the consumer holds nothing and its verdicts are committed.
    pub(crate) fn leave(&self) -> oneshot::Receiver<Left> {
        let (reply, left) = oneshot::channel();
        self.order(|subscriber| Order::Leave { subscriber, reply: Some(reply) });
        left
    }

    /// Takes back what the consumer holds, and drops its futures.
    pub(crate) fn take_back(&self) {
        self.order(|subscriber| Order::TakeBack { subscriber });
    }

    /// Leaves the group: hands over nothing new, gives the consumer `grace` to finish what it holds, then takes the rest
    /// back and drops its futures. Verdicts are committed before this returns.
    ///
    /// A failure in the time of grace (an app that is going down fails a lot) neither counts as an attempt nor
    /// dead-letters a message; an explicit [`crate::Verdict::Drop`] does.
    pub async fn stop(self, grace: Duration) -> Left {
        let (world, mut left) = (&*self.world, self.leave());
        let mut answer = within(world, Deadline::after(world, grace), &mut left).await;
        if answer.is_err() {
            self.take_back();
            answer = within(world, Deadline::after(world, SETTLING_MAX), left).await;
        }
        match answer {
            Ok(Ok(left)) => left,
            _ => Left { abandoned: 0, settled: false },
        }
    }
}

impl Drop for SubscriptionHandle {
    fn drop(&mut self) {
        self.order(|subscriber| Order::Leave { subscriber, reply: None });
    }
}

impl fmt::Debug for SubscriptionHandle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let SubscribeOptions { topic, group, .. } = &self.subscriber.options;
        write!(f, "SubscriptionHandle({topic}, {group})")
    }
}
