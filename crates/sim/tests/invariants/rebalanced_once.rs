//! After the last change of who is a member, one round is enough: every slot is given at most once, to the member that
//! keeps it.
//!
//! Several come and leave at nearly the same time. The next round begins when those who start together have been waited
//! for, and is over when each member has called once.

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
/// For so long those are waited for who start together, at most; then come a call, a third of a lifetime at most, and its
/// answer.
const ROUND: Duration = Duration::from_millis(1_000 + 700 + 100);

#[test]
fn one_round_after_the_last_change_is_enough() {
    seeds::hold::<Settled<true>>();
}

#[test]
fn restless_workers_need_more() {
    seeds::fail::<Settled<false>>(10, "was given");
}

struct Settled<const GOOD: bool>(Arc<Fleet>);

impl<const GOOD: bool> Invariant for Settled<GOOD> {
    const NAME: &'static str = "rebalanced_once";
    const SEEDS: u64 = 25;
    const FAULTS_AT_MOST: Duration = Duration::from_secs(3);

    fn new(_swarm: &Swarm, _dice: &mut Stream) -> Self {
        let behaviour = if GOOD { Behaviour::Good } else { Behaviour::Restless };
        Self(Arc::new(Fleet::new(SLOTS, 4, behaviour)))
    }

    async fn work(self: Arc<Self>, member: Member) {
        Arc::clone(&self.0).work(member, WORKERS).await;
    }

    async fn look_on(self: Arc<Self>, judge: Member) {
        self.0.begin(&judge).await;
        let mut rest = self.0.come_to_rest(&judge, &Owners::new()).await;
        for _ in 0..2 {
            for _ in 0..=judge.draw() % 3 {
                self.0.toggle(judge.draw() as usize % WORKERS);
                judge.rest(Duration::ZERO, Duration::from_millis(50)).await;
            }
            if self.0.present().is_empty() {
                self.0.toggle(0);
            }
            rest = self.0.come_to_rest(&judge, &rest.after).await;
            if rest.settled_in > ROUND {
                return judge.broken(format!("all is served only after {:?}", rest.settled_in));
            }
            if let Some((slot, times)) = rest.given.iter().find(|(_, times)| **times > 1) {
                return judge.broken(format!("{slot} was given {times} times after one change"));
            }
            judge.seen(if rest.given.is_empty() { "nothing moves" } else { "slots move" });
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
