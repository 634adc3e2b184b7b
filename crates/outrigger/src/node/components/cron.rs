//! `bindings.cron`: an input binding that calls the app on a [schedule](Schedule).
//!
//! Each binding is a [job](outrigger_jobs): only one of several instances of an app is called, and `@every 24h` fires
//! after a day even if the runtime restarts in between.

use futures_util::{FutureExt, StreamExt, stream::FuturesUnordered};
use jiff::Timestamp;
use outrigger_bindings::{Event, Handler, Input, Metadata};
use outrigger_jobs::{CallFailure, FailurePolicy, Job, JobError, Jobs, Missed, NewJob};
use outrigger_kernel::{BoxFuture, World};
use outrigger_resources::spellings::Schedule;
use std::{future::ready, sync::Arc, time::Duration};
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

/// Maximum number of concurrent calls of one binding; further ticks are dropped.
const CALLS_MAX: usize = 64;
/// Delay before a retry after a store error.
const PAUSE: Duration = Duration::from_millis(500);
/// The name of the job; each binding has its own job store.
const JOB: &str = "tick";
/// The name of the job that repeats a tick which found its app away, on whichever instance has its app.
const RETURNED: &str = "returned tick";

/// A cron binding.
pub(super) struct Cron {
    jobs: Jobs,
    schedule: String,
    zone: String,
    world: Arc<dyn World>,
}

impl Cron {
    /// A binding for `schedule`. It needs exclusive use of `jobs`.
    ///
    /// # Errors
    /// When the schedule is invalid.
    pub(super) fn new(jobs: Jobs, schedule: &str, world: Arc<dyn World>) -> Result<Self, String> {
        let parsed = Schedule::parse(schedule)?;
        if parsed.has_no_pause() {
            return Err("@every takes a time of at least 1ms".to_owned());
        }
        let zone = parsed.zone().to_owned();
        Ok(Self { jobs, schedule: schedule.to_owned(), zone, world })
    }

    /// Creates or replaces the job. An existing job with the same schedule is kept.
    async fn ensure_job(&self) -> Result<(), JobError> {
        match self.jobs.get(JOB).await {
            Ok(job) if job.schedule == self.schedule => return Ok(()),
            Ok(_) | Err(JobError::NotFound(_)) => {}
            Err(error) => return Err(error),
        }
        self.jobs.add(JOB, NewJob { schedule: Some(self.schedule.clone()), ..tick() }, true).await
    }

    /// Gives the app a tick, or returns the tick to the store if the app is away.
    async fn deliver(&self, handler: &dyn Handler) {
        if !handler.handle_unless_away(self.event()).await {
            let job = NewJob { due: Some(self.world.wall()), ..tick() };
            if let Err(error) = self.jobs.add(RETURNED, job, true).await {
                tracing::warn!(%error, "a cron binding skipped a call: its app is away");
            }
        }
    }

    fn event(&self) -> Event {
        let now = i64::try_from(self.world.wall().0).ok();
        let now = now.and_then(|ms| Timestamp::from_millisecond(ms).ok()).unwrap_or_default();
        let now = now.strftime("%Y-%m-%d %H:%M:%S%.f +0000 UTC").to_string();
        let entries = [("readTimeUTC", now), ("timeZone", self.zone.clone())];
        let metadata: Metadata = entries.map(|(name, value)| (name.to_owned(), value)).into();
        Event { metadata, ..Event::default() }
    }
}

/// A job that is neither retried nor made up for when it is long overdue.
fn tick() -> NewJob {
    let failure_policy = Some(FailurePolicy { retries: Some(0), pause_ms: 0 });
    NewJob { failure_policy, missed: Some(Missed::None), ..NewJob::default() }
}

impl Input for Cron {
    fn run(&self, handler: Arc<dyn Handler>) -> BoxFuture<'_, String> {
        Box::pin(async move {
            while let Err(error) = self.ensure_job().await {
                let JobError::Store(fault) = error else { return error.to_string() };
                tracing::warn!(%fault, "a cron binding is waiting for the store");
                self.world.sleep(PAUSE).await;
            }
            // Room for a tick of each of the two jobs.
            let (ticks, mut ticking) = mpsc::channel(2);
            let stop = CancellationToken::new();
            let _stops_when_dropped = stop.clone().drop_guard();
            let jobs = self.jobs.clone();
            let ticks = Arc::new(Ticks { ticks, app: Arc::clone(&handler) });
            let run = async move { jobs.run(ticks, stop).await };
            drop(self.world.spawn("clock", Box::pin(run)));
            // A slow call does not delay the next one.
            let mut calls = FuturesUnordered::new();
            loop {
                tokio::select! {
                    Some(()) = ticking.recv(), if calls.len() < CALLS_MAX => {
                        calls.push(self.deliver(&*handler));
                    }
                    Some(()) = calls.next() => {}
                    else => return "the runtime is shutting down".to_owned(),
                }
            }
        })
    }
}

/// Forwards each run of the job as a tick, while the app takes events.
struct Ticks {
    ticks: mpsc::Sender<()>,
    app: Arc<dyn Handler>,
}

