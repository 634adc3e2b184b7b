//! When a member comes or leaves, only those slots change owners that must: the share of the new one, and the slots of the
//! one that leaves.
//!
//! Ten share the slots, an eleventh comes, and one of them leaves.

use crate::{
    cluster::Member,
    fleet::{Behaviour, Change, Fleet, Owners},
    seeds::{self, Invariant},
    swarm::Swarm,
};
use outrigger_sim::Stream;
use std::{sync::Arc, time::Duration};

const WORKERS: usize = 11;
const SLOTS: u32 = 24;

#[test]
fn only_what_must_move_moves() {
    seeds::hold::<MinimalMovement<true>>();
}

#[test]
fn more_moves_among_workers_without_a_name() {
    seeds::fail::<MinimalMovement<false>>(10, "have moved");
}

struct MinimalMovement<const GOOD: bool>(Arc<Fleet>);

/// What is wrong with a change that is due to `name` having come or left.
fn fault(change: &Change, name: &str, came: bool) -> Option<String> {
    let moved: Vec<_> = change.moved().collect();
    let share = f64::from(SLOTS) * (1.0 / WORKERS as f64 + 0.05);
    if came && moved.len() as f64 > share {
        return Some(format!("{} of {SLOTS} slots have moved for one who came", moved.len()));
    }
    let not_due = moved.iter().filter(|(was, is)| if came { *is != name } else { *was != name });
    let count = not_due.count();
    (count > 0).then(|| format!("{count} slots have moved that had nothing to do with {name}"))
}

impl<const GOOD: bool> Invariant for MinimalMovement<GOOD> {
    const NAME: &'static str = "minimal_movement";
    const SEEDS: u64 = 15;
    const FAULTS_AT_MOST: Duration = Duration::from_secs(2);

    fn new(_swarm: &Swarm, _dice: &mut Stream) -> Self {
        let behaviour = if GOOD { Behaviour::Good } else { Behaviour::Nameless };
        Self(Arc::new(Fleet::new(SLOTS, WORKERS - 1, behaviour)))
    }

    async fn work(self: Arc<Self>, member: Member) {
        Arc::clone(&self.0).work(member, WORKERS).await;
    }

    async fn look_on(self: Arc<Self>, judge: Member) {
        self.0.begin(&judge).await;
        let mut rest = self.0.come_to_rest(&judge, &Owners::new()).await;
        for (number, came) in [(WORKERS - 1, true), (judge.draw() as usize % WORKERS, false)] {
            self.0.toggle(number);
            rest = self.0.come_to_rest(&judge, &rest.after).await;
            if let Some(fault) = fault(&rest, &format!("w{number}"), came) {
                return judge.broken(fault);
            }
        }
        self.0.finish();
    }

    fn healed(&self) {
        self.0.healed();
    }

    fn missing(&self) -> Option<String> {
        self.0.missing()
    }
}
