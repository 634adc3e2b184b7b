//! `bindings.cron`: an input binding that calls the app on a [schedule](Schedule).
//!
//! Each binding is a [job](outrigger_jobs): only one of several instances of an app is called, and `@every 24h` fires
//! after a day even if the runtime restarts in between. A run of the job only passes a tick on, so that a slow call does not
//! delay the next one. At most one call waits for the app, and it stands for all ticks that come until it starts.

use crate::{Event, Handler, Input, Metadata};
use futures_util::{FutureExt, StreamExt, stream::FuturesUnordered};
use jiff::Timestamp;
use outrigger_jobs::{
    CallFailure, Confirm, FailurePolicy, Job, Jobs, MISSED_AFTER_MS, Missed, NewJob,
};
use outrigger_kernel::{BoxFuture, Wall, World};
use outrigger_resources::spellings::{Schedule, ScheduleError};
use std::{
    future::ready,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, AtomicU64, Ordering::SeqCst},
    },
};
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

/// Maximum number of concurrent calls of one binding; a further one waits.
const CALLS_MAX: usize = 64;
/// The name of the job; each binding has its own job store.
const JOB: &str = "tick";

/// A cron binding.
#[derive(Clone)]
pub(super) struct Cron {
    jobs: Jobs,
    name: String,
    schedule: String,
    parsed: Schedule,
    /// Ticks before this time are not made up for.
    since: Wall,
    world: Arc<dyn World>,
}

/// Why a binding cannot have a schedule.
#[derive(Debug, thiserror::Error)]
pub(super) enum InvalidSchedule {
    #[error(transparent)]
    Syntax(#[from] ScheduleError),
    #[error("@every takes a time of at least 1ms")]
    NoPause,
}

impl Cron {
    /// The binding `name` for `schedule`. It needs exclusive use of `jobs`.
    ///
    /// # Errors
    /// When the schedule is invalid.
    pub(super) fn new(
        jobs: Jobs,
        name: &str,
        schedule: &str,
        world: Arc<dyn World>,
    ) -> Result<Self, InvalidSchedule> {
        let parsed = Schedule::parse(schedule)?;
        if parsed.has_no_pause() {
            return Err(InvalidSchedule::NoPause);
        }
        let name = name.to_owned();
        let schedule = schedule.to_owned();
        Ok(Self { jobs, name, schedule, parsed, since: Wall(0), world })
    }

    /// For a binding that is added to a running app: the store may still have the job of one that was removed.
    pub(super) fn starting_now(self) -> Self {
        Self { since: self.world.wall(), ..self }
    }

    fn event(&self) -> Event {
        let now = i64::try_from(self.world.wall().0).ok();
        let now = now.and_then(|ms| Timestamp::from_millisecond(ms).ok()).unwrap_or_default();
        let now = now.strftime("%Y-%m-%d %H:%M:%S%.f +0000 UTC").to_string();
        let entries = [("readTimeUTC", now), ("timeZone", self.parsed.zone().to_owned())];
        let metadata: Metadata = entries.map(|(name, value)| (name.to_owned(), value)).into();
        Event { metadata, ..Event::default() }
    }
}

impl Input for Cron {
    fn run(&self, app: Arc<dyn Handler>) -> BoxFuture<'_, String> {
        Box::pin(async move {
            if self.parsed.after(self.world.wall()).is_none() {
                return format!("the schedule {:?} has no occurrence in the future", self.schedule);
            }

            let ticks = Arc::new(Ticks {
                cron: self.clone(),
                app,
                latest_ms: AtomicU64::new(0),
                is_waiting: AtomicBool::new(false),
                arrived: Notify::new(),
            });
            let stop = CancellationToken::new();
            let _stops_when_dropped = stop.clone().drop_guard();
            let jobs = self.jobs.clone();
            let handler = Arc::clone(&ticks);
            drop(self.world.spawn("clock", Box::pin(async move { jobs.run(handler, stop).await })));

            let mut calls = FuturesUnordered::new();
            loop {
                tokio::select! {
                    biased;
                    Some(()) = calls.next() => {}
                    () = ticks.arrived.notified(), if calls.len() < CALLS_MAX => {
                        calls.push(ticks.deliver());
                    }
                }
            }
        })
    }
}

/// Forwards each run of the job as a tick, while the app takes events.
struct Ticks {
    cron: Cron,
    app: Arc<dyn Handler>,
    /// When the latest tick was due.
    latest_ms: AtomicU64,
    /// Whether there is a call that has not started.
    is_waiting: AtomicBool,
    arrived: Notify,
}

impl Ticks {
    /// Makes the call that waits, or returns its tick to the store if the app is unavailable.
    async fn deliver(&self) {
        let Cron { jobs, name, schedule, world, .. } = &self.cron;
        let taken = OnceLock::new();
        let take = || {
            *taken.get_or_init(|| {
                self.is_waiting.store(false, SeqCst);
                self.latest_ms.load(SeqCst)
            })
        };
        let is_in_time = || world.wall().0.saturating_sub(take()) <= MISSED_AFTER_MS;

        // A policy's retry may be late, until there is a newer tick.
        let is_latest_retry = || taken.get() == Some(&self.latest_ms.load(SeqCst));
        let is_wanted = || is_latest_retry() || is_in_time();
        let is_received = self.app.handle_unless_away(self.cron.event(), &is_wanted).await;
        let due = Wall(take());
        if is_received {
            return;
        }

        if !is_in_time() {
            tracing::warn!(binding = name, "a cron binding skipped a call: its time has passed");
        } else if let Err(error) = jobs.rewind(JOB, schedule, due).await {
            tracing::warn!(binding = name, %error, "a cron binding skipped a call: its app is away");
        }
    }

    fn pass_on(&self, due: Wall) -> Result<(), CallFailure> {
        if self.app.until_unready().now_or_never().is_some() {
            return Err(CallFailure::Away("the app takes no events".to_owned()));
        }
        if due < self.cron.since {
            return Ok(());
        }

        self.latest_ms.store(due.0, SeqCst);
        if self.is_waiting.swap(true, SeqCst) {
            let binding = &self.cron.name;
            tracing::warn!(
                binding,
                "a cron binding skipped a call: an earlier one still waits for the app"
            );
        } else {
            self.arrived.notify_one();
        }
        Ok(())
    }
}

impl outrigger_jobs::Handler for Ticks {
    fn call<'a>(
        &'a self,
        _: &'a str,
        job: &'a Job,
        _: Confirm<'a>,
    ) -> BoxFuture<'a, Result<(), CallFailure>> {
        Box::pin(ready(self.pass_on(Wall(job.next_ms))))
    }

    /// A job that is neither retried nor made up for when it is long overdue.
    fn configured(&self) -> Option<(&str, NewJob)> {
        let failure_policy = Some(FailurePolicy { retries: Some(0), pause_ms: 0 });
        let schedule = Some(self.cron.schedule.clone());
        let missed = Some(Missed::None);
        Some((JOB, NewJob { schedule, failure_policy, missed, ..NewJob::default() }))
    }

    fn until_ready(&self) -> BoxFuture<'_, ()> {
        self.app.until_ready()
    }

    fn until_unready(&self) -> BoxFuture<'_, ()> {
        self.app.until_unready()
    }
}

#[cfg(test)]
mod tests;
