//! Fan-out of a topic's events to an app's route (if any) and its streaming subscriptions. Each listener gets every event,
//! which is settled once none of them asks for a retry.
//!
//! A stream that ends while it has an event is not asked again; the others decide. Listeners that have finished an event
//! are remembered, so that a retry for another listener does not reach them twice.
//!
//! Slow streams may hold up half of the events in flight. Beyond that, events are settled without them and buffered for
//! them in memory, up to a limit. A stream that is too far behind for a minute is closed.

use super::{
    delivery::{AppConsumer, Context},
    stream_channel::{InFlight, Membership, Queue, StreamChannel},
    subscription::Subscription,
};
use crate::{Consumer, Delivery, Verdict};
use futures_util::{StreamExt, stream::FuturesUnordered};
use outrigger_kernel::{BoxFuture, Deadline, Mono, World, within};
use std::{
    collections::{BTreeMap, HashMap},
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};
use tokio::sync::{Semaphore, watch};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

/// Most events that one stream has unsettled.
const IN_FLIGHT_MAX: usize = 1_024;
/// Most events for which the finished listeners are remembered.
const REMEMBERED_MAX: usize = 10_000;
/// How far a stream may lag behind the others: this many events, or 32 MiB of larger ones.
const BEHIND_MAX: usize = 1_024;
const BEHIND_UNIT_BYTES: usize = 32 * 1024;
/// How long the others wait for a stream that has reached that limit.
const BEHIND_WAIT: Duration = Duration::from_secs(60);
/// The pause before a lagging stream gets a failed event again.
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// The listener number of the route; streams count from 0.
const ROUTE: u64 = u64::MAX;

/// One stream among those of a topic.
#[derive(Clone, Debug)]
struct StreamListener {
    number: u64,
    subscription: Arc<Subscription>,
    consumer: Arc<AppConsumer<Queue>>,
    gone: CancellationToken,
    /// Buffer capacity for events that were settled without this stream.
    behind: Arc<Semaphore>,
}

/// The verdicts of the route or of one stream, by index in the batch.
struct ListenerVerdicts {
    number: u64,
    verdicts: Vec<(usize, Verdict)>,
}

type PendingVerdicts = BoxFuture<'static, ListenerVerdicts>;

impl StreamListener {
    /// Delivers an event; returns no verdict if the stream ends first.
    fn deliver(&self, place: usize, delivery: Delivery) -> PendingVerdicts {
        let (number, consumer, gone) = (self.number, Arc::clone(&self.consumer), self.gone.clone());
        Box::pin(async move {
            let verdicts = tokio::select! {
                biased;
                verdicts = consumer.deliver(vec![delivery]) => verdicts,
                () = gone.cancelled() => Vec::new(),
            };
            let verdicts = verdicts.into_iter().map(|verdict| (place, verdict)).collect();
            ListenerVerdicts { number, verdicts }
        })
    }
}

/// Events that still lack a stream's verdict, by stream number and index in the batch.
type Slow = BTreeMap<(u64, usize), (StreamListener, Delivery)>;

/// The streams of one topic.
#[derive(Debug)]
pub(crate) struct Listeners {
    /// The open streams, by number.
    present: watch::Sender<BTreeMap<u64, StreamListener>>,
    next: AtomicU64,
    /// Keeps the events of a stream in the order of their topic.
    pub(super) start_order: crate::StartOrder,
    /// By delivery id.
    done: Mutex<HashMap<String, Done>>,
    /// Most events that one stream has unsettled.
    in_flight: usize,
    /// One for each batch that may wait for slow streams.
    slow_waits: Semaphore,
    /// One token for each batch in flight.
    under_way: TaskTracker,
    /// Cancelled when the streams are to get no new events.
    draining: CancellationToken,
    /// Cancelled when the streams are to end.
    ended: CancellationToken,
}

/// The listeners that have finished an event.
#[derive(Debug, Default)]
struct Done {
    by: Vec<u64>,
    /// The reason, if a listener dropped the event.
    dropped: Option<String>,
}

impl Listeners {
    /// An empty set. `in_flight` is the in-flight limit of each stream.
    pub(super) fn new(in_flight: u32) -> Arc<Self> {
        let in_flight = usize::try_from(in_flight).unwrap_or(usize::MAX).clamp(1, IN_FLIGHT_MAX);
        Arc::new(Self {
            present: watch::Sender::default(),
            next: AtomicU64::new(0),
            start_order: Default::default(),
            done: Mutex::default(),
            in_flight,
            slow_waits: Semaphore::new(in_flight / 2),
            under_way: TaskTracker::new(),
            draining: CancellationToken::new(),
            ended: CancellationToken::new(),
        })
    }

