//! Workflows while their stores are added and drained: none is lost, each comes to its result, no activity is applied twice, no
//! move keeps an instance from being read for long, and all processes get partitions.

use super::{Commit, MILLI, SECOND, Stage, always_finds, at_once, finds, run_on};
use crate::{
    cluster::{Findings, locked},
    fake_worker::{self, ActivityLog},
    seeds::{Outcome, Series},
};
use outrigger_coordination::Groups;
use outrigger_kernel::{Deadline, StorageName, World};
use outrigger_keyspace::{CommitError, KeySpace, Space, memory::Memory};
use outrigger_sim::simulation::{Node, Process};
use outrigger_work::planted::Bug;
use outrigger_workflow::{Reuse, Start, StoreAccess, Until, WorkflowError, Workflows};
use std::{
    collections::{BTreeMap, VecDeque},
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

/// Each form of workflow with its output, and how many activities it has.
const FORMS: [(&str, &str, usize); 5] = [
    ("family", "5", 4),
    ("event", "8", 1),
    ("timer", "2", 1),
    ("again", "4", 3),
    ("family", "5", 4),
];
/// The longest that a move may keep a partition from being used.
const PAUSE_MAX: Duration = Duration::from_secs(5);
/// How long a workflow may take once the faults are over.
const ENDED_WITHIN: Duration = Duration::from_secs(90);
/// How many nodes run from the beginning. They also start the instances.
const STARTERS: usize = 3;
/// The longest time between two new instances.
const ORDER_PAUSE: Duration = Duration::from_millis(600);

/// The size of a run.
#[derive(Clone, Copy)]
struct Size {
    processes: usize,
    stores: usize,
    /// How many processes may be paused or dead at once.
    disturbed: usize,
    /// In place of [`ORDER_PAUSE`] while most stores are added, which takes minutes if they are many.
    order_pause_while_growing: Duration,
}

const SMALL: Size =
    Size { processes: STARTERS, stores: 4, disturbed: 3, order_pause_while_growing: ORDER_PAUSE };
const LARGE: Size = Size {
    processes: 200,
    stores: 64,
    disturbed: 1,
    order_pause_while_growing: Duration::from_secs(4),
};

#[test]
fn workflows_outlast_moves() {
    let sometimes = &["a kill", "a pause", "a store that is down"];
    Series { name: "data::workflow_stores", seeds: 3, sometimes, run: run_small }.hold();
}

#[test]
#[ignore = "each seed takes long: `cargo xtask sim --only many-stores` runs it"]
fn workflows_outlast_moves_among_many_stores() {
    Series { name: "many-stores", seeds: 1, sometimes: &[], run: run_large }.hold();
}

#[test]
#[ignore = "each seed takes long: `cargo xtask sim --only many-stores` runs it"]
fn finds_planted_bugs_among_many_stores() {
    for bug in [Bug::ApplyParcelsTwice, Bug::CommitWithoutGuard, Bug::SwitchWithoutFreeze] {
        always_finds(run_large, bug, "wrong");
    }
}

#[test]
fn finds_parcels_that_are_applied_twice() {
    finds(run_small, Bug::ApplyParcelsTwice, "wrong");
}

#[test]
fn finds_commits_that_ignore_the_guard() {
    finds(run_small, Bug::CommitWithoutGuard, "wrong");
}

#[test]
fn finds_a_switch_without_a_freeze() {
    finds(run_small, Bug::SwitchWithoutFreeze, "wrong");
}

fn run_small(seed: u64, findings: &Findings, with_lines: bool) -> Outcome {
    run_on(seed, findings, with_lines, SMALL.processes, |stage, nodes| play(stage, nodes, SMALL))
}

fn run_large(seed: u64, findings: &Findings, with_lines: bool) -> Outcome {
    run_on(seed, findings, with_lines, LARGE.processes, |stage, nodes| play(stage, nodes, LARGE))
}

struct Store {
    engine: Arc<Memory>,
    /// While it is set, all commits are refused.
    is_down: Arc<AtomicBool>,
    last_writer: LastWriter,
}

/// The process that has last sent a commit to a store of workflows: it moves partitions, relays parcels or drives an instance.
type LastWriter = Arc<Mutex<Option<Arc<Process>>>>;

/// What all processes share.
struct Shop {
    stage: Arc<Stage>,
    main: Store,
    stores: BTreeMap<String, Store>,
    last_writer: LastWriter,
    activity_log: Arc<ActivityLog>,
    /// The numbers of the instances that no process has been seen to start yet.
    unstarted: Mutex<VecDeque<usize>>,
    order_pause: Mutex<Duration>,
}

/// The stores as one process reaches them.
struct Spaces(BTreeMap<String, Space>);

impl StoreAccess for Spaces {
    fn store(&self, _: &StorageName, name: &str) -> Space {
        self.0[name].clone()
    }
}

fn id_of(number: usize) -> String {
    format!("order-{number}")
}

impl Store {
    fn new(stage: &Stage, last_writer: LastWriter) -> Self {
        let engine = Memory::new(Arc::clone(&stage.judge) as _);
        Self { engine, is_down: Arc::default(), last_writer }
    }

    fn space(&self, stage: &Arc<Stage>, process: &Arc<Process>) -> Space {
        let is_down = Arc::clone(&self.is_down);
        let last_writer = Arc::clone(&self.last_writer);
        let writer = Arc::clone(process);
        let commit: Commit = Arc::new(move |engine, transaction| {
            *locked(&last_writer) = Some(Arc::clone(&writer));
            if is_down.load(Ordering::SeqCst) {
                return Err(CommitError::Unavailable("an outage".to_owned()));
            }
            at_once(engine.commit(transaction))
        });
        stage.space(&self.engine, process, commit)
    }
}

impl Shop {
    fn workflows(&self, process: &Arc<Process>) -> Workflows {
        let workflows =
            Workflows::new(self.main.space(&self.stage, process), &StorageName::from_text("shop"));
        let spaces = self
            .stores
            .iter()
            .map(|(name, store)| (name.clone(), store.space(&self.stage, process)));
        workflows.reach_stores(Arc::new(Spaces(spaces.collect())));
        workflows
    }

    fn start(self: &Arc<Self>, nodes: &[Node], process: Arc<Process>) {
        let name = process.node().name();
        let starts_instances = nodes.iter().take(STARTERS).any(|node| node.name() == name);
        let serving = Arc::clone(self).serve(Arc::clone(&process), starts_instances);
        drop(process.spawn("serve", Box::pin(serving)));
    }

    /// Pauses and kills processes until the faults end. Of many, most are idle, so it takes those that have just written.
    async fn disturb_writers(self: Arc<Self>, nodes: Arc<[Node]>) {
        while self.stage.goes_on(8 * SECOND).await {
            let writer = locked(&self.last_writer).take();
            let Some(node) = writer.map(|writer| writer.node()) else { continue };
            let is_judge = nodes.iter().all(|other| other.name() != node.name());
            if !is_judge && node.is_up() && !node.is_paused() {
                self.stage.disturb_once(&node, |process| self.start(&nodes, process)).await;
            }
        }
    }

    /// The work of a process: it has a worker, and starts the instances that are asked for.
    async fn serve(self: Arc<Self>, process: Arc<Process>, starts_instances: bool) {
        let workflows = self.workflows(&process);
        fake_worker::worker(&workflows, &(Arc::clone(&process) as _), &self.activity_log);
        if !starts_instances {
            return;
        }
        loop {
            process.sleep(20 * MILLI).await;
            // It stays in the queue, since this process may be killed.
            let next = locked(&self.unstarted).front().copied();
            let Some(number) = next else { continue };
            locked(&self.unstarted).rotate_left(1);
            if order(&workflows, number).await.is_ok() {
                locked(&self.unstarted).retain(|other| *other != number);
            }
        }
    }

    /// Asks for new instances until the faults end, and returns their number.
    async fn keep_ordering(&self) -> usize {
        let mut count = 0;
        let pause = || *locked(&self.order_pause);
        while self.stage.goes_on(pause()).await {
            locked(&self.unstarted).push_back(count);
            count += 1;
        }
        count
    }

    async fn take_stores_down(&self) {
        while self.stage.goes_on(10 * SECOND).await {
            let store = self.stores.values().nth(self.stage.below(self.stores.len())).unwrap();
            self.stage.findings.count("a store that is down");
            store.is_down.store(true, Ordering::SeqCst);
            self.stage.goes_on(3 * SECOND).await;
            store.is_down.store(false, Ordering::SeqCst);
        }
    }

    /// Reads instances of all partitions until the faults end.
    async fn watch_pauses(&self, workflows: &Workflows) {
        let judge = &self.stage.judge;
        while self.stage.goes_on(200 * MILLI).await {
            let id = id_of(self.stage.below(1_000));
            let began = judge.mono();
            while workflows.outline(&id, Until::Now).await.is_err() {
                judge.sleep(10 * MILLI).await;
            }
            let pause = judge.mono().since(began);
            if pause > PAUSE_MAX {
                self.stage.findings.report(format!("{id} could not be read for {pause:?}"));
            }
        }
    }

    /// Grows from the main store to one store, and to all but one. Then the other processes start, the last store is added, and any is drained.
    async fn change_stores(self: &Arc<Self>, workflows: &Workflows, nodes: &[Node], size: Size) {
        let names = Vec::from_iter(self.stores.keys().cloned());
        self.grow_to(workflows, &names[..1]).await;
        *locked(&self.order_pause) = size.order_pause_while_growing;
        self.grow_to(workflows, &names[..names.len() - 1]).await;
        *locked(&self.order_pause) = ORDER_PAUSE;

        nodes.iter().skip(STARTERS).for_each(|node| self.start(nodes, node.process()));
        self.grow_to(workflows, &names).await;
        let drained = &names[self.stage.below(names.len())];
        while let Err(outrigger_workflow::ChangeError::Store(_)) =
            workflows.drain_store(drained).await
        {
            self.stage.pause(SECOND).await;
        }
        self.until_settled(workflows).await;
        self.stage.calm.cancel();
    }

    async fn grow_to(&self, workflows: &Workflows, names: &[String]) {
        while workflows.add_stores(names).await.is_err() {
            self.stage.pause(SECOND).await;
        }
        self.until_settled(workflows).await;
    }

    async fn until_settled(&self, workflows: &Workflows) {
        while !matches!(workflows.stores().await, Ok(Some(status)) if status.is_settled) {
            self.stage.pause(SECOND).await;
        }
    }

    async fn until_all_have_partitions(&self, processes: usize) -> Result<(), String> {
        let judge = &self.stage.judge;
        let groups = Groups::new(self.main.space(&self.stage, judge), "workflow-partitions");
        let deadline = Deadline::after(&**judge, ENDED_WITHIN);
        loop {
            let status = groups.status("shop", deadline).await.unwrap_or_default();
            let owners = status.members.iter().filter(|member| member.slots > 0).count();
            if owners == processes {
                return Ok(());
            }
            if deadline.expired(judge.mono()) {
                return Err(format!("{owners} of {processes} processes have partitions"));
            }
            judge.sleep(200 * MILLI).await;
        }
    }

    /// Checks the first `count` instances, and their activities.
    async fn conclude(&self, workflows: &Workflows, count: usize) -> Result<(), String> {
        let judge = &self.stage.judge;
        let began = judge.mono();
        let mut expected = 0;
        for (number, (_, output, activities)) in FORMS.into_iter().cycle().take(count).enumerate() {
            expected += activities;
            let id = id_of(number);
            loop {
                let found = workflows.outline(&id, Until::Now).await.ok().flatten();
                let ended = found.as_ref().filter(|found| found.has_ended());
                if ended.is_some_and(|ended| ended.output.as_deref() == Some(output)) {
                    break;
                }
                if ended.is_some() || judge.mono().since(began) > ENDED_WITHIN {
                    return Err(format!("{id} has the wrong end, or none: {found:?}"));
                }
                judge.sleep(200 * MILLI).await;
            }
        }

        // A child that is started twice may still be running.
        judge.sleep(2 * SECOND).await;
        let applied = self.activity_log.applied.lock().len();
        if applied != expected {
            return Err(format!(
                "the wrong number of activities was applied: {applied}, not {expected}"
            ));
        }
        Ok(())
    }
}

/// Starts an instance, and sends it its event. It can be repeated.
async fn order(workflows: &Workflows, number: usize) -> Result<(), WorkflowError> {
    let (name, ..) = FORMS[number % FORMS.len()];
    let id = id_of(number);
    let input = Some("1".to_owned());
    let start = Start {
        id: id.clone(),
        name: name.to_owned(),
        input,
        reuse: Reuse::No,
        ..Start::default()
    };
    match workflows.start(start).await {
        Ok(_) | Err(WorkflowError::Exists(_)) => {}
        Err(error) => return Err(error),
    }
    if name == "event" {
        workflows.raise(&id, "go", Some("7".to_owned())).await?;
    }
    Ok(())
}

async fn play(stage: Arc<Stage>, nodes: Vec<Node>, size: Size) {
    let last_writer = LastWriter::default();
    let store = |number| (format!("store-{number}"), Store::new(&stage, Arc::clone(&last_writer)));
    let shop = Arc::new(Shop {
        main: Store::new(&stage, LastWriter::default()),
        stores: (0..size.stores).map(store).collect(),
        last_writer,
        activity_log: Arc::default(),
        unstarted: Mutex::default(),
        order_pause: Mutex::new(ORDER_PAUSE),
        stage: Arc::clone(&stage),
    });
    shop.activity_log.duration_ms.store(50, Ordering::SeqCst);

    // The operator only asks: the relays and the mover are to run where the faults are.
    let operator = shop.workflows(&stage.judge);
    operator.close().await;
    let nodes = Arc::<[Node]>::from(nodes);
    nodes.iter().take(STARTERS).for_each(|node| shop.start(&nodes, node.process()));
    for _ in 0..size.disturbed {
        stage.spawn(Arc::clone(&shop).disturb_writers(Arc::clone(&nodes)));
    }

    // An outage is a pause too, so a run has the one or checks the other.
    let troubling = async {
        if stage.below(2) == 0 {
            shop.take_stores_down().await;
        } else {
            shop.watch_pauses(&operator).await;
        }
    };
    let changing = shop.change_stores(&operator, &nodes, size);
    let (count, (), ()) = tokio::join!(biased; shop.keep_ordering(), changing, troubling);
    if let Err(why) = shop.conclude(&operator, count).await {
        stage.findings.report(why);
    }
    if let Err(why) = shop.until_all_have_partitions(size.processes).await {
        stage.findings.report(why);
    }
}
