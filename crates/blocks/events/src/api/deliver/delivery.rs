//! Delivers a batch of messages to an app through the policy stack, and returns a verdict (ack, retry, drop) for each.
//!
//! ```text
//!   batch --open, group by path--> requests --policy stack--> transport --> the app
//!                                     ^                          |
//!                                     '- unreachable, or breaker -'     as long as the delivery has time
//! ```
//!
//! Requests pass the same policy stack as calls ([`outrigger_resilience::Stack`]), under the component's `inbound`
//! policy. Retries are left to the consumer group, so that a failed message is redelivered even if this process dies.
//!
//! Unless the policy has a timeout, the app may take any time while its connection stays open.
//!
//! An open circuit breaker and an unreachable app are no failed attempts: the [`Caller`] waits them out within the
//! delivery. Waiting messages fill the subscription's in-flight limit, so no new deliveries start meanwhile. If the app stays
//! unreachable, they [give way](Absence) to its other instances.

pub(super) use outrigger_server::calls::presence::is_unreachable;

use super::{
    absence::Absence,
    event::{Event, EventReader, InvalidSubscription, attach},
    subscription::Subscription,
    target::DeliveryTarget,
};
use crate::{
    Delivery, Verdict,
    api::{PubsubComponent, event_types, observed},
    metrics::{self, Outcome},
};
use http::{HeaderMap, HeaderName, HeaderValue, Uri};
use outrigger_calls::{AppChannel, CallError, header_value};
use outrigger_kernel::{Deadline, Kind, Mono, TraceContext, Wall, World, sandbox::InFlight};
use outrigger_resilience::{Class, Matching, Part, Policy, PolicyState, Watch};
use outrigger_server::{
    metrics::{TimedHandles, policies::Direction},
    observation::{self, EdgeKind, Observation},
    trace::{AttributeValue, FinishedSpan, SpanKind, SpanStatus, Started, Trace},
};
use outrigger_work::{Caller, NoAnswer, Unavailable};
use parking_lot::Mutex;
use std::{
    sync::{Arc, OnceLock},
    time::Duration,
};
use tokio_util::sync::CancellationToken;

pub(super) const NO_STATUS: &str = "the app returned no status for it";
/// The most by which our timeout precedes the dispatcher's.
const MARGIN_MAX: Duration = Duration::from_millis(100);
/// A deadline further away than this counts as none.
const ENDLESS: Duration = Duration::from_secs(100 * 365 * 24 * 60 * 60);
/// The least time between two log lines about an app's failures.
const FAILURE_LOG_INTERVAL: Duration = Duration::from_secs(60);
/// The header with the name of the component.
const PUBSUB_NAME: HeaderName = HeaderName::from_static("pubsubname");
/// Room for the usual headers, including those that transports and the channel add.
const USUAL_HEADERS: usize = 6;

/// Why the app has certainly received nothing of a request. That is no failed attempt, so the request is repeated.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(super) struct NotSent(pub(super) String);

/// A protocol for sending events to an app.
pub(super) trait Transport: Send + Sync + 'static {
    /// Whether it calls the app. Only a call has headers, and can find the app unreachable.
    const IS_CALL: bool = true;

    /// Whether its verdicts are those of the app's code, and so count for the app's statistics and rollouts.
    fn reaches_app(&self) -> bool {
        true
    }

    /// The channel under whose concurrency limit it sends, if there is one.
    fn channel(&self) -> Option<&AppChannel> {
        None
    }

    /// How many bytes `event` may take in a request beyond its JSON.
    fn extra_bytes(&self, _event: &Event) -> usize {
        0
    }

    /// Sends `events`, which all have one path; there is one event, unless the subscription is in bulk. Returns a
    /// verdict for each.
    fn send(
        &self,
        context: &Context,
        events: &[Event],
        trace: &Trace,
        due: Deadline,
    ) -> impl Future<Output = Result<Vec<Verdict>, NotSent>> + Send;
}

