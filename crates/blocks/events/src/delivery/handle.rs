//! The handle by which a consumer pauses, and leaves its group.

use super::{
    command::{Command, CommandSender},
    subscriber::Subscriber,
};
use crate::subscription::{Left, SubscribeOptions};
use outrigger_kernel::{Deadline, World, within};
use std::{fmt, sync::Arc, time::Duration};
use tokio::sync::oneshot;
use tokio_util::sync::CancellationToken;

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
