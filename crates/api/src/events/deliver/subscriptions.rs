//! The handle to all subscriptions of one app: start, reload, pause and stop.
//!
//! Callers set the desired state ([`Desired`]); a task (`reconciler.rs`) applies it, and keeps retrying what fails. Changes
//! overwrite each other, so a burst of reloads is one change, and no caller waits for the app.

use super::{
    delivery::DeliveryTarget,
    reconciler::Reconciler,
    stream::{StreamOpening, StreamRefused, Streams},
    stream_channel::{Events, Verdicts},
    subscription::{Subscription, warn_of_doubles},
};
use crate::{components::Components, events::PubsubComponent};
use arc_swap::ArcSwap;
use outrigger_calls::Health;
use outrigger_kernel::{Deadline, within};
use outrigger_proto::runtime::v1 as pb;
use outrigger_resources as resources;
use std::{
    fmt,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};
use tokio::sync::watch;

/// How long, beyond the time of grace, the last verdicts may take to be committed.
const SETTLING_MAX: Duration = Duration::from_secs(10);

/// What should be.
#[derive(Clone, Debug)]
pub(crate) struct Desired {
    /// Grows with every change.
    pub(crate) number: u64,
    pub(crate) declared: Arc<[Arc<Subscription>]>,
    pub(crate) components: Arc<Components>,
    /// The app's health, where it is watched.
    pub(crate) health: Option<watch::Receiver<Health>>,
    /// Whether nothing new is to be delivered.
    pub(crate) paused: bool,
    /// Grows whenever the app is to be asked again.
    pub(crate) asking: u64,
    pub(crate) stage: Stage,
}

/// Whether the app is served at all.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stage {
    /// It is not; what it has it may finish within this time.
    Rest(Duration),
    /// It is.
    Serve,
    /// The last owner of [`Subscriptions`] is gone.
    Gone,
}

/// How far it is so.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Progress {
    /// The last change that was acted upon.
    pub(crate) number: u64,
    /// Whether nothing is left to do: the app has been asked and everything is served that can be; or it listens, but
    /// is not well.
    pub(crate) settled: bool,
}

/// What callers and the task share.
#[derive(Debug)]
pub(crate) struct Shared {
    pub(crate) target: DeliveryTarget,
    pub(crate) desired: watch::Sender<Desired>,
    pub(crate) progress: watch::Sender<Progress>,
    /// What is wanted and whether it is served, except streams.
    pub(crate) listed: ArcSwap<Vec<pb::PubsubSubscription>>,
    pub(crate) streams: Arc<Streams>,
    started: AtomicBool,
}

/// The subscriptions of one app.
pub struct Subscriptions {
    shared: Arc<Shared>,
}

impl Subscriptions {
    /// None yet; streams can be opened at once, the rest waits for [`Subscriptions::start`].
    #[must_use]
    pub fn new(target: DeliveryTarget) -> Self {
        let desired = Desired {
            number: 0,
            declared: Arc::new([]),
            components: Arc::default(),
            health: None,
            paused: false,
            asking: 0,
            stage: Stage::Rest(Duration::ZERO),
        };
        Self {
            shared: Arc::new(Shared {
                target,
                desired: watch::channel(desired).0,
                progress: watch::channel(Progress::default()).0,
                listed: ArcSwap::default(),
                streams: Arc::default(),
                started: AtomicBool::new(false),
            }),
        }
    }

    /// Begins: waits until the app listens (and is healthy, where that is watched), asks it what it wants, and serves
    /// that together with what is `declared`. Later changes of health pause and resume; an app that has come back is
    /// asked again, as it may be a newer one.
    ///
    /// Returns once that is done, or once the app listens but is not well; false, if [`Subscriptions::detach`] or
    /// [`Subscriptions::stop`] came in between. Dropping the future stops nothing. May be called again after either of
    /// them. `declared` may contain what is scoped to other apps; that is left out.
    pub async fn start(
        &self,
        declared: Vec<resources::Subscription>,
        components: Arc<Components>,
        health: Option<watch::Receiver<Health>>,
    ) -> bool {
        self.shared.streams.reopen();
        let declared = self.ours(&declared);
        self.change(|desired| {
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

    /// Changes what is declared and the components it runs on. What stays the same goes on undisturbed; what goes may
    /// finish what it is at. Returns once that is under way.
    pub async fn reconcile(
        &self,
        declared: Vec<resources::Subscription>,
        components: Arc<Components>,
    ) {
        let declared = self.ours(&declared);
        self.apply(|desired| {
            desired.declared = declared;
            desired.components = components;
        })
        .await;
    }

    /// Asks the app again what it wants, for instance because its process was started anew.
    pub async fn ask_again(&self) {
        self.apply(|desired| desired.asking += 1).await;
    }

    /// Delivers nothing new until [`Subscriptions::resume`]. What is under way goes on, and so do streams, which end by
    /// themselves when the app is not well.
    pub async fn pause(&self) {
        self.apply(|desired| desired.paused = true).await;
    }

    /// Ends a pause.
    pub async fn resume(&self) {
        self.apply(|desired| desired.paused = false).await;
    }

    /// Waits until nothing is left to do, as [`Subscriptions::start`] does; for an app that never listens, for ever.
    pub async fn settled(&self) {
        let number = self.shared.desired.borrow().number;
        let mut progress = self.shared.progress.subscribe();
        // The sender lives as long as this does.
        drop(progress.wait_for(|now| now.number >= number && now.settled).await);
    }

    /// The app's process is gone: ends the deliveries to its port at once. What it had is delivered again, without the
    /// attempt being counted. Streams end by themselves when a process goes, and a new one may open some.
    pub async fn detach(&self) {
        self.apply(|desired| desired.stage = Stage::Rest(Duration::ZERO)).await;
    }

    /// Ends everything: hands out nothing new, gives the app `drain` to finish what it has, then takes the rest back, to
    /// be delivered after the next start. New streams are refused.
    pub async fn stop(&self, drain: Duration) {
        let world = &*self.shared.target.world;
        let all = async {
            let rest = self.apply(|desired| desired.stage = Stage::Rest(drain));
            tokio::join!(rest, self.shared.streams.close(drain));
        };
        let deadline = Deadline::after(world, drain.saturating_add(SETTLING_MAX));
        if within(world, deadline, all).await.is_err() {
            tracing::warn!(app = %self.shared.target.app_id, "subscriptions did not end in time");
        }
    }

    /// Everything that is wanted, as `metadata` shows it, with what keeps it from being served.
    pub(crate) fn list(&self) -> Vec<pb::PubsubSubscription> {
        let mut list = Vec::clone(&self.shared.listed.load());
        list.extend(self.shared.streams.list().iter().map(|one| one.listed(None)));
        list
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
        self.shared.streams.begin(&self.shared.target, component, opening).await
    }

    /// What of `declared` concerns this app. The namespace was looked at when the files were read.
    fn ours(&self, declared: &[resources::Subscription]) -> Arc<[Arc<Subscription>]> {
        let app_id = &*self.shared.target.app_id;
        let ours = declared.iter().filter(|one| one.head.applies_to(app_id, None));
        let ours: Arc<[_]> = ours.map(|one| Arc::new(Subscription::declared(one))).collect();
        warn_of_doubles(ours.iter().map(|one| &**one), "the first");
        ours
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

    /// Changes what should be, and waits until the change was acted upon.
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