/// State shared by all deliveries of one subscription.
#[derive(Debug)]
pub(super) struct Context {
    pub(super) target: DeliveryTarget,
    pub(super) pubsub: Arc<str>,
    pub(super) topic: Arc<str>,
    /// Whether events are sent in bulk.
    pub(super) bulk: bool,
    reader: EventReader,
    /// The name of the component, if it is valid in a header.
    pubsub_header: Option<HeaderValue>,
    /// One per subscription, so that a failing handler does not affect other topics.
    policy: Policy,
    state: PolicyState,
    /// Records the policy's metrics, if there is a policy.
    watch: Option<Arc<dyn Watch>>,
    /// The metrics of acknowledged events, from the first on.
    acked: OnceLock<TimedHandles>,
    /// When a failure of the app was last logged.
    failure_logged_at: Mutex<Option<Mono>>,
    /// Cancelled when the subscription is leaving: from then on an unreachable app is not waited for.
    pub(super) leaving: CancellationToken,
    /// `None` for a stream, which ends when its app goes away.
    pub(super) absence: Option<Absence>,
}

impl Context {
    /// The context of `subscription` on `component`. With `http`, its paths must be valid URL paths.
    pub(super) fn new(
        target: DeliveryTarget,
        component: &PubsubComponent,
        subscription: &Subscription,
        http: bool,
    ) -> Result<Self, InvalidSubscription> {
        component
            .check_dead_letter_topic(subscription.dead_letter_topic.as_deref())
            .map_err(InvalidSubscription::DeadLetterTopic)?;

        let Policy { timeout, retry, breaker, .. } = component.inbound.clone();
        let policy = Policy { timeout, retry, breaker, ..Policy::default() };
        let mut state = PolicyState::new(&policy);
        let watch = (!policy.is_idle()).then(|| {
            let name = format!("Pubsub_{}", component.name);
            target.metrics.policy_watch(&component.policies, name, Direction::Inbound)
        });
        if let Some(watch) = &watch {
            state = state.watched_by(Arc::clone(watch));
        }

        Ok(Self {
            reader: EventReader::new(subscription, http)?,
            pubsub_header: header_value(&*component.name).ok(),
            target,
            pubsub: Arc::clone(&component.name),
            topic: Arc::clone(&subscription.topic),
            bulk: subscription.bulk.is_some(),
            policy,
            state,
            watch,
            acked: OnceLock::new(),
            failure_logged_at: Mutex::default(),
            leaving: CancellationToken::new(),
            absence: None,
        })
    }

    /// The context of a receiver in this process. The policy's timeout and breaker are for calls of the app, and do not apply.
    pub(super) fn in_process(target: DeliveryTarget, pubsub: &Arc<str>, topic: &str) -> Self {
        let policy = Policy::default();
        Self {
            reader: EventReader::accepting_all(pubsub),
            pubsub_header: header_value(&**pubsub).ok(),
            target,
            pubsub: Arc::clone(pubsub),
            topic: topic.into(),
            bulk: false,
            state: PolicyState::new(&policy),
            policy,
            watch: None,
            acked: OnceLock::new(),
            failure_logged_at: Mutex::default(),
            leaving: CancellationToken::new(),
            absence: None,
        }
    }

    pub(super) fn world(&self) -> &dyn World {
        &*self.target.world
    }

    /// Statuses that the policy retries; `None` for all.
    pub(super) fn retried(&self) -> Option<&Matching> {
        self.policy.retry.as_ref().map(|retry| &retry.matching)
    }

    /// Decodes an event and chooses its route. The error is the verdict on an invalid or unrouted one, which the app never sees.
    pub(super) fn open(&self, delivery: Delivery) -> Result<Event, Verdict> {
        let data = delivery.data.clone();
        self.reader.open(delivery, || self.world().wall()).inspect_err(|verdict| {
            let metrics = &self.target.metrics;
            if let Some(reason) = verdict.reason() {
                observed::undelivered(metrics, (&self.pubsub, &self.topic), &data, reason);
            }
            let outcome = if verdict.is_failure() { Outcome::Retry } else { Outcome::Drop };
            metrics::delivered(metrics, &self.pubsub, &self.topic, outcome, Duration::ZERO);
        })
    }

