//! Job tests on the memory engine, with a simulated clock.

mod problems;
mod running;
mod steering;

use crate::{CallFailure, Confirm, FailurePolicy, Handler, Job, JobError, Jobs, Missed, NewJob};
use outrigger_kernel::{BoxFuture, StorageName, TaskHandle, Wall, World};
use outrigger_keyspace::{Space, memory::Memory};
use outrigger_sim::SimWorld;
use parking_lot::Mutex;
use std::{
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

/// One instance of the app.
struct App {
    world: Arc<SimWorld>,
    calls: Mutex<Vec<(String, u64)>>,
    /// The times that the calls were for, in seconds.
    times: Mutex<Vec<u64>>,
    /// How many of the next calls fail, and whether permanently.
    fails: Mutex<(usize, bool)>,
    /// How many seconds a call takes.
    takes: AtomicU64,
    /// How many seconds the next call waits for its turn.
    waits: AtomicU64,
    calls_max: OnceLock<usize>,
    is_unreachable: AtomicBool,
    is_healthy: watch::Sender<bool>,
}

impl App {
    fn new(world: &Arc<SimWorld>) -> Arc<Self> {
        let (calls, fails, takes, waits, calls_max, is_unreachable) = Default::default();
        let world = Arc::clone(world);
        let is_healthy = watch::Sender::new(true);
        let times = Mutex::default();
        Arc::new(Self {
            world,
            calls,
            times,
            fails,
            takes,
            waits,
            calls_max,
            is_unreachable,
            is_healthy,
        })
    }

    async fn until_healthy(&self, wanted: bool) {
        self.is_healthy.subscribe().wait_for(|now| *now == wanted).await.unwrap();
    }
}

impl Handler for App {
    fn call<'a>(
        &'a self,
        name: &'a str,
        job: &'a Job,
        confirm: Confirm<'a>,
    ) -> BoxFuture<'a, Result<(), CallFailure>> {
        Box::pin(async move {
            if let waits @ 1.. = self.waits.swap(0, Relaxed) {
                self.world.sleep(Duration::from_secs(waits)).await;
            }
            confirm.await?;
            if self.is_unreachable.load(Relaxed) {
                return Err(CallFailure::Away("refused".to_owned()));
            }
            self.calls.lock().push((name.to_owned(), self.world.wall().0 / 1_000));
            self.times.lock().push(job.scheduled_time().0 / 1_000);

            let result = {
                let (left, is_final) = &mut *self.fails.lock();
                let failure = if *is_final { CallFailure::Final } else { CallFailure::Failed };
                let result = if *left > 0 { Err(failure("no".to_owned())) } else { Ok(()) };
                *left = left.saturating_sub(1);
                result
            };
            self.world.sleep(Duration::from_secs(self.takes.load(Relaxed))).await;
            result
        })
    }

    fn until_ready(&self) -> BoxFuture<'_, ()> {
        Box::pin(self.until_healthy(true))
    }

    fn until_unready(&self) -> BoxFuture<'_, ()> {
        Box::pin(self.until_healthy(false))
    }

    fn calls_max(&self) -> Option<usize> {
        self.calls_max.get().copied()
    }
}

struct Setup {
    jobs: Jobs,
    app: Arc<App>,
    start: u64,
}

impl Setup {
    fn new() -> Self {
        let world = SimWorld::new(1);
        let engine = Memory::new(Arc::clone(&world) as _);
        let jobs =
            Jobs::new(Space::new(engine, Arc::clone(&world) as _), &StorageName::from_text("shop"));
        Self { jobs, app: App::new(&world), start: world.wall().0 / 1_000 }
    }

    /// Starts a process of the app, which runs until the returned token is cancelled.
    fn process(&self) -> CancellationToken {
        self.process_of(&self.app).0
    }

    fn process_of(&self, app: &Arc<App>) -> (CancellationToken, TaskHandle) {
        let stop = CancellationToken::new();
        let jobs = self.jobs.clone();
        let app = Arc::clone(app);
        let token = stop.clone();
        let running = async move { jobs.run(app, token).await };
        (stop, self.app.world.spawn("jobs", Box::pin(running)))
    }

    async fn pass(&self, seconds: u64) {
        self.app.world.sleep(Duration::from_secs(seconds)).await;
    }

    /// Takes the times of the calls so far, in seconds since the start.
    fn calls(&self) -> Vec<u64> {
        self.calls_of(&self.app)
    }

    fn calls_of(&self, app: &App) -> Vec<u64> {
        let calls = std::mem::take(&mut *app.calls.lock());
        calls.into_iter().map(|(_, at)| at - self.start).collect()
    }

    fn time(&self, second: u64) -> Option<Wall> {
        Some(Wall((self.start + second) * 1_000))
    }

    /// A job that runs once.
    fn at(&self, second: u64) -> NewJob {
        NewJob { due: self.time(second), ..NewJob::default() }
    }

    async fn add(&self, name: &str, job: NewJob) {
        self.jobs.add(name, job, true).await.unwrap();
    }

    async fn count(&self) -> usize {
        self.jobs.list("", None).await.unwrap().jobs.len()
    }
}

fn every(schedule: &str) -> NewJob {
    NewJob { schedule: Some(schedule.to_owned()), ..NewJob::default() }
}

