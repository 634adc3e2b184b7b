//! The handle to all subscriptions of one app: start, reload, pause and stop.
//!
//! Callers set the desired state ([`Desired`]); a task (`reconciler.rs`) applies it, and keeps retrying what fails. Changes
//! overwrite each other, so a burst of reloads is one change, and no caller waits for the app.

use super::{
    desired::{Desired, Progress, Shared, Stage},
    open_streams::StreamRefused,
    reconciler::Reconciler,
    stream::{StreamOpening, begin_stream},
    stream_ends::{Events, Verdicts},
    subscription::{Failure, Refusals, Subscription, warn_of_duplicates},
    target::DeliveryTarget,
};
use crate::api::{PubsubComponent, readers::Store};
use arc_swap::{ArcSwap, ArcSwapOption};
use outrigger_calls::Health;
use outrigger_kernel::{Deadline, within};
use outrigger_proto::runtime::v1 as pb;
use outrigger_resources as resources;
use outrigger_schemas::Checker;
use outrigger_server::{Components, Host, problems::NO_PORT};
use std::{
    fmt,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};
use tokio::sync::watch;

/// How long, beyond the grace period, the last verdicts may take to be committed.
const SETTLING_MAX: Duration = Duration::from_secs(10);

/// The subscriptions of one app.
pub struct Subscriptions {
    shared: Arc<Shared>,
}

impl Subscriptions {
    /// The subscriptions of the app of `host`.
    #[must_use]
    pub fn of(host: &Host) -> &Self {
        host.part().get_or_init(|| {
            let subscriptions = Self::new(DeliveryTarget {
                schemas: Checker::of(host).cloned(),
                app_id: Arc::clone(&host.app_id),
                instance_of: crate::api::instance_of(host),
                standby: host.standby.subscribe(),
                world: Arc::clone(&host.world),
                app: host.app.clone(),
                metrics: host.metrics.clone(),
                telemetry: Arc::clone(&host.telemetry),
                sampling_rate: host.settings.sampling_rate.clone(),
                ask_for_subscriptions: host.settings.ask_for_subscriptions,
                ask_without_broker: host.settings.ask_without_broker,
            });
            if let Some(Store(space)) = host.part().get() {
                subscriptions.shared.streams.store.get_or_init(|| space.clone());
            }
            subscriptions
        })
    }

    pub(super) fn target(&self) -> &DeliveryTarget {
        &self.shared.target
    }

    /// Creates an empty set. Streams can be opened at once; other subscriptions wait for [`Subscriptions::start`].
    #[must_use]
    pub fn new(target: DeliveryTarget) -> Self {
        let desired = Desired {
            number: 0,
            declared: Arc::new([]),
            components: Arc::default(),
            health: None,
            paused: false,
            is_on_hold: false,
            stage: Stage::Rest(Duration::ZERO),
        };
        Self {
            shared: Arc::new(Shared {
                target,
                desired: watch::channel(desired).0,
                progress: watch::channel(Progress::default()).0,
                listed: ArcSwap::default(),
                refusals: ArcSwap::default(),
                discovery_failure: ArcSwapOption::empty(),
                streams: Arc::default(),
                is_complete: AtomicBool::new(false),
                is_exposed: watch::Sender::new(false),
                started: AtomicBool::new(false),
            }),
        }
    }

    /// Waits until the app listens (and is healthy, if that is watched), asks it for its subscriptions, and serves them
    /// together with the `declared` ones. Later changes of health pause and resume deliveries; a recovered app is asked
    /// again, as it may be a newer version.
    ///
    /// Returns once that is done, or once the app listens but is unhealthy; false if [`Subscriptions::detach`] or
    /// [`Subscriptions::stop`] came in between. Dropping the future stops nothing. May be called again after either of
    /// them. Entries of `declared` that are scoped to other apps are ignored.
    pub async fn start(
        &self,
        declared: Vec<resources::Subscription>,
        components: Arc<Components>,
        health: Option<watch::Receiver<Health>>,
    ) -> bool {
        self.begin(&declared, components, health, false).await
    }