    /// Sends one request with `events`, and reports on it.
    pub(super) async fn request<T: Transport>(
        &self,
        transport: &T,
        events: &[Event],
    ) -> Vec<Verdict> {
        let Some(deadline) = events.iter().map(|event| event.delivery.deadline).min() else {
            return Vec::new();
        };
        let mut span = self.begin(events);
        let sent = if self.watch.is_some() || (T::IS_CALL && self.left(deadline).is_some()) {
            Box::pin(self.call(transport, events, &mut span, deadline, None)).await
        } else if T::IS_CALL {
            // Without a policy and a deadline, the stack has nothing to do until the app is found unreachable.
            let first = {
                // Only for the attempt: a test runtime counts as settled while it waits for an unreachable app.
                let _in_flight = InFlight::new(self.world(), "a call of an app");
                self.attempt(transport, events, &span.trace, self.due(deadline)).await
            };
            match first {
                Ok(verdicts) => Ok(verdicts),
                Err(refused) => {
                    Box::pin(self.call(transport, events, &mut span, deadline, Some(refused))).await
                }
            }
        } else {
            // Nothing is to be waited for, and no policy applies.
            transport.send(self, events, &span.trace, deadline).await
        };

        let verdicts = match sent {
            Ok(verdicts) if is_unsent(&verdicts) => return verdicts,
            Ok(verdicts) => verdicts,
            Err(_) if self.leaving.is_cancelled() => return vec![Verdict::Release; events.len()],
            Err(not_sent) => return vec![Verdict::retry(not_sent.0); events.len()],
        };

        self.activated(
            Part::Retry,
            self.policy.retry.is_some() && verdicts.iter().any(Verdict::is_failure),
        );
        self.log_failure(events, &verdicts);
        if transport.reaches_app() {
            self.observe(&span, events, &verdicts);
        }
        self.end(span, &verdicts);
        verdicts
    }

    /// Sends `events` through the policy stack, waiting while the app is unreachable or the breaker is open. The error says why
    /// no attempt was made. `refused` is the result of the first try, if the caller has made that.
    async fn call<T: Transport>(
        &self,
        transport: &T,
        events: &[Event],
        span: &mut Span,
        deadline: Deadline,
        mut refused: Option<NotSent>,
    ) -> Result<Vec<Verdict>, NotSent> {
        let world = self.world();
        let due = self.due(deadline);
        let retry_all = |reason: &str| Ok(vec![Verdict::retry(reason); events.len()]);
        let trace = &span.trace;
        let mut is_repeat = false;
        let unreachable_since = &OnceLock::new();
        let attempt = |_| {
            // The wait for the app is not part of the request's duration.
            if std::mem::replace(&mut is_repeat, true) {
                span.started = Started::now(world);
            }
            let refused = refused.take();
            async move {
                let sent = match refused {
                    Some(not_sent) => Err(not_sent),
                    None => self.attempt(transport, events, trace, due).await,
                };
                sent.or_else(|NotSent(why)| {
                    let waited =
                        world.mono().since(*unreachable_since.get_or_init(|| world.mono()));
                    let gives_way =
                        self.absence.as_ref().is_some_and(|absence| absence.gives_way(waited));
                    gives_way.then(|| vec![Verdict::Release; events.len()]).ok_or(Unavailable(why))
                })
            }
        };

        // A failure is never retried at once, since the group redelivers.
        let class = |verdicts: &Vec<Verdict>| {
            if verdicts.iter().any(Verdict::is_failure) {
                Class::Permanent
            } else if is_unsent(verdicts) {
                Class::Ignored
            } else {
                Class::Success
            }
        };

        let Self { policy, state, leaving, .. } = self;
        let caller = Caller { world, policy, state, leaving };
        match caller.call(due, class, attempt).await {
            Ok(verdicts) => Ok(verdicts),
            Err(NoAnswer::Away(reason)) if !leaving.is_cancelled() => retry_all(&reason),
            Err(NoAnswer::Failed(_)) => {
                self.activated(Part::Timeout, policy.timeout.is_some());
                retry_all("the app did not answer in time")
            }
            Err(not_sent) => Err(NotSent(not_sent.to_string())),
        }
    }

    /// Waits for the app's turn, and sends the events that have not expired meanwhile. The others are released: their group
    /// finds them expired.
    async fn attempt(
        &self,
        transport: &impl Transport,
        events: &[Event],
        trace: &Trace,
        due: Deadline,
    ) -> Result<Vec<Verdict>, NotSent> {
        let _turn = match transport.channel() {
            Some(channel) => {
                let turn = channel.turn(self.leaving.cancelled(), due).await;
                Some(turn.map_err(|error| NotSent(error.to_string()))?)
            }
            None => None,
        };

        if events.iter().any(Event::can_expire) {
            let now = self.world().wall();
            if events.iter().any(|event| event.is_expired(now)) {
                // Boxed, since it is rare, and this future is copied several times.
                return Box::pin(self.send_live(transport, events, trace, due, now)).await;
            }
        }
        transport.send(self, events, trace, due).await
    }

