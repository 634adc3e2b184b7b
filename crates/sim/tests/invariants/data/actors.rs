//! Counters that are actors, in an app that caches them. With pauses, partitions, restarts of either side and callers that leave, no
//! two increments store the same value, none that was acknowledged is lost, and every actor answers again.

use super::{Commit, MILLI, SECOND, Stage, at_once, finds};
use crate::{
    actor_hosts::{Hosts, run_in},
    cluster::{Findings, locked},
    seeds::{Outcome, Series},
};
use bytes::Bytes;
use outrigger_actors::{
    ActorError, Actors, App, Call, Cause, Ownership, Reply, Request, TypeSettings,
};
use outrigger_kernel::{BoxFuture, Deadline, World, within};
use outrigger_keyspace::{
    CommitError, KeySpace, Level, Space, StoreFault, TransactError, Tx, Write,
    limits::TRANSACTION_AGE_MAX, memory::Memory,
};
use outrigger_sim::simulation::{Node, Process};
use outrigger_work::{LEASE, planted::Bug};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc, Mutex, Weak,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
};
use tokio_util::sync::CancellationToken;

const IDS: [&str; 6] = ["a", "b", "c", "d", "e", "f"];

#[test]
fn no_increment_is_lost() {
    let sometimes = &[
        "a kill",
        "a pause",
        "a partition",
        "a restart of the app",
        "a refused write",
        "a write under a claim",
    ];
    Series { name: "data::actors", seeds: 8, sometimes, run }.hold();
}

#[test]
fn finds_planted_bugs() {
    for bug in [
        Bug::WriteActorsUnfenced,
        Bug::TurnEndsWithCaller,
        Bug::KeepActorAcrossOwners,
        Bug::ForgetActivations,
    ] {
        finds(run, bug, "is lost");
    }
}

fn run(seed: u64, findings: &Findings, with_lines: bool) -> Outcome {
    super::run(seed, findings, with_lines, play)
}

/// The store, and the values that were acknowledged to an app.
struct Counters {
    stage: Arc<Stage>,
    engine: Arc<Memory>,
    acknowledged: Mutex<BTreeSet<(String, u64)>>,
}

type Runtime = (Arc<Process>, Weak<Actors>, Space);
/// An object of the app. A handler keeps its own after that was deactivated.
type Counter = Arc<AtomicU64>;

/// A runtime, and the app beside it.
struct Machine {
    own: Weak<Self>,
    counters: Arc<Counters>,
    runtime: Mutex<Option<Runtime>>,
    /// The app's memory, and a token that is cancelled when its process ends.
    app: Mutex<(BTreeMap<String, Counter>, CancellationToken)>,
    is_cut_off: AtomicBool,
}

fn key(id: &str) -> Bytes {
    [b"\xff\x00", id.as_bytes()].concat().into()
}

impl Counters {
    fn stored(&self, id: &str) -> u64 {
        let value =
            at_once(at_once(self.engine.snapshot(Level::Linearizable)).unwrap().get(&key(id)))
                .unwrap();
        value.map_or(0, |it| u64::from_be_bytes(it.bytes[..].try_into().unwrap()))
    }
}

impl Machine {
    fn runtime(&self) -> Option<(Arc<Process>, Arc<Actors>, Space)> {
        let (process, actors, space) =
            locked(&self.runtime).clone().filter(|(process, ..)| process.runs())?;
        Some((process, actors.upgrade()?, space))
    }

