//! The queue of a lock is served in the order of coming, and no request waits for ever.
//!
//! An observer looks at the queue after every change. A member that holds the lock now and was behind another before, while
//! that one still waits, has passed it. The dead are passed by none: their entries stay until they expire, and a process
//! whose clock runs fast sees that a little sooner than others.

use crate::{
    cluster::{Member, locked},
    seeds::{self, Invariant},
    swarm::Swarm,
};
use outrigger_coordination::{LockRequest, Locks};
use outrigger_keyspace::KeyRange;
use outrigger_sim::{Stream, simulation::Process};
use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
    time::Duration,
};

const MILLI: Duration = Duration::from_millis(1);
/// How many of a node wait at once.
const THREADS: usize = 3;
/// How often each node is served after healing.
const SERVED: u64 = 5;

#[test]
fn the_line_is_served_in_order() {
    seeds::hold::<FairQueue>();
}

struct FairQueue {
    ttl: Duration,
    nodes: usize,
    /// Who stands in line, and in which process.
    standing: Mutex<BTreeMap<String, Arc<Process>>>,
    /// Who got the lock how often since the last fault.
    since: Mutex<BTreeMap<String, u64>>,
}

impl FairQueue {
    /// One thread of work after the other, each with a name of its own.
    async fn take_turns(&self, member: &Member, locks: &Locks) {
        loop {
            let owner = format!("{}/{:x}", member.name, member.draw() >> 40);
            let ask = LockRequest::exclusive("r", &owner, self.ttl);
            locked(&self.standing).insert(owner.clone(), Arc::clone(&member.process));
            let taken = locks.acquire(&ask, member.within(10_000 * MILLI)).await;
            locked(&self.standing).remove(&owner);
            match taken {
                Ok(held) => {
                    member.note(&format!("{owner} holds with {}", held.token));
                    *locked(&self.since).entry(member.name.clone()).or_default() += 1;
                    member.rest(MILLI, self.ttl / 8).await;
                    let deadline = member.within(1_000 * MILLI);
                    let _any = locks.release("r", &owner, Some(held.token), deadline).await;
                }
                Err(error) => member.note(&format!("{owner} does not get it: {error}")),
            }
            member.rest(MILLI, 100 * MILLI).await;
        }
    }
}

impl Invariant for FairQueue {
    const NAME: &'static str = "fair_queue";
    const SEEDS: u64 = 25;
    const SOMETIMES: &'static [&'static str] = &["a line of three", "a hand-over in order"];

    fn new(swarm: &Swarm, dice: &mut Stream) -> Self {
        let ttl = dice.between(300 * MILLI, 2_000 * MILLI);
        Self { ttl, nodes: swarm.nodes, standing: Mutex::default(), since: Mutex::default() }
    }

    async fn work(self: Arc<Self>, member: Member) {
        let locks = Locks::new(member.space.clone(), "locks");
        for _ in 1..THREADS {
            let (own, member, locks) = (Arc::clone(&self), member.clone(), locks.clone());
            let process = member.clone();
            process.beside(async move { own.take_turns(&member, &locks).await });
        }
        self.take_turns(&member, &locks).await;
    }

    async fn look_on(self: Arc<Self>, judge: Member) {
        let locks = Locks::new(judge.space.clone(), "locks");
        let mut changes = judge.space.watch(KeyRange::all());
        let (mut before, mut latest) = (Vec::<String>::new(), 0);
        loop {
            let Ok(status) = locks.status("r", 100).await else { continue };
            // Who was given the lock and did not hear of it in time stands in line again while he has it.
            let known = latest;
            for holder in status.holders.iter().filter(|holder| holder.token > known) {
                latest = holder.token;
                let Some(at) = before.iter().position(|owner| *owner == holder.owner) else {
                    continue;
                };
                let waits = |owner: &&String| {
                    let alive = locked(&self.standing).get(*owner).is_some_and(|own| own.runs());
                    alive && status.waiting.contains(owner)
                };
                let passed = before[..at].iter().find(waits);
                if let Some(passed) = passed {
                    judge.broken(format!("{} has passed {passed} in line", holder.owner));
                }
                judge.seen("a hand-over in order");
            }
            if status.waiting.len() >= 3 {
                judge.seen("a line of three");
            }
            before = status.waiting;
            changes.changed().await;
        }
    }

    fn healed(&self) {
        locked(&self.since).clear();
    }

    fn missing(&self) -> Option<String> {
        let since = locked(&self.since);
        let served = since.values().filter(|times| **times >= SERVED).count();
        (served < self.nodes).then(|| format!("{served} of {} nodes were served", self.nodes))
    }
}
