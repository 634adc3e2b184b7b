//! The adapter for jobs, and so for cron bindings. A piece of work is one attempt of one run of a job.

mod app;

use super::{
    Block, finds, hold,
    ledger::ON_ITS_WAY,
    model::{Host, Model, OnDrop, Servers},
    plan::{MILLI, SECOND},
};
use crate::cluster::locked;
use app::App;
use outrigger_jobs::{FailurePolicy, Job, JobError, Jobs, Missed, NewJob};
use outrigger_kernel::StorageName;
use outrigger_work::planted::Bug;
use std::{
    collections::BTreeMap,
    ops::RangeInclusive,
    sync::{Arc, Mutex},
    time::Duration,
};
use tokio::sync::watch;

const APP: &str = "shop";
const UNAVAILABLE: &str = "the app is away";
const FULL: &str = "the app is at its limit";
/// How late a call may start that was due when its job expired.
const EXPIRY_TOLERANCE: Duration = SECOND;
/// With [`Missed::None`], a call that is later than this is skipped.
const MISSED_AFTER: Duration = Duration::from_secs(30);

#[test]
fn jobs_are_called_once() {
    hold::<Scheduler>();
}

#[test]
fn finds_planted_bugs() {
    finds::<Scheduler>(Bug::AwayCountsAsFailure, "was not due");
    finds::<Scheduler>(Bug::RetryHoldsCall, "overdue");
    finds::<Scheduler>(Bug::ForgetJobAttempts, "starts again");
    finds::<Scheduler>(Bug::IntervalFromEnd, "has the wrong time");
    finds::<Scheduler>(Bug::CancelJobsAtStop, "starts again");
    finds::<Scheduler>(Bug::IgnoreJobClaims, "starts again");
    finds::<Scheduler>(Bug::FinishReplacedJob, "overdue");
    finds::<Scheduler>(Bug::DropLastJobCall, "is lost");
    finds::<Scheduler>(Bug::CallJobsUnconfirmed, "starts after the end");
}

/// A job as one request adds it. Its data is its number. All times are whole milliseconds.
#[derive(Clone, Debug)]
struct Spec {
    name: String,
    due: Duration,
    every: Option<Duration>,
    ends: Option<Duration>,
    missed: Missed,
    retries: Option<u32>,
    pause: Duration,
    /// For each run, how long its calls take, and how many of them fail.
    runs: Vec<(Duration, u32)>,
    /// Whether its failures are final.
    is_final: bool,
}

/// A job's number, a run, and how many attempts of that have failed.
type Call = (usize, u32, u32);

fn name((job, run, failures): Call) -> String {
    format!("job {job}, run {run}, attempt {}", failures + 1)
}

fn whole(time: Duration) -> Duration {
    Duration::from_millis(time.as_millis() as u64)
}

impl Spec {
    fn drawn(model: &Model, name: &str) -> Self {
        let due = whole(model.ledger.now() + model.time());
        let every = model.chance(500).then(|| whole(model.time()).max(10 * MILLI));
        let runs = if every.is_some() { 2 + model.below(3) } else { 1 };
        let lives = every.filter(|_| model.chance(600)).map(|every| every * model.pick(&[1, 2]));
        let missed = if every.is_some() { Missed::All } else { Missed::None };
        Self {
            name: name.to_owned(),
            due,
            every,
            ends: model.chance(350).then(|| due + lives.unwrap_or_else(|| whole(model.time()))),
            missed: model.pick(&[Missed::Once, Missed::Once, missed]),
            retries: model.pick(&[None, Some(0), Some(1), Some(3)]),
            pause: whole(model.time()),
            runs: (0..runs).map(|_| (model.time(), model.pick(&[0, 0, 0, 1, 2]))).collect(),
            is_final: model.chance(100),
        }
    }

    /// The first time of its schedule after `time`.
    fn after(&self, time: Duration) -> Duration {
        let every = self.every.unwrap_or(MILLI).as_millis() as u64;
        let passed = time.saturating_sub(self.due).as_millis() as u64;
        self.due + Duration::from_millis((passed / every + 1) * every)
    }
}

