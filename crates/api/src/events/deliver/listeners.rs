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
    stream_channel::{Membership, Queue, StreamChannel},
    subscription::Subscription,
};
use futures_util::{StreamExt, stream::FuturesUnordered};
use outrigger_events::{Consumer, Delivery, Verdict};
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
/// Most events of which it is remembered who is done with them.
const REMEMBERED_MAX: usize = 10_000;
/// How far a stream may be behind the others: so many events, or 32 MiB of larger ones.
const BEHIND_MAX: usize = 1_024;
const BEHIND_UNIT_BYTES: usize = 32 * 1024;
/// How long the others wait for a stream that is as far behind as it may be.
const BEHIND_WAIT: Duration = Duration::from_secs(60);
/// The pause before a stream that is behind gets an event again.
const AGAIN_PAUSE: Duration = Duration::from_secs(1);
/// The number of the route; streams count from 0.
const ROUTE: u64 = u64::MAX;

/// One stream among those of a topic.
#[derive(Clone, Debug)]
struct StreamListener {
    number: u64,
    subscription: Arc<Subscription>,
    consumer: Arc<AppConsumer<Queue>>,
    gone: CancellationToken,
    /// Room for events that are done without it.
    behind: Arc<Semaphore>,
}

/// What the route or a stream said of events, by their places in the batch.
struct ListenerVerdicts {
    number: u64,
    verdicts: Vec<(usize, Verdict)>,
}

type PendingVerdicts = BoxFuture<'static, ListenerVerdicts>;

impl StreamListener {
    /// Has the app judge an event; says nothing if the stream ends first.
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

/// Events that streams have not judged yet, by the stream's number and their place in the batch.
type Slow = BTreeMap<(u64, usize), (StreamListener, Delivery)>;

/// The streams of one topic.
#[derive(Debug)]
pub(crate) struct Listeners {
    /// By their numbers.
    present: watch::Sender<BTreeMap<u64, StreamListener>>,
    next: AtomicU64,
    /// By the ids of deliveries.
    done: Mutex<HashMap<String, Done>>,
    /// Most events that one stream has unsettled.
    in_flight: usize,
    /// One for each batch that may wait for slow streams.
    slow_waits: Semaphore,
    /// One token for each batch under way.
    under_way: TaskTracker,
    /// Cancelled once no stream is to get anything new.
    quiet: CancellationToken,
    /// Cancelled once they are to end.
    ended: CancellationToken,
}

/// Who is done with an event.
#[derive(Debug, Default)]
struct Done {
    by: Vec<u64>,
    /// Why one of them gave it up.
    dropped: Option<String>,
}

impl Listeners {
    /// None yet. `in_flight` is how many events may be under way.
    pub(super) fn new(in_flight: u32) -> Arc<Self> {
        let in_flight = usize::try_from(in_flight).unwrap_or(usize::MAX).clamp(1, IN_FLIGHT_MAX);
        Arc::new(Self {
            present: watch::Sender::default(),
            next: AtomicU64::new(0),
            done: Mutex::default(),
            in_flight,
            slow_waits: Semaphore::new(in_flight / 2),
            under_way: TaskTracker::new(),
            quiet: CancellationToken::new(),
            ended: CancellationToken::new(),
        })
    }

    /// Registers a stream that is about to begin; it gets what comes from now on.
    pub(super) fn join(
        self: &Arc<Self>,
        subscription: Arc<Subscription>,
        mut context: Context,
    ) -> StreamChannel {
        let (gone, quiet) = (self.ended.child_token(), self.quiet.clone());
        context.leaving = gone.clone();
        let number = self.next.fetch_add(1, Ordering::Relaxed);
        let place = Membership { listeners: Arc::clone(self), number, gone: gone.clone(), quiet };
        let (channel, transport) = StreamChannel::new(place, self.in_flight);
        let consumer = Arc::new(AppConsumer { context, transport });
        let behind = Arc::new(Semaphore::new(BEHIND_MAX));
        let listener = StreamListener { number, subscription, consumer, gone, behind };
        self.present.send_modify(|present| drop(present.insert(number, listener)));
        channel
    }

