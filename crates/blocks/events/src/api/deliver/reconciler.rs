//! The reconciler: the task that compares an app's desired subscriptions with the active ones, and opens or closes the
//! difference.
//!
//! ```text
//!   waiting for the app to listen, to be healthy --> asking it --> serving
//!                                                                  |  ^
//!  a change of what should be, or of health; something that failed --'  '-- compare, then change only the difference
//! ```
//!
//! Nothing is served until the app has listed its subscriptions, because its response may reroute a declared topic.
//! From then on each pass compares the desired and the active subscriptions. Unchanged ones are left alone. A changed
//! one may finish its deliveries. Its successor opens at once, unless that would break the order or a limit of one delivery
//! at a time: then it waits until the old one has left.

use super::{
    absence::Absence,
    app_consumer::AppConsumer,
    consumer_ids::ConsumerIds,
    desired::{Desired, Progress, Shared, Stage},
    discovery::{self, NoList},
    grpc_app::GrpcApp,
    http_app::HttpApp,
    patterns::Patterns,
    refusal::{Checked, Refusal, check, refused},
    slow_start::{self, SlowStart},
    subscription::{
        Key, Refusals, Subscription, change_grace, is_same, merge, note_refusal, report_left,
    },
    topic_consumer::TopicConsumer,
};
use crate::{
    AnyBroker, Consumer, Left, SubscriptionHandle,
    api::{PubsubComponent, ReservedTopics},
    running::finished,
};
use futures_util::{FutureExt, StreamExt, future::join_all, stream::FuturesUnordered};
use outrigger_calls::{AppChannel, Health};
use outrigger_kernel::{BoxFuture, Deadline, Kind, Problem, within};
use outrigger_server::calls::presence::until_closed;
use std::{
    collections::{BTreeMap, BTreeSet},
    future::pending,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};
use tokio::sync::{Notify, Semaphore, watch};
use tokio_util::sync::CancellationToken;

/// How long an unhealthy app keeps its subscriptions to external brokers, and how long it may then finish its deliveries.
const UNHEALTHY_MAX: Duration = Duration::from_secs(30);
/// Most subscriptions that are being opened at once; each takes some ten kilobytes meanwhile.
const OPENING_MAX: usize = 500;
/// How long opening a subscription may take before it counts as failed.
const OPEN_WAIT: Duration = Duration::from_secs(10);
/// How long, beyond the grace period, the last verdicts may take to be committed.
const SETTLING_MAX: Duration = Duration::from_secs(6);
/// How long to wait before a subscription that was lost is opened again.
const LOST_PAUSE: Duration = Duration::from_millis(100);
/// How often a subscription that waits for its predecessor is looked at.
const HANDOVER_PAUSE: Duration = Duration::from_millis(50);
/// The pause before a failed subscribe is retried.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

pub(crate) struct Reconciler {
    shared: Arc<Shared>,
    app: App,
    /// Whether there has been a reason to ask the app for its subscriptions.
    has_to_ask: bool,
    /// Whether it has had a broker. It is asked again when it gets its first.
    has_had_broker: bool,
    serving: BTreeMap<Key, ActiveSubscription>,
    /// The subscriptions that were ended, and are finishing their deliveries. Only this task polls them.
    leaving: FuturesUnordered<BoxFuture<'static, Left>>,
    /// The leaving subscriptions whose successors wait for them.
    handovers: BTreeMap<Key, Handover>,
    refusals: Refusals,
    consumer_ids: ConsumerIds,
    patterns: Patterns,
    /// Starts another pass while a subscription has failed to open, or waits for its predecessor.
    retry_timer: Option<BoxFuture<'static, ()>>,
}