#[tokio::test(start_paused = true)]
async fn only_one_of_several_processes_calls_the_app() {
    let setup = Setup::new();
    let first = setup.process();
    let _second = setup.process();
    setup.jobs.add("a", NewJob { repeats: Some(5), ..every("@every 10s") }, false).await.unwrap();
    setup.pass(25).await;
    assert_eq!(setup.calls().len(), 2);
    // The other process takes over.
    first.cancel();
    setup.pass(60).await;
    assert_eq!(setup.calls().len(), 3);
    assert_eq!(setup.jobs.list("", None).await.unwrap().jobs, []);
}

#[tokio::test(start_paused = true)]
async fn missed_runs_follow_the_catch_up_policy() {
    for (missed, caught_up) in [(Missed::Once, 1), (Missed::All, 6), (Missed::None, 0)] {
        let setup = Setup::new();
        let new = NewJob { missed: Some(missed), ..every("TZ=UTC 0 * * * * *") };
        setup.jobs.add("a", new, false).await.unwrap();
        setup.pass(6 * 60 + 31).await;
        let _process = setup.process();
        setup.pass(10).await;
        assert_eq!(setup.calls().len(), caught_up, "{missed:?}");
        setup.pass(60).await;
        assert_eq!(setup.calls(), [420], "{missed:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn failed_calls_follow_the_failure_policy() {
    let setup = Setup::new();
    let _process = setup.process();
    let due = Some(Wall((setup.start + 5) * 1_000));
    let once = NewJob { due, ..NewJob::default() };
    *setup.app.fails.lock() = (2, false);
    setup.jobs.add("a", once.clone(), false).await.unwrap();
    setup.pass(20).await;
    assert_eq!(setup.calls(), [5, 6, 7]);

    *setup.app.fails.lock() = (9, false);
    let failure_policy = Some(FailurePolicy { retries: Some(0), pause_ms: 0 });
    setup.jobs.add("b", NewJob { failure_policy, ..once.clone() }, false).await.unwrap();
    setup.pass(5).await;
    assert_eq!(setup.calls().len(), 1);
    *setup.app.fails.lock() = (9, true);
    setup.jobs.add("c", once, false).await.unwrap();
    setup.pass(5).await;
    assert_eq!(setup.calls().len(), 1);
    assert_eq!(setup.jobs.list("", None).await.unwrap().jobs, []);
}

#[tokio::test(start_paused = true)]
async fn jobs_are_kept_by_name() {
    let setup = Setup::new();
    let jobs = &setup.jobs;
    for name in ["a1", "a2", "b1"] {
        jobs.add(name, every("@daily"), false).await.unwrap();
    }
    assert_eq!(jobs.add("a1", every("@daily"), false).await, Err(JobError::Exists("a1".into())));

    jobs.add("a1", every("@hourly"), true).await.unwrap();
    assert_eq!(jobs.get("a1").await.unwrap().schedule, "@hourly");
    assert_eq!(jobs.delete_all("a").await, Ok(2));
    assert_eq!(jobs.get("a1").await, Err(JobError::NotFound("a1".into())));
    assert_eq!(jobs.delete("a1").await, Ok(false));
    assert_eq!(jobs.add(" ", every("@daily"), false).await, Err(JobError::Name(0)));
    assert_eq!(jobs.delete("").await, Err(JobError::Name(0)));
    assert_eq!(jobs.add("c", NewJob::default(), false).await, Err(JobError::Never));

    for schedule in ["now and then", "@every 0s", "0 0 30 2 *", &("1,".repeat(3_000) + "1 * * * *")]
    {
        let wrong = jobs.add("c", every(schedule), false).await;
        assert!(matches!(wrong, Err(JobError::Schedule { .. })), "{wrong:?}");
    }
    let too_late = NewJob { ends: setup.time(1), ..setup.at(2) };
    assert_eq!(jobs.add("c", too_late, false).await, Err(JobError::EndsTooEarly));
}

#[tokio::test(start_paused = true)]
async fn a_job_that_is_deleted_replaced_or_expired_is_not_called() {
    let setup = Setup::new();
    let _process = setup.process();
    *setup.app.fails.lock() = (usize::MAX, false);
    let failure_policy = Some(FailurePolicy { retries: None, pause_ms: 1_000 });
    for name in ["deleted", "replaced"] {
        setup.jobs.add(name, NewJob { failure_policy, ..every("@every 1s") }, false).await.unwrap();
    }

    let ends = Some(Wall((setup.start + 20) * 1_000));
    setup.jobs.add("expired", NewJob { ends, ..every("@every 30s") }, false).await.unwrap();
    setup.pass(10).await;
    setup.jobs.delete("deleted").await.unwrap();
    setup.jobs.add("replaced", every("@every 1h"), true).await.unwrap();
    assert!(setup.calls().len() > 10);
    setup.pass(60).await;
    assert_eq!(setup.calls(), [0; 0]);
    assert_eq!(setup.jobs.list("", None).await.unwrap().jobs.len(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_list_that_is_not_whole_says_where_it_continues() {
    let Setup { jobs, .. } = Setup::new();
    let once = NewJob { due: Some(Wall(1)), ..NewJob::default() };
    for number in 0..=10_000 {
        jobs.add(&format!("{number:05}"), once.clone(), false).await.unwrap();
    }
    let first = jobs.list("", None).await.unwrap();
    assert_eq!((first.jobs.len(), first.next.as_deref()), (10_000, Some("09999")));
    let rest = jobs.list("", first.next.as_deref()).await.unwrap();
    assert_eq!((rest.jobs.len(), rest.jobs[0].0.as_str()), (1, "10000"));
    assert_eq!(rest.next, None);
    let full = jobs.list("0", None).await.unwrap();
    assert_eq!((full.jobs.len(), full.next), (10_000, None));
}
