//! State beyond one key space: several stores with latency and lost answers, and runtimes that are paused and killed.

#![expect(clippy::unwrap_used, reason = "a failure here is the test's failure")]

mod actors;
mod shards;
mod sites;
mod workflow_stores;

use crate::{
    cluster::{Findings, locked},
    seeds::Outcome,
};
use outrigger_kernel::{BoxFuture, Wall, World};
use outrigger_keyspace::{
    CommitError, Committed, KeyRange, KeySpace, Level, ReadError, Snapshot, Space, Status,
    Transaction, Watch, memory::Memory,
};
use outrigger_sim::{
    Stream,
    simulation::{Node, Process, Simulation},
};
use outrigger_work::planted::{Bug, PLANTED};
use std::{
    path::Path,
    sync::{Arc, Mutex},
    time::Duration,
};
use tokio::sync::oneshot;
use tokio_util::sync::CancellationToken;

const MILLI: Duration = Duration::from_millis(1);
const SECOND: Duration = Duration::from_secs(1);

/// What all parts of a run share.
struct Stage {
    /// The process that no fault hits.
    judge: Arc<Process>,
    random: Mutex<Stream>,
    findings: Findings,
    /// Cancelled when the faults end.
    calm: CancellationToken,
}

impl Stage {
    fn below(&self, bound: usize) -> usize {
        usize::try_from(locked(&self.random).below(bound as u64)).unwrap()
    }

    fn is_faulty(&self, per_mille: u32) -> bool {
        !self.calm.is_cancelled() && locked(&self.random).chance(per_mille)
    }

    fn pause(&self, most: Duration) -> BoxFuture<'static, ()> {
        self.judge.sleep(locked(&self.random).between(Duration::ZERO, most))
    }

    /// Pauses for up to `most`, and returns whether the faults go on.
    async fn goes_on(&self, most: Duration) -> bool {
        self.calm.run_until_cancelled(self.pause(most)).await.is_some()
    }

    /// The time of a message to a store, which is long now and then.
    fn travel(&self) -> BoxFuture<'static, ()> {
        self.pause(if self.is_faulty(30) { 400 * MILLI } else { 5 * MILLI })
    }

    fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        drop(self.judge.spawn("judge", Box::pin(task)));
    }

    /// Pauses and kills `node` until the faults end. `start` begins the work of each of its processes.
    async fn disturb(self: Arc<Self>, node: Node, start: impl Fn(Arc<Process>)) {
        start(node.process());
        while self.goes_on(8 * SECOND).await {
            self.disturb_once(&node, &start).await;
        }
    }

    /// Pauses or kills `node`, and lets it go on a little later.
    async fn disturb_once(&self, node: &Node, start: impl Fn(Arc<Process>)) {
        let is_killed = self.below(2) == 0;
        self.findings.count(if is_killed { "a kill" } else { "a pause" });
        if is_killed {
            node.kill()
        } else {
            node.pause()
        }
        self.goes_on(if is_killed { SECOND } else { 7 * SECOND }).await;
        if is_killed { start(node.start()) } else { node.resume() }
    }

    /// `engine` as `process` reaches it. `commit` makes the commits that arrive.
    fn space(
        self: &Arc<Self>,
        engine: &Arc<Memory>,
        process: &Arc<Process>,
        commit: Commit,
    ) -> Space {
        Space::new(
            Arc::new(Distant { stage: Arc::clone(self), engine: Arc::clone(engine), commit }),
            Arc::clone(process) as _,
        )
    }
}

type Commit = Arc<dyn Fn(&Memory, Transaction) -> Result<Committed, CommitError> + Send + Sync>;

fn at_once<T>(work: impl Future<Output = T>) -> T {
    futures_util::FutureExt::now_or_never(work).unwrap()
}

fn plainly() -> Commit {
    Arc::new(|engine, transaction| at_once(engine.commit(transaction)))
}

/// A commit that is on its way arrives, whatever becomes of its sender.
struct Distant {
    stage: Arc<Stage>,
    engine: Arc<Memory>,
    commit: Commit,
}