#[derive(Default)]
struct State {
    specs: Vec<Spec>,
    /// The calls that may come, and the times for which each may be scheduled.
    due: BTreeMap<Call, RangeInclusive<Duration>>,
    /// For each job and run, when it was scheduled and when it first started.
    runs: BTreeMap<(usize, u32), (Duration, Duration)>,
    /// The job that each name certainly has, unless that job has ended by itself.
    current: BTreeMap<String, usize>,
    /// How many calls of each job are in flight.
    in_flight: BTreeMap<usize, isize>,
    /// Whether the app of each node takes calls, and how many it has in flight.
    apps: [(bool, usize); 3],
}

struct Scheduler {
    model: Arc<Model>,
    servers: Servers<Jobs>,
    calls_max: Option<usize>,
    state: Mutex<State>,
}

impl Block for Scheduler {
    const NAME: &'static str = "work::jobs";
    const SEEDS: u64 = 150;
    const SOMETIMES: &'static [&'static str] = &[
        "a call that finds the app away",
        "a call that is withdrawn",
        "a crowd of jobs",
        "a job that is removed",
        "a repeat after a fault",
        "a retry",
    ];

    fn begin(model: &Arc<Model>) -> Arc<Self> {
        let servers = Servers::new(model);
        let calls_max = model.chance(150).then_some(2);
        let scheduler = Arc::new(Self {
            model: Arc::clone(model),
            servers,
            calls_max,
            state: Mutex::default(),
        });
        scheduler.update(0, |_| {});
        for name in 0..2 + model.below(4) {
            model.spawn(model.time(), Arc::clone(&scheduler).client(format!("report-{name}")));
        }

        if calls_max.is_none() && model.chance(50) {
            model.spawn(Duration::ZERO, Arc::clone(&scheduler).crowd());
        }
        scheduler
    }

    async fn serve(self: Arc<Self>, host: Host) {
        let model = &self.model;
        let jobs = Jobs::new(host.space.clone(), &StorageName::from_text(APP))
            .with_lease(model.plan.lease);
        let scheduler = Arc::clone(&self);
        let is_there = watch::Sender::new(false);
        let app =
            Arc::new(App { scheduler, node: host.node, is_there, is_probed: model.chance(500) });
        let serving = async {
            let _gone = OnDrop(|| self.update(host.node, |app| app.0 = false));
            host.stop.run_until_cancelled(app.come_and_go()).await;
        };
        let running = jobs.run(Arc::clone(&app) as _, host.stop.clone());
        futures_util::join!(self.servers.serve(&host, jobs.clone()), serving, running);
    }

    async fn conclude(self: Arc<Self>) {
        let current = locked(&self.state).current.clone();
        for (name, number) in current {
            let ends = locked(&self.state).specs[number].ends;
            // An expired job is removed when it is due.
            if let (Some(job), None) = (self.stored(&name).await, ends) {
                self.model.ledger.broken(format!("job {number} has no more calls, but is {job:?}"));
            }
        }
    }
}

impl Scheduler {
    /// Changes the app of a node, and with it the excuses.
    fn update(&self, node: usize, change: impl FnOnce(&mut (bool, usize))) {
        let apps = &mut locked(&self.state).apps;
        change(&mut apps[node]);
        let is_full =
            |(_, calls): &(bool, usize)| self.calls_max.is_some_and(|most| *calls >= most);
        self.model.ledger.excuse(UNAVAILABLE, apps.iter().all(|(is_there, _)| !is_there));
        self.model.ledger.excuse(FULL, apps.iter().any(is_full));
    }

    async fn stored(&self, name: &str) -> Option<Job> {
        Jobs::new(self.model.space.clone(), &StorageName::from_text(APP)).get(name).await.ok()
    }

    /// Adds, overwrites and deletes the jobs of one name, until the outcome of a request is unknown.
    async fn client(self: Arc<Self>, name: String) {
        let model = &self.model;
        for request in 0..=model.below(4) {
            self.servers.until_open().await;
            let spec = (request == 0 || model.chance(700)).then(|| Spec::drawn(model, &name));
            if self.ask(&name, spec, model.chance(800)).await.is_none() {
                return;
            }
            model.sleep(model.time()).await;
        }
    }

