//! Groups on the memory engine, in simulated time: well-behaved members, misbehaving members, and random histories.

mod abandoned;
mod many;
mod rest;

use super::{Assignment, GroupError, GroupStatus, Groups, Running, joining::Joining};
use crate::Fence;
use outrigger_kernel::{Deadline, World};
use outrigger_keyspace::{Space, TransactError, Tx, memory::Memory};
use outrigger_sim::SimWorld;
use proptest::prelude::*;
use std::{collections::BTreeMap, sync::Arc, time::Duration};

const SECOND: Duration = Duration::from_secs(1);

struct Fixture {
    world: Arc<SimWorld>,
    groups: Groups,
}

fn fixture(seed: u64) -> Fixture {
    let world = SimWorld::new(seed);
    let space = Space::new(Memory::new(Arc::clone(&world) as _), Arc::clone(&world) as _);
    Fixture { world, groups: Groups::new(space, "groups") }
}

/// A typical worker: it follows its assignments, and reports the slots it runs.
struct Worker {
    joining: Joining,
    running: BTreeMap<u32, u64>,
    /// The hash ranges of its slots, as assigned.
    hashes: BTreeMap<u32, (u32, u32)>,
}

impl Worker {
    fn new(name: &str, slots: u32) -> Self {
        let joining = Joining { slots, ..Joining::new("g", name) };
        Self { joining, running: BTreeMap::new(), hashes: BTreeMap::new() }
    }

    async fn call(&mut self, f: &Fixture, wait: Duration) -> Result<Assignment, GroupError> {
        let running =
            self.running.iter().map(|(slot, epoch)| Running { slot: *slot, epoch: *epoch });
        self.joining.running = running.collect();

        let assignment = f.groups.join(&self.joining, wait, f.within(5 * SECOND)).await?;
        self.joining.session = Some(assignment.session.clone());
        for lost in &assignment.stop {
            self.running.remove(&lost.slot);
        }

        for slot in &assignment.drain {
            self.running.remove(&slot.slot);
        }
        for slot in &assignment.start {
            self.running.insert(slot.slot, slot.epoch);
            self.hashes.insert(slot.slot, slot.hashes);
        }
        Ok(assignment)
    }

    fn fence(&self, f: &Fixture, slot: u32) -> Fence {
        Fence::slot(f.groups.clone(), "g", slot, self.running[&slot])
    }
}

impl Fixture {
    fn within(&self, time: Duration) -> Deadline {
        Deadline::after(&*self.world, time)
    }

    async fn status(&self) -> GroupStatus {
        self.groups.status("g", self.within(SECOND)).await.unwrap()
    }

    /// Lets `workers` call in turn for `time`.
    async fn work(&self, workers: &mut [Worker], time: Duration) {
        let until = self.within(time);
        while !until.expired(self.world.mono()) {
            for worker in &mut *workers {
                worker.call(self, Duration::ZERO).await.unwrap();
            }
            self.world.sleep(Duration::from_millis(50)).await;
        }
    }

    /// Whether a commit under `fence` would succeed.
    async fn holds(&self, fence: &Fence) -> bool {
        let body = async |tx: Tx| fence.holds::<GroupError>(&tx).await;
        let result = self.groups.space.transact(self.within(SECOND), body).await;
        result.map_err(|error: TransactError<GroupError>| error.to_string()).unwrap().0
    }
}

fn counts(workers: &[Worker]) -> Vec<usize> {
    workers.iter().map(|worker| worker.running.len()).collect()
}

#[tokio::test(start_paused = true)]
async fn members_share_the_slots_and_each_has_one_owner() {
    let f = fixture(1);
    let mut workers: Vec<Worker> = (0..3).map(|at| Worker::new(&format!("w{at}"), 12)).collect();
    f.work(&mut workers, SECOND).await;
    assert_eq!(counts(&workers), [4, 4, 4]);
    let status = f.status().await;
    for slot in &status.slots {
        let owner = workers.iter().find(|worker| worker.running.contains_key(&slot.slot.slot));
        assert_eq!(slot.member.as_ref(), owner.map(|owner| &owner.joining.member));
    }

    // The members started together, so each slot was assigned only once.
    let revisions = workers.iter().flat_map(|worker| worker.running.values());
    let first = *revisions.clone().min().unwrap();
    assert!(revisions.max().unwrap() - first < 10);
    // While no slot changes owner, only sessions are written.
    let before = f.status().await.revision;
    f.work(&mut workers, 3 * SECOND).await;
    assert_eq!(f.status().await.revision, before);
}

