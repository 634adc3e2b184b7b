//! Fan-out of a topic's events to an app's route (if any) and its streaming subscriptions. Each listener gets every event,
//! which is settled only when all have answered. So the slowest sets the pace.
//!
//! If a stream ends without an answer, the event waits for the stream that the app opens in its place. Listeners that have finished
//! an event are remembered, so that a retry for another listener does not reach them twice.

use super::{
    app_consumer::AppConsumer,
    delivery::Context,
    interruptions::Interruptions,
    stream_channel::{Stage, StreamChannel},
    subscription::Subscription,
};
use crate::{Consumer, Delivery, Verdict};
use futures_util::future::join_all;
use outrigger_kernel::{Deadline, World, within};
use parking_lot::Mutex;
use std::{
    collections::{BTreeMap, HashMap},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};
use tokio::sync::watch;
use tokio_util::{sync::CancellationToken, task::TaskTracker};

/// Most events that one stream has unsettled.
const IN_FLIGHT_MAX: usize = 1_024;
/// Most events for which the finished listeners are remembered.
const REMEMBERED_MAX: usize = 10_000;
/// How long an event that other listeners have handled waits for the successor of a stream. After that the app has one listener less.
pub(super) const REOPENED_WITHIN: Duration = Duration::from_secs(10);
/// The listener number of the route; streams count from 0.
const ROUTE: u64 = u64::MAX;

/// One stream among those of a topic.
#[derive(Debug)]
struct StreamListener {
    subscription: Arc<Subscription>,
    consumer: AppConsumer<Arc<StreamChannel>>,
}

impl StreamListener {
    /// Delivers an event; returns no verdict if the stream ends first.
    async fn deliver(&self, event: Delivery) -> Option<Verdict> {
        let verdict = self.consumer.deliver_one(event).await;
        (verdict != Verdict::Release || !self.consumer.transport.has_ended()).then_some(verdict)
    }
}

/// The streams of one topic.
#[derive(Debug)]
pub(crate) struct Listeners {
    /// The open streams, by number.
    present: watch::Sender<BTreeMap<u64, Arc<StreamListener>>>,
    next: AtomicU64,
    /// By delivery id.
    done: Mutex<HashMap<String, Done>>,
    /// Most events that one stream has unsettled.
    in_flight: usize,
    /// One token for each batch in flight.
    under_way: TaskTracker,
    /// Cancelled when the streams are to get no new events.
    draining: CancellationToken,
}

/// The listeners that have finished an event.
#[derive(Debug, Default)]
struct Done {
    by: Vec<u64>,
    /// The reason, if a listener dropped the event.
    dropped: Option<String>,
}

/// The answers of all listeners to one event.
#[derive(Clone, Default)]
struct Answers {
    verdicts: Vec<Verdict>,
    /// Whether a stream has ended without one.
    is_one_missing: bool,
}

impl Listeners {
    /// An empty set. `in_flight` is the in-flight limit of each stream.
    pub(super) fn new(in_flight: u32) -> Arc<Self> {
        Arc::new(Self {
            present: watch::Sender::default(),
            next: AtomicU64::new(0),
            done: Mutex::default(),
            in_flight: usize::try_from(in_flight).unwrap_or(usize::MAX).clamp(1, IN_FLIGHT_MAX),
            under_way: TaskTracker::new(),
            draining: CancellationToken::new(),
        })
    }

    /// Registers a new stream, which gets all events from now on. Returns its number and its channel.
    pub(super) fn join(
        &self,
        subscription: Arc<Subscription>,
        mut context: Context,
        interruptions: Arc<Interruptions>,
        has_dead_letters: bool,
    ) -> (u64, Arc<StreamChannel>) {
        let channel = StreamChannel::new(self.in_flight, interruptions, has_dead_letters);
        context.leaving = channel.leaving.clone();
        let number = self.next.fetch_add(1, Ordering::Relaxed);
        let consumer = AppConsumer { context, transport: Arc::clone(&channel) };
        let listener = Arc::new(StreamListener { subscription, consumer });
        self.present.send_modify(|present| drop(present.insert(number, listener)));
        (number, channel)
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
        let mut subscriptions: Vec<Arc<Subscription>> = Vec::new();
        for listener in self.present.borrow().values() {
            if !subscriptions.contains(&listener.subscription) {
                subscriptions.push(Arc::clone(&listener.subscription));
            }
        }
        subscriptions
    }

    /// Waits until there are no streams.
    pub(super) async fn empty(&self) {
        // The sender is in `self`.
        drop(self.present.subscribe().wait_for(BTreeMap::is_empty).await);
    }

    /// Stops sending events to the app, including queued ones. Call it after leaving the group.
    pub(super) fn stop_sending(&self) {
        self.advance_to(Stage::Draining);
    }

    /// Waits until no batch is in flight.
    pub(super) async fn settled(&self) {
        self.under_way.close();
        self.under_way.wait().await;
    }

    /// Ends all streams.
    pub(super) fn end(&self) {
        self.advance_to(Stage::Ended);
    }

    fn advance_to(&self, stage: Stage) {
        self.draining.cancel();
        for listener in self.present.borrow().values() {
            listener.consumer.transport.advance_to(stage);
        }
    }

