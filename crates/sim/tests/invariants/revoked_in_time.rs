//! The owner of a slot is told to stop before another begins, also when its store is silent, or it was away itself.
//!
//! Workers do what they are told and nothing else: as long as nothing tells them to stop, they go on. An observer looks all
//! the time whether two of them work on one slot. Those whose process was stopped have a moment to hear of it: nothing can
//! be told to who does not run. Every process doubts itself by the same signs as the real one, and says so to its groups.
//!
//! The control has a runtime that does not remember how long its members may rely on their sessions: there, some must be
//! late.

use crate::{
    cluster::{Member, locked},
    seeds::{self, Invariant},
    swarm::Swarm,
};
use outrigger_coordination::{GroupError, Joining, Locks, Running, nodes::ClockCheck};
use outrigger_kernel::World;
use outrigger_sim::Stream;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex},
    time::Duration,
};

const MILLI: Duration = Duration::from_millis(1);
const SLOTS: u32 = 4;
/// How often a process looks at itself.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

#[test]
fn no_owner_begins_before_the_one_before_was_told() {
    seeds::hold::<Revoked<true>>();
}

#[test]
fn an_owner_that_forgets_its_deadline_is_late() {
    seeds::fail::<Revoked<false>>(100, "both work on");
}

struct Revoked<const REMEMBERS: bool> {
    lifetime: Duration,
    /// Whether clocks count lifetimes alike: else, only the commits tell who is late.
    one_time: bool,
    /// Who works on what, and since when.
    working: Mutex<BTreeMap<String, BTreeMap<u32, u64>>>,
    since: Mutex<BTreeSet<u32>>,
}

impl<const REMEMBERS: bool> Revoked<REMEMBERS> {
    fn now_works_on(&self, member: &Member, running: &BTreeMap<u32, u64>) {
        locked(&self.working).insert(member.name.clone(), running.clone());
    }
}

/// Looks at the own clocks as the real process does, and says so when there is something wrong.
async fn look_at_oneself(member: Member, locks: Locks) {
    let mut clock_check = ClockCheck::new(CHECK_INTERVAL);
    loop {
        member.rest(CHECK_INTERVAL, CHECK_INTERVAL).await;
        if let Some(doubt) = clock_check.check(member.process.wall(), member.process.mono()) {
            member.note(&format!("doubts itself: {doubt:?}"));
            member.seen("a member that suspects itself");
            locks.sessions().suspect();
        }
    }
}

impl<const REMEMBERS: bool> Invariant for Revoked<REMEMBERS> {
    const NAME: &'static str = "revoked_in_time";
    const SOMETIMES: &'static [&'static str] =
        &["a member that suspects itself", "a member that is told to stop"];

    fn new(swarm: &Swarm, dice: &mut Stream) -> Self {
        let apart = swarm.jumps.is_some() || swarm.drift_ppm > 0;
        Self {
            lifetime: dice.between(1_500 * MILLI, 3_000 * MILLI),
            one_time: !(swarm.client.own_clocks && apart),
            working: Mutex::default(),
            since: Mutex::default(),
        }
    }

    async fn work(self: Arc<Self>, member: Member) {
        let mut running: BTreeMap<u32, u64> = BTreeMap::new();
        self.now_works_on(&member, &running);
        let mut locks = Locks::new(member.space.clone(), "locks");
        member.beside(look_at_oneself(member.clone(), locks.clone()));
        let lifetime = self.lifetime;
        let mut joining =
            Joining { slots: SLOTS, lifetime, ..Joining::new("g", member.name.as_str()) };
        loop {
            if !REMEMBERS {
                locks = Locks::new(member.space.clone(), "locks");
            }
            let runs = running.iter().map(|(slot, epoch)| Running { slot: *slot, epoch: *epoch });
            joining.running = runs.collect();
            // As long as a request may take: nothing else ends it.
            let deadline = member.within(30_000 * MILLI);
            match locks.groups().join(&joining, lifetime / 3, deadline).await {
                Ok(orders) => {
                    if !orders.stop.is_empty() {
                        member.note(&format!("is told to stop {:?}", orders.stop));
                        member.seen("a member that is told to stop");
                    }
                    let given_up = orders.drain.iter().map(|slot| slot.slot);
                    for slot in orders.stop.iter().map(|slot| slot.slot).chain(given_up) {
                        running.remove(&slot);
                    }
                    for slot in orders.start {
                        member.note(&format!("begins with {} in {}", slot.slot, slot.epoch));
                        locked(&self.since).insert(slot.slot);
                        running.insert(slot.slot, slot.epoch);
                    }
                    joining.session = Some(orders.session);
                }
                Err(GroupError::Replaced(_)) => {
                    running.clear();
                    joining.session = None;
                }
                Err(error) => member.note(&format!("hears nothing of its group: {error}")),
            }
            locked(&self.since).extend(running.keys());
            self.now_works_on(&member, &running);
            member.rest(MILLI, lifetime / 20).await;
        }
    }

    async fn look_on(self: Arc<Self>, judge: Member) {
        // A rest between two calls, the time to find out that there is no answer, and to look.
        let moment = self.lifetime / 5 + 50 * MILLI;
        let mut stopped = BTreeMap::new();
        if !self.one_time {
            return;
        }
        loop {
            judge.rest(10 * MILLI, 10 * MILLI).await;
            for node in &judge.ground.nodes {
                if node.is_paused() || !node.is_up() {
                    stopped.insert(node.name(), judge.within(moment));
                }
            }
            let working = locked(&self.working).clone();
            let mut served = BTreeMap::new();
            for (name, running) in working {
                if stopped.get(&name).is_some_and(|until| !judge.is_over(*until)) {
                    continue;
                }
                for slot in running.into_keys() {
                    if let Some(other) = served.insert(slot, name.clone()) {
                        judge.broken(format!("{name} and {other} both work on {slot}"));
                    }
                }
            }
        }
    }

    fn healed(&self) {
        locked(&self.since).clear();
    }

    fn missing(&self) -> Option<String> {
        let served = locked(&self.since).len();
        (served < SLOTS as usize).then(|| format!("{served} of {SLOTS} slots are served"))
    }
}
