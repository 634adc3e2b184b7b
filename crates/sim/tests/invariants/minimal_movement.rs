//! When a member joins or leaves, only the necessary slots change owners: the share of the new member, or the slots of
//! the member that leaves.
//!
//! Ten members share the slots, an eleventh joins, and then one leaves.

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
fn only_the_necessary_slots_move() {
    seeds::hold::<MinimalMovement<true>>();
}

#[test]
fn more_slots_move_when_workers_change_their_names() {
    seeds::fail::<MinimalMovement<false>>(10, "have moved");
}

struct MinimalMovement<const GOOD: bool>(Arc<Fleet>);

/// The violation, if any, in the change that followed the join or departure of `name`.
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

    fn new(_swarm: &Swarm, _random: &mut Stream) -> Self {
        let behaviour = if GOOD { Behaviour::Good } else { Behaviour::ChangesName };
        Self(Arc::new(Fleet::new(SLOTS, WORKERS - 1, behaviour)))
    }

    async fn work(self: Arc<Self>, member: Member) {
        Arc::clone(&self.0).work(member, WORKERS).await;
    }

    async fn observe(self: Arc<Self>, observer: Member) {
        self.0.begin(&observer).await;
        let mut change = self.0.wait_until_stable(&observer, &Owners::new()).await;
        for (number, came) in [(WORKERS - 1, true), (observer.draw() as usize % WORKERS, false)] {
            self.0.toggle(number);
            change = self.0.wait_until_stable(&observer, &change.after).await;
            if let Some(fault) = fault(&change, &format!("w{number}"), came) {
                return observer.broken(fault);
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
