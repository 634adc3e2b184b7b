//! The dispatcher's end of a connection between processes: a proxy for a consumer in the other process.

use super::wire::{Adopt, Deliver, Forget, Frame, Join, Verdicts, framed};
use crate::{
    consumer::{Consumer, Delivery, Offer, StartOrder, Survivor, Verdict},
    delivery::SubscriptionHandle,
    dispatch::{DispatchContext, REJOIN_WITHIN},
    peers::{Connection, until_lost},
    subscribe::join_here,
    subscription::Left,
};
use futures_util::{FutureExt, SinkExt, Stream, StreamExt, future::select};
use outrigger_kernel::{BoxFuture, Deadline, Wall, World, within};
use outrigger_keyspace::Stamp;
use parking_lot::Mutex;
use std::{
    collections::HashMap,
    future::pending,
    io,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};

/// The timeout for receiving the join frame, and for sending its response.
const JOIN_WITHIN: Duration = Duration::from_secs(5);
/// The timeout for sending the last frame.
const LEFT_WITHIN: Duration = Duration::from_secs(1);
/// Most deliveries queued for the connection.
const QUEUED_MAX: usize = 64;

/// See [`crate::serve_member`].
pub(crate) async fn serve(
    connection: Box<dyn Connection>,
    world: Arc<dyn World>,
    find: impl Fn(&str) -> Option<Arc<DispatchContext>> + Send,
) {
    let (mut sink, mut frames) = framed(connection).split();
    let soon = || Deadline::after(&*world, JOIN_WITHIN);
    let Ok(Some(Ok(Frame::Join(mut join)))) = within(&*world, soon(), frames.next()).await else {
        return;
    };
    let (member, mut outbox) = Member::new(&mut join, &world);
    let broker = find(&join.broker);
    let process = &member.process;
    let survives = join.survivor.is_some();
    let others =
        broker.as_ref().and_then(|broker| Some((broker.peers.clone()?, broker.space.clone())));

    // It would lose its messages in a moment. Without an answer it does not take the group over either.
    if others
        .as_ref()
        .is_some_and(|(peers, _)| peers.until_silent(process).now_or_never().is_some())
    {
        return;
    }

    let lost = async {
        let Some((peers, space)) = &others else { return pending().await };
        until_lost(&**peers, space, process).await;
    };
    let joined = match broker {
        None => Err(format!("there is no broker {} here", join.broker)),
        Some(broker) => {
            let survivor = survives.then(|| Arc::clone(&member) as _);
            let subscriber = broker.subscriber(join.options(), Arc::clone(&member) as _, survivor);
            join_here(&broker, subscriber).await.map_err(|error| error.to_string())
        }
    };

    let refused = joined.as_ref().err().cloned().unwrap_or_default();
    let sent = within(&*world, soon(), sink.send(Frame::Joined(refused))).await;
    let (Ok(handle), Ok(Ok(()))) = (joined.map(RemoteSubscription), sent) else { return };
    let left = {
        let writing = async {
            while let Some((frame, _place)) = outbox.recv().await {
                if sink.send(frame).await.is_err() {
                    return;
                }
            }
        };
        tokio::select! {
            biased;
            () = writing => None,
            left = handle_frames(&mut frames, &handle.0, &member) => left,
            () = lost => return,
        }
    };

    if let Some(Left { abandoned, .. }) = left {
        let last = Frame::Left(u64::try_from(abandoned).unwrap_or(u64::MAX));
        // The other process may be gone too.
        drop(within(&*world, Deadline::after(&*world, LEFT_WITHIN), sink.send(last)).await);
    } else if survives && let Some((peers, _)) = &others {
        // Only the connection may have failed. The consumer's next one ends this subscription, and takes over its deliveries.
        drop((sink, frames));
        handle.0.pause();
        let over = select(Box::pin(handle.0.ended()), peers.until_gone(process, false));
        drop(within(&*world, Deadline::after(&*world, REJOIN_WITHIN), over).await);
    }
}

/// The subscription of another process. Cancels its deliveries when dropped: once the connection has ended no verdict
/// can arrive, and waiting for one would take the whole delivery timeout.
struct RemoteSubscription(SubscriptionHandle);

impl Drop for RemoteSubscription {
    fn drop(&mut self) {
        drop(self.0.leave());
        self.0.take_back();
    }
}

