//! Only the current owner of a slot can write for it, however late a former owner is, if the writes carry the slot's
//! epoch.
//!
//! Members are killed, paused, partitioned and have wrong clocks, and keep running the slots that they were given last.
//! Every accepted write is checked against all epochs that members received: none may be older than the write and newer
//! than its own. And once the faults end, every slot is served again.
//!
//! The control is the same without the fence: there, stale writes must get through.

use crate::{
    cluster::{Member, locked},
    seeds::{self, Invariant},
    swarm::Swarm,
};
use outrigger_coordination::{Fence, GroupError, Groups, Joining, Running};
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
const SLOTS: u32 = 5;

#[test]
fn no_former_owner_writes() {
    seeds::hold::<Owners<true>>();
}

#[test]
fn without_the_fence_former_owners_write() {
    seeds::fail::<Owners<false>>(100, "has written for");
}

struct Owners<const FENCED: bool> {
    lifetime: Duration,
    /// The epochs that owners received, by slot.
    given: Mutex<BTreeMap<u32, BTreeSet<u64>>>,
    /// The slots written for since the last fault.
    since_healing: Mutex<BTreeSet<u32>>,
}

impl<const FENCED: bool> Owners<FENCED> {
    async fn write(&self, member: &Member, groups: &Groups, slot: u32, epoch: u64) {
        let fence = Fence::slot(groups.clone(), "g", slot, epoch);
        let body = async |tx: Tx| {
            if FENCED && !fence.holds(&tx).await? {
                return Ok::<_, TransactError<std::convert::Infallible>>(false);
            }
            let value = [&slot.to_be_bytes()[..], &epoch.to_be_bytes()[..]].concat();
            tx.write(Write::PutStamped {
                prefix: WRITTEN.into(),
                suffix: bytes::Bytes::new(),
                value: value.into(),
                expires_at: None,
            });
            Ok(true)
        };

        match member.space.transact(member.within(1_000 * MILLI), body).await {
            Ok((true, committed)) => {
                member.note(&format!("writes for {slot} in {epoch} at {}", committed.revision));
                locked(&self.since_healing).insert(slot);
            }
            Ok((false, _)) => {
                member.note(&format!("is late for {slot} in {epoch}"));
                member.seen("a late owner");
            }
            Err(error) => member.note(&format!("does not know of its write for {slot}: {error}")),
        }
    }
}

impl<const FENCED: bool> Invariant for Owners<FENCED> {
    const NAME: &'static str = "slot_owners";
    const SOMETIMES: &'static [&'static str] = &["a late owner"];

    fn new(_swarm: &Swarm, random: &mut Stream) -> Self {
        let lifetime = random.between(500 * MILLI, 3_000 * MILLI);
        Self { lifetime, given: Mutex::default(), since_healing: Mutex::default() }
    }

    async fn work(self: Arc<Self>, member: Member) {
        let groups = Groups::new(member.space.clone(), "groups");
        let lifetime = self.lifetime;
        let mut joining =
            Joining { slots: SLOTS, lifetime, ..Joining::new("g", member.name.as_str()) };
        let mut running: BTreeMap<u32, u64> = BTreeMap::new();
        loop {
            let runs = running.iter().map(|(slot, epoch)| Running { slot: *slot, epoch: *epoch });
            joining.running = runs.collect();
            match groups.join(&joining, lifetime / 3, member.within(2_000 * MILLI)).await {
                Ok(orders) => {
                    let given_up = orders.drain.iter().map(|slot| slot.slot);
                    for slot in orders.stop.iter().map(|slot| slot.slot).chain(given_up) {
                        running.remove(&slot);
                    }
                    for slot in orders.start {
                        locked(&self.given).entry(slot.slot).or_default().insert(slot.epoch);
                        running.insert(slot.slot, slot.epoch);
                    }
                    joining.session = Some(orders.session);
                }
                Err(GroupError::Replaced(_)) => joining.session = None,
                // Without an order to stop, the worker continues.
                Err(error) => member.note(&format!("hears nothing of its group: {error}")),
            }

            for (slot, epoch) in &running {
                self.write(&member, &groups, *slot, *epoch).await;
            }
            member.sleep_between(MILLI, lifetime / 3).await;
        }
    }

    fn healed(&self) {
        locked(&self.since_healing).clear();
    }

    fn missing(&self) -> Option<String> {
        let written = locked(&self.since_healing).len();
        (written < SLOTS as usize).then(|| format!("{written} of {SLOTS} slots are served"))
    }

    async fn conclude(self: Arc<Self>, observer: Member) {
        let Ok(snapshot) = observer.space.snapshot(Level::Linearizable).await else { return };
        let mut range = KeyRange::prefix(WRITTEN);
        let given = locked(&self.given).clone();
        loop {
            let Ok(page) = snapshot.scan(&range, 1_000, Direction::Forward).await else { return };
            for entry in &page.entries {
                let stamp = entry.key[WRITTEN.len()..].try_into().map(Stamp::from_bytes);
                let slot = entry.value.bytes[..4].try_into().map(u32::from_be_bytes);
                let epoch = entry.value.bytes[4..].try_into().map(u64::from_be_bytes);
                let (Ok(stamp), Ok(slot), Ok(epoch)) = (stamp, slot, epoch) else { continue };
                let epochs = given.get(&slot);
                let newest =
                    epochs.and_then(|all| all.range(..stamp.revision).next_back().copied());
                if newest.is_some_and(|newest| newest > epoch) {
                    let at = stamp.revision;
                    observer.broken(format!(
                        "{epoch} has written for {slot} at {at}, after {newest:?}"
                    ));
                }
            }

            match page.entries.last() {
                Some(last) if page.more => range = range.after(&last.key),
                _ => return,
            }
        }
    }
}
