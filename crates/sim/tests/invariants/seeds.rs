//! Runs an invariant seed by seed: first with faults, then healed, when it must make progress.
//!
//! `OUTRIGGER_SEED` is the first seed and `OUTRIGGER_SEEDS` their number (`cargo xtask sim` sets them);
//! `OUTRIGGER_SHOW` prints the traces. The first seeds run twice, and must give identical results.

use crate::{
    cluster::{Cluster, Findings, Member, locked},
    faults,
    swarm::Swarm,
};
use outrigger_kernel::{BoxFuture, World};
use outrigger_keyspace::{Direction, KeyRange, Level};
use outrigger_sim::{
    Stream,
    simulation::{Node, Simulation},
};
use std::{
    hash::{DefaultHasher, Hash, Hasher},
    panic::{AssertUnwindSafe, catch_unwind},
    sync::{Arc, Mutex},
    time::Duration,
};

/// How many seeds run twice.
const REPEATED_SEEDS: u64 = 3;
/// How many seeds may be tried to find a planted bug.
pub(crate) const SEEDS_TO_FIND: u64 = 300;
/// The time for requests in flight to finish after the workload ends.
const SETTLED_AFTER: Duration = Duration::from_secs(5);

/// The poll interval of a run's end condition.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// A property that holds under all faults, and the workload that tests it.
pub(crate) trait Invariant: Send + Sync + Sized + 'static {
    /// The name of its file.
    const NAME: &'static str;
    /// The events that must have been [`seen`](Member::seen) after the default number of seeds.
    const SOMETIMES: &'static [&'static str] = &[];
    /// The default number of seeds: fewer if a run takes long.
    const SEEDS: u64 = 40;
    /// How soon after healing the system must have recovered.
    const RECOVERY_TIMEOUT: Duration = Duration::from_secs(30);

    /// The longest fault phase, for invariants that are mainly checked after it.
    const FAULTS_AT_MOST: Duration = Duration::MAX;

    /// Creates the state of one run.
    fn new(swarm: &Swarm, random: &mut Stream) -> Self;

    /// The workload of a process. It runs on every node, and starts again after each kill.
    fn work(self: Arc<Self>, member: Member) -> impl Future<Output = ()> + Send;

    /// The task of an observer that sees the whole state directly, and that no fault hits.
    fn observe(self: Arc<Self>, _observer: Member) -> impl Future<Output = ()> + Send {
        async {}
    }

    /// Called when the faults end.
    fn healed(&self) {}

    /// The progress that is still missing after healing; `None` once the system has recovered.
    fn missing(&self) -> Option<String>;

    /// Checks the final state after all workloads have ended; reports violations with [`Member::broken`].
    fn conclude(self: Arc<Self>, _observer: Member) -> impl Future<Output = ()> + Send {
        async {}
    }
}

/// The result of a run.
#[derive(PartialEq, Eq)]
pub(crate) struct Outcome {
    pub(crate) verdict: Result<(), String>,
    hash: u64,
    lines: String,
}

impl Outcome {
    /// Plays `run`. A panic counts as a violation.
    pub(crate) fn of(
        run: &Simulation,
        with_lines: bool,
        play: impl FnOnce() -> Result<(), String>,
    ) -> Self {
        if with_lines {
            run.keep_trace();
        }
        let verdict = catch_unwind(AssertUnwindSafe(play)).unwrap_or_else(|panic| {
            let text = panic.downcast_ref::<String>().map(String::as_str);
            let text = text.or_else(|| panic.downcast_ref::<&str>().copied());
            Err(format!("panicked: {}", text.unwrap_or("without a word")))
        });
        Self { verdict, hash: run.hash(), lines: run.take_trace() }
    }
}

/// A simulation that is run seed by seed.
pub(crate) struct Series {
    /// Its name for `cargo xtask sim --only`.
    pub(crate) name: &'static str,
    /// The default number of seeds.
    pub(crate) seeds: u64,
    /// The events that must have been seen after the default number of seeds.
    pub(crate) sometimes: &'static [&'static str],
    /// Runs one seed, with or without readable lines.
    pub(crate) run: fn(u64, &Findings, bool) -> Outcome,
}

impl Series {
    /// Checks the requested seeds, or the default ones.
    pub(crate) fn hold(&self) {
        let Self { name, run, .. } = self;
        let number = |name: &str| std::env::var(name).ok().and_then(|value| value.parse().ok());
        let requested = number("OUTRIGGER_SEEDS");
        let from = number("OUTRIGGER_SEED").unwrap_or(0);
        let seeds = requested.unwrap_or(self.seeds);
        let shown = std::env::var_os("OUTRIGGER_SHOW").is_some();
        let findings = Findings::default();
        for seed in from..from + seeds {
            let outcome = run(seed, &findings, shown || seed < from + REPEATED_SEEDS);
            if shown {
                print_line(&outcome.lines);
            }
            if let Err(why) = &outcome.verdict {
                let again = format!("cargo xtask sim --seed {seed} --only {name}");
                panic!("{name}, seed {seed}: {why}\nto see it again: {again}");
            }

            if seed < from + REPEATED_SEEDS {
                let again = run(seed, &findings, true);
                let mut lines = outcome.lines.lines().zip(again.lines.lines()).enumerate();
                assert!(
                    outcome == again,
                    "{name}, seed {seed} does not give the same run twice; first in line {:?}",
                    lines.find(|(_, (one, other))| one != other)
                );
            }
        }

        let seen = locked(&findings.seen).clone();
        if requested.is_some() {
            print_line(&format!("sim: {name}: seeds {from}..{}: held; {seen:?}", from + seeds));
        }
        let unseen: Vec<_> =
            self.sometimes.iter().filter(|what| !seen.contains_key(*what)).collect();
        assert!(seeds < self.seeds || unseen.is_empty(), "{name} never met with {unseen:?}");
    }
}

