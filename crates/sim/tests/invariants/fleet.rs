//! Workers that share the slots of a group, several on each node like apps that share a runtime, and the measurement of
//! how slots move when a worker joins, leaves or dies.
//!
//! The workers also run during the faults, but measurements come afterwards: the group must first be stable, then one
//! thing changes, and an observer watches until it is stable again.

use crate::cluster::{Member, locked};
use outrigger_coordination::{GroupError, GroupStatus, Groups, Joining, Running};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex},
    time::Duration,
};

const MILLI: Duration = Duration::from_millis(1);
/// The group is stable when no slot has moved for this long. Longer than a lifetime.
const STABLE_AFTER: Duration = Duration::from_millis(2_500);

/// A planted defect of the workers, to show that an invariant detects it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Behaviour {
    /// No defect: the workers follow their orders.
    Good,
    /// Workers sometimes release slots that they have just been given.
    ReleasesSlots,
    /// A member that has to give up a slot leaves, and comes back under another name.
    ChangesName,
    /// Workers have twice the usual lifetime.
    LongLifetime,
}

/// The workers.
pub(crate) struct Fleet {
    slots: u32,
    behaviour: Behaviour,
    /// The numbers of the participating workers.
    present: Mutex<BTreeSet<usize>>,
    /// The slots and epochs that each worker runs, by member name.
    working: Mutex<BTreeMap<String, BTreeMap<u32, u64>>>,
    healed: Mutex<bool>,
    done: Mutex<bool>,
}

/// The owner and the epoch of each slot.
pub(crate) type Owners = BTreeMap<u32, (String, u64)>;

/// The result of a membership change.
pub(crate) struct Change {
    pub(crate) before: Owners,
    pub(crate) after: Owners,
    /// How often each slot was assigned since the last membership change.
    pub(crate) given: BTreeMap<u32, usize>,
    /// The time from the last membership change until the last slot was served.
    pub(crate) settled_in: Duration,
    /// How long it took altogether.
    pub(crate) took: Duration,
}

impl Change {
    /// The slots that have another owner than before, with both.
    pub(crate) fn moved(&self) -> impl Iterator<Item = (&str, &str)> {
        let both = self.before.iter().filter_map(|(slot, was)| Some((was, self.after.get(slot)?)));
        both.map(|(was, is)| (&*was.0, &*is.0)).filter(|(was, is)| was != is)
    }
}

impl Fleet {
    /// Workers that share `slots` slots; the first `present` of them participate.
    pub(crate) fn new(slots: u32, present: usize, behaviour: Behaviour) -> Self {
        Self {
            slots,
            behaviour,
            present: Mutex::new((0..present).collect()),
            working: Mutex::default(),
            healed: Mutex::default(),
            done: Mutex::default(),
        }
    }

    /// The workload of one node: its share of `workers`, which are spread round robin.
    pub(crate) async fn work(self: Arc<Self>, member: Member, workers: usize) {
        let nodes = &member.environment.nodes;
        let at = nodes.iter().position(|node| node.name() == member.name).unwrap_or(0);
        let groups = Groups::new(member.space.clone(), "groups");
        for number in (at..workers).step_by(nodes.len()) {
            let worker = Arc::clone(&self).worker(member.clone(), groups.clone(), number);
            member.spawn(worker);
        }
    }

    async fn worker(self: Arc<Self>, member: Member, groups: Groups, number: usize) {
        let first = Joining { slots: self.slots, ..Joining::new("g", &format!("w{number}")) };
        let first = match self.behaviour {
            Behaviour::LongLifetime => Joining { lifetime: first.lifetime * 2, ..first },
            _ => first,
        };
        let mut joining = first.clone();
        let mut running = BTreeMap::new();
        loop {
            member.sleep_between(MILLI, 20 * MILLI).await;
            if !locked(&self.present).contains(&number) {
                if let Some(session) = joining.session.take() {
                    let _left = groups.leave("g", &session, member.within(1_000 * MILLI)).await;
                }
                (joining, running) = (first.clone(), BTreeMap::new());
                locked(&self.working).remove(&joining.member);
                continue;
            }

            let runs = running.iter().map(|(slot, epoch)| Running { slot: *slot, epoch: *epoch });
            joining.running = runs.collect();
            let wait = joining.lifetime / 3;
            match groups.join(&joining, wait, member.within(5_000 * MILLI)).await {
                Ok(orders) => {
                    let given_up = orders.drain.iter().map(|slot| slot.slot);
                    for slot in orders.stop.iter().map(|slot| slot.slot).chain(given_up) {
                        running.remove(&slot);
                    }
                    running.extend(orders.start.iter().map(|slot| (slot.slot, slot.epoch)));
                    let session = joining.session.insert(orders.session);
                    if self.behaviour == Behaviour::ReleasesSlots && member.chance(300) {
                        let some: Vec<u32> = orders.start.iter().map(|s| s.slot).collect();
                        let deadline = member.within(1_000 * MILLI);
                        let _released = groups.release("g", session, &some, deadline).await;
                    }

                    if self.behaviour == Behaviour::ChangesName && !orders.drain.is_empty() {
                        let deadline = member.within(1_000 * MILLI);
                        let _left = groups.leave("g", session, deadline).await;
                        locked(&self.working).remove(&joining.member);
                        let member = format!("w{number}-{}", member.draw());
                        (joining, running) = (Joining { member, ..first.clone() }, BTreeMap::new());
                    }
                }
                Err(GroupError::Replaced(_)) => {
                    (joining.session, running) = (None, BTreeMap::new());
                }
                Err(_) => {}
            }
            locked(&self.working).insert(joining.member.clone(), running.clone());
        }
    }

