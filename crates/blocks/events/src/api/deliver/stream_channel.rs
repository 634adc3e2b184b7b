//! The channel of one streaming subscription: a bounded queue of events to the app, and the acknowledgements that come
//! back.

use super::{
    delivery::{Context, Transport},
    event::Event,
    grpc_app::{of_grpc, topic_event},
    interruptions::Interruptions,
    listeners::Listeners,
};
use crate::{Verdict, api::observed};
use futures_util::{
    StreamExt,
    stream::{self, BoxStream},
};
use http::HeaderMap;
use outrigger_kernel::Deadline;
use outrigger_proto::runtime::v1 as pb;
use std::{
    collections::{HashMap, HashSet, VecDeque},
    future::pending,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};
use tokio::sync::{Semaphore, mpsc, oneshot};
use tokio_util::sync::CancellationToken;

/// From this many unsettled events on, those that timed out are removed.
const UNSETTLED_MAX: usize = 1_024;

/// The events to send to the app; ends when the subscription does. Dropping it ends the stream.
pub(crate) type Events = BoxStream<'static, pb::TopicEventRequest>;

/// Takes the app's verdicts. Dropping it ends the stream.
#[derive(Debug)]
pub(crate) struct Verdicts {
    unsettled: Arc<Unsettled>,
    _place: Membership,
}

impl Verdicts {
    /// Settles the event `id` with a gRPC status. Returns false if no such event is pending, as after its timeout.
    pub(crate) fn settle(&self, id: &str, status: i32) -> bool {
        self.unsettled.settle(id, of_grpc(status))
    }
}

/// The events that were sent to the app and are not settled yet, by event id.
///
/// The publisher chooses the id, so two events in flight may have the same. A verdict then settles the older one; each
/// needs its own verdict anyway.
#[derive(Debug, Default)]
struct Unsettled(Mutex<HashMap<String, VecDeque<oneshot::Sender<Verdict>>>>);

impl Unsettled {
    fn add(&self, id: &str, verdict: oneshot::Sender<Verdict>) {
        let mut events = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        // Events that timed out have been redelivered by now.
        if events.len() >= UNSETTLED_MAX {
            events.retain(|_, waiting| waiting.iter().any(|verdict| !verdict.is_closed()));
        }
        events.entry(id.to_owned()).or_default().push_back(verdict);
    }

    fn settle(&self, id: &str, verdict: Verdict) -> bool {
        let mut events = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let Some(waiting) = events.get_mut(id) else { return false };
        waiting.retain(|verdict| !verdict.is_closed());
        let settled = waiting.pop_front();
        if waiting.is_empty() {
            events.remove(id);
        }
        settled.is_some_and(|waiting| waiting.send(verdict).is_ok())
    }
}

/// A queued event, and the sender for its verdict.
type Queued = (pb::TopicEventRequest, oneshot::Sender<Verdict>);

/// The deliveries that one stream has, and what becomes of them if the app ends it.
#[derive(Debug)]
pub(super) struct InFlight {
    ids: Mutex<HashSet<String>>,
    interruptions: Arc<Interruptions>,
    /// Whether an event that keeps ending the stream has a dead-letter topic to go to.
    has_dead_letters: bool,
}

impl InFlight {
    pub(super) fn new(interruptions: Arc<Interruptions>, has_dead_letters: bool) -> Arc<Self> {
        Arc::new(Self { ids: Mutex::default(), interruptions, has_dead_letters })
    }

    fn ids(&self) -> MutexGuard<'_, HashSet<String>> {
        self.ids.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Keeps a delivery among those [`InFlight`] until it is dropped.
struct Sent<'a>(&'a InFlight, &'a str);

impl Drop for Sent<'_> {
    fn drop(&mut self) {
        self.0.ids().remove(self.1);
    }
}

/// The transport over one stream.
#[derive(Debug)]
pub(super) struct Queue {
    events: mpsc::Sender<Queued>,
    /// One permit for each event that the app may have unsettled.
    permits: Semaphore,
    /// Their number. A suspect takes all.
    permit_count: u32,
    in_flight: Arc<InFlight>,
    /// Cancelled when the stream is to get no new events.
    draining: CancellationToken,
}

impl Transport for Queue {
    const HAS_HEADERS: bool = false;

