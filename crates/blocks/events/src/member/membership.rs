//! A subscription that outlives its dispatcher: it moves to the next one, with its deliveries and its last commands.

use super::{holder::subscribe_anywhere, unsettled::Unsettled};
use crate::{
    consumer::Consumer,
    delivery::{Command, SubscriptionHandle},
    dispatch::DispatchContext,
    error::{StoreError, SubscribeError},
    groups::claim::read_claim,
    subscription::{Left, SubscribeOptions},
    tables::GroupKeys,
};
use outrigger_kernel::{Deadline, within};
use parking_lot::Mutex;
use std::{sync::Arc, time::Duration};
use tokio::sync::oneshot;
use tokio_util::sync::CancellationToken;

/// How long a move may take while the store answers. After that, the messages have gone to other consumers.
const MOVE_WITHIN: Duration = Duration::from_secs(15);
/// The pause before a move, which prevents a busy loop if subscriptions end at once.
const PAUSE: Duration = Duration::from_millis(100);
/// The pause after a failed attempt.
const RETRY_PAUSE: Duration = Duration::from_millis(500);

struct Membership {
    context: Arc<DispatchContext>,
    unsettled: Arc<Unsettled>,
    state: Mutex<State>,
    /// Cancelled when the consumer leaves with nothing for another dispatcher to adopt.
    given_up: CancellationToken,
}

#[derive(Default)]
struct State {
    /// The subscription at the dispatcher, and its answer to leaving.
    current: Option<SubscriptionHandle>,
    left: Option<oneshot::Receiver<Left>>,
    paused: bool,
    in_flight_limit: Option<u32>,
    /// Who waits for the consumer to have left, once it leaves.
    leaving: Option<Vec<oneshot::Sender<Left>>>,
}

/// Subscribes `consumer` at the group's dispatcher, in whichever process that is, now and later.
pub(crate) async fn subscribe(
    context: &Arc<DispatchContext>,
    options: SubscribeOptions,
    consumer: Arc<dyn Consumer>,
) -> Result<SubscriptionHandle, SubscribeError> {
    let world = context.space.world();
    let subscriber = context.subscriber(options, consumer, None);
    let consumer = Arc::clone(&subscriber.consumer);
    let timeout = subscriber.delivery_timeout;
    let unsettled = Arc::new(Unsettled::new(consumer, timeout, Arc::clone(world)));
    let first = subscribe_anywhere(context, &subscriber.options, &unsettled).await?;

    let this = Arc::new(Membership {
        context: Arc::clone(context),
        unsettled,
        state: Mutex::default(),
        given_up: CancellationToken::new(),
    });

    let mut ended = this.attach(first);
    let commanded = Arc::clone(&this);
    let send = move |command| commanded.command(command);
    let handle = SubscriptionHandle::sending(Arc::clone(&subscriber), send, Arc::clone(world));
    let following = async move {
        loop {
            ended.cancelled().await;
            // Boxed, since the task would keep this much memory for its lifetime.
            match Box::pin(this.move_on(&subscriber.options)).await {
                Ok(next) => ended = this.attach(next),
                Err(left) => {
                    this.unsettled.clear();
                    subscriber.ended.cancel();
                    let replies = this.state.lock().leaving.take().unwrap_or_default();
                    // The callers may have stopped waiting.
                    return replies.into_iter().for_each(|reply| _ = reply.send(left));
                }
            }
        }
    };
    drop(world.spawn("events membership", Box::pin(following)));
    Ok(handle)
}

impl Membership {
    /// Passes a command on at once, so that it stays ahead of later verdicts, and remembers it for the next dispatcher.
    fn command(&self, command: Command) {
        // Before the lock: a cancelled delivery may send a command.
        if matches!(command, Command::TakeBack { .. }) {
            self.unsettled.clear();
        }
        let is_leaving = matches!(command, Command::Leave { .. } | Command::TakeBack { .. });
        if is_leaving && self.unsettled.is_empty() {
            self.given_up.cancel();
        }

        let State { current, left, paused, in_flight_limit, leaving } = &mut *self.state.lock();
        match command {
            Command::Pause { paused: now, .. } => {
                *paused = now;
                current.iter().for_each(|current| current.set_paused(now));
            }
            Command::SetInFlightLimit { messages } => {
                *in_flight_limit = Some(messages);
                current.iter().for_each(|current| current.set_in_flight_limit(messages));
            }
            Command::Leave { subscriber, reply } if !subscriber.ended.is_cancelled() => {
                leaving.get_or_insert_default().extend(reply);
                if left.is_none() {
                    *left = current.as_ref().map(SubscriptionHandle::leave);
                }
            }
            Command::TakeBack { .. } => current.iter().for_each(SubscriptionHandle::take_back),
            _ => {}
        }
    }

    /// Makes `next` the current subscription, and repeats the last commands there. Returns the signal of its end.
    fn attach(&self, next: SubscriptionHandle) -> CancellationToken {
        let mut state = self.state.lock();
        state.left = state.leaving.is_some().then(|| next.leave());
        if let Some(messages) = state.in_flight_limit {
            next.set_in_flight_limit(messages);
        }
        next.set_paused(state.paused);
        state.current.insert(next).end_signal()
    }

    /// After the end of the current subscription: the next one, or how the consumer has left.
    async fn move_on(&self, options: &SubscribeOptions) -> Result<SubscriptionHandle, Left> {
        let left = {
            let mut state = self.state.lock();
            state.current = None;
            state.left.take()
        };
        if let Some(left) = left
            && let Ok(left) = left.await
        {
            return Err(left);
        }

        self.unsettled.carry_on();
        let next = self.given_up.run_until_cancelled(self.subscribe_again(options)).await;
        next.flatten().ok_or(Left { abandoned: 0, settled: false })
    }

    /// `None` if the broker is closed, the group was deleted or replayed, or its dispatcher cannot be joined.
    async fn subscribe_again(&self, options: &SubscribeOptions) -> Option<SubscriptionHandle> {
        let context = &self.context;
        let world = &**self.context.space.world();
        let SubscribeOptions { topic, group, .. } = options;
        let keys = GroupKeys::new(&context.broker, topic, group);
        let mut deadline = Deadline::after(world, MOVE_WITHIN);
        while !context.dispatchers.is_closed() && !deadline.expired(world.mono()) {
            let moved = async {
                if read_claim(&context.space, &keys).await?.is_none() {
                    return Err(SubscribeError::Closed);
                }
                world.sleep(PAUSE).await;
                subscribe_anywhere(context, options, &self.unsettled).await
            };

            let has_store_failed = match within(world, deadline, moved).await {
                Ok(Ok(next)) => {
                    tracing::info!(topic, group, "the subscription has rejoined its group");
                    return Some(next);
                }
                Ok(Err(SubscribeError::Store(error))) => !matches!(error, StoreError::Held(_)),
                Ok(Err(_)) => break,
                Err(_) => false,
            };
            if has_store_failed || context.space.is_unavailable() {
                deadline = Deadline::after(world, MOVE_WITHIN);
            }
            world.sleep(RETRY_PAUSE).await;
        }
        None
    }
}
