//! The lock of a holder that dies is free again when its lifetime ends, for the next in the queue.
//!
//! After healing, when only clocks may still run at different rates, the judge kills one holder after the other and looks at
//! how long the next one waits.

use crate::{
    cluster::{Member, locked},
    seeds::{self, Invariant},
    swarm::Swarm,
};
use outrigger_coordination::{LockRequest, LockStatus, Locks};
use outrigger_sim::Stream;
use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

const MILLI: Duration = Duration::from_millis(1);
/// How often the judge looks.
const LOOK_EVERY: Duration = Duration::from_millis(10);
/// How many holders die.
const DEATHS: usize = 2;
/// How much longer than the lifetime the next one waits: for a look at the lock, a commit, and being told.
const SLACK: Duration = Duration::from_millis(500);
/// How long the wrong times of a fault may still be counted by: two clocks apart, and a lifetime.
const HEALED_AFTER: Duration = Duration::from_secs(7);

#[test]
fn the_lock_of_a_dead_holder_is_free_in_time() {
    seeds::hold::<Deaths>();
}

struct Deaths {
    ttl: Duration,
    /// How far the clocks may be apart by which lifetimes are counted.
    skew: Duration,
    healed: Mutex<bool>,
    survived: Mutex<usize>,
}

impl Deaths {
    /// Waits until the lock is held, with another token than `token`, and others wait for it.
    async fn holder(&self, judge: &Member, locks: &Locks, token: u64) -> LockStatus {
        loop {
            if let Ok(status) = locks.status("r", 10).await
                && status.token() > token
                && !status.waiting.is_empty()
            {
                return status;
            }
            judge.rest(LOOK_EVERY, LOOK_EVERY).await;
        }
    }

    async fn kill_one(&self, judge: &Member, locks: &Locks, token: u64) -> Option<u64> {
        let status = self.holder(judge, locks, token).await;
        let holder = status.holders.first()?;
        let node = judge.ground.nodes.iter().find(|node| node.name() == holder.owner)?;
        node.kill();
        let deadline = judge.within(self.ttl + SLACK + self.skew);
        while !judge.is_over(deadline) {
            let now = locks.status("r", 10).await.ok()?;
            if now.token() > holder.token {
                *locked(&self.survived) += 1;
                return Some(now.token());
            }
            judge.rest(LOOK_EVERY, LOOK_EVERY).await;
        }
        judge.broken(format!("the lock of {} outlived it by more than its lifetime", holder.owner));
        None
    }
}

impl Invariant for Deaths {
    const NAME: &'static str = "freed_after_death";

    fn new(swarm: &Swarm, dice: &mut Stream) -> Self {
        let drift = if swarm.drift_ppm > 0 { 4_000 * MILLI } else { Duration::ZERO };
        Self {
            ttl: dice.between(300 * MILLI, 3_000 * MILLI),
            skew: if swarm.client.own_clocks { drift } else { drift / 20 },
            healed: Mutex::default(),
            survived: Mutex::default(),
        }
    }

    async fn work(self: Arc<Self>, member: Member) {
        let locks = Locks::new(member.space.clone(), "locks");
        loop {
            let ask = LockRequest::exclusive("r", &member.name, self.ttl);
            if let Ok(held) = locks.acquire(&ask, member.within(20_000 * MILLI)).await {
                member.note(&format!("holds with {}", held.token));
                // As long as it lives: the queue must wait for its death, or for a fault.
                let mut holds = true;
                while holds {
                    member.rest(self.ttl / 4, self.ttl / 3).await;
                    let deadline = member.within(self.ttl / 2);
                    let token = Some(held.token);
                    let renewed = locks.renew("r", &member.name, token, self.ttl, deadline).await;
                    holds = !matches!(renewed, Ok(None));
                }
                member.note("has lost it");
            }
            member.rest(MILLI, 100 * MILLI).await;
        }
    }

    async fn look_on(self: Arc<Self>, judge: Member) {
        while !*locked(&self.healed) {
            judge.rest(LOOK_EVERY, LOOK_EVERY).await;
        }
        // Until no process counts any more by a clock that was wrong.
        judge.rest(HEALED_AFTER, HEALED_AFTER).await;
        let locks = Locks::new(judge.space.clone(), "locks");
        let mut token = 0;
        for _ in 0..DEATHS.min(judge.ground.nodes.len() - 1) {
            match self.kill_one(&judge, &locks, token).await {
                Some(next) => token = next - 1,
                None => return,
            }
        }
        *locked(&self.survived) = DEATHS;
    }

    fn healed(&self) {
        *locked(&self.healed) = true;
    }

    fn missing(&self) -> Option<String> {
        let survived = *locked(&self.survived);
        (survived < DEATHS).then(|| format!("{survived} of {DEATHS} deaths were survived"))
    }
}
