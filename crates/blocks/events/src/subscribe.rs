//! Subscribes a consumer at the dispatcher of its group in this process, and starts that if necessary.

use crate::{
    delivery::{Command, Subscriber, SubscriptionHandle},
    dispatch::{self, Assignment, DispatchContext, Start},
    dispatchers::GroupName,
    error::SubscribeError,
    groups::claim::ForeignClaim,
};
use std::sync::Arc;
use tokio::sync::oneshot;

/// Subscribes at this process's dispatcher, starting it if necessary. It may then take `over` the claim of another process.
pub(crate) async fn subscribe_here(
    context: &Arc<DispatchContext>,
    subscriber: Arc<Subscriber>,
    over: Option<ForeignClaim>,
) -> Result<SubscriptionHandle, SubscribeError> {
    let world = context.space.world();
    let name = group_of(&subscriber);
    let (reply, joined) = oneshot::channel();
    let command = Command::Join { subscriber: Arc::clone(&subscriber), reply };
    let spawn = |commands, inbox, counters| {
        let app = subscriber.options.app.clone();
        let is_handler = subscriber.options.has_consumer_id();
        let start = Start { commands, inbox, over, app, is_handler };
        let assignment = Assignment::new(Arc::clone(context), name.clone(), counters);
        world.spawn("events dispatcher", Box::pin(dispatch::run(assignment, start)))
    };
    let commands = context.dispatchers.send_or_start(&name, command, spawn);
    let commands = commands.ok_or(SubscribeError::Closed)?;

    // Created before the wait, so that a cancelled caller leaves the group again.
    let handle = SubscriptionHandle::new(subscriber, commands, Arc::clone(world));
    joined.await.map_err(|_| SubscribeError::Closed)??;
    Ok(handle)
}

/// Subscribes a consumer of another process, if this one dispatches to the group. A refusal lets that process take
/// the group over, so a closing broker refuses only when its dispatcher has ended.
pub(crate) async fn join_here(
    context: &Arc<DispatchContext>,
    subscriber: Arc<Subscriber>,
) -> Result<SubscriptionHandle, SubscribeError> {
    let commands = context.dispatchers.commands(&group_of(&subscriber));
    let commands = commands.ok_or(SubscribeError::Closed)?;
    if context.dispatchers.is_closed() {
        commands.closed().await;
    }
    subscribe_here(context, subscriber, None).await
}

fn group_of(subscriber: &Subscriber) -> GroupName {
    (Arc::from(&*subscriber.options.topic), Arc::from(&*subscriber.options.group))
}