#[tokio::test(start_paused = true)]
async fn a_new_member_gets_its_share_once_others_have_finished_and_nothing_else_moves() {
    let f = fixture(2);
    let mut workers = vec![Worker::new("a", 8), Worker::new("b", 8)];
    f.work(&mut workers, SECOND).await;
    let before: Vec<_> = workers.iter().map(|worker| worker.running.clone()).collect();
    let mut late = Worker::new("c", 8);
    late.joining.capacity = 2;
    assert!(late.call(&f, Duration::ZERO).await.unwrap().start.is_empty());
    f.world.sleep(SECOND).await;
    let assignment = workers[0].call(&f, Duration::ZERO).await.unwrap();
    assert_eq!((assignment.drain.len(), assignment.stop.len()), (2, 0));

    // Draining slots still belong to the old owner.
    for slot in &assignment.drain {
        let fence = Fence::slot(f.groups.clone(), "g", slot.slot, slot.epoch);
        assert!(f.holds(&fence).await);
    }
    assert!(late.call(&f, Duration::ZERO).await.unwrap().start.is_empty());
    workers.push(late);
    f.work(&mut workers, SECOND).await;
    assert_eq!(counts(&workers), [2, 2, 4]);
    for (worker, before) in workers.iter().zip(&before) {
        assert!(worker.running.iter().all(|(slot, epoch)| before.get(slot) == Some(epoch)));
    }
}

#[tokio::test(start_paused = true)]
async fn a_dead_members_slots_are_served_again_within_three_seconds() {
    let f = fixture(3);
    let mut workers = vec![Worker::new("a", 6), Worker::new("b", 6)];
    f.work(&mut workers, SECOND).await;
    let dead = workers.pop().unwrap();
    let died = f.world.mono();
    let slot = *dead.running.keys().next().unwrap();
    let late = dead.fence(&f, slot);
    assert!(f.holds(&late).await);
    while workers[0].running.len() < 6 {
        workers[0].call(&f, SECOND).await.unwrap();
    }

    let took = f.world.mono().since(died);
    assert!(took > SECOND && took < 3 * SECOND, "{took:?}");
    assert!(!f.holds(&late).await);
    assert!(workers[0].running[&slot] > dead.running[&slot]);
    // The member was merely paused. It is told to stop its slots, and joins again.
    let mut dead = dead;
    let assignment = dead.call(&f, Duration::ZERO).await.unwrap();
    assert_eq!(assignment.stop.len(), 3);
    workers.push(dead);
    f.work(&mut workers, SECOND).await;
    assert_eq!(counts(&workers), [3, 3]);
}

#[tokio::test(start_paused = true)]
async fn a_member_that_does_not_finish_in_time_is_fenced_off() {
    let f = fixture(4);
    let mut workers = vec![Worker::new("a", 2)];
    workers[0].joining.drain = 5 * SECOND;
    f.work(&mut workers, SECOND).await;
    let mut stubborn = workers.remove(0);
    let kept = stubborn.running.clone();
    workers.push(Worker::new("b", 2));

    let began = f.world.mono();
    while workers[0].running.is_empty() {
        // The worker ignores the drain instruction.
        stubborn.call(&f, Duration::ZERO).await.unwrap();
        stubborn.running.clone_from(&kept);
        workers[0].call(&f, Duration::from_millis(100)).await.unwrap();
    }

    let took = f.world.mono().since(began);
    assert!(took >= 5 * SECOND && took < 7 * SECOND, "{took:?}");
    let slot = *workers[0].running.keys().next().unwrap();
    assert!(!f.holds(&stubborn.fence(&f, slot)).await);
    assert!(f.holds(&workers[0].fence(&f, slot)).await);
    let assignment = stubborn.call(&f, Duration::ZERO).await.unwrap();
    assert_eq!(assignment.stop, [Running { slot, epoch: kept[&slot] }]);
}