    async fn send(
        &self,
        context: &Context,
        events: &[Event],
        _headers: &HeaderMap,
        due: Deadline,
    ) -> Result<Vec<Verdict>, String> {
        let Some(event) = events.first() else { return Ok(Vec::new()) };
        let message = match topic_event(event, &context.pubsub) {
            Ok(message) => message,
            Err(reason) => return Ok(vec![Verdict::drop(reason)]),
        };
        let (id, InFlight { interruptions, has_dead_letters, .. }) =
            (&event.delivery.id, &*self.in_flight);
        let suspect = interruptions.suspect(id);
        if let Some(poison) = suspect.filter(|it| it.is_poison() && *has_dead_letters) {
            interruptions.forget(id);
            return Ok(vec![Verdict::drop(poison.reason())]);
        }
        let (settle, verdict) = oneshot::channel();
        let queued = async {
            if let Some(suspect) = suspect {
                let topic = (&*context.pubsub, &*context.topic);
                observed::undelivered(
                    &context.target.metrics,
                    topic,
                    &event.json,
                    &suspect.reason(),
                );
                let half = due.remaining(context.world().mono()) / 2;
                context.world().sleep(suspect.pause().min(half)).await;
            }
            let count = if suspect.is_some() { self.permit_count } else { 1 };
            let place = self.permits.acquire_many(count).await.ok()?;
            self.in_flight.ids().insert(id.clone());
            let sent = Sent(&self.in_flight, id);
            self.events.send((message, settle)).await.ok()?;
            Some((place, sent))
        };
        let place = tokio::select! {
            place = queued => place,
            () = self.draining.cancelled() => None,
        };
        let verdict = if place.is_some() { verdict.await.ok() } else { None };
        match verdict {
            Some(verdict) => {
                interruptions.forget(id);
                Ok(vec![verdict])
            }
            None if self.draining.is_cancelled() => Ok(vec![Verdict::Release]),
            // `StreamListener::deliver` knows that it is gone.
            None => pending().await,
        }
    }
}

/// A stream's membership among the listeners. Each direction has a clone, and dropping either ends the membership.
#[derive(Clone, Debug)]
pub(super) struct Membership {
    pub(super) listeners: Arc<Listeners>,
    pub(super) number: u64,
    /// Cancelled when the stream has ended, or is to end.
    pub(super) gone: CancellationToken,
    /// Cancelled when the stream is to get no new events.
    pub(super) draining: CancellationToken,
    pub(super) in_flight: Arc<InFlight>,
}

impl Drop for Membership {
    fn drop(&mut self) {
        // Otherwise the runtime has ended the stream.
        if !self.gone.is_cancelled() && !self.draining.is_cancelled() {
            self.in_flight.interruptions.add(self.in_flight.ids().drain());
        }
        // Before the cancellation, so that the stream gets no further event.
        self.listeners.leave(self.number);
        self.gone.cancel();
    }
}

/// The channel of a stream that is registered and about to begin.
pub(super) struct StreamChannel {
    place: Membership,
    queued: mpsc::Receiver<Queued>,
}

impl StreamChannel {
    /// A channel for at most `in_flight` unsettled events, and its sending end.
    pub(super) fn new(place: Membership, in_flight: usize) -> (Self, Queue) {
        let (events, queued) = mpsc::channel(in_flight);
        let queue = Queue {
            events,
            permits: Semaphore::new(in_flight),
            permit_count: u32::try_from(in_flight).unwrap_or(1),
            in_flight: Arc::clone(&place.in_flight),
            draining: place.draining.clone(),
        };
        (Self { place, queued }, queue)
    }

    /// The two directions of the stream.
    pub(super) fn into_stream(self) -> (Events, Verdicts) {
        let Self { place, queued } = self;
        let (gone, unsettled) = (place.gone.clone(), Arc::<Unsettled>::default());
        let events = events(queued, Arc::clone(&unsettled), place.clone());
        let events = events.take_until(gone.cancelled_owned()).boxed();
        (events, Verdicts { unsettled, _place: place })
    }
}

/// Turns the queue into the stream of events, and registers each as unsettled.
fn events(
    queued: mpsc::Receiver<Queued>,
    unsettled: Arc<Unsettled>,
    place: Membership,
) -> impl futures_util::Stream<Item = pb::TopicEventRequest> {
    stream::unfold((queued, unsettled, place), |(mut queued, unsettled, place)| async move {
        loop {
            let (event, verdict) = queued.recv().await?;
            // An event that timed out in the queue has been redelivered by now.
            if !verdict.is_closed() && !place.draining.is_cancelled() {
                unsettled.add(&event.id, verdict);
                return Some((event, (queued, unsettled, place)));
            }
        }
    })
}

#[cfg(test)]
mod tests {
    use super::Unsettled;
    use crate::Verdict;
    use tokio::sync::oneshot;

    #[tokio::test]
    async fn verdicts_find_their_events() {
        let unsettled = Unsettled::default();
        let sent = |id: &str| {
            let (settle, verdict) = oneshot::channel();
            unsettled.add(id, settle);
            verdict
        };
        let (first, mut second) = (sent("a"), sent("a"));
        assert!(unsettled.settle("a", Verdict::Ack));
        assert_eq!(first.await, Ok(Verdict::Ack));
        assert!(second.try_recv().is_err());
        assert!(unsettled.settle("a", Verdict::drop("no")));
        assert_eq!(second.await, Ok(Verdict::drop("no")));
        assert!(!unsettled.settle("a", Verdict::Ack) && !unsettled.settle("b", Verdict::Ack));

        // A cancelled delivery, then a live one.
        drop(sent("c"));
        let third = sent("c");
        assert!(unsettled.settle("c", Verdict::Ack));
        assert_eq!(third.await, Ok(Verdict::Ack));
        drop(sent("d"));
        assert!(!unsettled.settle("d", Verdict::Ack));
        assert!(unsettled.0.lock().unwrap().is_empty());
    }
}
