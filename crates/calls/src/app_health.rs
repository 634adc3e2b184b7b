//! App health checks: periodic probes, with a threshold of consecutive failures.
//!
//! With health checks on, an app is unhealthy until its first successful probe. One success makes it healthy, a set number
//! of failures in a row make it unhealthy.

use crate::{AppChannel, body};
use http::Request;
use outrigger_kernel::{BoxFuture, Deadline, TaskHandle, World, within};
use std::{fmt, sync::Arc, time::Duration};
use tokio::sync::watch;

/// Whether an app can be called.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Health {
    /// It can.
    Healthy,
    /// It cannot, or it is not known yet.
    Unhealthy,
}

/// Turns single answers into a verdict.
struct Verdict {
    threshold: u32,
    failures: u32,
    health: Health,
}

impl Verdict {
    /// Of an app that was not asked yet. `threshold` failures in a row (at least one) make a healthy app unhealthy.
    fn new(threshold: u32) -> Self {
        Self { threshold: threshold.max(1), failures: 0, health: Health::Unhealthy }
    }

    /// Takes an answer in; `Some` when it changes the verdict.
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
pub type Probe = Box<dyn Fn(Deadline) -> BoxFuture<'static, Result<(), String>> + Send + Sync>;

/// Asks with `GET path`, which begins with a slash; a 2xx answer is good.
#[must_use]
pub fn http_probe(channel: &Arc<AppChannel>, path: String) -> Probe {
    let channel = Arc::clone(channel);
    Box::new(move |deadline| {
        let (channel, request) = (Arc::clone(&channel), Request::get(&*path).body(body::empty()));
        Box::pin(async move {
            let request = request.map_err(|error| error.to_string())?;
            let answer = channel.probe(request, deadline).await;
            let status = answer.map_err(|error| error.to_string())?.status();
            if status.is_success() { Ok(()) } else { Err(format!("status {status}")) }
        })
    })
}

/// When an app is probed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProbeSettings {
    /// The time between two probes.
    pub interval: Duration,
    /// How long an answer may take.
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
    /// Starts asking, at once and then every interval, and lets `channel` know every verdict, beginning with unhealthy.
    #[must_use]
    pub fn start(
        channel: &Arc<AppChannel>,
        probe: Probe,
        settings: ProbeSettings,
        world: &Arc<dyn World>,
    ) -> Self {
        let (tell, verdict) = watch::channel(Health::Unhealthy);
        channel.set_healthy(false);
        let checking = check(Arc::clone(channel), probe, settings, Arc::clone(world), tell);
        Self { verdict, task: Some(world.spawn("app health", Box::pin(checking))) }
    }

    /// The verdict now.
    #[must_use]
    pub fn now(&self) -> Health {
        *self.verdict.borrow()
    }

    /// The verdict and every change of it.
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
    tell: watch::Sender<Health>,
) {
    let mut verdict = Verdict::new(settings.threshold);
    loop {
        let asked = world.mono();
        let deadline = Deadline(asked.plus(settings.timeout));
        let answer = within(&*world, deadline, probe(deadline)).await;
        let answer = answer.unwrap_or_else(|_| Err("no answer in time".to_owned()));
        if let Some(health) = verdict.observe(answer.is_ok()) {
            channel.set_healthy(health == Health::Healthy);
            tell.send_replace(health);
            match answer {
                Ok(()) => tracing::info!(app = ?channel, "app is healthy"),
                Err(reason) => tracing::warn!(app = ?channel, %reason, "app is unhealthy"),
            }
        }
        let next = Deadline(asked.plus(settings.interval));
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
    use super::{Health, Verdict};

    #[test]
    fn one_good_answer_heals_and_so_many_bad_ones_in_a_row_do_not() {
        let mut verdict = Verdict::new(3);
        assert_eq!(verdict.health, Health::Unhealthy);
        let answers = [false, true, true, false, false, true, false, false, false, false, true];
        let verdicts = answers.map(|succeeded| verdict.observe(succeeded));
        let mut expected = [None; 11];
        expected[1] = Some(Health::Healthy);
        expected[8] = Some(Health::Unhealthy);
        expected[10] = Some(Health::Healthy);
        assert_eq!(verdicts, expected);
    }

    #[test]
    fn a_threshold_of_nothing_counts_as_one() {
        let mut verdict = Verdict::new(0);
        assert_eq!(verdict.observe(true), Some(Health::Healthy));
        assert_eq!(verdict.observe(false), Some(Health::Unhealthy));
    }
}
