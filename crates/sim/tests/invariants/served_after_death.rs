//! The slots of a node that dies are served again within three seconds, with the lifetime that members have by default.
//!
//! A slot counts as served only once its new owner has been notified.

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
fn slots_of_a_dead_node_are_served_within_three_seconds() {
    seeds::hold::<Served<true>>();
}

#[test]
fn with_longer_lifetimes_slots_are_served_too_late() {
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

    fn new(swarm: &Swarm, _random: &mut Stream) -> Self {
        let behaviour = if GOOD { Behaviour::Good } else { Behaviour::LongLifetime };
        let skew = swarm.client.own_clocks && swarm.drift_ppm > 0;
        Self {
            fleet: Arc::new(Fleet::new(SLOTS, swarm.nodes, behaviour)),
            skew: Duration::from_secs(if skew { 2 } else { 0 }),
        }
    }

    async fn work(self: Arc<Self>, member: Member) {
        let workers = member.environment.nodes.len();
        Arc::clone(&self.fleet).work(member, workers).await;
    }

    async fn observe(self: Arc<Self>, observer: Member) {
        self.fleet.begin(&observer).await;
        let change = self.fleet.wait_until_stable(&observer, &Owners::new()).await;
        let dies = observer.draw() as usize % observer.environment.nodes.len();
        observer.environment.nodes[dies].kill();
        self.fleet.lost(dies);
        let change = self.fleet.wait_until_stable(&observer, &change.after).await;
        if change.took > WITHIN + self.skew {
            let node = observer.environment.nodes[dies].name();
            observer.broken(format!("the slots of {node} are served only after {:?}", change.took));
        }
        observer.seen(if change.given.is_empty() { "a death without heirs" } else { "heirs" });
        self.fleet.finish();
    }

    fn healed(&self) {
        self.fleet.healed();
    }

    fn missing(&self) -> Option<String> {
        self.fleet.missing()
    }
}
