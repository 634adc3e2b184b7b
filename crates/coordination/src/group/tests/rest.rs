//! A large group whose members are processes of their own: it costs little at rest, and still notices every change.

use super::{Fixture, SECOND, fixture};
use crate::group::{Groups, Joining, Running, state::MONITORS, view::LastRead};
use outrigger_kernel::{Deadline, TaskHandle, World};
use parking_lot::Mutex;
use std::{
    collections::BTreeMap,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

const MEMBERS: usize = 40;
const SLOTS: u32 = 100;
const LIFETIME: Duration = Duration::from_secs(2);

/// A process with one member. Dropping it kills it.
struct Process {
    task: Option<TaskHandle>,
    running: Arc<Mutex<BTreeMap<u32, u64>>>,
    read: Arc<LastRead>,
}

impl Process {
    fn kill(&mut self) {
        if let Some(task) = self.task.take() {
            task.abort();
        }
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.kill();
    }
}

fn start(f: &Fixture, number: usize) -> Process {
    let groups = Groups::new(f.groups.space.clone(), "groups");
    let read = groups.last_reads.of("g");
    let world = Arc::clone(&f.world);
    let running = Arc::<Mutex<BTreeMap<u32, u64>>>::default();
    let mine = Arc::clone(&running);
    let member = async move {
        let mut membership = groups.membership();
        let joining = Joining::new("g", &format!("m{number:03}"));
        let mut joining = Joining { slots: SLOTS, lifetime: LIFETIME, ..joining };
        loop {
            let deadline = Deadline::after(&*world, 5 * SECOND);
            let assignment = membership.join(&joining, LIFETIME, deadline).await.unwrap();
            let mut mine = mine.lock();
            let drained = assignment.drain.iter().map(|owned| owned.slot);
            for slot in drained.chain(assignment.stop.iter().map(|lost| lost.slot)) {
                mine.remove(&slot);
            }
            mine.extend(assignment.start.iter().map(|owned| (owned.slot, owned.epoch)));
            joining.running = mine.iter().map(|(&slot, &epoch)| Running { slot, epoch }).collect();
            joining.session = Some(assignment.session);
        }
    };
    let task = Some(f.world.spawn("member", Box::pin(member)));
    Process { task, running, read }
}

async fn at_rest(f: &Fixture) -> Vec<Process> {
    let processes = Vec::from_iter((0..MEMBERS).map(|number| start(f, number)));
    f.world.sleep(3 * SECOND).await;
    assert_shared(&processes);
    processes
}

#[track_caller]
fn assert_shared(processes: &[Process]) {
    let mut slots = Vec::new();
    for process in processes {
        let running = process.running.lock();
        assert!(running.len().abs_diff(SLOTS as usize / processes.len()) <= 1, "{running:?}");
        slots.extend(running.keys().copied());
    }
    slots.sort_unstable();
    assert_eq!(slots, Vec::from_iter(0..SLOTS));
}

fn reads(processes: &[Process]) -> usize {
    processes.iter().map(|process| process.read.reads.load(Ordering::SeqCst)).sum()
}

#[tokio::test(start_paused = true)]
async fn only_the_monitors_read_a_group_at_rest() {
    let f = fixture(1);
    let processes = at_rest(&f).await;
    let before = reads(&processes[MONITORS..]);
    f.world.sleep(30 * SECOND).await;
    assert_eq!(reads(&processes[MONITORS..]), before);

    // In case a watch has missed a change, each reads once a minute.
    f.world.sleep(40 * SECOND).await;
    assert_eq!(reads(&processes[MONITORS..]), before + MEMBERS - MONITORS);
    assert_shared(&processes);
}

#[tokio::test(start_paused = true)]
async fn the_slots_of_dead_members_pass_on_within_a_second_of_their_end() {
    for dead in [20..21, 0..1, 0..10, 0..MEMBERS - 1, 1..MEMBERS] {
        let f = fixture(2);
        let mut processes = at_rest(&f).await;
        drop(processes.drain(dead));
        f.world.sleep(LIFETIME + SECOND).await;
        assert_shared(&processes);
    }
}

#[tokio::test(start_paused = true)]
async fn a_first_member_that_only_renews_its_session_hides_no_death() {
    let f = fixture(4);
    let mut processes = at_rest(&f).await;
    let state = f.groups.state("g", f.within(SECOND)).await.unwrap();
    processes[0].kill();
    drop(processes.remove(20));

    for _ in 0..3 {
        f.groups.sessions.renew(&state.members[0].row.session, f.within(SECOND)).await.unwrap();
        f.world.sleep(SECOND).await;
    }
    let state = f.groups.state("g", f.within(SECOND)).await.unwrap();
    assert_eq!((state.members.len(), state.gone.len()), (MEMBERS - 1, 0));
}

#[tokio::test(start_paused = true)]
async fn resting_members_hand_slots_to_a_new_one() {
    let f = fixture(3);
    let mut processes = at_rest(&f).await;
    processes.push(start(&f, MEMBERS));
    f.world.sleep(SECOND).await;
    assert_shared(&processes);
}
