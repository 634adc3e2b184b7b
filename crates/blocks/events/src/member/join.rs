//! The consumer's end of a connection between processes: passes deliveries to the local consumer and sends its verdicts
//! back.

use super::{
    challenge::{Refused, challenge},
    unsettled::Unsettled,
    wire::{Adopt, Deliver, Frame, Frames, Join, Verdicts, framed},
};
use crate::{
    consumer::Survivor,
    delivery::{Command, Subscriber, SubscriptionHandle, commands, take_ended},
    groups::claim::ForeignClaim,
    peers::{Connection, PAUSE_MAX, Peers, TICK, until_lost},
    subscription::Left,
    tables::GroupKeys,
};
use futures_util::{FutureExt, SinkExt, StreamExt, future::select, stream::FuturesUnordered};
use outrigger_kernel::{BoxFuture, Deadline, Wall, World, within};
use outrigger_keyspace::Space;
use std::{io, sync::Arc, time::Duration};
use tokio::sync::{mpsc, oneshot};
use tokio_util::codec::Framed;

/// The timeout of a join; long, because opening a group takes a commit.
const JOINED_WITHIN: Duration = Duration::from_secs(10);

/// Subscribes `subscriber`, whose consumer is `unsettled`, at the process that holds the claim.
pub(crate) async fn join(
    peers: &Arc<dyn Peers>,
    held: &ForeignClaim,
    broker: &str,
    subscriber: Arc<Subscriber>,
    unsettled: Arc<Unsettled>,
    space: &Space,
) -> Result<SubscriptionHandle, Refused> {
    let world = space.world();
    let lost = {
        let peers = Arc::clone(peers);
        let space = space.clone();
        let holder = held.owner.clone();
        Box::pin(async move { until_lost(&*peers, &space, &holder).await })
    };

    let unclear = |error: io::Error| Refused::Unclear(error.to_string());
    let group = GroupKeys::new(broker, &subscriber.options.topic, &subscriber.options.group);
    let joined = async {
        let connection = match peers.connect(&held.owner).await {
            Ok(connection) => connection,
            Err(error) => {
                return Err(match error.kind() {
                    io::ErrorKind::NotFound | io::ErrorKind::ConnectionRefused => {
                        Refused::NotThere(error.to_string())
                    }
                    io::ErrorKind::HostUnreachable => {
                        challenge(space, &group, "it cannot be reached").await
                    }
                    _ => unclear(error),
                });
            }
        };

        let mut frames = framed(connection);
        let options = &subscriber.options;
        let timeout = subscriber.delivery_timeout;
        let join = Join::new((peers.own(), broker), options, timeout, &*unsettled);
        frames.send(Frame::Join(join)).await.map_err(unclear)?;
        match frames.next().await.transpose().map_err(unclear)? {
            Some(Frame::Joined(refused)) if refused.is_empty() => Ok(frames),
            Some(Frame::Joined(refused)) => Err(Refused::NotThere(refused)),
            _ => Err(Refused::Unclear("it ended the connection".to_owned())),
        }
    };

    let deadline = Deadline::after(&**world, JOINED_WITHIN);
    let frames = tokio::select! {
        biased;
        () = peers.until_silent(&held.owner) => {
            return Err(challenge(space, &group, "it is silent").await);
        }
        joined = within(&**world, deadline, joined) => {
            joined.map_err(|elapsed| Refused::Unclear(elapsed.to_string()))??
        }
    };

    let (send, inbox) = commands();
    let serving = serve(frames, Arc::clone(&subscriber), unsettled, inbox, Arc::clone(world));
    drop(world.spawn("events member", Box::pin(select(Box::pin(serving), lost).map(drop))));
    Ok(SubscriptionHandle::new(subscriber, send, Arc::clone(world)))
}

/// Serves the consumer until the connection ends.
///
/// A blocked send blocks the whole loop, which is safe: the dispatcher's end always reads.
async fn serve(
    mut frames: Framed<Box<dyn Connection>, Frames>,
    subscriber: Arc<Subscriber>,
    unsettled: Arc<Unsettled>,
    mut inbox: mpsc::UnboundedReceiver<Command>,
    world: Arc<dyn World>,
) {
    let _ended = subscriber.ended.clone().drop_guard();
    // Bounded by the consumer's in-flight limit.
    let mut deliveries = FuturesUnordered::new();
    let mut replies: Vec<oneshot::Sender<Left>> = Vec::new();
    let mut tick = world.sleep(TICK);
    let mut is_answered = false;
    loop {
        let before = world.mono();
        let answer = tokio::select! {
            // Commands first: a failure of a leaving consumer does not count.
            biased;
            Some(command) = inbox.recv() => match command {
                Command::Pause { paused, .. } => Some(Frame::Pause(paused)),
                Command::SetInFlightLimit { messages } => Some(Frame::SetInFlightLimit(messages)),
                Command::Leave { reply, .. } => {
                    replies.extend(reply);
                    Some(Frame::Leave(true))
                }
                Command::TakeBack { .. } => {
                    let ended = take_ended(&mut deliveries);
                    // Before the dispatcher hands them to another consumer.
                    deliveries.clear();
                    for verdicts in ended {
                        if frames.feed(Frame::Verdicts(verdicts)).await.is_err() {
                            return;
                        }
                    }
                    Some(Frame::TakeBack(true))
                }
                // These are for a dispatcher.
                _ => None,
            },
            Some(verdicts) = deliveries.next() => Some(Frame::Verdicts(verdicts)),
            frame = frames.next() => match frame {
                Some(Ok(Frame::Deliver(deliver))) => {
                    if !is_answered {
                        // The dispatcher is of a release before 0.3, which adopts nothing.
                        unsettled.clear();
                    }
                    deliveries.push(deliver_locally(&subscriber, deliver, &*world).boxed());
                    None
                }
                Some(Ok(Frame::Adopt(adopt))) => {
                    is_answered = true;
                    adopted(&unsettled, adopt).for_each(|delivery| deliveries.push(delivery));
                    None
                }
                Some(Ok(Frame::Forget(forget))) => {
                    unsettled.forget(forget.stamps.into_iter().map(Into::into).collect());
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
            () = &mut tick => {
                tick = world.sleep(TICK);
                None
            }
        };

        // The deliveries that have waited in the connection would overtake newer ones. None has begun before it is polled.
        if world.mono().since(before) >= PAUSE_MAX {
            return;
        }
        if let Some(frame) = answer
            && frames.send(frame).await.is_err()
        {
            return;
        }
    }
}

async fn deliver_locally(subscriber: &Subscriber, deliver: Deliver, world: &dyn World) -> Verdicts {
    let number = deliver.number;
    let batch = deliver.open(&Arc::from(&*subscriber.options.topic), world);
    Verdicts::new(number, subscriber.consumer.deliver(batch).await)
}

/// The deliveries that the dispatcher has adopted.
fn adopted(
    unsettled: &Unsettled,
    adopt: Adopt,
) -> impl Iterator<Item = BoxFuture<'static, Verdicts>> {
    let stamps = adopt.stamps.into_iter().map(Into::into).collect();
    let verdicts = unsettled.adopt(Wall(adopt.reads_since_ms), stamps);
    verdicts.into_iter().zip(adopt.numbers).map(|(verdict, number)| {
        verdict.map(move |verdict| Verdicts::new(number, vec![verdict])).boxed()
    })
}