/// The state of the app, and of the discovery of its subscriptions.
#[derive(Default)]
struct App {
    listens: bool,
    port_opening: Option<BoxFuture<'static, ()>>,
    /// Once it listens, the wait for its port to close. The next process may have other subscriptions.
    port_closing: Option<BoxFuture<'static, ()>>,
    /// Notified by a delivery that has given up waiting for it.
    found_unreachable: Arc<Notify>,
    /// From then on, the wait for its port to open again.
    returning: Option<BoxFuture<'static, ()>>,
    /// Its health at the last pass that could have asked it. Discovery runs when it becomes healthy, so clearing this has it asked again.
    was_healthy: bool,
    /// The wait for [`UNHEALTHY_MAX`].
    unhealthy_timer: Option<BoxFuture<'static, ()>>,
    /// Its programmatic subscriptions; `None` until discovery has ended.
    programmatic: Option<Vec<Arc<Subscription>>>,
    /// The running discovery.
    asking: Option<BoxFuture<'static, Result<Vec<Subscription>, NoList>>>,
    /// Whether `programmatic` is what the app has said, and not merely empty because the app has failed. Until then any path may
    /// be the route of a subscription, so nothing is let in from a gateway.
    is_list_known: bool,
    /// The discovery that follows a failed one. Nothing waits for it.
    asking_again: Option<BoxFuture<'static, Result<Vec<Subscription>, NoList>>>,
}

/// One subscription that is served.
struct ActiveSubscription {
    subscription: Arc<Subscription>,
    component: Arc<PubsubComponent>,
    handle: SubscriptionHandle,
    /// The consumer that calls the app.
    route: Arc<dyn Consumer>,
    /// Cancelled when it ends, so that its deliveries stop waiting for an unreachable app.
    leaving: CancellationToken,
}

/// A subscription that leaves before its successor opens.
struct Handover {
    /// Cancelled once it has left.
    left: CancellationToken,
    /// Kept for streams that open meanwhile, whose events must not pass the route by.
    route: Arc<dyn Consumer>,
}

/// A subscription that is about to be opened.
struct Opening<'a> {
    key: Key,
    subscription: &'a Arc<Subscription>,
    /// `None` if the app has no broker of that name.
    component: Option<&'a Arc<PubsubComponent>>,
}

impl Reconciler {
    pub(crate) fn new(shared: Arc<Shared>) -> Self {
        Self {
            has_to_ask: shared.target.ask_without_broker || !shared.target.ask_for_subscriptions,
            has_had_broker: false,
            shared,
            app: App::default(),
            serving: BTreeMap::new(),
            leaving: FuturesUnordered::new(),
            handovers: BTreeMap::new(),
            refusals: BTreeMap::new(),
            consumer_ids: ConsumerIds::default(),
            patterns: Patterns::default(),
            retry_timer: None,
        }
    }

    pub(crate) async fn run(mut self) {
        let mut changes = self.shared.desired.subscribe();
        let mut standby = self.shared.target.standby.clone();
        loop {
            let mut desired = changes.borrow_and_update().clone();
            let settled = match desired.stage {
                Stage::Gone => return,
                Stage::Rest(grace) => {
                    self.stop_all(grace).await;
                    self.publish_list(&merge(&desired.declared, &[]), "the app does not run");
                    true
                }
                Stage::Serve => self.reconcile(&mut desired).await,
            };

            self.publish_routes();
            self.shared.progress.send_replace(Progress { number: desired.number, settled });

            tokio::select! {
                // A shutdown also ends subscriptions, which is not unexpected.
                biased;
                changed = changes.changed() => if changed.is_err() { return },
                () = health_changed(&mut desired.health) => {}
                Ok(()) = standby.changed() => {}
                () = until_exposed(&self.shared), if !self.has_to_ask => self.has_to_ask = true,
                () = finished(&mut self.retry_timer) => {}
                () = finished(&mut self.app.port_opening) => self.app.listens = true,
                () = finished(&mut self.app.port_closing) => self.port_closed(),
                () = finished(&mut self.app.returning) => {}
                () = finished(&mut self.app.unhealthy_timer) => self.end_external(),
                () = self.app.found_unreachable.notified() => self.await_return(),
                listed = finished(&mut self.app.asking) => self.discovered(listed),
                listed = finished(&mut self.app.asking_again) => self.discovered(listed),
                () = self.patterns.changed() => {}
                () = drive(&mut self.leaving) => {}
                () = any_ended(&self.serving) => self.drop_ended().await,
            }
        }
    }