/// Handles the frames of the other process until its consumer has left. `None` if the connection or the subscription
/// ended.
async fn handle_frames(
    frames: &mut (impl Stream<Item = io::Result<Frame>> + Unpin),
    handle: &SubscriptionHandle,
    member: &Member,
) -> Option<Left> {
    let mut leaving = None;
    loop {
        tokio::select! {
            // Handle received frames before the end of the subscription.
            biased;
            frame = frames.next() => match frame?.ok()? {
                Frame::Verdicts(judged) => member.judged(judged),
                Frame::Pause(paused) => handle.set_paused(paused),
                Frame::SetInFlightLimit(messages) => handle.set_in_flight_limit(messages),
                Frame::Leave(_) => {
                    leaving.get_or_insert_with(|| handle.leave());
                }
                Frame::TakeBack(_) => handle.take_back(),
                _ => return None,
            },
            left = answered(&mut leaving) => return left.ok(),
            () = handle.ended(), if leaving.is_none() => return None,
        }
    }
}

async fn answered<T>(
    answer: &mut Option<oneshot::Receiver<T>>,
) -> Result<T, oneshot::error::RecvError> {
    match answer {
        Some(answer) => answer.await,
        None => pending().await,
    }
}

/// A frame to send. A delivery comes with its place in the queue.
type Queued = (Frame, Option<OwnedSemaphorePermit>);

/// A consumer in another process.
struct Member {
    id: u64,
    process: String,
    offer: Option<Offer>,
    send: mpsc::UnboundedSender<Queued>,
    places: Arc<Semaphore>,
    world: Arc<dyn World>,
    number: AtomicU64,
    pending: Mutex<HashMap<u64, oneshot::Sender<Vec<Verdict>>>>,
}

impl Member {
    fn new(
        join: &mut Join,
        world: &Arc<dyn World>,
    ) -> (Arc<Self>, mpsc::UnboundedReceiver<Queued>) {
        #[expect(clippy::disallowed_methods, reason = "other frames only follow deliveries")]
        let (send, outbox) = mpsc::unbounded_channel();
        let places = Arc::new(Semaphore::new(QUEUED_MAX));
        let world = Arc::clone(world);
        let number = AtomicU64::new(0);
        let pending = Mutex::default();
        let id = join.survivor.unwrap_or_default();
        let process = join.process.clone();
        let offer = join.take_offer();
        (Arc::new(Self { id, process, offer, send, places, world, number, pending }), outbox)
    }

    /// The number of a new delivery, and its verdicts. They never come once the connection is lost, which is not a failed
    /// attempt: the delivery is about to be cancelled.
    fn register_delivery(&self) -> (u64, impl Future<Output = Vec<Verdict>> + use<>) {
        let number = self.number.fetch_add(1, Ordering::Relaxed);
        let (judge, verdicts) = oneshot::channel();
        self.pending.lock().insert(number, judge);
        (number, async move {
            let Ok(verdicts) = verdicts.await else { return pending().await };
            verdicts
        })
    }

    fn judged(&self, judged: Verdicts) {
        let waiting = self.pending.lock().remove(&judged.number);
        if let Some(waiting) = waiting {
            // A late verdict is ignored.
            drop(waiting.send(judged.verdicts()));
        }
    }
}

impl Consumer for Member {
    fn deliver(&self, batch: Vec<Delivery>) -> BoxFuture<'_, Vec<Verdict>> {
        Box::pin(async move {
            let (number, verdicts) = self.register_delivery();
            let _guard = PendingGuard { member: self, number };
            let place = Arc::clone(&self.places).acquire_owned().await.ok();
            let deliver = Deliver::new(number, batch, &*self.world);
            drop(self.send.send((Frame::Deliver(deliver), place)));
            verdicts.await
        })
    }

    fn start_order(&self) -> Option<&StartOrder> {
        Some(&StartOrder(()))
    }
}

impl Survivor for Member {
    fn id(&self) -> u64 {
        self.id
    }

    fn process(&self) -> Option<&str> {
        Some(&self.process)
    }

    fn offer(&self) -> Option<Offer> {
        self.offer.clone()
    }

    fn adopt(&self, reads_since: Wall, stamps: Vec<Stamp>) -> Vec<BoxFuture<'static, Verdict>> {
        let register = |_| {
            let (number, verdicts) = self.register_delivery();
            (
                number,
                verdicts.map(|mut verdicts| verdicts.pop().unwrap_or(Verdict::Release)).boxed(),
            )
        };
        let (numbers, verdicts) = stamps.iter().map(register).unzip();
        let stamps = stamps.into_iter().map(Into::into).collect();
        let adopt = Adopt { reads_since_ms: reads_since.0, stamps, numbers };
        drop(self.send.send((Frame::Adopt(adopt), None)));
        verdicts
    }

    fn forget(&self, stamps: Vec<Stamp>) {
        let stamps = stamps.into_iter().map(Into::into).collect();
        drop(self.send.send((Frame::Forget(Forget { stamps }), None)));
    }
}

/// Removes a pending delivery when its future is dropped.
struct PendingGuard<'a> {
    member: &'a Member,
    number: u64,
}

impl Drop for PendingGuard<'_> {
    fn drop(&mut self) {
        drop(self.member.pending.lock().remove(&self.number));
    }
}
