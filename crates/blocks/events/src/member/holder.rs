//! Finds the process that dispatches to a group, and subscribes there. If there is none, this process takes the group.

use super::{challenge::Refused, join::join, unsettled::Unsettled};
use crate::{
    delivery::{Subscriber, SubscriptionHandle},
    dispatch::DispatchContext,
    error::{StoreError, SubscribeError},
    groups::claim::{ForeignClaim, read_claim},
    log_scope,
    subscribe::subscribe_here,
    subscription::SubscribeOptions,
    tables::GroupKeys,
};
use outrigger_work::LoopBackoff;
use std::{sync::Arc, time::Duration};

/// First and longest backoff before joining the dispatching process is retried.
const JOIN_BACKOFF: LoopBackoff =
    LoopBackoff::new(Duration::from_millis(10), Duration::from_millis(640));
/// How often it is retried.
const JOIN_RETRIES: u32 = 7;

/// Which process dispatches to a group.
enum Holder {
    /// Another process; the consumer is now subscribed there.
    Joined(SubscriptionHandle),
    /// No process, this process, or a process that is gone and left this claim.
    Free(Option<ForeignClaim>),
    /// Unknown, for this reason.
    Unclear(String),
}

/// Subscribes at the process that dispatches to the group, which is this one if no other does.
pub(super) async fn subscribe_anywhere(
    context: &Arc<DispatchContext>,
    options: &SubscribeOptions,
    unsettled: &Arc<Unsettled>,
) -> Result<SubscriptionHandle, SubscribeError> {
    let mut backoff = JOIN_BACKOFF;
    loop {
        let consumer = Arc::clone(unsettled) as _;
        let survivor = Arc::clone(unsettled) as _;
        let subscriber = context.subscriber(options.clone(), consumer, Some(survivor));
        let refused = match join_holder(context, Arc::clone(&subscriber), unsettled).await? {
            Holder::Joined(handle) => return Ok(handle),
            Holder::Unclear(why) => SubscribeError::Store(StoreError::Held(why)),
            Holder::Free(over) => match subscribe_here(context, subscriber, over).await {
                Err(error @ SubscribeError::Store(StoreError::Held(_))) => error,
                settled => return settled,
            },
        };
        if backoff.failures() == JOIN_RETRIES {
            return Err(refused);
        }
        context.space.world().sleep(backoff.fail()).await;
    }
}

/// Checks whether another process dispatches to the group, and subscribes there if so.
async fn join_holder(
    context: &DispatchContext,
    subscriber: Arc<Subscriber>,
    unsettled: &Arc<Unsettled>,
) -> Result<Holder, SubscribeError> {
    if context.dispatchers.is_closed() {
        return Err(SubscribeError::Closed);
    }

    let SubscribeOptions { topic, group, .. } = &subscriber.options;
    let (Some(peers), None) = (&context.peers, context.dispatchers.counters(topic, group)) else {
        return Ok(Holder::Free(None));
    };
    let keys = GroupKeys::new(&context.broker, topic, group);
    let claim = read_claim(&context.space, &keys).await?;
    let Some(held) = ForeignClaim::by_another(claim.as_ref(), peers.own()) else {
        return Ok(Holder::Free(None));
    };

    let joining = Arc::clone(&subscriber);
    let unsettled = Arc::clone(unsettled);
    Ok(match join(peers, &held, &context.broker, joining, unsettled, &context.space).await {
        Ok(handle) => Holder::Joined(handle),
        Err(Refused::NotThere(reason)) => {
            tracing::debug!(target: log_scope::SUBSCRIBE, group, ?held, reason, "a claim is taken over");
            Holder::Free(Some(held))
        }
        Err(Refused::Unclear(why)) => Holder::Unclear(why),
    })
}
