//! The options of a subscription, and the handle by which a consumer pauses and leaves its group.

use crate::{
    consumers::Subscriber,
    delivery::{Command, CommandSender},
    error::SubscribeError,
    publish::check_name,
};
use outrigger_kernel::{Deadline, World, within};
use outrigger_resilience::{Backoff, Matching, Retry};
use outrigger_resources::spellings;
use std::{collections::BTreeMap, fmt, sync::Arc, time::Duration};
use tokio::sync::oneshot;
use tokio_util::sync::CancellationToken;

/// The metadata entry by which a subscription says that it is no projection.
const PROJECTION: &str = "projection";

/// Whether `metadata` is that of a subscription that is no projection.
pub(crate) fn allows_skipping(metadata: &BTreeMap<String, String>) -> bool {
    metadata.iter().any(|(name, text)| {
        name.eq_ignore_ascii_case(PROJECTION) && spellings::switch(text) == Ok(false)
    })
}

/// How the groups of `outrigger topic tail` begin. Such a group ends with its command.
pub const TAIL_GROUP: &str = "outrigger-tail-";

/// The last part, after `--`, of the group in which an app reads the replies to its sagas.
pub const REPLY_GROUP: &str = "saga-replies";

/// The options of one consumer's subscription.
#[derive(Clone, Debug)]
pub struct SubscribeOptions {
    /// The topic.
    pub topic: String,
    /// The group. Consumers of one group share its messages; two groups each get every message.
    pub group: String,
    /// The consumer's in-flight limit; raised to at least 1, or to one whole batch.
    pub max_in_flight: u32,
    /// Several messages per delivery; `None` for one at a time.
    pub batch: Option<Batch>,
    /// The backoff and the retry limit for failed messages. `matching` is ignored: the consumer decides what is a
    /// failure.
    pub retry: Retry,
    /// The topic for messages that are given up; they are published in the commit that settles them.
    pub dead_letter_topic: Option<String>,
    /// How long the consumer may take for a verdict; by default [`crate::BrokerSettings::delivery_timeout`].
    pub delivery_timeout: Option<Duration>,
    /// Settings for the connector of another system's broker.
    pub metadata: BTreeMap<String, String>,
    /// The storage name of the app, under which the group's backlog and problems are shown.
    pub app: String,
    /// The app as `id.namespace` and its version, by which a rollout divides the messages.
    pub instance_of: (String, String),
}

impl SubscribeOptions {
    /// One message at a time, retried without limit with exponential backoff (100 ms to 1 min), no dead letters.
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
            app: String::new(),
            instance_of: Default::default(),
        }
    }

    /// Lets the subscription give up events of streams like any others. Otherwise it is a projection, which retries them until
    /// they succeed or an operator [skips](crate::Broker::skip) them.
    #[must_use]
    pub fn skipping(mut self) -> Self {
        self.metadata.insert(PROJECTION.to_owned(), "false".to_owned());
        self
    }

    /// Whether it is [no projection](Self::skipping).
    pub(crate) fn may_skip(&self) -> bool {
        allows_skipping(&self.metadata)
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

/// Batching: a batch is delivered when it is full, or when its oldest message has waited long enough.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Batch {
    /// Most messages in a batch; at least 1.
    pub max_messages: u32,
    /// Longest wait of the oldest message for the batch to fill.
    pub max_wait: Duration,
}

/// The result of leaving a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Left {
    /// Messages still in flight when the grace period ended. They are redelivered, to other consumers or after a
    /// restart, without the attempt being counted.
    pub abandoned: usize,
    /// Whether all of the consumer's verdicts were committed.
    pub settled: bool,
}

/// How long [`SubscriptionHandle::stop`] waits after the grace period for the last verdicts to be committed. If the
/// store takes longer, those messages are delivered again.
pub(crate) const SETTLING_MAX: Duration = Duration::from_secs(5);