    /// Adds 70 jobs that hang, or fail and wait for a retry, and one that must not wait for them.
    async fn crowd(self: Arc<Self>) {
        let model = &self.model;
        let long = 40 * SECOND;
        model.ledger.seen("a crowd of jobs");

        let run = model.pick(&[(long, 0), (Duration::ZERO, 1)]);
        for number in 0..=70 {
            self.servers.until_open().await;
            let spec = Spec {
                name: format!("crowd-{number}"),
                due: whole(model.ledger.now()) + if number < 70 { MILLI } else { SECOND },
                every: None,
                ends: None,
                missed: Missed::Once,
                retries: Some(1),
                pause: long,
                runs: vec![if number < 70 { run } else { (Duration::ZERO, 0) }],
                is_final: false,
            };
            self.ask(&spec.name.clone(), Some(spec), false).await;
        }
    }

    /// Adds a job, or without `spec` deletes it. `None` if the outcome is unknown.
    async fn ask(&self, name: &str, spec: Option<Spec>, overwrite: bool) -> Option<()> {
        let ledger = &self.model.ledger;
        let sent = self.model.ledger.now();
        let was_stored = self.stored(name).await.is_some();
        let before = locked(&self.state).current.remove(name);
        let removed = before.filter(|_| overwrite || spec.is_none());
        removed.inspect(|job| ledger.excuse(&format!("job {job} is removed"), true));

        let what = format!("{name} becomes {spec:?}, overwrite: {overwrite}");
        let (number, new) = spec.as_ref().map(|spec| self.plan(spec)).unzip();
        let job = name.to_owned();
        let send = async move |jobs: Jobs| match new {
            Some(new) => jobs.add(&job, new, overwrite).await,
            None => jobs.delete(&job).await.map(drop),
        };
        let current = match self.servers.request(&what, send).await? {
            Ok(()) => {
                if let Some(job) = removed {
                    ledger.seen("a job that is removed");
                    ledger.end(&format!("job {job}"), ledger.now());
                }
                number.zip(spec).inspect(|(job, spec)| self.expect((*job, 0, 0), spec.due));
                number
            }
            Err(JobError::Exists(_)) if was_stored && !overwrite => {
                number.map(|job| locked(&self.state).due.remove(&(job, 0, 0)));
                before
            }
            Err(JobError::Store(_)) if ledger.has_faults_since(sent) => return None,
            Err(error) => {
                ledger.broken(format!("{what} has the wrong answer: {error}"));
                return None;
            }
        };
        locked(&self.state).current.extend(current.map(|job| (name.to_owned(), job)));
        Some(())
    }

    /// Gives a job its number, and allows its first call.
    fn plan(&self, spec: &Spec) -> (usize, NewJob) {
        let model = &self.model;
        let mut state = locked(&self.state);
        let number = state.specs.len();
        state.specs.push(spec.clone());
        state.due.insert((number, 0, 0), spec.due..=spec.due);
        model.ledger.note(&format!("job {number} is next"));
        if let Some(ends) = spec.ends {
            model.ledger.end(&format!("the lifetime of job {number}"), ends + EXPIRY_TOLERANCE);
            model.ledger.excuse_from(&format!("job {number} is over"), ends);
        }

        if spec.missed == Missed::None {
            model
                .ledger
                .end(&format!("the time for {}", name((number, 0, 0))), spec.due + MISSED_AFTER);
            model.ledger.excuse_from(
                &format!("{} is missed", name((number, 0, 0))),
                spec.due + MISSED_AFTER,
            );
        }

        let pause_ms = spec.pause.as_millis() as u64;
        let new = NewJob {
            schedule: spec.every.map(|every| format!("@every {}ms", every.as_millis())),
            due: Some(model.wall(spec.due)),
            repeats: Some(spec.runs.len() as u32),
            ends: spec.ends.map(|ends| model.wall(ends)),
            data: number.to_string().into_bytes(),
            failure_policy: Some(FailurePolicy { retries: spec.retries, pause_ms }),
            missed: Some(spec.missed),
            ..NewJob::default()
        };
        (number, new)
    }

    fn excuses(&self, call: Call) -> Vec<String> {
        let own = ["removed", "over"].map(|what| format!("job {} is {what}", call.0));
        [&own[..], &[UNAVAILABLE.to_owned(), FULL.to_owned(), format!("{} is missed", name(call))]]
            .concat()
    }

    fn expect(&self, call: Call, due: Duration) {
        let mut excuses = self.excuses(call);
        excuses.push(format!("job {} is in a call", call.0));
        self.model.ledger.expect(&name(call), due, excuses);
    }

