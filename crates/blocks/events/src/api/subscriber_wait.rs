//! Opens the [gate](Gate) of each external broker: after the component's delay, and once the app's temporary groups exist.

use super::{PubsubComponent, readers::Store};
use crate::{AnyBroker, ExternalBroker, relay::Gate};
use futures_util::{FutureExt, StreamExt, stream::FuturesUnordered};
use outrigger_kernel::{BoxFuture, Deadline, World, within};
use outrigger_keyspace::Space;
use outrigger_resources::{Issue, Settings, spellings};
use outrigger_server::{
    Components, Host,
    metadata::messages::RuntimeMetadata,
    names::NOT_SERVED,
    problems::{ListedProblem, Reported, Severity, command_line, report},
    registry::forward::{ForwardedRequest, other_processes},
};
use std::{
    convert::Infallible,
    future::ready,
    pin::pin,
    sync::{Arc, Weak, atomic::Ordering},
    time::Duration,
};

pub(super) const WAIT_FOR_SUBSCRIBERS: &str = "waitForSubscribers";
const DELAY_MAX: Duration = Duration::from_secs(60 * 60);
/// The limit of the wait for the runtime's own subscriptions. An app that cannot start must not keep its events from other apps.
const OWN_WAIT_MAX: Duration = Duration::from_secs(60);
/// The timeout of a ping, and the pause between two. A shorter wait is part of every start, and is not reported.
const PING_INTERVAL: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Reads the setting `waitForSubscribers`.
pub(super) fn delay(settings: &Settings<'_>) -> Result<Option<Duration>, Issue> {
    match settings.text(WAIT_FOR_SUBSCRIBERS).map(spellings::duration) {
        None => Ok(None),
        Some(Ok(delay)) if delay <= DELAY_MAX => Ok(Some(delay)),
        Some(_) => Err(settings.malformed(WAIT_FOR_SUBSCRIBERS, "a time of up to 1h, such as 2m")),
    }
}

/// The gate of a new `broker`.
pub(super) fn gate(broker: &dyn ExternalBroker, delay: Option<Duration>) -> Gate {
    match delay {
        Some(Duration::ZERO) => Gate::open(),
        None if !broker.has_temporary_groups() => Gate::open(),
        _ => Gate::closed(delay.unwrap_or_default()),
    }
}

/// Whether the broker of the component `pubsub` [awaits subscribers](AnyBroker::awaits_subscribers).
#[must_use]
pub fn awaits_subscribers(host: &Host, pubsub: &str) -> bool {
    let components = host.components.load();
    components
        .of::<PubsubComponent>()
        .get(pubsub)
        .is_some_and(|component| component.broker.awaits_subscribers())
}

/// Starts the wait for each broker of `components` that is new.
pub(crate) fn start(host: &Arc<Host>, components: &Components) {
    let brokers = components.of::<PubsubComponent>().values();
    for component in brokers.filter(|component| component.broker.awaits_subscribers()) {
        let AnyBroker::External(external) = &component.broker else { continue };
        external.gate.start.call_once(|| {
            let wait = Wait {
                host: Arc::downgrade(host),
                world: Arc::clone(&host.world),
                store: host.part().get().map(|Store(space)| space.clone()),
                pubsub: Arc::clone(&component.name),
                gate: Arc::clone(&external.gate),
            };

            // Without a configured port, this may be a script that ends before any wait would.
            let may_lack_groups =
                host.settings.app.port.is_some() && component.broker.has_temporary_groups();
            let has_subscribed = component.broker.has_recorded_subscription();
            let expects_app = async move { may_lack_groups && has_subscribed.await };
            drop(host.world.spawn("wait for subscribers", Box::pin(wait.run(expects_app))));
        });
    }
}

struct Wait {
    host: Weak<Host>,
    world: Arc<dyn World>,
    store: Option<Space>,
    pubsub: Arc<str>,
    gate: Arc<Gate>,
}

impl Wait {
    async fn run(mut self, expects_app: impl Future<Output = bool>) {
        let store = self.store.take();
        let stages = async {
            // Nothing subscribes while the store is on hold, as after a restore.
            if let Some(store) = store {
                store.while_held().await;
            }
            self.wait_for_delay().await;
            self.wait_for_own_subscriptions(expects_app).await;
            self.gate.opened.cancel();
        };

        tokio::select! {
            biased;
            () = stages => {}
            () = self.until_unused() => {}
        }
    }

    async fn wait_for_delay(&self) {
        let delay = self.gate.delay;
        if !delay.is_zero() {
            let cause = format!("the component sets {WAIT_FOR_SUBSCRIBERS} to {delay:?}");
            tracing::warn!(
                pubsub = &*self.pubsub,
                "outbox events, delayed events and saga steps wait, because {cause}"
            );
            let _listed = self.report(&cause);
            self.until_reachable_for(delay).await;
            tracing::warn!(
                pubsub = &*self.pubsub,
                "the {delay:?} of {WAIT_FOR_SUBSCRIBERS} have passed; remove the setting, or the next start waits again"
            );
        }
        self.gate.delay_over.cancel();
    }

