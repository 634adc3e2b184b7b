//! The nodes of a run, and what their workloads are given.

use crate::{holder::Holder, remote::Remote, swarm::Swarm};
use outrigger_kernel::{Deadline, World};
use outrigger_keyspace::Space;
use outrigger_sim::{
    disk::SimDisk,
    simulation::{Node, Process, Simulation},
};
use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

/// All nodes of a run.
pub(crate) struct Cluster {
    pub(crate) run: Simulation,
    pub(crate) ground: Ground,
    /// Where the faults come from. It has no faults.
    pub(crate) faults: Node,
    /// Where the run is looked at from. It has no faults.
    pub(crate) judge: Node,
}

/// What all members of a run share.
#[derive(Clone)]
pub(crate) struct Ground {
    pub(crate) swarm: Swarm,
    pub(crate) holder: Arc<Holder>,
    /// Those that use the key space.
    pub(crate) nodes: Vec<Node>,
    pub(crate) findings: Findings,
}

impl Cluster {
    /// The cluster of `seed`, healthy, with nothing running on it.
    pub(crate) fn new(seed: u64, findings: Findings) -> Self {
        let run = Simulation::new(seed);
        let swarm = Swarm::drawn(&mut run.stream("swarm"));
        let disk = swarm.disk.then(|| SimDisk::new(seed));
        let holder = Holder::new(run.node("holder"), disk);
        let nodes = (1..=swarm.nodes).map(|number| run.node(&format!("node-{number}"))).collect();
        let (faults, judge) = (run.node("faults"), run.node("judge"));
        Self { run, ground: Ground { swarm, holder, nodes, findings }, faults, judge }
    }

    /// An observer: the key space as its holder has it, with no network in between.
    pub(crate) fn judge(&self) -> Member {
        let process = self.judge.process();
        let space = Space::new(Arc::clone(&self.ground.holder) as _, Arc::clone(&process) as _);
        Member { name: "judge".to_owned(), process, space, ground: self.ground.clone() }
    }
}

impl Ground {
    /// A participant: the key space as `process` has it.
    pub(crate) fn member(&self, process: Arc<Process>) -> Member {
        let remote = Remote::new(Arc::clone(&process), &self.holder, self.swarm.client);
        let space = Space::new(remote, Arc::clone(&process) as _);
        Member { name: process.node().name(), process, space, ground: self.clone() }
    }
}

/// A process with its key space: what the work of an invariant is given.
#[derive(Clone)]
pub(crate) struct Member {
    /// The name of its node.
    pub(crate) name: String,
    pub(crate) process: Arc<Process>,
    pub(crate) space: Space,
    pub(crate) ground: Ground,
}

impl Member {
    /// Waits for a random time from `least` to `most`.
    pub(crate) async fn rest(&self, least: Duration, most: Duration) {
        let span = u64::try_from((most - least).as_micros()).unwrap_or(0) + 1;
        self.process.sleep(least + Duration::from_micros(self.process.random() % span)).await;
    }

    /// A random number.
    pub(crate) fn draw(&self) -> u64 {
        self.process.random()
    }

    /// True in `per_mille` of 1,000 cases.
    pub(crate) fn chance(&self, per_mille: u64) -> bool {
        self.draw() % 1_000 < per_mille
    }

    /// Does something beside, until the process ends.
    pub(crate) fn beside(&self, work: impl Future<Output = ()> + Send + 'static) {
        drop(self.process.spawn("beside", Box::pin(work)));
    }

    pub(crate) fn within(&self, time: Duration) -> Deadline {
        Deadline::after(&*self.process, time)
    }

    /// How long the node has run, by its own clock.
    pub(crate) fn elapsed(&self) -> Duration {
        self.process.mono().since(outrigger_kernel::Mono::default())
    }

    /// Whether `deadline` has passed.
    pub(crate) fn is_over(&self, deadline: Deadline) -> bool {
        deadline.expired(self.process.mono())
    }

    /// Writes down what it does, for readers of the run.
    pub(crate) fn note(&self, what: &str) {
        self.process.node().note(what);
    }

    /// Tells that something happened which must happen in some runs, or the invariant is held against nothing.
    pub(crate) fn seen(&self, what: &'static str) {
        *locked(&self.ground.findings.seen).entry(what).or_default() += 1;
    }

    /// Ends the run: the invariant does not hold.
    pub(crate) fn broken(&self, why: String) {
        self.note(&format!("BROKEN: {why}"));
        locked(&self.ground.findings.broken).get_or_insert(why);
    }
}

/// What comes to light.
#[derive(Clone, Default)]
pub(crate) struct Findings {
    /// Why the invariant does not hold, if so: the first reason.
    broken: Arc<Mutex<Option<String>>>,
    /// What happened how often, over all runs.
    pub(crate) seen: Arc<Mutex<BTreeMap<&'static str, u64>>>,
}

impl Findings {
    /// For the next run.
    pub(crate) fn next(&self) -> Self {
        Self { broken: Arc::default(), seen: Arc::clone(&self.seen) }
    }

    pub(crate) fn verdict(&self) -> Result<(), String> {
        locked(&self.broken).clone().map_or(Ok(()), Err)
    }
}

/// A mutex in a world with one thread: never waited for, and never worth a word.
pub(crate) fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