    /// Tells the app's streams which topics also have a route.
    fn publish_routes(&self) {
        let served = self.serving.iter().map(|(key, served)| (key, &served.route));
        let handed_over = self.handovers.iter().map(|(key, old)| (key, &old.route));
        let routes = served.chain(handed_over).map(|(key, route)| (key.clone(), Arc::clone(route)));
        self.shared.streams.set_routes(routes.collect());
    }

    /// Runs one reconciliation pass. Returns whether nothing is left to do.
    async fn reconcile(&mut self, desired: &mut Desired) -> bool {
        let healthy = desired.health.as_mut().is_none_or(|verdict| {
            // Marked as seen, so that only later changes wake the loop.
            *verdict.borrow_and_update() == Health::Healthy
        });
        let desired = &*desired;
        self.shared.streams.follow(&desired.components);

        let Some(channel) = self.shared.target.app.clone() else {
            self.refuse_all(desired);
            self.publish_list(&merge(&desired.declared, &[]), "");
            return true;
        };

        if !self.has_had_broker && !desired.components.of::<PubsubComponent>().is_empty() {
            // An app may have got its subscriptions together with its first broker, so it is asked as if it had recovered.
            self.has_had_broker = true;
            self.app.was_healthy = false;
        }
        self.has_to_ask |= self.has_had_broker || !desired.declared.is_empty();
        self.ask_when_ready(&channel, healthy);

        let Some(programmatic) = &self.app.programmatic else {
            self.publish_list(
                &merge(&desired.declared, &[]),
                "the app has not yet said what it subscribes to",
            );
            let expects_list = healthy && self.has_to_ask;
            return self.app.listens && !expects_list;
        };
        let asked = merge(&desired.declared, programmatic);
        let world = &*self.shared.target.world;
        let asked = self.consumer_ids.decide(asked, &desired.components, world).await;
        let mut failed = asked.is_provisional();
        let wanted = self.patterns.expand(asked, &desired.components, &self.shared.target);
        self.end_unwanted(&wanted, desired);

        if healthy {
            self.app.unhealthy_timer = None;
        } else if self.app.unhealthy_timer.is_none() {
            self.app.unhealthy_timer = Some(self.shared.target.world.sleep(UNHEALTHY_MAX));
        }

        // An app that is away only has its subscriptions paused. One that is held back also gets no new ones.
        let held_back = desired.paused || desired.is_on_hold || !healthy;
        let is_away = self.app.returning.is_some();
        for served in self.serving.values() {
            if held_back || is_away { served.handle.pause() } else { served.handle.resume() }
        }

        let mut to_serve = wanted.clone();
        if *self.shared.target.standby.borrow() {
            // See the module `standby`.
            let components = desired.components.of::<PubsubComponent>();
            to_serve.retain(|subscription| {
                components.get(&*subscription.pubsub).is_none_or(|component| is_embedded(component))
            });
            self.end_external();
        }

        if !held_back {
            let to_retry = self.serve(&to_serve, desired, &channel).await;
            self.note_subscribed(desired, &to_retry);
            failed |= !to_retry.is_empty();
        }

        let awaits_handover = !held_back && !self.handovers.is_empty();
        self.retry_timer = if failed {
            Some(self.shared.target.world.sleep(RETRY_PAUSE))
        } else if awaits_handover {
            Some(self.shared.target.world.sleep(HANDOVER_PAUSE))
        } else {
            None
        };

        let reason = if awaits_handover {
            "the subscription that it replaces is finishing its deliveries"
        } else if to_serve.len() < wanted.len() {
            "a rollout gives these events to another version"
        } else if desired.is_on_hold {
            "the store is on hold"
        } else {
            "the app is unhealthy or paused"
        };
        self.publish_list(&wanted, reason);
        let mut refusals = self.refusals.clone();
        refusals.extend(self.patterns.refusals.clone());
        self.shared.refusals.store(Arc::new(refusals));

        let is_discovering = self.app.asking.is_some() || self.patterns.is_starting();
        !failed && !awaits_handover && (held_back || !is_discovering)
    }