    /// Delivers a batch to the route and all streams, and combines their verdicts.
    pub(super) async fn judge(
        &self,
        world: &dyn World,
        route: Option<Arc<dyn Consumer>>,
        mut batch: Vec<Delivery>,
    ) -> Vec<Verdict> {
        let _under_way = self.under_way.token();
        // The fast path, for the single stream that most apps have. If that ends, the event is released, and comes here again.
        if route.is_none()
            && batch.len() == 1
            && let Some(only) = self.only_stream()
            && let Some(event) = batch.pop()
        {
            return vec![only.consumer.deliver_one(event).await];
        }
        Box::pin(self.judge_by_all(world, route.as_deref(), &batch)).await
    }

    fn only_stream(&self) -> Option<Arc<StreamListener>> {
        let present = self.present.borrow();
        if present.len() > 1 || !self.done.lock().is_empty() {
            return None;
        }
        present.values().next().cloned()
    }

    async fn judge_by_all(
        &self,
        world: &dyn World,
        route: Option<&dyn Consumer>,
        batch: &[Delivery],
    ) -> Vec<Verdict> {
        loop {
            let streams = self.present.borrow().clone();
            let newest = streams.keys().next_back().copied();
            if route.is_none() && streams.is_empty() {
                if self.until_opened_after(newest).await {
                    continue;
                }
                return vec![Verdict::Release; batch.len()];
            }

            let mut answers = self.deliver_to_all(route, &streams, batch).await;
            let has_failure =
                answers.iter().flat_map(|answer| &answer.verdicts).any(Verdict::is_failure);
            if !has_failure && answers.iter().any(|answer| answer.is_one_missing) {
                match within(
                    world,
                    Deadline::after(world, REOPENED_WITHIN),
                    self.until_opened_after(newest),
                )
                .await
                {
                    Ok(true) => continue,
                    Ok(false) => {}
                    // The stream that has closed is not coming back, so the answers of the others decide.
                    Err(_) => answers.iter_mut().for_each(|answer| answer.is_one_missing = false),
                }
            }

            return batch
                .iter()
                .zip(answers)
                .map(|(event, answers)| self.combine(&event.id, answers))
                .collect();
        }
    }

    /// Waits for a stream that is newer than the one with this number. Returns false if the subscription ends first.
    async fn until_opened_after(&self, newest: Option<u64>) -> bool {
        let mut present = self.present.subscribe();
        let opened = present.wait_for(|present| present.keys().next_back().copied() > newest);
        self.draining.run_until_cancelled(opened).await.is_some()
    }

    /// Delivers each event to the listeners that have not finished it.
    async fn deliver_to_all(
        &self,
        route: Option<&dyn Consumer>,
        streams: &BTreeMap<u64, Arc<StreamListener>>,
        batch: &[Delivery],
    ) -> Vec<Answers> {
        let of_route = async {
            let (places, events) = self.unfinished(ROUTE, batch);
            let Some(route) = route else { return Vec::new() };
            if events.is_empty() {
                return Vec::new();
            }
            let verdicts = Vec::from_iter(places.into_iter().zip(route.deliver(events).await));
            for (place, verdict) in &verdicts {
                self.mark_finished(&batch[*place].id, ROUTE, verdict);
            }
            verdicts
        };

        let mut of_streams = Vec::new();
        for (number, listener) in streams {
            let (places, events) = self.unfinished(*number, batch);
            for (place, event) in places.into_iter().zip(events) {
                of_streams.push(async move {
                    let verdict = listener.deliver(event).await;
                    (
                        place,
                        verdict.inspect(|verdict| {
                            self.mark_finished(&batch[place].id, *number, verdict)
                        }),
                    )
                });
            }
        }

        let (of_streams, of_route) = futures_util::join!(join_all(of_streams), of_route);
        let mut answers = vec![Answers::default(); batch.len()];
        for (place, verdict) in of_route {
            answers[place].verdicts.push(verdict);
        }
        for (place, verdict) in of_streams {
            answers[place].is_one_missing |= verdict.is_none();
            answers[place].verdicts.extend(verdict);
        }
        answers
    }

    /// The events that listener `number` has not finished, and their indexes.
    fn unfinished(&self, number: u64, batch: &[Delivery]) -> (Vec<usize>, Vec<Delivery>) {
        let done = self.done.lock();
        let is_done = |id: &str| done.get(id).is_some_and(|done| done.by.contains(&number));
        let unfinished = batch.iter().enumerate().filter(|(_, event)| !is_done(&event.id));
        unfinished.map(|(place, event)| (place, event.clone())).unzip()
    }

    /// Remembers that listener `number` has finished the event, unless it failed or was not attempted.
    fn mark_finished(&self, id: &str, number: u64, verdict: &Verdict) {
        if verdict.is_failure() || *verdict == Verdict::Release {
            return;
        }
        let mut done = self.done.lock();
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

    /// The event comes again if any listener has failed or has not answered. Otherwise it is dropped if any has ever dropped it.
    fn combine(&self, id: &str, Answers { verdicts, is_one_missing }: Answers) -> Verdict {
        if let Some(failure) = verdicts.iter().find(|verdict| verdict.is_failure()) {
            return failure.clone();
        }
        if is_one_missing || verdicts.contains(&Verdict::Release) {
            return Verdict::Release;
        }
        match self.done.lock().remove(id) {
            Some(Done { dropped: Some(reason), .. }) => Verdict::Drop { reason },
            Some(_) => Verdict::Ack,
            None => verdicts.into_iter().next().unwrap_or(Verdict::Release),
        }
    }
}
