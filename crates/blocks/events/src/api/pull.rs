//! HTTP routes for pull consumers: receive events under a lease, then settle them or extend the lease.

use super::{
    codes,
    component::PubsubComponent,
    deliver::{HandledBy, in_process, retry_policy, standby::Standby},
    messages::pull::{ExtendBody, ReceiptOutcome, ReceiveBody, ReceivedEvents, SettleBody},
    topics::subscribable,
};
use crate::{AnyBroker, Pulled, Puller, SubscribeError, SubscribeOptions, Verdict};
use futures_util::future::join_all;
use outrigger_coordination::WAIT_MAX;
use outrigger_kernel::{Deadline, within};
use outrigger_server::{
    Host,
    calls::presence,
    errors::{Fault, malformed},
    http::{Exchange, Request, answer::Json, json::parse_object},
    routes,
};
use parking_lot::Mutex;
use std::{fmt, sync::Arc, time::Duration};
use tokio_util::sync::CancellationToken;

routes! {
    /// Leases events to a worker. An event that is not settled before its lease ends is delivered again.
    ReceiveEvents: App POST ALPHA1 "topics/{pubsub}/{topic}/receive" {
        json: ReceiveBody,
        answer: Json<ReceivedEvents>,
        handler: receive,
    }
    /// Gives a verdict on leased events.
    SettleEvents: App POST ALPHA1 "topics/{pubsub}/{topic}/settle" {
        json: SettleBody,
        answer: Json<ReceiptOutcome>,
        handler: settle,
    }
    /// Extends the leases of events.
    ExtendEvents: App POST ALPHA1 "topics/{pubsub}/{topic}/extend" {
        json: ExtendBody,
        answer: Json<ReceiptOutcome>,
        handler: extend,
    }
}

/// Most events of one response.
const EVENTS_MAX: usize = 1_000;
/// The default wait for the first event, and the default lease, in seconds.
const WAIT: f64 = 10.0;
const LEASE: f64 = 60.0;
/// The shortest wait: even stored events take a moment to arrive.
const WAIT_MIN: Duration = Duration::from_millis(100);
/// The longest wait during a shutdown: it neither holds that up, nor lets a worker spin.
const WAIT_STOPPING: Duration = Duration::from_secs(1);
/// The longest lease.
const LEASE_MAX: Duration = Duration::from_secs(24 * 60 * 60);

/// The app's pull consumers. Idle ones are removed when a new one is added.
#[derive(Default)]
pub(crate) struct Pullers {
    all: Mutex<Vec<(PullSource, Arc<Puller>)>>,
    stopping: CancellationToken,
}

/// Where events are pulled from.
struct PullSource {
    /// The name of the component, which a reload may give another `broker`.
    pubsub: Arc<str>,
    broker: AnyBroker,
    topic: String,
    group: String,
    dead_letter_topic: Option<String>,
    may_skip: bool,
}

impl PullSource {
    fn is(&self, other: &Self) -> bool {
        self.topic == other.topic
            && self.group == other.group
            && self.dead_letter_topic == other.dead_letter_topic
            && self.may_skip == other.may_skip
            && self.broker.is(&other.broker)
    }
}

impl Pullers {
    /// The pull consumers of the app of `host`.
    pub(crate) fn of(host: &Host) -> &Self {
        host.part().get_or_init(Self::default)
    }

    /// Hands out no more events, and gives those that are leased `grace` to be settled.
    pub(crate) async fn stop(&self, grace: Duration) {
        self.stopping.cancel();
        let pullers: Vec<_> =
            self.all.lock().iter().map(|(_, puller)| Arc::clone(puller)).collect();
        join_all(pullers.iter().map(|puller| puller.stop(grace))).await;
    }

