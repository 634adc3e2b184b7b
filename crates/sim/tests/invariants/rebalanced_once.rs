//! After the last membership change, one round is enough: every slot is assigned at most once, to the member that keeps
//! it.
//!
//! Several members join and leave at nearly the same time. The next round begins after the wait for members that start
//! together, and ends when each member has called once.

use crate::{
    cluster::Member,
    fleet::{Behaviour, Fleet, Owners},
    seeds::{self, Invariant},
    swarm::Swarm,
};
use outrigger_sim::Stream;
use std::{sync::Arc, time::Duration};

const WORKERS: usize = 7;
const SLOTS: u32 = 10;
/// The longest round: the wait for members that start together, then a call (at most a third of a lifetime), and its
/// response.
const ROUND: Duration = Duration::from_millis(1_000 + 700 + 100);

#[test]
fn one_round_after_the_last_change_is_enough() {
    seeds::hold::<Settled<true>>();
}

#[test]
fn workers_that_release_slots_need_more_rounds() {
    seeds::fail::<Settled<false>>(10, "was given");
}

struct Settled<const GOOD: bool>(Arc<Fleet>);

impl<const GOOD: bool> Invariant for Settled<GOOD> {
    const NAME: &'static str = "rebalanced_once";
    const SEEDS: u64 = 25;
    const FAULTS_AT_MOST: Duration = Duration::from_secs(3);

    fn new(_swarm: &Swarm, _random: &mut Stream) -> Self {
        let behaviour = if GOOD { Behaviour::Good } else { Behaviour::ReleasesSlots };
        Self(Arc::new(Fleet::new(SLOTS, 4, behaviour)))
    }

    async fn work(self: Arc<Self>, member: Member) {
        Arc::clone(&self.0).work(member, WORKERS).await;
    }

    async fn observe(self: Arc<Self>, observer: Member) {
        self.0.begin(&observer).await;
        let mut change = self.0.wait_until_stable(&observer, &Owners::new()).await;
        for _ in 0..2 {
            for _ in 0..=observer.draw() % 3 {
                self.0.toggle(observer.draw() as usize % WORKERS);
                observer.sleep_between(Duration::ZERO, Duration::from_millis(50)).await;
            }
            if self.0.present().is_empty() {
                self.0.toggle(0);
            }

            change = self.0.wait_until_stable(&observer, &change.after).await;
            if change.settled_in > ROUND {
                return observer
                    .broken(format!("all is served only after {:?}", change.settled_in));
            }
            if let Some((slot, times)) = change.given.iter().find(|(_, times)| **times > 1) {
                return observer.broken(format!("{slot} was given {times} times after one change"));
            }
            observer.seen(if change.given.is_empty() { "nothing moves" } else { "slots move" });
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
