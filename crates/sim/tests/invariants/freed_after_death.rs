//! The lock of a holder that dies is free again when its lifetime ends, for the next in the queue.
//!
//! After healing, when only clock drift remains, the observer kills one holder after the other and measures how long
//! the next one waits.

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
/// The observer's poll interval.
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// How many holders die.
const DEATHS: usize = 2;
/// How much longer than the lifetime the next holder may wait: for a read of the lock, a commit, and the response.
const SLACK: Duration = Duration::from_millis(500);
/// How long the wrong clock of a fault may still have an effect: the offset between two clocks, plus a lifetime.
const HEALED_AFTER: Duration = Duration::from_secs(7);

#[test]
fn the_lock_of_a_dead_holder_is_free_in_time() {
    seeds::hold::<Deaths>();
}

struct Deaths {
    ttl: Duration,
    /// The largest offset between the clocks that measure lifetimes.
    skew: Duration,
    healed: Mutex<bool>,
    survived: Mutex<usize>,
}

impl Deaths {
    /// Waits until the lock is held, with another token than `token`, and others wait for it.
    async fn holder(&self, observer: &Member, locks: &Locks, token: u64) -> LockStatus {
        loop {
            if let Ok(status) = locks.status("r", 10).await
                && status.token() > token
                && !status.waiting.is_empty()
            {
                return status;
            }
            observer.sleep_between(POLL_INTERVAL, POLL_INTERVAL).await;
        }
    }

    async fn kill_one(&self, observer: &Member, locks: &Locks, token: u64) -> Option<u64> {
        let status = self.holder(observer, locks, token).await;
        let holder = status.holders.first()?;
        let node = observer.environment.nodes.iter().find(|node| node.name() == holder.owner)?;
        node.kill();

        let deadline = observer.within(self.ttl + SLACK + self.skew);
        while !observer.is_over(deadline) {
            let now = locks.status("r", 10).await.ok()?;
            if now.token() > holder.token {
                *locked(&self.survived) += 1;
                return Some(now.token());
            }
            observer.sleep_between(POLL_INTERVAL, POLL_INTERVAL).await;
        }
        observer
            .broken(format!("the lock of {} outlived it by more than its lifetime", holder.owner));
        None
    }
}

impl Invariant for Deaths {
    const NAME: &'static str = "freed_after_death";

    fn new(swarm: &Swarm, random: &mut Stream) -> Self {
        let drift = if swarm.drift_ppm > 0 { 4_000 * MILLI } else { Duration::ZERO };
        Self {
            ttl: random.between(300 * MILLI, 3_000 * MILLI),
            skew: if swarm.client.own_clocks { drift } else { drift / 20 },
            healed: Mutex::default(),
            survived: Mutex::default(),
        }
    }

    async fn work(self: Arc<Self>, member: Member) {
        let locks = Locks::new(member.space.clone(), "locks");
        loop {
            let request = LockRequest::exclusive("r", &member.name, self.ttl);
            if let Ok(held) = locks.acquire(&request, member.within(20_000 * MILLI)).await {
                member.note(&format!("holds with {}", held.token));
                // Renew as long as the process lives: the queue must wait for its death, or for a fault.
                let mut holds = true;
                while holds {
                    member.sleep_between(self.ttl / 4, self.ttl / 3).await;
                    let deadline = member.within(self.ttl / 2);
                    let token = Some(held.token);
                    let renewed = locks.renew("r", &member.name, token, self.ttl, deadline).await;
                    holds = !matches!(renewed, Ok(None));
                }
                member.note("has lost it");
            }
            member.sleep_between(MILLI, 100 * MILLI).await;
        }
    }

    async fn observe(self: Arc<Self>, observer: Member) {
        while !*locked(&self.healed) {
            observer.sleep_between(POLL_INTERVAL, POLL_INTERVAL).await;
        }

        // Wait until no deadline from a wrong clock is left.
        observer.sleep_between(HEALED_AFTER, HEALED_AFTER).await;
        let locks = Locks::new(observer.space.clone(), "locks");
        let mut token = 0;
        for _ in 0..DEATHS.min(observer.environment.nodes.len() - 1) {
            match self.kill_one(&observer, &locks, token).await {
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