    /// Tells each broker whose subscriptions are all open, so that it may publish its stored events.
    fn note_subscribed(&self, desired: &Desired, to_retry: &[Key]) {
        if !self.is_list_complete() {
            return;
        }
        let missing = to_retry.iter().chain(self.handovers.keys());
        let incomplete = BTreeSet::from_iter(missing.map(|key| &*key.pubsub));
        for (name, component) in desired.components.of::<PubsubComponent>() {
            if let Some(gate) = component.broker.gate()
                && !incomplete.contains(name.as_str())
            {
                gate.app_subscribed.cancel();
            }
        }
    }

    /// Whether the subscriptions that the running app asks for are known.
    fn is_list_complete(&self) -> bool {
        self.app.is_list_known && self.app.listens && self.app.asking.is_none()
    }

    /// Stores the result of discovery. Without a list, the earlier subscriptions stay.
    fn discovered(&mut self, result: Result<Vec<Subscription>, NoList>) {
        let programmatic = self.app.programmatic.get_or_insert_default();
        match result {
            Ok(list) => {
                *programmatic = list.into_iter().map(Arc::new).collect();
                self.app.is_list_known = true;
            }
            Err(NoList::NotOffered) => self.app.is_list_known = true,
            Err(NoList::Failed) => self.ask_again(),
        }
    }

    /// Keeps asking, so that one error does not keep events and the clients of a gateway away until a restart.
    fn ask_again(&mut self) {
        let shared = Arc::clone(&self.shared);
        let Some(channel) = shared.target.app.clone() else { return };
        self.app.asking_again = Some(Box::pin(async move {
            let target = &shared.target;
            let report = |why| shared.set_discovery_failure(why);
            discovery::ask_until_known(&channel, &target.app_id, &*target.world, report).await
        }));
    }

    fn port_closed(&mut self) {
        self.app.listens = false;
        self.app.was_healthy = false;
        self.app.asking_again = None;
        // The failure was that of the process that has ended.
        self.shared.set_discovery_failure(None);
    }

    fn await_return(&mut self) {
        if self.app.returning.is_some() {
            return;
        }
        let Some(channel) = self.shared.target.app.clone() else { return };
        tracing::warn!("the app is away; its events wait for it, or go to its other instances");
        self.app.returning = Some(Box::pin(async move { discovery::listening(&channel).await }));
    }

    /// Ends the subscriptions to external brokers. A paused one stays in its group while the app has an event of it, so an
    /// app that hangs would keep its partitions.
    fn end_external(&mut self) {
        let external = self.serving.extract_if(.., |_, served| !is_embedded(&served.component));
        for (_, served) in external.collect::<Vec<_>>() {
            self.leave(served, UNHEALTHY_MAX);
        }
    }

    /// Starts discovery once the app listens and is healthy, and again when it has recovered.
    fn ask_when_ready(&mut self, channel: &Arc<AppChannel>, healthy: bool) {
        let recovered = healthy && !self.app.was_healthy;
        if !self.app.listens {
            self.app.port_opening.get_or_insert_with(|| {
                let channel = Arc::clone(channel);
                Box::pin(async move { discovery::listening(&channel).await })
            });
            return;
        }
        if !self.has_to_ask {
            return;
        }

        self.app.port_closing.get_or_insert_with(|| {
            let world = Arc::clone(&self.shared.target.world);
            let channel = Arc::clone(channel);
            Box::pin(async move { until_closed(&channel, &*world).await })
        });
        self.app.was_healthy = healthy;
        if !recovered {
            return;
        }

        let channel = Arc::clone(channel);
        let world = Arc::clone(&self.shared.target.world);
        if self.shared.target.ask_for_subscriptions {
            let app_id = Arc::clone(&self.shared.target.app_id);
            let shared = Arc::clone(&self.shared);
            let report = move |why| shared.set_discovery_failure(why);
            self.app.asking_again = None;
            let ask = async move { discovery::ask(&channel, &app_id, &*world, report).await };
            self.app.asking = Some(Box::pin(ask));
        } else {
            self.discovered(Err(NoList::NotOffered));
        }
    }

