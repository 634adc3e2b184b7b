//! A later holder of a lock has the greater token, and a former holder is never told that it still holds.
//!
//! Blocking and non-blocking acquires, forced releases and renewals, on a few locks at once. Each response is checked
//! against the responses that preceded its request.

use crate::{
    cluster::{Member, locked},
    seeds::{self, Invariant},
    swarm::Swarm,
};
use outrigger_coordination::{LockRequest, Locks};
use outrigger_sim::Stream;
use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
    time::Duration,
};

const MILLI: Duration = Duration::from_millis(1);

#[test]
fn later_holders_have_greater_tokens() {
    seeds::hold::<Tokens>();
}

struct Tokens {
    ttl: Duration,
    resources: Vec<String>,
    nodes: usize,
    /// The greatest token that any member has received, by resource.
    greatest: Mutex<BTreeMap<String, u64>>,
    /// The nodes that got a lock since the last fault.
    since_healing: Mutex<BTreeMap<String, u64>>,
}

impl Tokens {
    fn greatest(&self, resource: &str) -> u64 {
        locked(&self.greatest).get(resource).copied().unwrap_or(0)
    }

    fn granted(&self, member: &Member, resource: &str, token: u64, before: u64) {
        member.note(&format!("holds {resource} with {token}"));
        if token <= before {
            member.broken(format!("{resource} is given with {token} after {before} was"));
        }
        let mut greatest = locked(&self.greatest);
        let known = greatest.entry(resource.to_owned()).or_default();
        *known = token.max(*known);
        *locked(&self.since_healing).entry(member.name.clone()).or_default() += 1;
    }

    /// Holds on to the lock for a while.
    async fn keep(&self, member: &Member, locks: &Locks, resource: &str, token: u64) {
        while member.chance(700) {
            member.sleep_between(MILLI, self.ttl).await;
            let before = self.greatest(resource);
            let deadline = member.within(1_000 * MILLI);
            let renewed = locks.renew(resource, &member.name, Some(token), self.ttl, deadline);
            match renewed.await {
                Ok(Some(_)) if before > token => {
                    member
                        .broken(format!("{resource} is renewed for {token} after {before} had it"));
                }
                Ok(Some(_)) => {}
                Ok(None) => return member.seen("a renewal that comes too late"),
                Err(error) => member.note(&format!("does not know of its renewal: {error}")),
            }
        }
    }
}

impl Invariant for Tokens {
    const NAME: &'static str = "tokens_grow";
    const SOMETIMES: &'static [&'static str] = &["a renewal that comes too late", "force"];
    /// A member keeps a lock for a random time, rarely half a minute.
    const RECOVERY_TIMEOUT: Duration = Duration::from_secs(120);

    fn new(swarm: &Swarm, random: &mut Stream) -> Self {
        Self {
            ttl: random.between(300 * MILLI, 3_000 * MILLI),
            resources: (0..=random.below(3)).map(|number| format!("r{number}")).collect(),
            nodes: swarm.nodes,
            greatest: Mutex::default(),
            since_healing: Mutex::default(),
        }
    }

    async fn work(self: Arc<Self>, member: Member) {
        let locks = Locks::new(member.space.clone(), "locks");
        loop {
            let at = member.draw() % self.resources.len() as u64;
            let resource = &self.resources[usize::try_from(at).unwrap_or(0)];
            let request = LockRequest::exclusive(resource, &member.name, self.ttl);
            let before = self.greatest(resource);
            let deadline = member.within(8_000 * MILLI);
            let held = if member.chance(300) {
                locks.try_acquire(&request, deadline).await
            } else {
                locks.acquire(&request, deadline).await.map(Some)
            };
            if let Ok(Some(held)) = held {
                self.granted(&member, resource, held.token, before);
                self.keep(&member, &locks, resource, held.token).await;
                let deadline = member.within(1_000 * MILLI);
                let _any = locks.release(resource, &member.name, Some(held.token), deadline).await;
            } else if member.chance(100) {
                member.note(&format!("forces {resource}"));
                member.seen("force");
                let _any = locks.force(resource, member.within(1_000 * MILLI)).await;
            }
            member.sleep_between(MILLI, 100 * MILLI).await;
        }
    }

    fn healed(&self) {
        locked(&self.since_healing).clear();
    }

    fn missing(&self) -> Option<String> {
        let served = locked(&self.since_healing).len();
        (served < self.nodes).then(|| format!("{served} of {} nodes got a lock", self.nodes))
    }
}
