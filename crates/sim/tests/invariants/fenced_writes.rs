//! Only the current holder of a lock can write, however late a former holder is, if the writes carry the lock's fence.
//!
//! Holders are paused, partitioned and have wrong clocks, and keep writing as if they held the lock. Every accepted
//! write is checked against all acknowledged grants: no grant may be older than the write and newer than its token.
//!
//! The control is the same without the fence: there, stale writes must get through.

use crate::{
    cluster::{Member, locked},
    seeds::{self, Invariant},
    swarm::Swarm,
};
use outrigger_coordination::{Fence, LockRequest, Locks};
use outrigger_keyspace::{Direction, KeyRange, Level, Stamp, TransactError, Tx, Write};
use outrigger_sim::Stream;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex},
    time::Duration,
};

const MILLI: Duration = Duration::from_millis(1);
/// The key prefix of the writes, which sort in the order in which they were accepted.
const WRITTEN: &[u8] = b"written/";

#[test]
fn no_stale_write_is_accepted() {
    seeds::hold::<Writes<true>>();
}

#[test]
fn without_the_fence_stale_writes_are_accepted() {
    seeds::fail::<Writes<false>>(10, "has written at");
}

struct Writes<const FENCED: bool> {
    ttl: Duration,
    nodes: usize,
    /// The tokens of all acknowledged grants.
    grants: Mutex<BTreeSet<u64>>,
    /// Which nodes have written how often since the last fault.
    since_healing: Mutex<BTreeMap<String, u64>>,
}

impl<const FENCED: bool> Writes<FENCED> {
    async fn write(&self, member: &Member, locks: &Locks, token: u64) -> bool {
        let fence = Fence::lock(locks.clone(), "r", token);
        let body = async |tx: Tx| {
            if FENCED && !fence.holds(&tx).await? {
                return Ok::<_, TransactError<std::convert::Infallible>>(false);
            }
            tx.write(Write::PutStamped {
                prefix: WRITTEN.into(),
                suffix: bytes::Bytes::new(),
                value: token.to_be_bytes().to_vec().into(),
                expires_at: None,
            });
            Ok(true)
        };

        let written = member.space.transact(member.within(2_000 * MILLI), body).await;
        match written {
            Ok((true, committed)) => {
                member.note(&format!("writes with {token} at {}", committed.revision));
                *locked(&self.since_healing).entry(member.name.clone()).or_default() += 1;
                true
            }
            Ok((false, _)) => {
                member.note(&format!("is late with {token}"));
                member.seen("a late holder");
                false
            }
            Err(error) => {
                member.note(&format!("does not know of its write with {token}: {error}"));
                true
            }
        }
    }
}

impl<const FENCED: bool> Invariant for Writes<FENCED> {
    const NAME: &'static str = "fenced_writes";
    const SOMETIMES: &'static [&'static str] = &["a late holder"];
    /// Each member that died in the queue costs one lifetime, and so does each that forgets to release.
    const RECOVERY_TIMEOUT: Duration = Duration::from_secs(60);

    fn new(swarm: &Swarm, random: &mut Stream) -> Self {
        let ttl = random.between(300 * MILLI, 3_000 * MILLI);
        Self { ttl, nodes: swarm.nodes, grants: Mutex::default(), since_healing: Mutex::default() }
    }

    async fn work(self: Arc<Self>, member: Member) {
        let locks = Locks::new(member.space.clone(), "locks");
        loop {
            let request = LockRequest::exclusive("r", &member.name, self.ttl);
            match locks.acquire(&request, member.within(10_000 * MILLI)).await {
                Ok(held) => {
                    member.note(&format!("holds with {}", held.token));
                    locked(&self.grants).insert(held.token);
                    while self.write(&member, &locks, held.token).await && member.chance(700) {
                        member.sleep_between(Duration::ZERO, self.ttl).await;
                    }
                    if member.chance(800) {
                        let deadline = member.within(1_000 * MILLI);
                        let _any =
                            locks.release("r", &member.name, Some(held.token), deadline).await;
                    }
                }
                Err(error) => member.note(&format!("gets no lock: {error}")),
            }
            member.sleep_between(MILLI, 200 * MILLI).await;
        }
    }

    fn healed(&self) {
        locked(&self.since_healing).clear();
    }

    fn missing(&self) -> Option<String> {
        let written = locked(&self.since_healing).len();
        (written < self.nodes).then(|| format!("{written} of {} nodes have written", self.nodes))
    }

    async fn conclude(self: Arc<Self>, observer: Member) {
        let Ok(snapshot) = observer.space.snapshot(Level::Linearizable).await else { return };
        let mut range = KeyRange::prefix(WRITTEN);
        let grants = locked(&self.grants).clone();
        loop {
            let Ok(page) = snapshot.scan(&range, 1_000, Direction::Forward).await else { return };
            for entry in &page.entries {
                let stamp = entry.key[WRITTEN.len()..].try_into().map(Stamp::from_bytes);
                let token = entry.value.bytes[..].try_into().map(u64::from_be_bytes);
                let (Ok(stamp), Ok(token)) = (stamp, token) else { continue };
                let newest = grants.range(..stamp.revision).next_back().copied().unwrap_or(0);
                if newest > token {
                    let at = stamp.revision;
                    observer.broken(format!("{token} has written at {at}, after {newest} held"));
                }
            }

            match page.entries.last() {
                Some(last) if page.more => range = range.after(&last.key),
                _ => return,
            }
        }
    }
}