    /// Ends the subscriptions that are no longer wanted, or whose component is gone.
    fn end_unwanted(&mut self, wanted: &[Arc<Subscription>], desired: &Desired) {
        let wanted: BTreeSet<Key> = wanted.iter().map(|subscription| subscription.key()).collect();
        let is_gone = |key: &Key, _: &mut ActiveSubscription| {
            !wanted.contains(key)
                || !desired.components.of::<PubsubComponent>().contains_key(&*key.pubsub)
        };
        let gone: Vec<ActiveSubscription> =
            self.serving.extract_if(.., is_gone).map(|(_, served)| served).collect();

        self.refusals.retain(|key, _| wanted.contains(key));
        self.handovers.retain(|key, _| wanted.contains(key));
        for served in gone {
            tracing::info!(pubsub = %served.subscription.pubsub, topic = %served.subscription.topic, "unsubscribed");
            self.retire(served);
        }
    }

    /// Removes the subscriptions that ended without being stopped: their group was deleted, or their dispatcher died. The next
    /// pass opens those that are still wanted; the pause prevents a busy loop if they end again at once.
    async fn drop_ended(&mut self) {
        self.serving.retain(|Key { pubsub, topic, .. }, served| {
            let has_ended = served.handle.ended().now_or_never().is_some();
            if has_ended {
                tracing::info!(%pubsub, %topic, "a subscription has ended; subscribing again");
            }
            !has_ended
        });
        self.shared.target.world.sleep(LOST_PAUSE).await;
    }

    /// Ends a subscription that has been replaced or removed.
    fn retire(&self, old: ActiveSubscription) {
        let grace = change_grace(&old.component);
        self.leave(old, grace);
    }

    fn leave(&self, served: ActiveSubscription, grace: Duration) {
        self.leaving.push(Box::pin(leave(served, grace)));
    }

    /// Whether the subscription to `key` on `new` has to wait for the one that it replaces, which is then made to leave.
    fn awaits_handover(&mut self, key: &Key, new: &PubsubComponent) -> bool {
        // A stream is another member of the group, so deliveries overlap in any case.
        let must_wait =
            self.serving.get(key).is_some_and(|old| !may_overlap(key, &old.component, new))
                && self.shared.streams.listeners(key).is_none();
        if must_wait && let Some(old) = self.serving.remove(key) {
            let left = CancellationToken::new();
            let route = Arc::clone(&old.route);
            let guard = left.clone().drop_guard();
            let grace = change_grace(&old.component);
            self.leaving.push(Box::pin(leave(old, grace).inspect(|_| drop(guard))));
            self.handovers.insert(key.clone(), Handover { left, route });
        }
        self.handovers.contains_key(key)
    }

    /// Whether `subscription` is served as it is, on an equal `component` that still allows it.
    fn is_up_to_date(
        &self,
        key: &Key,
        subscription: &Subscription,
        component: &Arc<PubsubComponent>,
    ) -> bool {
        let Some(served) = self.serving.get(key) else { return false };
        // Only the scopes of the component limit a filter, and `is_same` compares them.
        let is_allowed = subscription.is_filter(component)
            || component.can_subscribe(&self.shared.target.app_id, &key.topic);
        *served.subscription == *subscription && is_same(&served.component, component) && is_allowed
    }

    /// Opens the wanted subscriptions that are missing or have changed. Returns those that failed transiently.
    async fn serve(
        &mut self,
        wanted: &[Arc<Subscription>],
        desired: &Desired,
        channel: &Arc<AppChannel>,
    ) -> Vec<Key> {
        self.handovers.retain(|_, old| !old.left.is_cancelled());

        let mut opening = Vec::new();
        for subscription in wanted {
            let key = subscription.key();
            let Key { pubsub, topic, .. } = &key;
            if let Some(conflict) = ReservedTopics::against_app(&desired.components, pubsub, topic)
            {
                if let Some(old) = self.serving.remove(&key) {
                    self.retire(old);
                }
                self.refuse(
                    &key,
                    &Problem::new("SUBSCRIPTION_INVALID", Kind::Invalid, conflict.to_string()),
                );
                continue;
            }

            let component = desired.components.of::<PubsubComponent>().get(&**pubsub);
            // Without a component it is opened all the same, and refused there.
            if let Some(component) = component
                && (self.is_up_to_date(&key, subscription, component)
                    || self.awaits_handover(&key, component))
            {
                continue;
            }
            opening.push(Opening { key, subscription, component });
        }

        let limit = slow_start::limit(&self.shared.target.world, opening.len());
        let mut opened = Vec::with_capacity(opening.len());
        for batch in opening.chunks(OPENING_MAX) {
            let opens = batch.iter().map(|opening| self.open(opening, channel, limit.clone()));
            let all_opened = join_all(opens);
            opened.extend(all_opened.await);
        }

        let mut failed = Vec::new();
        for (key, opened) in opened {
            match opened {
                Ok(served) => {
                    let pubsub = &served.subscription.pubsub;
                    let topic = &served.subscription.topic;
                    let group = key.consumer_id.as_deref();
                    tracing::info!(%pubsub, %topic, group, "subscribed");
                    served.component.broker.record_subscription(topic);
                    self.refusals.remove(&key);
                    if let Some(old) = self.serving.insert(key, served) {
                        self.retire(old);
                    }
                }
                Err(refusal) => {
                    if refusal.transient {
                        failed.push(key.clone());
                    } else if let Some(old) = self.serving.remove(&key) {
                        // Do not keep serving it with outdated settings.
                        self.retire(old);
                    }
                    self.refuse(&key, &refusal.problem);
                }
            }
        }
        failed
    }

