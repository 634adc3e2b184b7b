//! The queue of a lock is served in order of arrival, and no request waits forever.
//!
//! An observer reads the queue after every change. It is a violation if a member holds the lock while another that was
//! ahead of it still waits. Dead members do not count: their entries stay until they expire, and a process whose clock
//! runs fast sees that a little sooner than others.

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
/// Concurrent waiters on each node.
const THREADS: usize = 3;
/// How often each node is served after healing.
const SERVED: u64 = 5;

#[test]
fn the_queue_is_served_in_order() {
    seeds::hold::<FairQueue>();
}

struct FairQueue {
    ttl: Duration,
    nodes: usize,
    /// The waiting owners, each with its process.
    waiters: Mutex<BTreeMap<String, Arc<Process>>>,
    /// How often each node got the lock since the last fault.
    since_healing: Mutex<BTreeMap<String, u64>>,
}

impl FairQueue {
    /// Acquires and releases the lock repeatedly, each time under a new owner name.
    async fn take_turns(&self, member: &Member, locks: &Locks) {
        loop {
            let owner = format!("{}/{:x}", member.name, member.draw() >> 40);
            let request = LockRequest::exclusive("r", &owner, self.ttl);
            locked(&self.waiters).insert(owner.clone(), Arc::clone(&member.process));

            let taken = locks.acquire(&request, member.within(10_000 * MILLI)).await;
            locked(&self.waiters).remove(&owner);
            match taken {
                Ok(held) => {
                    member.note(&format!("{owner} holds with {}", held.token));
                    *locked(&self.since_healing).entry(member.name.clone()).or_default() += 1;
                    member.sleep_between(MILLI, self.ttl / 8).await;
                    let deadline = member.within(1_000 * MILLI);
                    let _any = locks.release("r", &owner, Some(held.token), deadline).await;
                }
                Err(error) => member.note(&format!("{owner} does not get it: {error}")),
            }
            member.sleep_between(MILLI, 100 * MILLI).await;
        }
    }
}

impl Invariant for FairQueue {
    const NAME: &'static str = "fair_queue";
    const SEEDS: u64 = 25;
    const SOMETIMES: &'static [&'static str] = &["a line of three", "a hand-over in order"];

    fn new(swarm: &Swarm, random: &mut Stream) -> Self {
        let ttl = random.between(300 * MILLI, 2_000 * MILLI);
        Self { ttl, nodes: swarm.nodes, waiters: Mutex::default(), since_healing: Mutex::default() }
    }

    async fn work(self: Arc<Self>, member: Member) {
        let locks = Locks::new(member.space.clone(), "locks");
        for _ in 1..THREADS {
            let own = Arc::clone(&self);
            let member = member.clone();
            let locks = locks.clone();
            let process = member.clone();
            process.spawn(async move { own.take_turns(&member, &locks).await });
        }
        self.take_turns(&member, &locks).await;
    }

    async fn observe(self: Arc<Self>, observer: Member) {
        let locks = Locks::new(observer.space.clone(), "locks");
        let mut changes = observer.space.watch(KeyRange::all());
        let mut before = Vec::<String>::new();
        let mut latest = 0;
        loop {
            let Ok(status) = locks.status("r", 100).await else { continue };
            // A member that was granted the lock but got no response in time queues again while it holds the lock.
            let known = latest;
            for holder in status.holders.iter().filter(|holder| holder.token > known) {
                latest = holder.token;
                let Some(at) = before.iter().position(|owner| *owner == holder.owner) else {
                    continue;
                };

                let waits = |owner: &&String| {
                    let alive = locked(&self.waiters).get(*owner).is_some_and(|own| own.runs());
                    alive && status.waiting.contains(owner)
                };
                let passed = before[..at].iter().find(waits);
                if let Some(passed) = passed {
                    observer.broken(format!("{} has passed {passed} in line", holder.owner));
                }
                observer.seen("a hand-over in order");
            }

            if status.waiting.len() >= 3 {
                observer.seen("a line of three");
            }
            before = status.waiting;
            changes.changed().await;
        }
    }

    fn healed(&self) {
        locked(&self.since_healing).clear();
    }

    fn missing(&self) -> Option<String> {
        let since_healing = locked(&self.since_healing);
        let served = since_healing.values().filter(|times| **times >= SERVED).count();
        (served < self.nodes).then(|| format!("{served} of {} nodes were served", self.nodes))
    }
}