/// Checks `I` with the requested seeds, or the default ones.
pub(crate) fn hold<I: Invariant>() {
    Series { name: I::NAME, seeds: I::SEEDS, sometimes: I::SOMETIMES, run: run::<I> }.hold();
}

/// Expects that `I` is violated for the reason `why`, which shows that the check can detect a defect.
pub(crate) fn fail<I: Invariant>(within: u64, why: &str) {
    if std::env::var_os("OUTRIGGER_SEEDS").is_some() {
        return;
    }
    let findings = Findings::default();
    let mut verdicts = (0..within).map(|seed| run::<I>(seed, &findings, false).verdict);
    let found = verdicts.find_map(Result::err);
    let found =
        found.unwrap_or_else(|| panic!("{} held for {within} seeds, and must not", I::NAME));
    assert!(found.contains(why), "{} does not hold, but because {found}", I::NAME);
}

#[expect(clippy::print_stdout, reason = "asked for")]
fn print_line(text: &str) {
    println!("{text}");
}

fn run<I: Invariant>(seed: u64, findings: &Findings, with_lines: bool) -> Outcome {
    let cluster = Cluster::new(seed, findings.next());
    Outcome::of(&cluster.run, with_lines, || play::<I>(&cluster))
}

fn play<I: Invariant>(cluster: &Cluster) -> Result<(), String> {
    let run = &cluster.run;
    let environment = &cluster.environment;
    cluster.observer.note(&format!("{:?}", environment.swarm));

    let invariant = Arc::new(I::new(&environment.swarm, &mut run.stream("invariant")));
    let start: Arc<dyn Fn(&Node) + Send + Sync> = {
        let invariant = Arc::clone(&invariant);
        let environment = environment.clone();
        Arc::new(move |node| {
            let process = node.start();
            let work = Arc::clone(&invariant).work(environment.member(Arc::clone(&process)));
            drop(process.spawn("work", Box::pin(work)));
        })
    };
    environment.nodes.iter().for_each(|node| start(node));

    let observing = Arc::clone(&invariant).observe(cluster.observer());
    drop(cluster.observer.process().spawn("look on", Box::pin(observing)));
    let broken = || environment.findings.verdict().is_err();

    faults::begin(cluster, &environment.swarm, &start);
    run_polling(run, environment.swarm.faults_for.min(I::FAULTS_AT_MOST), broken);
    faults::heal(cluster, &start);
    environment.findings.verdict()?;
    invariant.healed();
    cluster.observer.note("all is healed");
    run_polling(run, I::RECOVERY_TIMEOUT, || broken() || invariant.missing().is_none());
    environment.findings.verdict()?;
    if let Some(missing) = invariant.missing() {
        return Err(format!("{:?} after healing: {missing}", I::RECOVERY_TIMEOUT));
    }

    environment.nodes.iter().for_each(Node::kill);
    run.run_for(SETTLED_AFTER);
    finish(cluster, Box::pin(invariant.conclude(cluster.observer())))?;
    finish(cluster, Box::pin(trace_contents(cluster.observer())))?;
    environment.findings.verdict()
}

/// Runs until `done`, which is polled periodically, returns `true`, for at most `time`.
fn run_polling(run: &Simulation, time: Duration, done: impl Fn() -> bool) {
    let end = run.elapsed() + time;
    while run.elapsed() < end && !done() {
        run.run_for(POLL_INTERVAL.min(end - run.elapsed()));
    }
}

/// Runs `work` to completion on the observer.
fn finish(cluster: &Cluster, work: BoxFuture<'static, ()>) -> Result<(), String> {
    let done = Arc::new(Mutex::new(false));
    let end = Arc::clone(&done);
    let work = async move {
        work.await;
        *locked(&end) = true;
    };
    drop(cluster.observer.process().spawn("judge", Box::pin(work)));
    let ended = cluster.run.run_until(Duration::from_secs(60), || *locked(&done));
    if ended { Ok(()) } else { Err("the judge came to no end".to_owned()) }
}

/// Adds a hash of all stored entries to the trace.
async fn trace_contents(observer: Member) {
    let Ok(snapshot) = observer.space.snapshot(Level::Local).await else { return };
    let mut range = KeyRange::all();
    let mut hasher = DefaultHasher::new();
    let mut count = 0;
    loop {
        let Ok(page) = snapshot.scan(&range, 1_000, Direction::Forward).await else { return };
        for entry in &page.entries {
            (&entry.key, &entry.value.bytes, entry.value.revision).hash(&mut hasher);
        }
        count += page.entries.len();
        match page.entries.last() {
            Some(last) if page.more => range = range.after(&last.key),
            _ => break,
        }
    }

    let revision = snapshot.revision();
    let digest = hasher.finish();
    observer.note(&format!("{count} entries at revision {revision}, together {digest:016x}"));
}