impl KeySpace for Distant {
    fn snapshot(&self, level: Level) -> BoxFuture<'_, Result<Arc<dyn Snapshot>, ReadError>> {
        Box::pin(async move {
            let snapshot = self.engine.snapshot(level).await;
            self.stage.travel().await;
            snapshot
        })
    }

    fn commit(&self, transaction: Transaction) -> BoxFuture<'_, Result<Committed, CommitError>> {
        let stage = Arc::clone(&self.stage);
        let engine = Arc::clone(&self.engine);
        let commit = Arc::clone(&self.commit);
        let (sender, answer) = oneshot::channel();
        self.stage.spawn(async move {
            stage.travel().await;
            let result = commit(&engine, transaction);
            stage.travel().await;
            if !stage.is_faulty(15) {
                drop(sender.send(result));
            }
        });
        Box::pin(async {
            answer
                .await
                .unwrap_or_else(|_| Err(CommitError::Unknown("the answer is lost".to_owned())))
        })
    }

    fn watch(&self, range: KeyRange) -> Watch {
        self.engine.watch(range)
    }

    fn now(&self) -> Wall {
        self.engine.now()
    }

    fn status(&self) -> Status {
        self.engine.status()
    }

    fn checkpoint<'a>(&'a self, target: &'a Path) -> BoxFuture<'a, Result<u64, ReadError>> {
        self.engine.checkpoint(target)
    }
}

/// Plays `play` with four nodes. It ends the faults itself, and has to end soon after that.
fn run<F: Future<Output = ()> + Send + 'static>(
    seed: u64,
    findings: &Findings,
    with_lines: bool,
    play: fn(Arc<Stage>, Vec<Node>) -> F,
) -> Outcome {
    let names = ["a", "b", "c", "d"].map(str::to_owned).into();
    run_with(seed, findings, with_lines, (names, 150 * SECOND), play)
}

/// The same with so many nodes, for a play that needs more time.
fn run_on<F: Future<Output = ()> + Send + 'static>(
    seed: u64,
    findings: &Findings,
    with_lines: bool,
    nodes: usize,
    play: fn(Arc<Stage>, Vec<Node>) -> F,
) -> Outcome {
    let names = (0..nodes).map(|number| format!("node-{number}")).collect();
    run_with(seed, findings, with_lines, (names, 900 * SECOND), play)
}

fn run_with<F: Future<Output = ()> + Send + 'static>(
    seed: u64,
    findings: &Findings,
    with_lines: bool,
    (names, time_max): (Vec<String>, Duration),
    play: fn(Arc<Stage>, Vec<Node>) -> F,
) -> Outcome {
    let run = Simulation::new(seed);
    let judge = run.node("judge").process();
    let random = Mutex::new(run.stream("stage"));
    let stage = Arc::new(Stage {
        judge,
        random,
        findings: findings.next(),
        calm: CancellationToken::new(),
    });

    Outcome::of(&run, with_lines, || {
        let playing = play(Arc::clone(&stage), names.iter().map(|name| run.node(name)).collect());
        let done = CancellationToken::new();
        let ending = done.clone();
        stage.spawn(async move {
            playing.await;
            ending.cancel();
        });

        let has_ended = run.run_until(time_max, || done.is_cancelled());
        stage
            .findings
            .verdict()
            .and(has_ended.then_some(()).ok_or_else(|| "it has not come to rest".to_owned()))
    })
}

/// Expects that one of the first seeds finds `bug` for the reason `why`, unless other seeds have been asked for.
fn finds(run: fn(u64, &Findings, bool) -> Outcome, bug: Bug, why: &str) {
    if std::env::var_os("OUTRIGGER_SEEDS").is_none() {
        always_finds(run, bug, why);
    }
}

fn always_finds(run: fn(u64, &Findings, bool) -> Outcome, bug: Bug, why: &str) {
    PLANTED.set(Some(bug));
    let is_found = (0..crate::seeds::SEEDS_TO_FIND).any(|seed| {
        run(seed, &Findings::default(), false).verdict.is_err_and(|it| it.contains(why))
    });
    PLANTED.set(None);
    assert!(is_found, "no seed finds {bug:?} as {why:?}");
}