    /// Counts the calls of a job in flight. After a fault, its next call may have to wait for a repeat of the last one.
    fn count_calls(&self, job: usize, change: isize) {
        let mut state = locked(&self.state);
        let calls = state.in_flight.entry(job).or_default();
        *calls += change;
        self.model.ledger.excuse(&format!("job {job} is in a call"), *calls > 0);
    }

    /// Checks that a call is due, and for the right time.
    fn check(&self, call: Call, spec: &Spec, scheduled: Duration) {
        let ledger = &self.model.ledger;
        let mut state = locked(&self.state);
        state.runs.entry((call.0, call.1)).or_insert((scheduled, ledger.now()));

        let Some(due) = state.due.get(&call).cloned() else {
            return ledger.broken(format!("{} was not due", name(call)));
        };
        let is_on_schedule =
            call.2 > 0 || scheduled == spec.due || spec.after(scheduled - MILLI) == scheduled;
        if !is_on_schedule || !due.contains(&scheduled) && !ledger.has_faults_since(Duration::ZERO)
        {
            ledger.broken(format!("{} has the wrong time {scheduled:?}, not {due:?}", name(call)));
        }
        ledger.not_before(&name(call), if call.2 == 0 { scheduled } else { *due.start() });
    }

    /// The call that follows one that has just ended, and the times for which it may be scheduled.
    fn next(&self, call: Call, spec: &Spec, fails: bool) -> Vec<(Call, RangeInclusive<Duration>)> {
        let (job, run, failures) = call;
        let now = self.model.ledger.now();
        let mut next = Vec::new();
        if fails && !spec.is_final && spec.retries.is_none_or(|retries| failures < retries) {
            let due = whole(now) + spec.pause;
            next.push(((job, run, failures + 1), due..=due + ON_ITS_WAY));
            // A retry that would come after the job's end is left out.
            let has_faults = self.model.ledger.has_faults_since(Duration::ZERO);
            if spec.ends.is_none_or(|ends| due + ON_ITS_WAY <= ends && !has_faults) {
                return next;
            }
        }

        if (run as usize) + 1 < spec.runs.len() {
            let (scheduled, started) = locked(&self.state).runs[&(job, run)];
            let covered = if spec.missed == Missed::All { scheduled } else { started };
            let earliest = spec.after(covered.saturating_sub(ON_ITS_WAY).max(scheduled));
            next.push(((job, run + 1, 0), earliest..=spec.after(covered)));
        }
        next
    }

    /// Expects what follows a call, and checks that the job shows it.
    async fn after(self: Arc<Self>, call: Call, spec: Spec, fails: bool) {
        let ledger = &self.model.ledger;
        let next = self.next(call, &spec, fails);
        for (call, due) in &next {
            locked(&self.state).due.entry(*call).or_insert_with(|| due.clone());
        }

        let lives = |due: &RangeInclusive<_>| spec.ends.is_none_or(|ends| *due.end() <= ends);
        let [(next, due)] = &next[..] else { return };
        if !lives(due) {
            return;
        }
        // After a fault, the run may count as having started with a repeat, and by a wrong clock.
        let has_faults = ledger.has_faults_since(Duration::ZERO);
        let slack = if has_faults { spec.every.unwrap_or_default() } else { Duration::ZERO };
        self.expect(*next, (*due.end()).max(ledger.now()) + slack);

        // A crowd is there to show delays, which an earlier violation would hide.
        if spec.name.starts_with("crowd") {
            return;
        }
        self.model.sleep(ON_ITS_WAY).await;

        let stored = self.stored(&spec.name).await;
        let is_current = locked(&self.state).current.get(&spec.name) == Some(&call.0);
        let is_ahead = *due.start() > ledger.now() && !ledger.has_faults_since(Duration::ZERO);
        match stored {
            _ if !is_current || !is_ahead => {}
            None => ledger.broken(format!("{} is lost", name(*next))),
            Some(job) => {
                let shown = job.next_time().map(|time| self.model.time_of(time));
                let last = job.last.map(|last| (last.attempt, last.failure.is_some()));
                if !shown.is_some_and(|time| due.contains(&time)) {
                    ledger.broken(format!("{} has the wrong time {shown:?}", name(*next)));
                } else if last != Some((call.2 + 1, fails)) {
                    ledger.broken(format!("{} is shown as {last:?}", name(call)));
                }
            }
        }
    }
}