    /// The handler of a method. Like those of the SDKs, it goes on when its connection closes.
    async fn increment(self: Arc<Self>, id: String, counter: Counter) -> Option<()> {
        let value = counter.load(Relaxed) + 1;
        let Counters { stage, acknowledged, .. } = &*self.counters;
        let (process, actors, space) = self.runtime()?;
        stage.pause(if stage.is_faulty(100) { 4 * SECOND } else { 20 * MILLI }).await;
        counter.store(value, Relaxed);

        let written = id.clone();
        let findings = stage.findings.clone();
        let saving = async move {
            let commit = async |ownership: Ownership| {
                if matches!(ownership, Ownership::Claim(..)) {
                    findings.count("a write under a claim");
                }

                let body = async |tx: Tx| {
                    let is_owned = ownership.holds::<StoreFault>(&tx).await?;
                    if is_owned {
                        tx.write(Write::Put {
                            key: key(&written),
                            value: value.to_be_bytes().to_vec().into(),
                            expires_at: None,
                        });
                    }
                    Ok(is_owned)
                };

                let done = space
                    .transact(Deadline::after(&**space.world(), 5 * SECOND), body)
                    .await
                    .map_err(TransactError::into_error);
                done.map_err(|fault| fault.is_uncertain())?.0.then_some(()).ok_or(false)
            };
            actors
                .write(
                    ("Counter", &written),
                    commit,
                    (|is_uncertain| *is_uncertain, TRANSACTION_AGE_MAX),
                )
                .await
        };

        if run_in(&process, saving).await? != Ok(Ok(())) {
            stage.findings.count("a refused write");
            return None;
        } else if !locked(acknowledged).insert((id.clone(), value)) {
            stage.findings.report(format!("an increment is lost: {id} has become {value} twice"));
        }
        Some(())
    }

    fn start(self: &Arc<Self>, process: Arc<Process>, hosts: &Arc<Hosts>, settings: TypeSettings) {
        let own = Arc::downgrade(self);
        let Counters { stage, engine, .. } = &*self.counters;
        let commit: Commit = Arc::new(move |engine, transaction| {
            match own.upgrade().is_none_or(|it| it.is_cut_off.load(Relaxed)) {
                true => Err(CommitError::Unknown("it is cut off".to_owned())),
                false => at_once(engine.commit(transaction)),
            }
        });

        let space = stage.space(engine, &process, commit);
        let own = Arc::clone(self);
        let actors = hosts.add(&process, space.clone(), LEASE);
        *locked(&self.runtime) =
            Some((Arc::clone(&process), Arc::downgrade(&actors), space.clone()));

        let hosting = async move {
            loop {
                let stop = locked(&own.app).1.child_token();
                actors
                    .host(
                        (Arc::clone(&own) as _, &own.name()),
                        [("Counter".to_owned(), settings.clone())].into(),
                        stop,
                    )
                    .await;
                space.world().sleep(200 * MILLI).await;
            }
        };
        drop(process.spawn("hosting", Box::pin(hosting)));
    }

    fn name(&self) -> String {
        locked(&self.runtime).as_ref().unwrap().0.node().name().to_owned()
    }

    /// Restarts the app, and cuts the runtime off from the store.
    async fn disturb(self: Arc<Self>) {
        let stage = &self.counters.stage;
        while stage.goes_on(25 * SECOND).await {
            if stage.below(2) == 0 {
                stage.findings.count("a restart of the app");
                locked(&self.app).1.cancel();
                stage.goes_on(3 * SECOND).await;
                *locked(&self.app) = Default::default();
            } else {
                stage.findings.count("a partition");
                self.is_cut_off.store(true, Relaxed);
                stage.goes_on(7 * SECOND).await;
                self.is_cut_off.store(false, Relaxed);
            }
        }
    }

    async fn call(&self, id: &'static str) -> Option<Reply> {
        let (process, actors, _) = self.runtime()?;
        let call = Call { method: "increment".to_owned(), patience_ms: 60_000, ..Call::default() };
        run_in(&process, async move { actors.call(("Counter", id), call).await }).await?.ok()
    }
}

