//! The consumer's end of a connection between processes: passes deliveries to the local consumer and sends its verdicts
//! back.

use super::{
    Connection, Held, Peers,
    wire::{Deliver, Frame, Frames, Join, Judged, framed},
};
use crate::{
    dispatch::consumers::{Order, Subscriber, orders},
    message::Verdict,
    subscription::{Left, SubscriptionHandle},
};
use futures_util::{FutureExt, SinkExt, StreamExt, stream::FuturesUnordered};
use outrigger_kernel::{Deadline, World, within};
use std::{io, panic::AssertUnwindSafe, sync::Arc, time::Duration};
use tokio::sync::{mpsc, oneshot};
use tokio_util::codec::Framed;

/// How long the other process may take to answer: opening a group takes a commit.
const JOINED_WITHIN: Duration = Duration::from_secs(10);

/// Why the process that holds the claim was not joined.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Refused {
    /// It is gone, or does not dispatch to the group: its claim may be taken over.
    NotThere(String),
    /// It cannot be said.
    Unclear(String),
}

/// Has `subscriber` handed messages by the process that holds the claim.
pub(crate) async fn join(
    peers: &dyn Peers,
    held: &Held,
    broker: &str,
    subscriber: Arc<Subscriber>,
    world: &Arc<dyn World>,
) -> Result<SubscriptionHandle, Refused> {
    let unclear = |error: io::Error| Refused::Unclear(error.to_string());
    let joined = async {
        let connection = peers.connect(&held.owner).await.map_err(|error| match error.kind() {
            io::ErrorKind::NotFound | io::ErrorKind::ConnectionRefused => {
                Refused::NotThere(error.to_string())
            }
            _ => unclear(error),
        })?;
        let mut frames = framed(connection);
        let join = Join::new(broker, &subscriber.options, subscriber.delivery_timeout);
        frames.send(Frame::Join(join)).await.map_err(unclear)?;
        match frames.next().await.transpose().map_err(unclear)? {
            Some(Frame::Joined(refused)) if refused.is_empty() => Ok(frames),
            Some(Frame::Joined(refused)) => Err(Refused::NotThere(refused)),
            _ => Err(Refused::Unclear("it ended the connection".to_owned())),
        }
    };
    let deadline = Deadline::after(&**world, JOINED_WITHIN);
    let frames = within(&**world, deadline, joined)
        .await
        .map_err(|elapsed| Refused::Unclear(elapsed.to_string()))??;
    let (send, inbox) = orders();
    let serving = serve(frames, Arc::clone(&subscriber), inbox, Arc::clone(world));
    drop(world.spawn("events member", Box::pin(serving)));
    Ok(SubscriptionHandle::new(subscriber, send, Arc::clone(world)))
}

/// Serves the consumer until the connection ends. Deliveries under way are dropped then: their verdicts are not waited for
/// any more, and their messages are handed out again.
///
/// A frame that waits for the connection holds up the rest, which is safe: the dispatcher's end always reads.
async fn serve(
    mut frames: Framed<Box<dyn Connection>, Frames>,
    subscriber: Arc<Subscriber>,
    mut inbox: mpsc::UnboundedReceiver<Order>,
    world: Arc<dyn World>,
) {
    let _ended = subscriber.ended.clone().drop_guard();
    // As many as the dispatcher hands out, which is as many as were asked for.
    let mut deliveries = FuturesUnordered::new();
    let mut replies: Vec<oneshot::Sender<Left>> = Vec::new();
    loop {
        let answer = tokio::select! {
            Some(judged) = deliveries.next() => judged,
            Some(order) = inbox.recv() => match order {
                Order::Pause { paused, .. } => Some(Frame::Pause(paused)),
                Order::HoldUpTo { messages } => Some(Frame::HoldUpTo(messages)),
                Order::Leave { reply, .. } => {
                    replies.extend(reply);
                    Some(Frame::Leave(true))
                }
                Order::TakeBack { .. } => {
                    // Before the dispatcher hands them to another consumer.
                    deliveries.clear();
                    Some(Frame::TakeBack(true))
                }
                // These are for a dispatcher.
                _ => None,
            },
            frame = frames.next() => match frame {
                Some(Ok(Frame::Deliver(deliver))) => {
                    deliveries.push(judge(&subscriber, deliver, &*world));
                    None
                }
                Some(Ok(Frame::Left(abandoned))) => {
                    let abandoned = usize::try_from(abandoned).unwrap_or(usize::MAX);
                    for reply in replies {
                        // The caller may have stopped waiting.
                        let _: Result<(), Left> = reply.send(Left { abandoned, settled: true });
                    }
                    return;
                }
                _ => return,
            },
        };
        if let Some(frame) = answer
            && frames.send(frame).await.is_err()
        {
            return;
        }
    }
}

/// Has the consumer judge what was delivered; nothing, if it takes too long: the dispatcher has stopped waiting too, and
/// counts it as it counts its own.
async fn judge(subscriber: &Subscriber, deliver: Deliver, world: &dyn World) -> Option<Frame> {
    let number = deliver.number;
    let (batch, deadline) = deliver.open(&Arc::from(&*subscriber.options.topic), world);
    let count = batch.len();
    // Inside the block, so that a consumer that panics before it returns a future is caught as well.
    let work = AssertUnwindSafe(async { subscriber.consumer.deliver(batch).await }).catch_unwind();
    let verdicts = match within(world, deadline, work).await {
        Ok(Ok(verdicts)) => verdicts,
        Ok(Err(_)) => vec![Verdict::retry("the consumer panicked"); count],
        Err(_) => return None,
    };
    Some(Frame::Judged(Judged::new(number, verdicts)))
}
