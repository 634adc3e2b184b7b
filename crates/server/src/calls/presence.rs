//! Whether the sidecar's own app is there for background work: it is healthy, and accepts connections.

pub use crate::roles::lifecycle::HealthWatch;

use crate::Host;
use outrigger_calls::{AppChannel, CallError, Health};
use outrigger_kernel::{BoxFuture, Deadline, Kind};
use outrigger_work::Unavailable;
use std::{future::pending, sync::Arc, time::Duration};
use tokio::sync::{OwnedSemaphorePermit, watch};
use tokio_util::sync::CancellationToken;

/// How often the port of an app that refuses connections is tried.
const PROBE_INTERVAL: Duration = Duration::from_millis(250);

/// What one kind of work knows of the app.
pub struct Presence {
    channel: Option<Arc<AppChannel>>,
    health: HealthWatch,
    is_unreachable: watch::Sender<bool>,
    /// Cancelled when the work drains: no more calls start.
    pub leaving: CancellationToken,
}

impl Presence {
    /// Follows the app behind `channel`.
    pub fn new(
        channel: Option<Arc<AppChannel>>,
        health: HealthWatch,
        leaving: CancellationToken,
    ) -> Self {
        Self { channel, health, is_unreachable: watch::Sender::new(false), leaving }
    }

    /// Waits for a [turn](AppChannel::turn) of a healthy app, until `due` or a drain.
    pub fn turn<'a>(
        &'a self,
        channel: &'a AppChannel,
        due: Deadline,
    ) -> BoxFuture<'a, Result<OwnedSemaphorePermit, Unavailable>> {
        Box::pin(async move {
            self.check_health()?;
            let turn = channel.turn(self.leaving.cancelled(), due).await;
            let turn = turn.map_err(|error| Unavailable(error.to_string()))?;
            self.check_health().map(|()| turn)
        })
    }

    /// Fails if the app is unhealthy.
    fn check_health(&self) -> Result<(), Unavailable> {
        let is_healthy = self.health.as_ref().is_none_or(|now| *now.borrow() == Health::Healthy);
        if is_healthy { Ok(()) } else { Err(Unavailable("the app is unhealthy".to_owned())) }
    }

    /// Fails if `error` means that the app is unavailable, and remembers that.
    pub fn check_error(&self, error: &CallError) -> Result<(), Unavailable> {
        if !is_unreachable(error) {
            return Ok(());
        }
        if !self.is_unreachable.send_replace(true) && !self.leaving.is_cancelled() {
            tracing::info!(%error, "the app is away; its jobs and bindings wait for it");
        }
        Err(Unavailable(error.to_string()))
    }

    /// Waits until the app can be called.
    pub async fn until_ready(&self) {
        let is_unreachable = *self.is_unreachable.borrow();
        if is_unreachable && let Some(channel) = &self.channel {
            channel.wait_until_open(PROBE_INTERVAL).await;
            self.is_unreachable.send_replace(false);
        }
        until_health(&self.health, Health::Healthy).await;
        if self.leaving.is_cancelled() {
            pending().await
        }
    }

    /// Waits until the app can no longer be called.
    pub async fn until_unready(&self) {
        let mut is_unreachable = self.is_unreachable.subscribe();
        tokio::select! {
            biased;
            () = self.leaving.cancelled() => {}
            () = until_health(&self.health, Health::Unhealthy) => {}
            _ = is_unreachable.wait_for(|is_unreachable| *is_unreachable) => {}
        }
    }
}

/// Waits until nothing listens at the app's port. The next process there may be another version.
pub async fn until_closed(channel: &AppChannel, world: &dyn outrigger_kernel::World) {
    const INTERVAL: Duration = Duration::from_secs(1);
    loop {
        world.sleep(INTERVAL).await;
        if channel.refuses_connections().await {
            return;
        }
    }
}

/// Waits until the app's health is `wanted`. Without a health check it is always healthy.
pub async fn until_health(health: &HealthWatch, wanted: Health) {
    let is_reached = match health.clone() {
        None => wanted == Health::Healthy,
        Some(mut health) => health.wait_for(|now| *now == wanted).await.is_ok(),
    };
    if !is_reached {
        pending().await
    }
}

/// A part of a host that has rollouts. It is cancelled once they have been read for the first time, or that has failed.
#[derive(Debug, Default)]
pub struct StandbyKnown(pub CancellationToken);

/// Whether the app is on [standby](crate::HostState::standby), for work that begins before the app listens.
pub async fn standby(host: &Host) -> watch::Receiver<bool> {
    if let Some(StandbyKnown(standby_known)) = host.part().get() {
        standby_known.cancelled().await;
    }
    host.standby.subscribe()
}

/// Whether the app received nothing of the call, and a retry may help.
pub fn is_unreachable(error: &CallError) -> bool {
    let transient = matches!(
        error.kind(),
        Kind::Unavailable | Kind::Exhausted | Kind::Timeout | Kind::NotConfigured
    );
    error.nothing_sent() && transient
}

/// `health`, in which the app also counts as unhealthy while it is on [standby](crate::HostState::standby).
#[must_use]
pub fn unless_on_standby(host: &Host, mut health: HealthWatch) -> HealthWatch {
    let mut standby = host.standby.subscribe();
    let now = |health: &mut HealthWatch, standby: &mut watch::Receiver<bool>| {
        let health =
            health.as_mut().map_or(Health::Healthy, |receiver| *receiver.borrow_and_update());
        if *standby.borrow_and_update() { Health::Unhealthy } else { health }
    };
    let (sender, joined) = watch::channel(now(&mut health, &mut standby));
    let following = async move {
        loop {
            let health_changed = async {
                match &mut health {
                    Some(health) => health.changed().await,
                    None => pending().await,
                }
            };

            tokio::select! {
                biased;
                () = sender.closed() => return,
                changed = standby.changed() => if changed.is_err() { return },
                changed = health_changed => if changed.is_err() { return },
            }
            let now = now(&mut health, &mut standby);
            sender.send_if_modified(|previous| std::mem::replace(previous, now) != now);
        }
    };
    drop(host.world.spawn("standby", Box::pin(following)));
    Some(joined)
}