    /// Opens a subscription. The future does not borrow the reconciler, so that many can run at once.
    fn open(
        &self,
        opening: &Opening<'_>,
        channel: &Arc<AppChannel>,
        limit: Option<Arc<Semaphore>>,
    ) -> BoxFuture<'static, (Key, Result<ActiveSubscription, Refusal>)> {
        let key = opening.key.clone();
        let subscription = Arc::clone(opening.subscription);
        let component = opening.component.cloned();
        let channel = Arc::clone(channel);
        let target = self.shared.target.clone();
        let streams = Arc::clone(&self.shared.streams);
        let noticed = Arc::clone(&self.app.found_unreachable);

        Box::pin(async move {
            let world = Arc::clone(&target.world);
            let Checked { component, mut context, filter } =
                match check(&subscription, component, target.clone(), &channel) {
                    Ok(checked) => checked,
                    Err(problem) => return (key, Err(Refusal { problem, transient: false })),
                };

            let has_stream = {
                let streams = Arc::clone(&streams);
                let key = key.clone();
                Box::new(move || streams.listeners(&key).is_some())
            };
            context.absence = Some(Absence { noticed, has_stream });

            let leaving = context.leaving.clone();
            let options = target.options(&subscription, &component);
            let route: Arc<dyn Consumer> = if channel.target().protocol.is_grpc() {
                Arc::new(AppConsumer { context, transport: GrpcApp::new(channel) })
            } else {
                Arc::new(AppConsumer { context, transport: HttpApp(channel) })
            };
            let mut consumer: Arc<dyn Consumer> = Arc::new(TopicConsumer {
                key: key.clone(),
                streams,
                target,
                filter: filter.map(Arc::new),
                route: Some(Arc::clone(&route)),
                listeners: None,
            });

            // The wait would count against a policy's timeout.
            if let Some(limit) = limit
                && component.inbound.timeout.is_none()
            {
                consumer = Arc::new(SlowStart { limit, leaving: leaving.clone(), consumer });
            }

            let deadline = Deadline::after(&*world, OPEN_WAIT);
            let opened =
                within(&*world, deadline, component.broker.subscribe(options, consumer)).await;
            let opened = match opened {
                Ok(Ok(handle)) => {
                    Ok(ActiveSubscription { subscription, component, handle, route, leaving })
                }
                Ok(Err(error)) => Err(refused(&error)),
                Err(_) => Err(Refusal {
                    problem: Problem::new(
                        "SUBSCRIBE",
                        Kind::Timeout,
                        "the broker has not answered yet, or the group is rebalancing; trying again",
                    ),
                    transient: true,
                }),
            };
            (key, opened)
        })
    }

    /// Records why a subscription is not served, and logs a new reason once.
    fn refuse(&mut self, key: &Key, problem: &Problem) {
        let now = self.shared.target.world.wall();
        note_refusal(&mut self.refusals, key, problem.to_string(), now);
    }

    fn refuse_all(&mut self, desired: &Desired) {
        for subscription in merge(&desired.declared, &[]) {
            let problem =
                Problem::new("NO_APP", Kind::NotConfigured, "the app has no port to deliver to")
                    .advise("start it with --app-port, or open a stream");
            self.refuse(&subscription.key(), &problem);
        }
    }

    /// Publishes the list of `wanted` subscriptions. Each that is not served gets its refusal as the reason, or else
    /// `default_reason`.
    fn publish_list(&self, wanted: &[Arc<Subscription>], default_reason: &str) {
        let listed = wanted.iter().map(|subscription| {
            let key = subscription.key();
            if self.serving.contains_key(&key) {
                return subscription.listed(None);
            }
            let reason = self.refusals.get(&key).map_or(default_reason, |failure| &failure.cause);
            subscription.listed(Some(reason))
        });

        // A gateway trusts the list while the flag is set. So the flag is cleared before an incomplete list is stored, and
        // set only after a complete one is.
        let is_complete = self.is_list_complete();
        self.shared.is_complete.fetch_and(is_complete, Ordering::AcqRel);
        self.shared.listed.store(Arc::new(listed.chain(self.patterns.listed()).collect()));
        self.shared.is_complete.store(is_complete, Ordering::Release);
    }

    /// Ends all subscriptions, and forgets the app: the next process that listens may be a different one.
    async fn stop_all(&mut self, grace: Duration) {
        self.app = App::default();
        self.consumer_ids = ConsumerIds::default();
        self.patterns = Patterns::default();
        self.shared.set_discovery_failure(None);
        self.retry_timer = None;
        self.handovers.clear();
        for served in std::mem::take(&mut self.serving).into_values() {
            self.leave(served, grace);
        }

        // Subscriptions that began to leave earlier may have a longer grace period than is allowed now.
        let world = Arc::clone(&self.shared.target.world);
        let deadline = Deadline::after(&*world, grace.saturating_add(SETTLING_MAX));
        let all_left = async {
            while let Some(left) = self.leaving.next().await {
                report_left(left);
            }
        };
        if within(&*world, deadline, all_left).await.is_err() {
            self.leaving.clear();
        }
    }
}

