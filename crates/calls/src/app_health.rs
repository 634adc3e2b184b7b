//! App health checks: periodic probes, with a threshold of consecutive failures.
//!
//! With health checks on, an app is unhealthy until its first successful probe. One success makes it healthy, a set number
//! of failures in a row make it unhealthy.

use crate::{AppChannel, BoxError, body};
use http::{Request, StatusCode};
use outrigger_kernel::{BoxFuture, Deadline, TaskHandle, World, within};
use std::{fmt, sync::Arc, time::Duration};
use tokio::sync::watch;

/// Whether an app can be called.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Health {
    /// The app passes its health checks.
    Healthy,
    /// The app fails its health checks, or has not passed one yet.
    Unhealthy,
}

/// Derives an app's health from single probe results.
struct HealthState {
    threshold: u32,
    failures: u32,
    health: Health,
}

impl HealthState {
    /// The state before the first probe. `threshold` failures in a row (at least one) make a healthy app unhealthy.
    fn new(threshold: u32) -> Self {
        Self { threshold: threshold.max(1), failures: 0, health: Health::Unhealthy }
    }

    /// Records a probe result; returns the new health if it changed.
    fn observe(&mut self, succeeded: bool) -> Option<Health> {
        self.failures = if succeeded { 0 } else { self.failures.saturating_add(1) };
        let health = match (succeeded, self.health) {
            (true, _) => Health::Healthy,
            (false, _) if self.failures >= self.threshold => Health::Unhealthy,
            (false, before) => before,
        };
        (std::mem::replace(&mut self.health, health) != health).then_some(health)
    }
}

/// Probes an app once, until a deadline; the error says why the probe failed.
pub type Probe = Box<dyn Fn(Deadline) -> BoxFuture<'static, Result<(), BoxError>> + Send + Sync>;

/// How a probe fails that has no error of its own.
#[derive(Debug, thiserror::Error)]
enum ProbeError {
    #[error("status {0}")]
    Status(StatusCode),
    #[error("no answer in time")]
    Timeout,
}

/// A probe that sends `GET path` (`path` begins with a slash) and succeeds on a 2xx response.
pub fn http_probe(channel: &Arc<AppChannel>, path: String) -> Probe {
    let channel = Arc::clone(channel);
    Box::new(move |deadline| {
        let channel = Arc::clone(&channel);
        let request = Request::get(&*path).body(body::empty());
        Box::pin(async move {
            let status = channel.probe(request?, deadline).await?.status();
            if status.is_success() { Ok(()) } else { Err(ProbeError::Status(status).into()) }
        })
    })
}

/// When an app is probed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProbeSettings {
    /// The time between two probes.
    pub interval: Duration,
    /// The timeout of one probe.
    pub timeout: Duration,
    /// How many failed probes in a row make a healthy app unhealthy.
    pub threshold: u32,
}

/// Probes an app for as long as this value lives.
pub struct AppHealth {
    verdict: watch::Receiver<Health>,
    task: Option<TaskHandle>,
}

impl AppHealth {
    /// Starts probing, at once and then at every interval, and keeps the health of `channel` up to date. The app starts
    /// as unhealthy.
    #[must_use]
    pub fn start(
        channel: &Arc<AppChannel>,
        probe: Probe,
        settings: ProbeSettings,
        world: &Arc<dyn World>,
    ) -> Self {
        let (sender, verdict) = watch::channel(Health::Unhealthy);
        channel.set_healthy(false);
        let checking = check(Arc::clone(channel), probe, settings, Arc::clone(world), sender);
        Self { verdict, task: Some(world.spawn("app health", Box::pin(checking))) }
    }

    /// The current health.
    #[must_use]
    pub fn now(&self) -> Health {
        *self.verdict.borrow()
    }

    /// A receiver of the current health and its changes.
    #[must_use]
    pub fn subscribe(&self) -> watch::Receiver<Health> {
        self.verdict.clone()
    }
}

const PAUSE_MIN: Duration = Duration::from_millis(1);

async fn check(
    channel: Arc<AppChannel>,
    probe: Probe,
    settings: ProbeSettings,
    world: Arc<dyn World>,
    sender: watch::Sender<Health>,
) {
    let mut verdict = HealthState::new(settings.threshold);
    loop {
        let started = world.mono();
        let deadline = Deadline(started.plus(settings.timeout));
        let result = within(&*world, deadline, probe(deadline)).await;
        let result = result.unwrap_or_else(|_| Err(ProbeError::Timeout.into()));
        if let Some(health) = verdict.observe(result.is_ok()) {
            channel.set_healthy(health == Health::Healthy);
            sender.send_replace(health);
            match result {
                Ok(()) => tracing::info!(app = ?channel, "app is healthy"),
                Err(reason) => tracing::warn!(app = ?channel, %reason, "app is unhealthy"),
            }
        }

        let next = Deadline(started.plus(settings.interval));
        // A probe slower than the interval is not followed by the next one at once.
        world.sleep(next.remaining(world.mono()).max(PAUSE_MIN)).await;
    }
}

impl Drop for AppHealth {
    fn drop(&mut self) {
        if let Some(task) = self.task.take() {
            task.abort();
        }
    }
}

impl fmt::Debug for AppHealth {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "AppHealth({:?})", self.now())
    }
}

#[cfg(test)]
mod tests {
    use super::{Health, HealthState};

    #[test]
    fn one_success_makes_healthy_and_consecutive_failures_unhealthy() {
        let mut verdict = HealthState::new(3);
        assert_eq!(verdict.health, Health::Unhealthy);
        let results = [false, true, true, false, false, true, false, false, false, false, true];
        let verdicts = results.map(|succeeded| verdict.observe(succeeded));
        let mut expected = [None; 11];
        expected[1] = Some(Health::Healthy);
        expected[8] = Some(Health::Unhealthy);
        expected[10] = Some(Health::Healthy);
        assert_eq!(verdicts, expected);
    }

    #[test]
    fn a_threshold_of_zero_counts_as_one() {
        let mut verdict = HealthState::new(0);
        assert_eq!(verdict.observe(true), Some(Health::Healthy));
        assert_eq!(verdict.observe(false), Some(Health::Unhealthy));
    }
}