    /// Registers a new stream, which gets all events from now on.
    pub(super) fn join(
        self: &Arc<Self>,
        subscription: Arc<Subscription>,
        mut context: Context,
        in_flight: Arc<InFlight>,
    ) -> StreamChannel {
        let (gone, draining) = (self.ended.child_token(), self.draining.clone());
        context.leaving = gone.clone();
        let number = self.next.fetch_add(1, Ordering::Relaxed);
        let place = Membership {
            listeners: Arc::clone(self),
            number,
            gone: gone.clone(),
            draining,
            in_flight,
        };
        let (channel, transport) = StreamChannel::new(place, self.in_flight);
        let consumer = Arc::new(AppConsumer { context, transport });
        let behind = Arc::new(Semaphore::new(BEHIND_MAX));
        let listener = StreamListener { number, subscription, consumer, gone, behind };
        self.present.send_modify(|present| drop(present.insert(number, listener)));
        channel
    }

    /// Removes the stream `number`.
    pub(super) fn leave(&self, number: u64) {
        self.present.send_modify(|present| drop(present.remove(&number)));
    }

    /// The number of streams.
    pub(super) fn count(&self) -> usize {
        self.present.borrow().len()
    }

    /// The distinct subscriptions of the streams.
    pub(super) fn subscriptions(&self) -> Vec<Arc<Subscription>> {
        let mut all: Vec<Arc<Subscription>> = Vec::new();
        for listener in self.present.borrow().values() {
            if !all.contains(&listener.subscription) {
                all.push(Arc::clone(&listener.subscription));
            }
        }
        all
    }

    /// Waits until there are no streams.
    pub(super) async fn empty(&self) {
        // The sender is in `self`.
        drop(self.present.subscribe().wait_for(BTreeMap::is_empty).await);
    }

    /// Stops sending events to the app, including queued ones. Call it after leaving the group.
    pub(super) fn stop_sending(&self) {
        self.draining.cancel();
    }

    /// Waits until no batch is in flight.
    pub(super) async fn settled(&self) {
        self.under_way.close();
        self.under_way.wait().await;
    }

    /// Ends all streams.
    pub(super) fn end(&self) {
        self.ended.cancel();
    }

    /// Delivers a batch to the route and all streams, and combines their verdicts.
    pub(super) async fn judge(
        &self,
        world: &Arc<dyn World>,
        route: Option<Arc<dyn Consumer>>,
        batch: Vec<Delivery>,
    ) -> Vec<Verdict> {
        let _under_way = self.under_way.token();
        if let (None, [event]) = (&route, &batch[..])
            && let Some(verdict) = self.deliver_to_single_stream(event).await
        {
            return vec![verdict];
        }
        loop {
            let next = self.present.borrow().keys().next_back().map_or(0, |last| last + 1);
            let collected = Box::pin(self.deliver_to_all(world, route.clone(), &batch)).await;
            let judged = batch
                .iter()
                .zip(collected)
                .map(|(event, collected)| self.combine(&event.id, collected));
            let judged: Vec<Option<Verdict>> = judged.collect();
            if judged.iter().any(Option::is_some) || self.draining.is_cancelled() {
                let ended = || Verdict::retry("the stream ended");
                return judged.into_iter().map(|verdict| verdict.unwrap_or_else(ended)).collect();
            }
            // All streams have ended: wait for a new one, unless the subscription ends.
            let mut present = self.present.subscribe();
            tokio::select! {
                joined = present.wait_for(|present| present.range(next..).next().is_some()) => drop(joined),
                () = self.draining.cancelled() => {}
            }
        }
    }

    /// The fast path for a single stream, which most apps have. `None` if there are other streams, or the stream ended.
    async fn deliver_to_single_stream(&self, event: &Delivery) -> Option<Verdict> {
        let pending = {
            let (present, done) = (self.present.borrow(), self.done());
            let mut present = present.values();
            let only = present.next().filter(|_| done.is_empty())?;
            present.next().is_none().then(|| only.deliver(0, event.clone()))?
        };
        pending.await.verdicts.pop().map(|(_, verdict)| verdict)
    }

    /// Delivers each event to the listeners that have not finished it. Returns their verdicts per event.
    async fn deliver_to_all(
        &self,
        world: &Arc<dyn World>,
        route: Option<Arc<dyn Consumer>>,
        batch: &[Delivery],
    ) -> Vec<Vec<Verdict>> {
        let (mut deliveries, mut slow) = (FuturesUnordered::<PendingVerdicts>::new(), Slow::new());
        let (places, events) = self.unfinished(ROUTE, batch);
        let route = route.filter(|_| !places.is_empty());
        let mut waits_for_route = route.is_some();
        if let Some(route) = route {
            deliveries.push(Box::pin(async move {
                let verdicts = places.into_iter().zip(route.deliver(events).await).collect();
                ListenerVerdicts { number: ROUTE, verdicts }
            }));
        }
        let streams = self.present.borrow().clone();
        for (number, listener) in streams {
            let (places, events) = self.unfinished(number, batch);
            for (place, event) in places.into_iter().zip(events) {
                deliveries.push(listener.deliver(place, event.clone()));
                slow.insert((number, place), (listener.clone(), event));
            }
        }
        let (mut collected, mut wait_permit) = (vec![Vec::new(); batch.len()], None);
        while let Some(ListenerVerdicts { number, verdicts }) = deliveries.next().await {
            waits_for_route &= number != ROUTE;
            if verdicts.is_empty() {
                slow.retain(|(gone, _), _| *gone != number);
            }
            for (place, verdict) in verdicts {
                slow.remove(&(number, place));
                self.mark_finished(&batch[place].id, number, &verdict);
                collected[place].push(verdict);
            }
            if waits_for_route || slow.is_empty() || self.any_without_verdict(batch, &collected) {
                continue;
            }
            wait_permit = wait_permit.or_else(|| self.slow_waits.try_acquire().ok());
            if wait_permit.is_none() {
                self.detach_slow_streams(world, slow, deliveries).await;
                break;
            }
        }
        collected
    }