/// A consumer's membership in its group. Dropping it leaves without waiting: no new deliveries start, and those in
/// flight may finish.
pub struct SubscriptionHandle {
    subscriber: Arc<Subscriber>,
    /// To the dispatcher, or to the connection that leads to one in another process.
    send: Box<dyn Fn(Command) + Send + Sync>,
    world: Arc<dyn World>,
}

impl SubscriptionHandle {
    pub(crate) fn new(
        subscriber: Arc<Subscriber>,
        commands: CommandSender,
        world: Arc<dyn World>,
    ) -> Self {
        Self::sending(subscriber, move |command| drop(commands.send(command)), world)
    }

    pub(crate) fn sending(
        subscriber: Arc<Subscriber>,
        send: impl Fn(Command) + Send + Sync + 'static,
        world: Arc<dyn World>,
    ) -> Self {
        Self { subscriber, send: Box::new(send), world }
    }

    /// Cancelled when the subscription has [ended](SubscriptionHandle::ended).
    pub(crate) fn end_signal(&self) -> CancellationToken {
        self.subscriber.ended.clone()
    }

    /// Sends a command. If the dispatcher has ended, the command's reply sender is dropped.
    fn command(&self, command: impl FnOnce(Arc<Subscriber>) -> Command) {
        (self.send)(command(Arc::clone(&self.subscriber)));
    }

    pub(crate) fn set_paused(&self, paused: bool) {
        self.command(|subscriber| Command::Pause { subscriber, paused });
    }

    /// Stops new deliveries until [`SubscriptionHandle::resume`]; those in flight continue. Other consumers of the
    /// group get the messages meanwhile.
    pub fn pause(&self) {
        self.set_paused(true);
    }

    /// Ends a pause.
    pub fn resume(&self) {
        self.set_paused(false);
    }

    /// Sets the consumer's in-flight limit, which may be zero, replacing the one in its options.
    pub fn set_in_flight_limit(&self, messages: u32) {
        self.subscriber.set_in_flight_limit(messages);
        self.command(|_| Command::SetInFlightLimit { messages });
    }

    /// Whether the subscription has ended; see [`SubscriptionHandle::ended`].
    #[must_use]
    pub fn has_ended(&self) -> bool {
        self.subscriber.ended.is_cancelled()
    }

    /// Waits until the subscription ends without being stopped: the group was deleted or replayed, another broker of the name took
    /// it over, the dispatching process cannot be joined, or this broker was closed. A caller that still wants messages
    /// subscribes again.
    pub async fn ended(&self) {
        self.subscriber.ended.cancelled().await;
    }

    /// Stops new deliveries. The reply comes once the consumer has none in flight and its verdicts are committed.
    pub(crate) fn leave(&self) -> oneshot::Receiver<Left> {
        let (reply, left) = oneshot::channel();
        self.command(|subscriber| Command::Leave { subscriber, reply: Some(reply) });
        left
    }

    /// Cancels the consumer's deliveries in flight, and requeues their messages.
    pub(crate) fn take_back(&self) {
        self.command(|subscriber| Command::TakeBack { subscriber });
    }

    /// Leaves the group: starts no new deliveries, gives those in flight `grace` to finish, then cancels the rest and
    /// requeues their messages. Verdicts are committed before this returns.
    ///
    /// A failure during the grace period (an app that is shutting down fails often) neither counts as an attempt nor
    /// dead-letters a message; an explicit [`crate::Verdict::Drop`] does.
    pub async fn stop(self, grace: Duration) -> Left {
        self.drain(grace).await
    }

    /// [`SubscriptionHandle::stop`] for a handle that is shared.
    pub(crate) async fn drain(&self, grace: Duration) -> Left {
        let world = &*self.world;
        let mut left = self.leave();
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
        self.command(|subscriber| Command::Leave { subscriber, reply: None });
    }
}

impl fmt::Debug for SubscriptionHandle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let SubscribeOptions { topic, group, .. } = &self.subscriber.options;
        write!(f, "SubscriptionHandle({topic}, {group})")
    }
}
