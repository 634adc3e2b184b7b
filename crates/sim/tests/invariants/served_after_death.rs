//! The slots of a node that dies are served again within three seconds, with the lifetime that members have by default.
//!
//! Served is a slot only when its new owner has been told.

use crate::{
    cluster::Member,
    fleet::{Behaviour, Fleet, Owners},
    seeds::{self, Invariant},
    swarm::Swarm,
};
use outrigger_sim::Stream;
use std::{sync::Arc, time::Duration};

const SLOTS: u32 = 8;
const WITHIN: Duration = Duration::from_secs(3);

#[test]
fn the_slots_of_the_dead_are_served_within_three_seconds() {
    seeds::hold::<Served<true>>();
}

#[test]
fn with_longer_lifetimes_they_are_not() {
    seeds::fail::<Served<false>>(20, "are served only after");
}

struct Served<const GOOD: bool> {
    fleet: Arc<Fleet>,
    /// How much longer it may take where the clocks that count lifetimes are too far apart.
    skew: Duration,
}

impl<const GOOD: bool> Invariant for Served<GOOD> {
    const NAME: &'static str = "served_after_death";
    const SEEDS: u64 = 30;
    const FAULTS_AT_MOST: Duration = Duration::from_secs(3);

    fn new(swarm: &Swarm, _dice: &mut Stream) -> Self {
        let behaviour = if GOOD { Behaviour::Good } else { Behaviour::Lasting };
        let skew = swarm.client.own_clocks && swarm.drift_ppm > 0;
        Self {
            fleet: Arc::new(Fleet::new(SLOTS, swarm.nodes, behaviour)),
            skew: Duration::from_secs(if skew { 2 } else { 0 }),
        }
    }

    async fn work(self: Arc<Self>, member: Member) {
        let workers = member.ground.nodes.len();
        Arc::clone(&self.fleet).work(member, workers).await;
    }

    async fn look_on(self: Arc<Self>, judge: Member) {
        self.fleet.begin(&judge).await;
        let rest = self.fleet.come_to_rest(&judge, &Owners::new()).await;
        let dies = judge.draw() as usize % judge.ground.nodes.len();
        judge.ground.nodes[dies].kill();
        self.fleet.lost(dies);
        let rest = self.fleet.come_to_rest(&judge, &rest.after).await;
        if rest.took > WITHIN + self.skew {
            let node = judge.ground.nodes[dies].name();
            judge.broken(format!("the slots of {node} are served only after {:?}", rest.took));
        }
        judge.seen(if rest.given.is_empty() { "a death without heirs" } else { "heirs" });
        self.fleet.finish();
    }

    fn healed(&self) {
        self.fleet.healed();
    }

    fn missing(&self) -> Option<String> {
        self.fleet.missing()
    }
}