#[tokio::test(start_paused = true)]
async fn restarted_member_replaces_its_predecessor_at_once() {
    let f = fixture(5);
    let mut workers = vec![Worker::new("a", 4), Worker::new("b", 4)];
    f.work(&mut workers, SECOND).await;
    let mut before = workers.remove(0);
    let mut after = Worker::new("a", 4);
    let assignment = after.call(&f, Duration::ZERO).await.unwrap();
    let same: Vec<u32> = assignment.start.iter().map(|slot| slot.slot).collect();
    assert_eq!(same, before.running.keys().copied().collect::<Vec<_>>());
    assert!(!f.holds(&before.fence(&f, same[0])).await);
    let result = before.call(&f, Duration::ZERO).await;
    assert_eq!(result, Err(GroupError::Replaced("a".to_owned())));
    assert_eq!(f.status().await.members.len(), 2);
}

#[tokio::test(start_paused = true)]
async fn leaving_and_releasing_hand_over_at_once() {
    let f = fixture(6);
    let mut workers = vec![Worker::new("a", 4), Worker::new("b", 4)];
    f.work(&mut workers, SECOND).await;

    let a = workers.remove(0);
    let session = a.joining.session.clone().unwrap();
    let own: Vec<u32> = a.running.keys().copied().collect();
    assert_eq!(f.groups.release("g", &session, &own[..1], f.within(SECOND)).await, Ok(1));
    assert_eq!(
        f.groups.release("g", "no session", &own, f.within(SECOND)).await,
        Err(GroupError::SessionGone)
    );
    assert_eq!(f.groups.leave("g", &session, f.within(SECOND)).await, Ok(true));
    assert_eq!(f.groups.leave("g", &session, f.within(SECOND)).await, Ok(false));
    assert!(!f.holds(&a.fence(&f, own[1])).await);
    assert_eq!(workers[0].call(&f, Duration::ZERO).await.unwrap().start.len(), 2);
}

#[tokio::test(start_paused = true)]
async fn resizing_while_members_work() {
    let f = fixture(7);
    let mut workers = vec![Worker::new("a", 4), Worker::new("b", 4)];
    f.work(&mut workers, SECOND).await;
    let old = f.status().await.slot_of("order-17").unwrap().clone();
    let owner = workers.iter().position(|w| w.running.contains_key(&old.slot.slot)).unwrap();
    let before = workers[owner].fence(&f, old.slot.slot);
    f.groups.resize("g", 8, f.within(SECOND)).await.unwrap();

    // Both halves keep the owner, but the old epoch is fenced off.
    let new = f.status().await.slot_of("order-17").unwrap().clone();
    assert_eq!((&new.member, new.slot.epoch > old.slot.epoch), (&old.member, true));
    assert!(!f.holds(&before).await);
    f.work(&mut workers, SECOND).await;
    assert_eq!(counts(&workers), [4, 4]);

    f.groups.resize("g", 3, f.within(SECOND)).await.unwrap();
    f.work(&mut workers, 2 * SECOND).await;
    let status = f.status().await;
    assert_eq!(status.slots.len(), 3);
    assert_eq!(counts(&workers).iter().sum::<usize>(), 3);
    assert_eq!(status.slots.last().unwrap().slot.hashes.1, u32::MAX);
    let unknown = f.groups.resize("nowhere", 3, f.within(SECOND)).await;
    assert_eq!(unknown, Err(GroupError::NotFound("nowhere".to_owned())));
}

#[tokio::test(start_paused = true)]
async fn an_election_is_a_group_with_one_slot() {
    let f = fixture(8);
    let mut workers: Vec<Worker> = (0..3).map(|at| Worker::new(&format!("w{at}"), 1)).collect();
    f.work(&mut workers, SECOND).await;
    let leader = counts(&workers).iter().position(|slots| *slots == 1).unwrap();
    let seen = f.status().await;
    let led = workers.remove(leader);
    assert_eq!(seen.slots[0].member.as_ref(), Some(&led.joining.member));

    let followed = async {
        let mut next = f.groups.observe("g", seen.revision, f.within(10 * SECOND)).await.unwrap();
        next.slots.remove(0).member.unwrap()
    };
    let (next, ()) = tokio::join!(followed, f.work(&mut workers, 4 * SECOND));
    let leader = workers.iter().find(|worker| !worker.running.is_empty()).unwrap();
    assert_eq!(next, leader.joining.member);
}

