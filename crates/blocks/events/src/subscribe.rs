//! Finds the dispatcher of a group, in this process or another, or starts it; and subscribes a consumer there.

use crate::{
    broker::{GroupName, RunningDispatcher, Shared},
    consumers::{Consumer, Subscriber},
    delivery::{Command, CommandSender, commands},
    dispatch::{self, Start, adoption::Survivor},
    error::{StoreError, SubscribeError},
    member::{self, Held, Refused, Unsettled},
    stats::Counters,
    subscription::{SubscribeOptions, SubscriptionHandle},
    tables::GroupKeys,
};
use outrigger_work::Pauses;
use std::{sync::Arc, time::Duration};
use tokio::sync::oneshot;

/// First and longest backoff before joining the dispatching process is retried.
const HELD_PAUSES: Pauses = Pauses::new(Duration::from_millis(10), Duration::from_millis(640));
/// How often it is retried.
const HELD_RETRIES: u32 = 7;

impl Shared {
    pub(crate) fn subscriber(
        &self,
        options: SubscribeOptions,
        consumer: Arc<dyn Consumer>,
        survivor: Option<Arc<dyn Survivor>>,
    ) -> Arc<Subscriber> {
        Subscriber::new(&self.name, options, consumer, survivor, self.settings.delivery_timeout)
    }

    /// Subscribes at the process that dispatches to the group, which is this one if no other does.
    pub(crate) async fn subscribe_anywhere(
        self: &Arc<Self>,
        options: &SubscribeOptions,
        unsettled: &Arc<Unsettled>,
    ) -> Result<SubscriptionHandle, SubscribeError> {
        let mut pauses = HELD_PAUSES;
        loop {
            let consumer = Arc::clone(unsettled) as _;
            let survivor = Arc::clone(unsettled) as _;
            let subscriber = self.subscriber(options.clone(), consumer, Some(survivor));
            let refused = match self.join_holder(Arc::clone(&subscriber), unsettled).await? {
                Holder::Joined(handle) => return Ok(handle),
                Holder::Unclear(why) => SubscribeError::Store(StoreError::Held(why)),
                Holder::Free(over) => match self.subscribe_here(subscriber, over).await {
                    Err(error @ SubscribeError::Store(StoreError::Held(_))) => error,
                    settled => return settled,
                },
            };
            if pauses.failures() == HELD_RETRIES {
                return Err(refused);
            }
            self.space.world().sleep(pauses.fail()).await;
        }
    }

    /// Checks whether another process dispatches to the group, and subscribes there if so.
    async fn join_holder(
        &self,
        subscriber: Arc<Subscriber>,
        unsettled: &Arc<Unsettled>,
    ) -> Result<Holder, SubscribeError> {
        if self.is_closed() {
            return Err(SubscribeError::Closed);
        }
        let SubscribeOptions { topic, group, .. } = &subscriber.options;
        let (Some(peers), None) = (&self.peers, self.counters(topic, group)) else {
            return Ok(Holder::Free(None));
        };
        let keys = GroupKeys::new(&self.name, topic, group);
        let claim = member::read_claim(&self.space, &keys).await?;
        let Some(held) = Held::by_another(claim.as_ref(), peers.own()) else {
            return Ok(Holder::Free(None));
        };
        let joining = Arc::clone(&subscriber);
        let unsettled = Arc::clone(unsettled);
        Ok(match member::join(peers, &held, &self.name, joining, unsettled, &self.space).await {
            Ok(handle) => Holder::Joined(handle),
            Err(Refused::NotThere(reason)) => {
                tracing::debug!(group, ?held, reason, "a claim is taken over");
                Holder::Free(Some(held))
            }
            Err(Refused::Unclear(why)) => Holder::Unclear(why),
        })
    }

    /// Subscribes a consumer of another process, if this one dispatches to the group. A refusal lets that process take
    /// the group over, so a closing broker refuses only when its dispatcher has ended.
    pub(crate) async fn join_here(
        self: &Arc<Self>,
        subscriber: Arc<Subscriber>,
    ) -> Result<SubscriptionHandle, SubscribeError> {
        let name = group_of(&subscriber);
        let commands = self.groups().get(&name).map(|running| running.commands.clone());
        let commands = commands.filter(|commands| !commands.is_closed());
        let commands = commands.ok_or(SubscribeError::Closed)?;
        if self.is_closed() {
            commands.closed().await;
        }
        self.subscribe_here(subscriber, None).await
    }

    /// Subscribes at this process's dispatcher, starting it if necessary.
    pub(crate) async fn subscribe_here(
        self: &Arc<Self>,
        subscriber: Arc<Subscriber>,
        over: Option<Held>,
    ) -> Result<SubscriptionHandle, SubscribeError> {
        let (reply, joined) = oneshot::channel();
        let command = Command::Join { subscriber: Arc::clone(&subscriber), reply };
        let commands = join(self, group_of(&subscriber), command, over);
        let commands = commands.ok_or(SubscribeError::Closed)?;
        // Created before the wait, so that a cancelled caller leaves the group again.
        let handle = SubscriptionHandle::new(subscriber, commands, Arc::clone(self.space.world()));
        joined.await.map_err(|_| SubscribeError::Closed)??;
        Ok(handle)
    }
}

fn group_of(subscriber: &Subscriber) -> GroupName {
    (Arc::from(&*subscriber.options.topic), Arc::from(&*subscriber.options.group))
}

/// Sends `command` to the dispatcher of `name`, starting one if necessary. `None` if the broker is closed.
fn join(
    shared: &Arc<Shared>,
    name: GroupName,
    command: Command,
    over: Option<Held>,
) -> Option<CommandSender> {
    let mut groups = shared.groups();
    if shared.is_closed() {
        return None;
    }
    // Ended dispatchers are removed only before the map grows: amortised constant time.
    if groups.len() == groups.capacity() {
        groups.retain(|_, running| !running.commands.is_closed());
    }
    // A dispatcher that ends normally closes its queue under this lock.
    if let Some(running) = groups.get(&name).filter(|running| !running.commands.is_closed()) {
        drop(running.commands.send(command));
        return Some(running.commands.clone());
    }
    let (commands, inbox) = commands();
    let counters = Arc::<Counters>::default();
    let app = match &command {
        Command::Join { subscriber, .. } => subscriber.options.app.clone(),
        _ => String::new(),
    };
    drop(commands.send(command));
    let (topic, group) = name.clone();
    let start = Start {
        shared: Arc::clone(shared),
        topic,
        group,
        commands: commands.clone(),
        counters: Arc::clone(&counters),
        over,
        app,
    };
    let dispatcher = Box::pin(dispatch::run(start, inbox));
    let task = shared.space.world().spawn("events dispatcher", dispatcher);
    groups.insert(name, RunningDispatcher { commands: commands.clone(), counters, task });
    Some(commands)
}

/// Which process dispatches to a group.
enum Holder {
    /// Another process; the consumer is now subscribed there.
    Joined(SubscriptionHandle),
    /// No process, this process, or a process that is gone and left this claim.
    Free(Option<Held>),
    /// Unknown, for this reason.
    Unclear(String),
}