    fn get_or_insert(
        &self,
        source: PullSource,
        make: impl FnOnce(&PullSource) -> Arc<Puller>,
    ) -> Arc<Puller> {
        let mut pullers = self.all.lock();
        if let Some((_, puller)) = pullers.iter().find(|(other, _)| other.is(&source)) {
            return Arc::clone(puller);
        }
        pullers.retain(|(_, puller)| !puller.is_idle());
        for (other, puller) in pullers.iter() {
            if other.pubsub == source.pubsub && !other.broker.is(&source.broker) {
                puller.leave(LEASE_MAX);
            }
        }

        let puller = make(&source);
        pullers.push((source, Arc::clone(&puller)));
        puller
    }

    /// Applies `done` to each receipt, and returns the receipts that no puller of the topic accepted.
    fn apply(
        &self,
        (pubsub, topic): (&str, &str),
        receipts: Vec<String>,
        done: impl Fn(&Puller, &str) -> bool,
    ) -> Vec<String> {
        let pullers = self.all.lock();
        let of_topic = |source: &PullSource| source.topic == topic && *source.pubsub == *pubsub;
        let pullers: Vec<_> = pullers.iter().filter(|(source, _)| of_topic(source)).collect();
        let unknown = |receipt: &String| !pullers.iter().any(|(_, puller)| done(puller, receipt));
        receipts.into_iter().filter(unknown).collect()
    }
}

impl fmt::Debug for Pullers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Pullers({})", self.all.lock().len())
    }
}

fn lease(seconds: Option<f64>) -> Result<Duration, Fault> {
    let lease = Duration::try_from_secs_f64(seconds.unwrap_or(LEASE)).ok();
    lease.filter(|lease| !lease.is_zero() && *lease <= LEASE_MAX).ok_or_else(|| {
        malformed(&format!("leaseInSeconds is a number above 0, up to {}", LEASE_MAX.as_secs()))
    })
}

async fn receive(
    x: &Exchange<'_>,
    request: Request<'_, ReceiveEvents>,
) -> Result<Json<ReceivedEvents>, Fault> {
    let [pubsub, topic] = request.path()?;
    let component = subscribable(x.host, &pubsub, &topic)?;
    let wanted = request.json_with(|body| parse_object(body, "a valid receive request")).await?;
    let max = wanted.max.unwrap_or(1);
    if !(1..=EVENTS_MAX).contains(&max) {
        return Err(malformed(&format!("max is a number from 1 to {EVENTS_MAX}")));
    }

    let wait = Duration::try_from_secs_f64(wanted.wait_in_seconds.unwrap_or(WAIT)).ok();
    let wait = wait.filter(|wait| *wait <= WAIT_MAX).ok_or_else(|| {
        malformed(&format!("waitInSeconds is a number from 0 to {}", WAIT_MAX.as_secs()))
    })?;
    let lease = lease(wanted.lease_in_seconds)?;
    component
        .check_dead_letter_topic(wanted.dead_letter_topic.as_deref())
        .map_err(|error| malformed(&error.to_string()))?;

    let source = PullSource {
        pubsub: Arc::clone(&component.name),
        broker: component.broker.clone(),
        topic: topic.to_string(),
        group: wanted.group.unwrap_or_else(|| component.consumer_group.clone()),
        dead_letter_topic: wanted.dead_letter_topic,
        may_skip: crate::subscription::allows_skipping(&x.metadata()),
    };
    let puller = Pullers::of(x.host).get_or_insert(source, |source| {
        let dead_letter_topic = source.dead_letter_topic.clone();
        let options = SubscribeOptions {
            retry: retry_policy(&component, dead_letter_topic.is_some()),
            dead_letter_topic,
            app: component.app.clone(),
            instance_of: super::instance_of(x.host),
            ..SubscribeOptions::new(&source.topic, &source.group)
        };
        let options = if source.may_skip { options.skipping() } else { options };
        let steps = |leases| in_process(x.host, &component, &source.topic, leases, HandledBy::App);
        Puller::with_steps(source.broker.clone(), options, Arc::clone(&x.host.world), steps)
    });

    let wait = wait.max(WAIT_MIN);
    let until = x.deadline_after(Some(wait)).earliest(Deadline::after(&*x.host.world, wait));
    let receiving =
        receive_unless_on_standby(x.host, &component.broker, &puller, max, lease, until);
    let receiving = Pullers::of(x.host).stopping.run_until_cancelled(Box::pin(receiving));
    let is_stopping = || Pullers::of(x.host).stopping.is_cancelled();
    let Some(pulled) = receiving.await.filter(|pulled| pulled.is_ok() || !is_stopping()) else {
        x.host.world.sleep(wait.min(WAIT_STOPPING)).await;
        return Ok(Json(ReceivedEvents { events: Vec::new() }));
    };
    let pulled = pulled.map_err(|error| refused(&error))?;

    // A reload may have taken the topic from the app while it waited.
    if let Err(forbidden) = subscribable(x.host, &pubsub, &topic) {
        for event in &pulled {
            puller.settle(&event.receipt, Verdict::Release);
        }
        return Err(forbidden);
    }
    Ok(Json(ReceivedEvents { events: pulled.into_iter().map(Into::into).collect() }))
}