    async fn wait_for_own_subscriptions(&self, expects_app: impl Future<Output = bool>) {
        let pubsub = &*self.pubsub;
        let mut subscribed = pin!(self.until_subscribed(expects_app));
        if self.within(PING_INTERVAL, &mut subscribed).await.is_some() {
            return;
        }
        tracing::info!(
            pubsub,
            "outbox events and delayed events wait until the app has subscribed"
        );

        let _listed = self.report("the app has not subscribed yet");
        tokio::select! {
            biased;
            () = subscribed => {}
            () = self.until_reachable_for(OWN_WAIT_MAX) => {
                tracing::warn!(pubsub, "the app has not subscribed within {OWN_WAIT_MAX:?}; outbox events and delayed events are now published to the subscribers that exist. For a longer wait, set {WAIT_FOR_SUBSCRIBERS}");
            }
        }
    }

    /// An outage does not count, because at its end the stored events would race the subscriptions.
    async fn until_reachable_for(&self, mut time: Duration) {
        while !time.is_zero() {
            let probe =
                |host: Arc<Host>| Some(host.components.load().probes.get(&*self.pubsub)?.ping());
            let ping = self.host.upgrade().and_then(probe);
            let is_reachable = match ping {
                Some(ping) => self.within(PING_INTERVAL, ping).await == Some(Ok(())),
                None => true,
            };
            self.world
                .sleep(if is_reachable { time.min(PING_INTERVAL) } else { PING_INTERVAL })
                .await;
            if is_reachable {
                time = time.saturating_sub(PING_INTERVAL);
            }
        }
    }

    async fn until_subscribed(&self, expects_app: impl Future<Output = bool>) {
        // If the store is down, the app may well have subscribed before `expects_app` is known.
        tokio::select! {
            biased;
            () = self.gate.app_subscribed.cancelled() => {}
            false = expects_app => {}
            never = self.watch_other_instances() => match never {},
        }
    }

    async fn watch_other_instances(&self) -> Infallible {
        loop {
            self.world.sleep(POLL_INTERVAL).await;
            let requests = self.host.upgrade().map(|host| ask_other_instances(&host, &self.pubsub));
            let answer = self.within(PING_INTERVAL, requests.unwrap_or_default().any(ready)).await;
            self.gate.is_subscribed_elsewhere.store(answer == Some(true), Ordering::Relaxed);
        }
    }

    fn report(&self, cause: &str) -> Option<Reported> {
        let host = self.host.upgrade()?;
        let app = host.storage_name();
        let what =
            format!("outbox events and delayed events for {} wait for subscribers", self.pubsub);
        let problem = ListedProblem::new(Severity::Warning, "awaiting-subscribers", &app, what);
        let problem = problem.since(self.world.wall()).cause(cause).about("target", &*self.pubsub);
        Some(report(&host, problem.next(command_line("metadata", &[], Some(app.as_str())))))
    }

    /// Returns once a reload or a stop has dropped the broker, which has the only other references to the gate.
    async fn until_unused(&self) {
        while Arc::strong_count(&self.gate) > 1 {
            self.world.sleep(POLL_INTERVAL).await;
        }
    }

    async fn within<T>(&self, time: Duration, work: impl Future<Output = T>) -> Option<T> {
        within(&*self.world, Deadline::after(&*self.world, time), work).await.ok()
    }
}

/// Asks each other instance of the app whether it has subscribed on `pubsub`. The registry also lists those that are starting.
fn ask_other_instances(
    host: &Host,
    pubsub: &Arc<str>,
) -> FuturesUnordered<BoxFuture<'static, bool>> {
    let Some(registry) = host.registry.get() else { return FuturesUnordered::new() };
    let request = ForwardedRequest {
        app: host.storage_name().into(),
        method: "GET".to_owned(),
        uri: "/v1.0/metadata".to_owned(),
        ..ForwardedRequest::default()
    };
    let mut nodes = other_processes(host);
    nodes.retain(|node| node.app_names().any(|app| app == request.app));

    let ask = |process: &str| {
        let pubsub = Arc::clone(pubsub);
        let response = (registry.send)(process, request.clone());
        response
            .map(move |result| result.is_ok_and(|response| has_subscribed(&response.body, &pubsub)))
            .boxed()
    };
    nodes.iter().map(|node| ask(&node.instance.id)).collect()
}

fn has_subscribed(metadata: &[u8], pubsub: &str) -> bool {
    let Ok(RuntimeMetadata { mut subscriptions, .. }) = serde_json::from_slice(metadata) else {
        return false;
    };
    subscriptions.retain(|subscription| subscription.pubsubname == pubsub);
    !subscriptions.is_empty()
        && subscriptions.iter().all(|subscription| !subscription.metadata.contains_key(NOT_SERVED))
}