    async fn send_live(
        &self,
        transport: &impl Transport,
        events: &[Event],
        trace: &Trace,
        due: Deadline,
        now: Wall,
    ) -> Result<Vec<Verdict>, NotSent> {
        let is_live = |event: &Event| !event.is_expired(now);
        let live: Vec<_> = events.iter().filter(|event| is_live(event)).cloned().collect();
        if live.is_empty() {
            return Ok(vec![Verdict::Release; events.len()]);
        }

        let mut verdicts = transport.send(self, &live, trace, due).await?.into_iter();
        let verdict = |event| if is_live(event) { verdicts.next() } else { None };
        Ok(events.iter().map(verdict).map(|sent| sent.unwrap_or(Verdict::Release)).collect())
    }

    fn activated(&self, part: Part, applies: bool) {
        if let Some(watch) = &self.watch
            && applies
            && !self.leaving.is_cancelled()
        {
            watch.activated(part);
        }
    }

    /// Logs a failure of the app: the first, and then at most one per minute.
    fn log_failure(&self, events: &[Event], verdicts: &[Verdict]) {
        let mut failed = events.iter().zip(verdicts);
        let failed = failed.find_map(|(event, verdict)| Some((event, verdict.reason()?)));
        let Some((event, reason)) = failed else { return };
        // An app that shuts down fails often.
        if self.leaving.is_cancelled() {
            return;
        }

        let now = self.world().mono();
        let mut last = self.failure_logged_at.lock();
        if last.is_none_or(|last| now.since(last) >= FAILURE_LOG_INTERVAL) {
            *last = Some(now);
            let pubsub = &self.pubsub;
            let topic = &self.topic;
            let path = &*event.path;
            tracing::warn!(%pubsub, %topic, id = event.id, path, reason, "the app did not handle an event");
        }
    }

    /// The time until `due`, if there is a deadline.
    pub(super) fn left(&self, due: Deadline) -> Option<Duration> {
        Some(due.remaining(self.world().mono())).filter(|left| *left < ENDLESS)
    }

    /// The app's deadline: a little before the dispatcher's, so that a timeout is still counted and traced.
    pub(super) fn due(&self, deadline: Deadline) -> Deadline {
        let left = deadline.remaining(self.world().mono());
        Deadline::after(self.world(), left.saturating_sub((left / 10).min(MARGIN_MAX)))
    }

    /// Starts a span in the event's trace; a bulk starts a new trace with links to those of its events.
    fn begin(&self, events: &[Event]) -> Span {
        let world = self.world();
        let rate = self.target.sampling_rate.get();
        let started = Started::now(world);
        let mut parents = events.iter().filter_map(|event| event.envelope.borrowed_trace_parent());
        if self.bulk {
            let links = parents.filter_map(|parent| TraceContext::parse(&parent)).collect();
            return Span { trace: Trace::root(world, rate), started, links };
        }

        let state = events.first().and_then(|event| event.envelope.trace_state());
        let mut trace = Trace::from_event(world, parents.next().as_deref(), state.as_deref(), rate);
        let baggage =
            events.first().and_then(|event| crate::api::correlation::baggage_of(&event.envelope));
        trace.baggage = baggage.and_then(|baggage| header_value(baggage).ok());
        Span { trace, started, links: Vec::new() }
    }

    /// Where `event` is posted.
    pub(super) fn uri_of(&self, event: &Event) -> Uri {
        // The path was validated when the subscription was created.
        self.reader.fixed_uri().cloned().unwrap_or_else(|| event.path.parse().unwrap_or_default())
    }

    /// The request headers: the trace context, and the message's metadata.
    pub(super) fn headers(&self, trace: &Trace, events: &[Event]) -> HeaderMap {
        let mut headers = HeaderMap::with_capacity(USUAL_HEADERS);
        if !self.bulk
            && let Some(event) = events.first()
        {
            attach(&mut headers, &event.delivery.metadata);
        }
        if let Some(name) = &self.pubsub_header {
            headers.insert(PUBSUB_NAME, name.clone());
        }
        trace.write(&mut headers, self.target.telemetry.exports());
        headers
    }