    /// Like [`Subscriptions::start`], for a store that is on hold: no subscription is opened until that is called.
    pub(crate) async fn discover(
        &self,
        components: Arc<Components>,
        health: Option<watch::Receiver<Health>>,
    ) {
        self.begin(&components.subscriptions, Arc::clone(&components), health, true).await;
    }

    /// Whether the reconciler runs.
    pub(crate) fn is_started(&self) -> bool {
        self.shared.started.load(Ordering::Acquire)
    }

    async fn begin(
        &self,
        declared: &[resources::Subscription],
        components: Arc<Components>,
        health: Option<watch::Receiver<Health>>,
        is_on_hold: bool,
    ) -> bool {
        self.shared.streams.reopen();
        let declared = self.for_this_app(declared);
        self.change(|desired| {
            desired.is_on_hold = is_on_hold;
            desired.declared = declared;
            desired.components = components;
            desired.health = health;
            desired.stage = Stage::Serve;
        });
        if !self.shared.started.swap(true, Ordering::AcqRel) {
            let reconciler = Reconciler::new(Arc::clone(&self.shared));
            let _task = self.shared.target.world.spawn("subscriptions", Box::pin(reconciler.run()));
        }
        self.settled().await;
        self.shared.desired.borrow().stage == Stage::Serve
    }

    /// Updates the declared subscriptions and the components. Unchanged subscriptions continue; removed ones may finish
    /// their deliveries. Returns once the reconciler has acted on the change.
    pub async fn reconcile(
        &self,
        declared: Vec<resources::Subscription>,
        components: Arc<Components>,
    ) {
        let declared = self.for_this_app(&declared);
        self.apply(|desired| {
            desired.declared = declared;
            desired.components = components;
        })
        .await;
    }

    /// Whether events are delivered at `path`; `None` until the app's subscriptions are known.
    pub(crate) fn has_route(&self, path: &outrigger_server::FoldedPath) -> Option<bool> {
        if !*self.shared.is_exposed.borrow() {
            self.shared.is_exposed.send_replace(true);
        }
        let listed =
            self.shared.is_complete.load(Ordering::Acquire).then(|| self.shared.listed.load())?;
        let mut rules = listed
            .iter()
            .flat_map(|subscription| &subscription.rules)
            .flat_map(|routes| &routes.rules);
        Some(rules.any(|rule| !rule.path.is_empty() && path.is(&rule.path)))
    }

    /// Whether requests from a gateway are refused because the app's subscriptions are not known.
    pub(crate) fn is_closed_to_gateway(&self) -> bool {
        *self.shared.is_exposed.borrow() && !self.shared.is_complete.load(Ordering::Acquire)
    }

    /// Stops new deliveries until [`Subscriptions::resume`]. Deliveries in flight continue, and so do streams, which
    /// end by themselves when the app fails.
    pub async fn pause(&self) {
        self.apply(|desired| desired.paused = true).await;
    }

    /// Ends the streams once their events in flight are settled, or after `grace`, and refuses new ones.
    pub fn end_streams(&self, grace: Duration) {
        self.shared.streams.begin_close(grace);
    }

    /// Lets the streams follow `components`. Unlike routes, they are served while the app has no port.
    pub(crate) fn update_streams(&self, components: &Components) {
        self.shared.streams.follow(components);
    }

    /// Starts and ends subscriptions after a change of what the app may subscribe to.
    pub(crate) fn check_again(&self, components: &Components) {
        self.update_streams(components);
        self.change(|_| ());
    }

    /// Whether streams are ended because the runtime stops.
    pub(crate) fn is_stopping(&self) -> bool {
        self.shared.streams.is_closed()
    }

    pub(crate) fn refusals(&self) -> Refusals {
        let mut refusals = Refusals::clone(&self.shared.refusals.load());
        refusals.extend(self.shared.streams.refusals());
        refusals
    }

    pub(crate) fn discovery_failure(&self) -> Option<Arc<Failure>> {
        self.shared.discovery_failure.load_full()
    }

    /// Whether the running app has said what it subscribes to, or is not asked.
    pub(crate) fn has_app_answered(&self) -> bool {
        self.shared.is_complete.load(Ordering::Acquire) || !self.shared.target.ask_for_subscriptions
    }

    /// Ends a pause.
    pub async fn resume(&self) {
        self.apply(|desired| desired.paused = false).await;
    }