    /// The stream `number` has ended.
    pub(super) fn leave(&self, number: u64) {
        self.present.send_modify(|present| drop(present.remove(&number)));
    }

    /// How many there are.
    pub(super) fn count(&self) -> usize {
        self.present.borrow().len()
    }

    /// What they asked for, each wish once.
    pub(super) fn subscriptions(&self) -> Vec<Arc<Subscription>> {
        let mut all: Vec<Arc<Subscription>> = Vec::new();
        for listener in self.present.borrow().values() {
            if !all.contains(&listener.subscription) {
                all.push(Arc::clone(&listener.subscription));
            }
        }
        all
    }

    /// Waits until there is none.
    pub(super) async fn deserted(&self) {
        // The sender is in `self`.
        drop(self.present.subscribe().wait_for(BTreeMap::is_empty).await);
    }

    /// What waits to be read by the app stays here. To be called once the group is left.
    pub(super) fn hand_out_no_more(&self) {
        self.quiet.cancel();
    }

    /// Waits until nothing is under way any more.
    pub(super) async fn settled(&self) {
        self.under_way.close();
        self.under_way.wait().await;
    }

    /// Ends all streams.
    pub(super) fn end(&self) {
        self.ended.cancel();
    }

    /// Has the route and all streams judge a batch.
    pub(super) async fn judge(
        &self,
        world: &Arc<dyn World>,
        route: Option<Arc<dyn Consumer>>,
        batch: Vec<Delivery>,
    ) -> Vec<Verdict> {
        let _under_way = self.under_way.token();
        if let (None, [event]) = (&route, &batch[..])
            && let Some(verdict) = self.ask_the_only_one(event).await
        {
            return vec![verdict];
        }
        loop {
            let next = self.present.borrow().keys().next_back().map_or(0, |last| last + 1);
            let said = Box::pin(self.ask(world, route.clone(), &batch)).await;
            let judged = batch.iter().zip(said).map(|(event, said)| self.decide(&event.id, said));
            let judged: Vec<Option<Verdict>> = judged.collect();
            if judged.iter().any(Option::is_some) || self.quiet.is_cancelled() {
                let ended = || Verdict::retry("the stream ended");
                return judged.into_iter().map(|verdict| verdict.unwrap_or_else(ended)).collect();
            }
            // All have gone: it is for the next one, unless the subscription ends.
            let mut present = self.present.subscribe();
            tokio::select! {
                joined = present.wait_for(|present| present.range(next..).next().is_some()) => drop(joined),
                () = self.quiet.cancelled() => {}
            }
        }
    }

    /// What most apps have is one stream, whose verdict is the whole answer. `None` if there are others, or it ended.
    async fn ask_the_only_one(&self, event: &Delivery) -> Option<Verdict> {
        let pending = {
            let (present, done) = (self.present.borrow(), self.done());
            let mut present = present.values();
            let only = present.next().filter(|_| done.is_empty())?;
            present.next().is_none().then(|| only.deliver(0, event.clone()))?
        };
        pending.await.verdicts.pop().map(|(_, verdict)| verdict)
    }

