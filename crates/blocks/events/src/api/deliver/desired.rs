//! What the callers of an app's subscriptions and their reconciler tell each other: the desired state, and how far it is reached.

use super::{
    open_streams::StreamingSubscriptions,
    subscription::{Failure, Refusals, Subscription},
    target::DeliveryTarget,
};
use arc_swap::{ArcSwap, ArcSwapOption};
use outrigger_calls::Health;
use outrigger_proto::runtime::v1 as pb;
use outrigger_server::Components;
use std::{
    sync::{Arc, atomic::AtomicBool},
    time::Duration,
};
use tokio::sync::watch;

/// The desired state.
#[derive(Clone, Debug)]
pub(crate) struct Desired {
    /// Grows with every change.
    pub(crate) number: u64,
    pub(crate) declared: Arc<[Arc<Subscription>]>,
    pub(crate) components: Arc<Components>,
    /// The app's health, where it is watched.
    pub(crate) health: Option<watch::Receiver<Health>>,
    /// Whether new deliveries are paused.
    pub(crate) paused: bool,
    /// Whether the app is only asked for its subscriptions, because the store is on hold.
    pub(crate) is_on_hold: bool,
    pub(crate) stage: Stage,
}

/// Whether the app is served at all.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stage {
    /// Not served; deliveries in flight have this grace period.
    Rest(Duration),
    /// Served.
    Serve,
    /// The last owner of [`Subscriptions`](super::Subscriptions) is gone.
    Gone,
}

/// The reconciler's progress.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Progress {
    /// The last change that was acted upon.
    pub(crate) number: u64,
    /// Whether nothing is left to do: discovery has ended and all valid subscriptions are served, or the app listens
    /// but is unhealthy.
    pub(crate) settled: bool,
}

/// State shared by callers and the reconciler.
#[derive(Debug)]
pub(crate) struct Shared {
    pub(crate) target: DeliveryTarget,
    pub(crate) desired: watch::Sender<Desired>,
    pub(crate) progress: watch::Sender<Progress>,
    /// The wanted subscriptions and their status, without streams.
    pub(crate) listed: ArcSwap<Vec<pb::PubsubSubscription>>,
    pub(crate) refusals: ArcSwap<Refusals>,
    /// When and why the app did not say what it subscribes to.
    pub(crate) discovery_failure: ArcSwapOption<Failure>,
    pub(crate) streams: Arc<StreamingSubscriptions>,
    /// Whether `listed` has what the running app has said of its subscriptions.
    pub(crate) is_complete: AtomicBool,
    /// Whether a request has come through a gateway.
    pub(crate) is_exposed: watch::Sender<bool>,
    /// Whether the reconciler runs.
    pub(super) started: AtomicBool,
}

impl Shared {
    pub(super) fn set_discovery_failure(&self, cause: Option<String>) {
        let failure = cause.map(|cause| Failure { since: self.target.world.wall(), cause });
        self.discovery_failure.store(failure.map(Arc::new));
    }
}