async fn receive_unless_on_standby(
    host: &Host,
    broker: &AnyBroker,
    puller: &Arc<Puller>,
    max: usize,
    lease: Duration,
    until: Deadline,
) -> Result<Vec<Pulled>, SubscribeError> {
    let mut standby = Standby::at(broker, &presence::standby(host).await);
    loop {
        tokio::select! {
            biased;
            () = standby.begun() => {}
            pulled = puller.receive(max, lease, until) => return pulled,
        }
        puller.leave(LEASE_MAX);
        if within(&*host.world, until, standby.ended()).await.is_err() {
            return Ok(Vec::new());
        }
    }
}

fn refused(error: &SubscribeError) -> Fault {
    let message = error.to_string();
    match error {
        SubscribeError::Name(_) | SubscribeError::DeadLetterLoop(_) => malformed(&message),
        SubscribeError::Store(error) => super::topics::of_store(message, error),
        _ => Fault::new(&codes::TOPIC, message),
    }
}

async fn settle(
    x: &Exchange<'_>,
    request: Request<'_, SettleEvents>,
) -> Result<Json<ReceiptOutcome>, Fault> {
    let [pubsub, topic] = request.path()?;
    let component = subscribable(x.host, &pubsub, &topic)?;
    let SettleBody { receipts, status, reason } =
        request.json_with(|body| parse_object(body, "a valid settle request")).await?;
    let reason = reason.unwrap_or_else(|| "the worker gave no reason".to_owned());
    let verdict = match &*status {
        "SUCCESS" => Verdict::Ack,
        "RETRY" => Verdict::retry(reason),
        "DROP" => Verdict::drop(reason),
        "RELEASE" => Verdict::Release,
        _ => return Err(malformed("status is SUCCESS, RETRY, DROP or RELEASE")),
    };
    Ok(apply_to_receipts(x, (&component, &topic), receipts, |puller, receipt| {
        puller.settle(receipt, verdict.clone())
    }))
}

async fn extend(
    x: &Exchange<'_>,
    request: Request<'_, ExtendEvents>,
) -> Result<Json<ReceiptOutcome>, Fault> {
    let [pubsub, topic] = request.path()?;
    let component = subscribable(x.host, &pubsub, &topic)?;
    let wanted =
        request.json_with(|body| parse_object(body, "a valid request to extend leases")).await?;
    let lease = lease(wanted.lease_in_seconds)?;
    Ok(apply_to_receipts(x, (&component, &topic), wanted.receipts, |puller, receipt| {
        puller.extend(receipt, lease)
    }))
}

/// Applies `done` to leased events; the response lists the receipts that are unknown.
fn apply_to_receipts(
    x: &Exchange<'_>,
    (component, topic): (&PubsubComponent, &str),
    receipts: Vec<String>,
    done: impl Fn(&Puller, &str) -> bool,
) -> Json<ReceiptOutcome> {
    let count = receipts.len();
    let unknown = Pullers::of(x.host).apply((&component.name, topic), receipts, done);
    Json(ReceiptOutcome { done: count - unknown.len(), unknown })
}
