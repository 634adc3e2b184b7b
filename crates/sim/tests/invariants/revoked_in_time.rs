//! The owner of a slot is told to stop before another begins, even if its store does not respond or it was paused
//! itself.
//!
//! Workers only follow their orders: they keep running a slot until they are told to stop. An observer continuously
//! checks whether two of them run the same slot. A worker whose process was stopped gets a short grace period, since it
//! cannot be notified while it does not run. Every process checks its clocks as the real one does, and reports
//! suspicions to its groups.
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
/// The interval of a process's clock check.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

#[test]
fn no_owner_starts_before_the_previous_one_is_revoked() {
    seeds::hold::<Revoked<true>>();
}

#[test]
fn an_owner_that_forgets_its_deadline_is_late() {
    seeds::fail::<Revoked<false>>(100, "both work on");
}

struct Revoked<const REMEMBERS: bool> {
    lifetime: Duration,
    /// Whether all clocks measure lifetimes alike; otherwise only the commits show which member is late.
    clocks_agree: bool,
    /// The slots and epochs that each member runs.
    working: Mutex<BTreeMap<String, BTreeMap<u32, u64>>>,
    since_healing: Mutex<BTreeSet<u32>>,
}

impl<const REMEMBERS: bool> Revoked<REMEMBERS> {
    fn now_works_on(&self, member: &Member, running: &BTreeMap<u32, u64>) {
        locked(&self.working).insert(member.name.clone(), running.clone());
    }
}

/// Checks the process's clocks as the real process does, and marks its sessions as suspect if they are off.
async fn check_clocks(member: Member, locks: Locks) {
    let mut clock_check = ClockCheck::new(CHECK_INTERVAL);
    loop {
        member.sleep_between(CHECK_INTERVAL, CHECK_INTERVAL).await;
        if let Some(suspicion) = clock_check.check(member.process.wall(), member.process.mono()) {
            member.note(&format!("doubts itself: {suspicion:?}"));
            member.seen("a member that suspects itself");
            locks.sessions().suspect();
        }
    }
}

impl<const REMEMBERS: bool> Invariant for Revoked<REMEMBERS> {
    const NAME: &'static str = "revoked_in_time";
    const SOMETIMES: &'static [&'static str] =
        &["a member that suspects itself", "a member that is told to stop"];

    fn new(swarm: &Swarm, random: &mut Stream) -> Self {
        let apart = swarm.jumps.is_some() || swarm.drift_ppm > 0;
        Self {
            lifetime: random.between(1_500 * MILLI, 3_000 * MILLI),
            clocks_agree: !(swarm.client.own_clocks && apart),
            working: Mutex::default(),
            since_healing: Mutex::default(),
        }
    }

    async fn work(self: Arc<Self>, member: Member) {
        let mut running: BTreeMap<u32, u64> = BTreeMap::new();
        self.now_works_on(&member, &running);
        let mut locks = Locks::new(member.space.clone(), "locks");
        member.spawn(check_clocks(member.clone(), locks.clone()));

        let lifetime = self.lifetime;
        let mut joining =
            Joining { slots: SLOTS, lifetime, ..Joining::new("g", member.name.as_str()) };
        loop {
            if !REMEMBERS {
                locks = Locks::new(member.space.clone(), "locks");
            }
            let runs = running.iter().map(|(slot, epoch)| Running { slot: *slot, epoch: *epoch });
            joining.running = runs.collect();

            // The full request timeout: nothing else ends the call.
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
                        locked(&self.since_healing).insert(slot.slot);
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

            locked(&self.since_healing).extend(running.keys());
            self.now_works_on(&member, &running);
            member.sleep_between(MILLI, lifetime / 20).await;
        }
    }

    async fn observe(self: Arc<Self>, observer: Member) {
        // The grace period: a pause between two calls, the time to detect a missing response, and one poll of the
        // observer.
        let grace = self.lifetime / 5 + 50 * MILLI;
        let mut stopped = BTreeMap::new();
        if !self.clocks_agree {
            return;
        }

        loop {
            observer.sleep_between(10 * MILLI, 10 * MILLI).await;
            for node in &observer.environment.nodes {
                if node.is_paused() || !node.is_up() {
                    stopped.insert(node.name(), observer.within(grace));
                }
            }

            let working = locked(&self.working).clone();
            let mut served = BTreeMap::new();
            for (name, running) in working {
                if stopped.get(&name).is_some_and(|until| !observer.is_over(*until)) {
                    continue;
                }
                for slot in running.into_keys() {
                    if let Some(other) = served.insert(slot, name.clone()) {
                        observer.broken(format!("{name} and {other} both work on {slot}"));
                    }
                }
            }
        }
    }

    fn healed(&self) {
        locked(&self.since_healing).clear();
    }

    fn missing(&self) -> Option<String> {
        let served = locked(&self.since_healing).len();
        (served < SLOTS as usize).then(|| format!("{served} of {SLOTS} slots are served"))
    }
}