    /// Reports the attempt at each event of a finished request, in the event's own trace.
    fn observe(&self, span: &Span, events: &[Event], verdicts: &[Verdict]) {
        let took = span.started.elapsed(self.world());
        let sent =
            events.iter().zip(verdicts).filter(|(_, verdict)| !matches!(verdict, Verdict::Release));
        for (Event { id, envelope, delivery, .. }, verdict) in sent {
            let topic = (&*self.pubsub, &*self.topic);
            let reason = verdict.reason();
            let outcome = observation::Outcome::of(reason.as_ref());
            let own_trace =
                self.bulk.then(|| TraceContext::parse(&envelope.trace_parent()?)).flatten();
            if let Some(parent) = own_trace.filter(|trace| trace.sampled) {
                let ids = (parent.child(self.world()), Some(parent.span_id));
                self.export(
                    ids,
                    span.started,
                    std::slice::from_ref(verdict),
                    vec![span.trace.context],
                );
            }

            let waited_ms = span.started.wall().0.saturating_sub(delivery.due_at.0);
            self.target.metrics.observe(&Observation {
                operation: &event_types::of_envelope(envelope),
                trace: own_trace.or(Some(span.trace.context)),
                waited: Duration::from_millis(waited_ms),
                subject: id,
                attempts: delivery.attempt,
                ..Observation::new(EdgeKind::Delivery, topic, took, outcome)
            });
        }
    }

    /// Records the metrics and the span of a finished request.
    fn end(&self, span: Span, verdicts: &[Verdict]) {
        let metrics = &self.target.metrics;
        let took = span.started.elapsed(self.world());
        let Self { pubsub, topic, .. } = self;
        match verdicts {
            [Verdict::Ack] if !self.bulk => {
                let series = || metrics::of_deliveries(metrics, pubsub, topic, Outcome::Success);
                self.acked.get_or_init(series).record(took);
            }
            [verdict] if !self.bulk => {
                metrics::delivered(metrics, pubsub, topic, outcome(verdict), took)
            }
            _ => {
                let outcomes: Vec<Outcome> = verdicts.iter().map(outcome).collect();
                metrics::bulk_delivered(metrics, pubsub, topic, &outcomes, took);
            }
        }

        if span.trace.context.sampled {
            self.export(
                (span.trace.context, span.trace.parent),
                span.started,
                verdicts,
                span.links,
            );
        }
    }

    /// Exports a span with these ids of itself and its parent, which ends now.
    fn export(
        &self,
        (context, parent): (TraceContext, Option<u64>),
        started: Started,
        verdicts: &[Verdict],
        links: Vec<TraceContext>,
    ) {
        let failure = verdicts.iter().find_map(Verdict::reason).map(str::to_owned);
        let events = i64::try_from(verdicts.len()).unwrap_or(i64::MAX);
        self.target.telemetry.span(FinishedSpan {
            name: format!("pubsub/{}", self.topic).into(),
            kind: SpanKind::Consumer,
            app_id: Arc::clone(&self.target.app_id),
            context,
            parent,
            start: started.wall(),
            duration: started.elapsed(self.world()),
            attributes: vec![
                ("messaging.system", "pubsub".into()),
                ("messaging.operation.type", "process".into()),
                ("messaging.destination.name", (&*self.topic).into()),
                ("messaging.batch.message_count", AttributeValue::Number(events)),
                ("messaging.broker.name", (&*self.pubsub).into()),
            ],
            status: failure.map_or(SpanStatus::Unset, SpanStatus::Error),
            links,
        });
    }
}

/// The span of one request: its trace context and start time.
struct Span {
    trace: Trace,
    started: Started,
    links: Vec<TraceContext>,
}

/// The verdict for a call that ended without a response. If the connection was lost after the event was sent, the event
/// may have crashed the app.
pub(super) fn without_response(error: &CallError) -> Verdict {
    let reason = error.to_string();
    let lost = !error.nothing_sent();
    if lost && error.kind() == Kind::Internal {
        return Verdict::Crash { reason };
    }
    Verdict::Retry { reason }
}

fn is_unsent(verdicts: &[Verdict]) -> bool {
    verdicts.iter().all(|verdict| matches!(verdict, Verdict::Release))
}

fn outcome(verdict: &Verdict) -> Outcome {
    match verdict {
        Verdict::Ack => Outcome::Success,
        Verdict::Retry { .. } | Verdict::Crash { .. } | Verdict::Release => Outcome::Retry,
        Verdict::Drop { .. } => Outcome::Drop,
    }
}