/// Waits until a subscription ends without being stopped.
async fn any_ended(serving: &BTreeMap<Key, ActiveSubscription>) {
    let mut ends: FuturesUnordered<_> =
        serving.values().map(|served| served.handle.ended()).collect();
    if ends.next().await.is_none() {
        pending::<()>().await;
    }
}

/// Lets the subscriptions that are leaving finish. Never returns: a pass after each of them would cost their number squared.
async fn drive(leaving: &mut FuturesUnordered<BoxFuture<'static, Left>>) {
    while let Some(left) = leaving.next().await {
        report_left(left);
    }
    pending::<()>().await;
}

/// Waits until a request has come through a gateway.
async fn until_exposed(shared: &Shared) {
    drop(shared.is_exposed.subscribe().wait_for(|is_exposed| *is_exposed).await.map(drop));
}

fn is_embedded(component: &PubsubComponent) -> bool {
    matches!(component.broker, AnyBroker::Embedded(_))
}

/// Whether a subscription on `new` may open while the one on `old` has deliveries in flight. The embedded broker keeps the
/// order among the members of a group itself, and another group must exist at once so that it misses no event.
fn may_overlap(key: &Key, old: &PubsubComponent, new: &PubsubComponent) -> bool {
    let is_renamed = key.consumer_id.is_none() && old.consumer_group != new.consumer_group;
    let is_other_group = is_renamed || is_embedded(old) != is_embedded(new);
    is_other_group || (is_embedded(old) && old.max_in_flight != 1)
}

/// Leaves the group first, so that returned messages do not count as failed; then cancels the waits for an unreachable
/// app.
async fn leave(served: ActiveSubscription, grace: Duration) -> Left {
    let waiting = served.leaving;
    let (left, ()) =
        futures_util::join!(served.handle.stop(grace), async move { waiting.cancel() });
    left
}

/// Waits for the next change of health; pending forever if health is not watched.
async fn health_changed(health: &mut Option<watch::Receiver<Health>>) {
    let Some(verdict) = health else { return pending().await };
    if verdict.changed().await.is_err() {
        pending::<()>().await;
    }
}