impl App for Machine {
    fn call<'a>(
        &'a self,
        (_, id): (&'a str, &'a str),
        request: Request<'a>,
        _: &'a str,
    ) -> BoxFuture<'a, Result<Reply, ActorError>> {
        Box::pin(async move {
            let (counter, ends) = {
                let (cache, ends) = &mut *locked(&self.app);
                if ends.is_cancelled() {
                    return Err(Cause::Moved.because("the connection is refused"));
                }
                let Request::Method(call) = request else {
                    cache.remove(id);
                    return Ok(Reply::default());
                };

                let counter = cache
                    .entry(id.to_owned())
                    .or_insert_with(|| Arc::new(self.counters.stored(id).into()));
                (call.method == "increment")
                    .then(|| (Arc::clone(counter), ends.clone()))
                    .ok_or_else(|| Cause::Failed.because("no such method"))?
            };

            let (sender, result) = tokio::sync::oneshot::channel();
            let handler = ends.run_until_cancelled_owned(
                self.own.upgrade().unwrap().increment(id.to_owned(), counter),
            );
            self.counters
                .stage
                .spawn(async move { sender.send(handler.await).unwrap_or_default() });

            let result = result
                .await
                .ok()
                .flatten()
                .ok_or_else(|| Cause::Unanswered.because("the app has ended"))?;
            result
                .map(|()| Reply::default())
                .ok_or_else(|| Cause::Failed.because("nothing was saved"))
        })
    }
}

async fn play(stage: Arc<Stage>, mut nodes: Vec<Node>) {
    nodes.truncate(2 + stage.below(2));
    let counters = Arc::new(Counters {
        stage: Arc::clone(&stage),
        engine: Memory::new(Arc::clone(&stage.judge) as _),
        acknowledged: Mutex::default(),
    });
    let hosts = Arc::<Hosts>::default();
    let mut machines = Vec::new();
    let settings = TypeSettings {
        idle: [SECOND, 600 * SECOND, 600 * SECOND][stage.below(3)],
        drain: [None, Some(2 * SECOND)][stage.below(2)],
        depth_max: None,
    };
    for node in nodes {
        let (runtime, app, is_cut_off) = Default::default();
        let machine = Arc::new_cyclic(|own| Machine {
            own: own.clone(),
            counters: Arc::clone(&counters),
            runtime,
            app,
            is_cut_off,
        });
        let own = Arc::clone(&machine);
        let hosts = Arc::clone(&hosts);
        let settings = settings.clone();

        // Faults are apart, so that slots come back.
        let slow = Arc::clone(&stage);
        let late = stage.pause(20 * SECOND);
        stage.spawn(async move {
            own.start(node.process(), &hosts, settings.clone());
            late.await;
            let is_first = AtomicBool::new(true);
            let start = |process| {
                if !is_first.swap(false, Relaxed) {
                    own.start(process, &hosts, settings.clone());
                }
            };
            slow.disturb(node, start).await;
        });
        stage.spawn(Arc::clone(&machine).disturb());
        machines.push(machine);
    }

    for id in IDS.into_iter().chain(IDS) {
        let own = Arc::clone(&stage);
        let machines = machines.clone();
        stage.spawn(async move {
            while own.goes_on(SECOND).await {
                let deadline =
                    Deadline::after(&*own.judge, [300 * MILLI, 20 * SECOND][own.below(2)]);
                drop(
                    within(&*own.judge, deadline, machines[own.below(machines.len())].call(id))
                        .await,
                );
            }
        });
    }

    stage.judge.sleep(40 * SECOND).await;
    stage.calm.cancel();
    stage.judge.sleep(15 * SECOND).await;
    for id in IDS {
        if machines[0].call(id).await.is_none() {
            stage.findings.report(format!("{id} does not answer"));
        }
        let last = locked(&counters.acknowledged)
            .iter()
            .filter(|(of, _)| of == id)
            .map(|(_, value)| *value)
            .max();
        if last > Some(counters.stored(id)) {
            stage.findings.report(format!("an increment is lost: {id} has been {last:?}"));
        }
    }
}