    /// Asks all who are not done with the events; answers what they said of each.
    async fn ask(
        &self,
        world: &Arc<dyn World>,
        route: Option<Arc<dyn Consumer>>,
        batch: &[Delivery],
    ) -> Vec<Vec<Verdict>> {
        let (mut asked, mut slow) = (FuturesUnordered::<PendingVerdicts>::new(), Slow::new());
        let (places, events) = self.undone(ROUTE, batch);
        let route = route.filter(|_| !places.is_empty());
        let mut waits_for_route = route.is_some();
        if let Some(route) = route {
            asked.push(Box::pin(async move {
                let verdicts = places.into_iter().zip(route.deliver(events).await).collect();
                ListenerVerdicts { number: ROUTE, verdicts }
            }));
        }
        let streams = self.present.borrow().clone();
        for (number, listener) in streams {
            let (places, events) = self.undone(number, batch);
            for (place, event) in places.into_iter().zip(events) {
                asked.push(listener.deliver(place, event.clone()));
                slow.insert((number, place), (listener.clone(), event));
            }
        }
        let (mut said, mut wait_permit) = (vec![Vec::new(); batch.len()], None);
        while let Some(ListenerVerdicts { number, verdicts }) = asked.next().await {
            waits_for_route &= number != ROUTE;
            if verdicts.is_empty() {
                slow.retain(|(gone, _), _| *gone != number);
            }
            for (place, verdict) in verdicts {
                slow.remove(&(number, place));
                self.note(&batch[place].id, number, &verdict);
                said[place].push(verdict);
            }
            if waits_for_route || slow.is_empty() || self.are_open(batch, &said) {
                continue;
            }
            wait_permit = wait_permit.or_else(|| self.slow_waits.try_acquire().ok());
            if wait_permit.is_none() {
                self.go_on_without(world, slow, asked).await;
                break;
            }
        }
        said
    }

    /// Lets streams have the rest of their events from memory.
    async fn go_on_without(
        &self,
        world: &Arc<dyn World>,
        slow: Slow,
        mut asked: FuturesUnordered<PendingVerdicts>,
    ) {
        let mut room = Vec::with_capacity(slow.len());
        for (listener, event) in slow.values() {
            self.note(&event.id, listener.number, &Verdict::Ack);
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
            while let Some(ListenerVerdicts { number, verdicts }) = asked.next().await {
                for (place, verdict) in verdicts {
                    let again = slow.get(&(number, place));
                    let again = again.filter(|_| verdict.is_failure());
                    if let Some((listener, event)) = again {
                        pause.sleep(AGAIN_PAUSE).await;
                        let deadline = Deadline(Mono(u64::MAX));
                        asked.push(listener.deliver(place, Delivery { deadline, ..event.clone() }));
                    }
                }
            }
        };
        drop(world.spawn("events of slow streams", Box::pin(rest)));
    }

    /// The events that `number` is not done with, and their places.
    fn undone(&self, number: u64, batch: &[Delivery]) -> (Vec<usize>, Vec<Delivery>) {
        let done = self.done();
        let is_done = |id: &str| done.get(id).is_some_and(|done| done.by.contains(&number));
        let undone = batch.iter().enumerate().filter(|(_, event)| !is_done(&event.id));
        undone.map(|(place, event)| (place, event.clone())).unzip()
    }

    /// Whether one of the events has no verdict yet.
    fn are_open(&self, batch: &[Delivery], said: &[Vec<Verdict>]) -> bool {
        let done = self.done();
        let mut both = batch.iter().zip(said);
        both.any(|(event, said)| said.is_empty() && !done.contains_key(&event.id))
    }

    /// Remembers who is done with the event.
    fn note(&self, id: &str, number: u64, verdict: &Verdict) {
        if verdict.is_failure() {
            return;
        }
        let mut done = self.done();
        if done.len() >= REMEMBERED_MAX && !done.contains_key(id) {
            // Some will get an event twice.
            done.clear();
        }
        let done = done.entry(id.to_owned()).or_default();
        done.by.push(number);
        if let Verdict::Drop { reason } = verdict {
            done.dropped = Some(reason.clone());
        }
    }

    /// What the verdicts are together: again if one says so, else given up if one ever did. `None` if there are none.
    fn decide(&self, id: &str, verdicts: Vec<Verdict>) -> Option<Verdict> {
        let again = verdicts.iter().find(|verdict| verdict.is_failure());
        if let Some(again) = again {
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