#[tokio::test(start_paused = true)]
async fn invalid_joins_are_rejected_and_write_nothing() {
    let f = fixture(9);
    let good = Joining::new("g", "m");
    let long = "x".repeat(2_000);
    let invalid = [
        (Joining { group: String::new(), ..good.clone() }, GroupError::Name(0)),
        (Joining { member: long, ..good.clone() }, GroupError::Member(2_000)),
        (Joining { slots: 0, ..good.clone() }, GroupError::Slots(0)),
        (Joining { slots: 1_025, ..good.clone() }, GroupError::Slots(1_025)),
        (Joining { capacity: 0, ..good.clone() }, GroupError::Capacity(0)),
        (
            Joining { lifetime: Duration::ZERO, ..good.clone() },
            GroupError::Lifetime(Duration::ZERO),
        ),
        (Joining { drain: 7_200 * SECOND, ..good }, GroupError::Drain(7_200 * SECOND)),
    ];
    for (joining, error) in invalid {
        assert_eq!(f.groups.join(&joining, SECOND, f.within(SECOND)).await, Err(error));
    }
    assert_eq!(f.groups.space.engine().status().revision, 0);
}

/// An event for one of the workers.
#[derive(Clone, Copy, Debug)]
enum Event {
    Call,
    Pause(u16),
    Restart,
    Leave,
    Resize(u32),
}

fn event() -> impl Strategy<Value = (usize, Event)> {
    let what = prop_oneof![
        12 => Just(Event::Call),
        3 => (1_u16..4_000).prop_map(Event::Pause),
        1 => Just(Event::Restart),
        1 => Just(Event::Leave),
        1 => (1_u32..20).prop_map(Event::Resize),
    ];
    (0_usize..4, what)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    /// No two workers can ever commit for one key, and in the end all slots are assigned evenly.
    #[test]
    fn no_two_workers_can_commit_for_one_key(
        seed in any::<u64>(),
        events in proptest::collection::vec(event(), 1..60),
    ) {
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        let runtime = runtime.enable_time().start_paused(true).build().unwrap();
        runtime.block_on(async {
            let f = fixture(seed);
            let fresh = |at: usize| Worker::new(&format!("w{at}"), 8);
            let mut workers: Vec<Worker> = (0..4).map(fresh).collect();
            for (at, event) in events {
                match event {
                    Event::Call => drop(workers[at].call(&f, Duration::ZERO).await),
                    Event::Pause(ms) => f.world.sleep(Duration::from_millis(ms.into())).await,
                    Event::Restart => workers[at] = fresh(at),
                    Event::Leave => {
                        if let Some(session) = &workers[at].joining.session {
                            f.groups.leave("g", session, f.within(SECOND)).await.unwrap();
                        }
                    }
                    Event::Resize(slots) => drop(f.groups.resize("g", slots, f.within(SECOND)).await),
                }
                assert_single_owner(&f, &workers).await;
            }
            f.work(&mut workers, 5 * SECOND).await;
            let status = f.status().await;
            let counts = counts(&workers);
            assert!(status.slots.iter().all(|slot| slot.member.is_some()));
            assert_eq!(counts.iter().sum::<usize>(), status.slots.len());
            assert!(counts.iter().max().unwrap() - counts.iter().min().unwrap() <= 1, "{counts:?}");
        });
    }
}

/// Asserts that at most one worker can commit for a key, for the first and last key of every current slot and of every
/// slot that a worker believes it owns.
async fn assert_single_owner(f: &Fixture, workers: &[Worker]) {
    let Ok(status) = f.groups.status("g", f.within(SECOND)).await else { return };
    let now = status.slots.iter().map(|slot| slot.slot.hashes);
    let believed = workers.iter().flat_map(|worker| worker.hashes.values().copied());
    for key in now.chain(believed).flat_map(|(first, last)| [first, last]) {
        let mut holders = 0;
        for worker in workers {
            for slot in worker.running.keys() {
                let (first, last) = worker.hashes[slot];
                if (first..=last).contains(&key) {
                    holders += u32::from(f.holds(&worker.fence(f, *slot)).await);
                }
            }
        }
        assert!(holders <= 1, "{holders} hold what {key} belongs to");
    }
}