    /// Waits until the faults have ended.
    pub(crate) async fn begin(&self, observer: &Member) {
        while !*locked(&self.healed) {
            observer.sleep_between(10 * MILLI, 10 * MILLI).await;
        }
    }

    pub(crate) fn healed(&self) {
        *locked(&self.healed) = true;
    }

    /// Marks the measurement as complete.
    pub(crate) fn finish(&self) {
        *locked(&self.done) = true;
    }

    pub(crate) fn missing(&self) -> Option<String> {
        (!*locked(&self.done)).then(|| "the slots do not come to rest".to_owned())
    }

    /// Makes a worker join or leave.
    pub(crate) fn toggle(&self, number: usize) {
        let mut present = locked(&self.present);
        if !present.remove(&number) {
            present.insert(number);
        }
    }

    /// Removes a worker that has died.
    pub(crate) fn lost(&self, number: usize) {
        locked(&self.present).remove(&number);
        locked(&self.working).remove(&format!("w{number}"));
    }

    /// The participating workers.
    pub(crate) fn present(&self) -> Vec<usize> {
        locked(&self.present).iter().copied().collect()
    }

    /// Whether every slot has an owner that runs it, and all participating workers are members.
    fn is_served(&self, status: &GroupStatus) -> bool {
        let working = locked(&self.working);
        let served = |slot: &outrigger_coordination::SlotStatus| {
            let works = slot.member.as_ref().and_then(|member| working.get(member));
            works.and_then(|running| running.get(&slot.slot.slot)) == Some(&slot.slot.epoch)
        };
        let due: usize = working.values().map(BTreeMap::len).sum();
        status.members.len() == locked(&self.present).len()
            && due == status.slots.len()
            && status.slots.iter().all(served)
    }

    /// Watches until the group is stable; `before` is the last stable assignment.
    pub(crate) async fn wait_until_stable(&self, observer: &Member, before: &Owners) -> Change {
        let groups = Groups::new(observer.space.clone(), "groups");
        let began = observer.elapsed();
        let mut last = before.clone();
        let mut given = BTreeMap::new();
        let mut members = Vec::new();
        let mut changed_at = began;
        let mut revision = 0;
        let mut served_at = None;
        loop {
            let until = observer.within(if served_at.is_some() { STABLE_AFTER } else { 5 * MILLI });
            let Ok(status) = groups.observe("g", revision, until).await else {
                observer.sleep_between(5 * MILLI, 5 * MILLI).await;
                continue;
            };
            let same = revision == status.revision;
            revision = status.revision;

            let owners = status
                .slots
                .iter()
                .filter_map(|slot| Some((slot.slot.slot, (slot.member.clone()?, slot.slot.epoch))));
            let owners: Owners = owners.collect();
            let names: Vec<String> = status.members.iter().map(|one| one.name.clone()).collect();
            if names != members {
                (members, changed_at) = (names, observer.elapsed());
                last.clone_from(&owners);
                given.clear();
            }

            for (slot, owner) in &owners {
                if last.get(slot).is_none_or(|last| last.1 != owner.1) {
                    *given.entry(*slot).or_default() += 1;
                    last.insert(*slot, owner.clone());
                }
            }
            match served_at {
                Some(at) if same && self.is_served(&status) => {
                    let before = before.clone();
                    let settled_in = at - changed_at.min(at);
                    return Change { before, after: owners, given, settled_in, took: at - began };
                }
                _ if self.is_served(&status) => served_at = Some(observer.elapsed()),
                _ => served_at = None,
            }
        }
    }
}