    /// Waits until nothing is left to do, as [`Subscriptions::start`] does; forever if the app never listens.
    pub async fn settled(&self) {
        let number = self.shared.desired.borrow().number;
        let mut progress = self.shared.progress.subscribe();
        // The sender lives as long as this does.
        drop(progress.wait_for(|now| now.number >= number && now.settled).await);
    }

    /// Ends the deliveries to the app's port at once, after its process has exited. Messages in flight are redelivered
    /// without the attempt being counted. Streams end by themselves with the process, and a new process may open new
    /// ones.
    pub async fn detach(&self) {
        self.apply(|desired| desired.stage = Stage::Rest(Duration::ZERO)).await;
    }

    /// Ends all subscriptions: starts no new deliveries, gives those in flight `drain` to finish, then requeues the
    /// rest for the next start. New streams are refused.
    pub async fn stop(&self, drain: Duration) {
        let world = &*self.shared.target.world;
        let ending = async {
            let rest = self.apply(|desired| desired.stage = Stage::Rest(drain));
            tokio::join!(rest, self.shared.streams.close(drain));
        };
        let deadline = Deadline::after(world, drain.saturating_add(SETTLING_MAX));
        if within(world, deadline, ending).await.is_err() {
            tracing::warn!(app = %self.shared.target.app_id, "subscriptions did not end in time");
        }
    }

    /// All wanted subscriptions as the metadata API shows them, each with the reason if it is not served.
    pub(crate) fn list(&self) -> Vec<pb::PubsubSubscription> {
        let mut list = Vec::clone(&self.shared.listed.load());
        list.extend(
            self.shared.streams.list().iter().map(|subscription| subscription.listed(None)),
        );
        list
    }

    /// The declared subscriptions of an app without a port that no stream serves, each with that reason.
    pub(crate) fn without_port(host: &Host) -> Vec<pb::PubsubSubscription> {
        let components = host.components.load();
        let streams = &Self::of(host).shared.streams;
        if host.app.is_some() {
            return Vec::new();
        }

        components
            .subscriptions
            .iter()
            .filter(|resource| resource.head.applies_to(&host.app_id, None))
            .map(Subscription::declared)
            .filter(|subscription| streams.listeners(&subscription.key()).is_none())
            .map(|subscription| subscription.listed(Some(NO_PORT)))
            .collect()
    }

    /// Opens a stream of the events of one topic.
    ///
    /// # Errors
    /// See [`StreamRefused`].
    pub(crate) async fn open_stream(
        &self,
        component: Arc<PubsubComponent>,
        opening: StreamOpening,
    ) -> Result<(Events, Verdicts), StreamRefused> {
        begin_stream(&self.shared.streams, &self.shared.target, component, opening).await
    }

    /// The entries of `declared` that apply to this app. The namespace was checked when the files were read.
    fn for_this_app(&self, declared: &[resources::Subscription]) -> Arc<[Arc<Subscription>]> {
        let app_id = &*self.shared.target.app_id;
        let for_this_app =
            declared.iter().filter(|resource| resource.head.applies_to(app_id, None));
        let for_this_app: Arc<[_]> =
            for_this_app.map(|resource| Arc::new(Subscription::declared(resource))).collect();
        warn_of_duplicates(for_this_app.iter().map(|subscription| &**subscription), "the first");
        for_this_app
    }

    fn change(&self, change: impl FnOnce(&mut Desired)) -> u64 {
        let mut number = 0;
        self.shared.desired.send_modify(|desired| {
            change(desired);
            desired.number += 1;
            number = desired.number;
        });
        number
    }

    /// Changes the desired state, and waits until the reconciler has acted on it.
    async fn apply(&self, change: impl FnOnce(&mut Desired)) {
        let number = self.change(change);
        if self.shared.started.load(Ordering::Acquire) {
            let mut progress = self.shared.progress.subscribe();
            // The sender lives as long as this does.
            drop(progress.wait_for(|progress| progress.number >= number).await);
        }
    }
}

impl Drop for Subscriptions {
    fn drop(&mut self) {
        self.change(|desired| desired.stage = Stage::Gone);
    }
}

impl fmt::Debug for Subscriptions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Subscriptions({})", self.shared.target.app_id)
    }
}
