//! Serves the [queues](crate::workers::Admission) of instances that wait for a ticket: each has a task that sends them theirs in turn.
//!
//! When a queue of activities stands still because the workers are full, its first instances offer their activities to the other
//! processes. A queue that moves is left alone: claims of two processes on one instance make its turns start over.

use crate::{
    hub::{Hub, Signal},
    record::Lane,
    workers::{Class, Kind},
};
use outrigger_work::RETRY_DELAY;
use std::sync::Arc;

/// Queues the instance, unless it is queued already. Its runner is sent a ticket when its turn has come.
pub(super) fn enqueue(
    hub: &Arc<Hub>,
    class: Class,
    lane: Lane,
    (instance, bytes): (&str, usize),
    was_asked: bool,
) {
    let start_serving = |class: &Class| {
        let world = hub.world();
        let hub = Arc::clone(hub);
        let class = class.clone();
        let serving = async move { hub.until_stopped(Box::pin(serve_queue(&hub, &class))).await };
        drop(world.spawn("workflow queue", Box::pin(serving)));
    };
    hub.admission.enqueue(class, lane, (instance, bytes), was_asked, start_serving);
}

/// Hands out tickets until the queue is empty.
async fn serve_queue(hub: &Arc<Hub>, class: &Class) {
    let Some(mut next) = hub.admission.advance(class, false) else { return };
    loop {
        let (instance, bytes) = next;
        // The next owner of the slot queues the instance again.
        let slot = hub.ownership.slot_number(&instance);
        let is_ours = hub.ownership.slot(slot).is_some() || hub.is_offered(&instance);
        let ticket = tokio::select! {
            biased;
            ticket = hub.admission.ticket(class, bytes), if is_ours => ticket,
            () = offer_while_full(hub, class), if is_ours && class.kind == Kind::Activity => None,
            else => None,
        };

        let has_failed = is_ours && ticket.is_none();
        if has_failed {
            hub.world().sleep(RETRY_DELAY).await;
        }

        let following = hub.admission.advance(class, !has_failed);
        if let Some(ticket) = ticket {
            hub.signal(&instance, Signal::Ticket(ticket));
        }
        let Some(following) = following else { return };
        next = following;
    }
}

/// Has the first instances of the queue offer their activities whenever the workers have no room. It never ends.
async fn offer_while_full(hub: &Arc<Hub>, class: &Class) {
    loop {
        hub.world().sleep(hub.ownership.lease / 8).await;
        let is_full = hub.workers.try_reserve(class).is_none();
        if !is_full
            || !hub.ownership.members(&hub.engine).await.is_ok_and(|members| members.len() > 1)
        {
            continue;
        }

        let (taken, asked) = hub.admission.next_to_offer(class, |id| hub.is_offered(id));
        for instance in taken {
            // It queues again if it has more activities.
            hub.wake_in_turn(&instance).await;
        }
        asked.iter().for_each(|instance| hub.signal(instance, Signal::Offer(class.clone())));
    }
}