    /// Stops waiting for slow streams: a background task delivers their remaining events from memory.
    async fn detach_slow_streams(
        &self,
        world: &Arc<dyn World>,
        slow: Slow,
        mut deliveries: FuturesUnordered<PendingVerdicts>,
    ) {
        let mut room = Vec::with_capacity(slow.len());
        for (listener, event) in slow.values() {
            self.mark_finished(&event.id, listener.number, &Verdict::Ack);
            let units = (event.data.len() / BEHIND_UNIT_BYTES).clamp(1, BEHIND_MAX);
            let units = u32::try_from(units).unwrap_or(u32::MAX);
            let taken = Arc::clone(&listener.behind).acquire_many_owned(units);
            let deadline = Deadline::after(&**world, BEHIND_WAIT);
            if let Ok(taken) = within(&**world, deadline, taken).await {
                room.extend(taken);
            } else {
                let topic = &listener.subscription.topic;
                tracing::warn!(%topic, "a stream was ended: it is too far behind the others, and settles nothing");
                listener.gone.cancel();
            }
        }
        let pause = Arc::clone(world);
        let rest = async move {
            let _room = room;
            while let Some(ListenerVerdicts { number, verdicts }) = deliveries.next().await {
                for (place, verdict) in verdicts {
                    let again = slow.get(&(number, place));
                    let again = again.filter(|_| verdict.is_failure());
                    if let Some((listener, event)) = again {
                        pause.sleep(RETRY_PAUSE).await;
                        let deadline = Deadline(Mono(u64::MAX));
                        deliveries
                            .push(listener.deliver(place, Delivery { deadline, ..event.clone() }));
                    }
                }
            }
        };
        drop(world.spawn("events of slow streams", Box::pin(rest)));
    }

    /// The events that listener `number` has not finished, and their indexes.
    fn unfinished(&self, number: u64, batch: &[Delivery]) -> (Vec<usize>, Vec<Delivery>) {
        let done = self.done();
        let is_done = |id: &str| done.get(id).is_some_and(|done| done.by.contains(&number));
        let unfinished = batch.iter().enumerate().filter(|(_, event)| !is_done(&event.id));
        unfinished.map(|(place, event)| (place, event.clone())).unzip()
    }

    /// Whether one of the events has no verdict yet.
    fn any_without_verdict(&self, batch: &[Delivery], collected: &[Vec<Verdict>]) -> bool {
        let done = self.done();
        let mut both = batch.iter().zip(collected);
        both.any(|(event, collected)| collected.is_empty() && !done.contains_key(&event.id))
    }

    /// Remembers that listener `number` has finished the event, unless it failed or was not attempted.
    fn mark_finished(&self, id: &str, number: u64, verdict: &Verdict) {
        if verdict.is_failure() || *verdict == Verdict::Release {
            return;
        }
        let mut done = self.done();
        if done.len() >= REMEMBERED_MAX && !done.contains_key(id) {
            // Some listeners will get an event twice.
            done.clear();
        }
        let done = done.entry(id.to_owned()).or_default();
        done.by.push(number);
        if let Verdict::Drop { reason } = verdict {
            done.dropped = Some(reason.clone());
        }
    }

    /// Combines verdicts: retry if any listener failed or was not asked, else drop if any ever dropped the event. `None` if there are
    /// none.
    fn combine(&self, id: &str, verdicts: Vec<Verdict>) -> Option<Verdict> {
        let again = verdicts.iter().find(|verdict| verdict.is_failure());
        if let Some(again) = again.or_else(|| verdicts.iter().find(|it| **it == Verdict::Release)) {
            return Some(again.clone());
        }
        match self.done().remove(id) {
            Some(Done { dropped: Some(reason), .. }) => Some(Verdict::Drop { reason }),
            Some(_) => Some(Verdict::Ack),
            None => verdicts.into_iter().next(),
        }
    }

    fn done(&self) -> MutexGuard<'_, HashMap<String, Done>> {
        self.done.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