impl outrigger_jobs::Handler for Ticks {
    fn call<'a>(&'a self, _: &'a str, _: &'a Job) -> BoxFuture<'a, Result<(), CallFailure>> {
        if self.ticks.is_closed() || self.app.until_unready().now_or_never().is_some() {
            return Box::pin(ready(Err(CallFailure::Away("the app takes no events".to_owned()))));
        }
        if self.ticks.try_send(()).is_err() {
            tracing::warn!(
                calls = CALLS_MAX,
                "a cron binding skipped a call: the app is still busy with earlier calls"
            );
        }
        Box::pin(ready(Ok(())))
    }

    fn until_ready(&self) -> BoxFuture<'_, ()> {
        self.app.until_ready()
    }

    fn until_unready(&self) -> BoxFuture<'_, ()> {
        self.app.until_unready()
    }
}

#[cfg(test)]
mod tests {
    use super::Cron;
    use bytes::Bytes;
    use outrigger_bindings::{Event, Handler, Input};
    use outrigger_jobs::Jobs;
    use outrigger_kernel::{BoxFuture, World};
    use outrigger_keyspace::{Space, memory::Memory};
    use outrigger_sim::SimWorld;
    use std::{
        sync::{Arc, Mutex},
        time::Duration,
    };
    use tokio_util::sync::CancellationToken;

    struct App {
        world: Arc<dyn World>,
        space: Space,
        calls: Mutex<Vec<(u64, Event)>>,
    }

    impl Handler for App {
        fn handle(&self, event: Event) -> BoxFuture<'_, Result<Option<Bytes>, String>> {
            self.calls.lock().unwrap().push((self.world.wall().0, event));
            // Slower than the schedule.
            Box::pin(async move {
                self.world.sleep(Duration::from_secs(5)).await;
                Ok(None)
            })
        }
    }

    impl App {
        fn new() -> Arc<Self> {
            let world: Arc<dyn World> = SimWorld::new(1);
            let space = Space::new(Memory::new(Arc::clone(&world)), Arc::clone(&world));
            Arc::new(Self { world, space, calls: Mutex::default() })
        }

        fn cron(&self, schedule: &str) -> Cron {
            let jobs = Jobs::new(self.space.clone(), "app/clock");
            Cron::new(jobs, schedule, Arc::clone(&self.world)).unwrap()
        }

        /// Runs `instances` bindings for `time`, and returns the calls that the app received.
        async fn called(
            self: &Arc<Self>,
            schedule: &str,
            instances: usize,
            time: Duration,
        ) -> Vec<(u64, Event)> {
            let crons: Vec<_> = (0..instances).map(|_| self.cron(schedule)).collect();
            let run = crons.iter().map(|cron| cron.run(Arc::clone(self) as _));
            tokio::select! {
                why = futures_util::future::select_all(run) => panic!("{}", why.0),
                () = self.world.sleep(time) => {}
            }
            std::mem::take(&mut *self.calls.lock().unwrap())
        }
    }

    #[tokio::test(start_paused = true)]
    async fn fires_on_time_while_the_app_is_busy() {
        let called = App::new().called("@every 1s", 1, Duration::from_millis(3_500)).await;
        assert_eq!(called.len(), 3);
        assert!((1_000..1_010).contains(&(called[2].0 - called[1].0)));
        let called = App::new().called("*/20 * * * * *", 1, Duration::from_secs(61)).await;
        assert_eq!(called.len(), 3, "{called:?}");
        assert!(called.iter().all(|(at, _)| at % 20_000 < 10), "{called:?}");
        assert!(called[0].1.metadata["readTimeUTC"].ends_with(" +0000 UTC"));
    }

    /// An app that turns out to be away when it is called.
    struct Absent(CancellationToken);

    impl Handler for Absent {
        fn handle(&self, _: Event) -> BoxFuture<'_, Result<Option<Bytes>, String>> {
            Box::pin(std::future::pending())
        }

        fn handle_unless_away(&self, _: Event) -> BoxFuture<'_, bool> {
            self.0.cancel();
            Box::pin(async { false })
        }

        fn until_ready(&self) -> BoxFuture<'_, ()> {
            let is_away = self.0.is_cancelled();
            Box::pin(async move {
                if is_away {
                    std::future::pending().await
                }
            })
        }

        fn until_unready(&self) -> BoxFuture<'_, ()> {
            Box::pin(self.0.cancelled())
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_tick_that_finds_its_app_away_goes_to_another_instance() {
        let app = App::new();
        let first = app.cron("@every 1m");
        let second = async {
            app.world.sleep(Duration::from_secs(65)).await;
            app.called("@every 1m", 1, Duration::from_secs(10)).await
        };
        tokio::select! {
            why = first.run(Arc::new(Absent(CancellationToken::new()))) => panic!("{why}"),
            called = second => assert_eq!(called.len(), 1),
        }
    }

    #[tokio::test(start_paused = true)]
    async fn one_of_several_instances_is_called() {
        let called = App::new().called("*/20 * * * * *", 3, Duration::from_secs(61)).await;
        assert_eq!(called.len(), 3, "{called:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn a_long_interval_continues_across_restarts() {
        let app = App::new();
        for _ in 0..2 {
            assert_eq!(app.called("@every 1h", 1, Duration::from_secs(25 * 60)).await, []);
        }
        assert_eq!(app.called("@every 1h", 1, Duration::from_secs(25 * 60)).await.len(), 1);
        // A changed schedule starts over.
        assert_eq!(app.called("@every 30m", 1, Duration::from_secs(25 * 60)).await, []);
    }
}
