//! The nodes of a run, and the context that their workloads get.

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
    pub(crate) environment: Environment,
    /// The node that injects faults. No fault hits it.
    pub(crate) faults: Node,
    /// The node that observes the run. No fault hits it.
    pub(crate) observer: Node,
}

/// The state that all members of a run share.
#[derive(Clone)]
pub(crate) struct Environment {
    pub(crate) swarm: Swarm,
    pub(crate) holder: Arc<Holder>,
    /// The nodes that use the key space.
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
        let faults = run.node("faults");
        let observer = run.node("judge");
        Self { run, environment: Environment { swarm, holder, nodes, findings }, faults, observer }
    }

    /// An observer, with direct access to the holder's key space and no network in between.
    pub(crate) fn observer(&self) -> Member {
        let process = self.observer.process();
        let space =
            Space::new(Arc::clone(&self.environment.holder) as _, Arc::clone(&process) as _);
        Member { name: "judge".to_owned(), process, space, environment: self.environment.clone() }
    }
}

impl Environment {
    /// A participant, which reaches the key space from `process` over the network.
    pub(crate) fn member(&self, process: Arc<Process>) -> Member {
        let remote = Remote::new(Arc::clone(&process), &self.holder, self.swarm.client);
        let space = Space::new(remote, Arc::clone(&process) as _);
        Member { name: process.node().name(), process, space, environment: self.clone() }
    }
}

/// A process with its key space: the context of an invariant's workload.
#[derive(Clone)]
pub(crate) struct Member {
    /// The name of its node.
    pub(crate) name: String,
    pub(crate) process: Arc<Process>,
    pub(crate) space: Space,
    pub(crate) environment: Environment,
}

impl Member {
    /// Waits for a random time from `least` to `most`.
    pub(crate) async fn sleep_between(&self, least: Duration, most: Duration) {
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

    /// Spawns a background task that runs until the process ends.
    pub(crate) fn spawn(&self, work: impl Future<Output = ()> + Send + 'static) {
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

    /// Adds a line to the trace.
    pub(crate) fn note(&self, what: &str) {
        self.process.node().note(what);
    }

    /// Counts an event that must occur in some runs, or else the invariant would hold vacuously.
    pub(crate) fn seen(&self, what: &'static str) {
        self.environment.findings.count(what);
    }

    /// Reports a violation of the invariant, which ends the run.
    pub(crate) fn broken(&self, why: String) {
        self.note(&format!("BROKEN: {why}"));
        self.environment.findings.report(why);
    }
}

/// The violations and event counts of the runs.
#[derive(Clone, Default)]
pub(crate) struct Findings {
    /// The first violation of the invariant, if any.
    broken: Arc<Mutex<Option<String>>>,
    /// How often each event occurred, over all runs.
    pub(crate) seen: Arc<Mutex<BTreeMap<&'static str, u64>>>,
}

impl Findings {
    /// The findings for the next run: no violation, and the same event counts.
    pub(crate) fn next(&self) -> Self {
        Self { broken: Arc::default(), seen: Arc::clone(&self.seen) }
    }

    pub(crate) fn count(&self, what: &'static str) {
        *locked(&self.seen).entry(what).or_default() += 1;
    }

    pub(crate) fn report(&self, why: String) {
        locked(&self.broken).get_or_insert(why);
    }

    pub(crate) fn verdict(&self) -> Result<(), String> {
        locked(&self.broken).clone().map_or(Ok(()), Err)
    }
}

/// Locks a mutex, ignoring poisoning. With one thread it is never contended.
pub(crate) fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
