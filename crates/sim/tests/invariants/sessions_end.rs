//! A session's resources are taken over only after its owner must know that the session is lost, and can no longer
//! write.
//!
//! Nodes claim a slot by writing their session into it, and work on it as long as that session is stored there and
//! alive. Claims and work write notes in their own commits, so that none is missed, acknowledged or not.

use crate::{
    cluster::{Member, locked},
    seeds::{self, Invariant},
    swarm::Swarm,
};
use bytes::Bytes;
use outrigger_coordination::{RenewedSession, SessionRenewer, Sessions};
use outrigger_keyspace::{Direction, KeyRange, Level, TransactError, Tx, Write};
use outrigger_sim::{Stream, simulation::Process};
use std::{
    collections::BTreeMap,
    convert::Infallible,
    sync::{Arc, Mutex},
    time::Duration,
};

const MILLI: Duration = Duration::from_millis(1);
const SLOT: &[u8] = b"slot";
/// `c` or `w` and the session, in the order of the commits.
const NOTES: &[u8] = b"note/";

#[test]
fn a_slot_changes_hands_only_after_its_owner_has_stopped() {
    seeds::hold::<Slots>();
}

/// A process with the session that it renews.
type Owner = (Arc<Process>, Arc<RenewedSession>);

struct Slots {
    ttl: Duration,
    /// Every session with the process that renews it.
    kept: Mutex<BTreeMap<Bytes, Owner>>,
    since_healing: Mutex<BTreeMap<String, u64>>,
}

fn note(what: u8, session: &str) -> Write {
    let value = [&[what], session.as_bytes()].concat().into();
    Write::PutStamped { prefix: NOTES.into(), suffix: Bytes::new(), value, expires_at: None }
}

impl Slots {
    /// Claims the slot unless a live member has it; returns the previous owner.
    async fn claim(&self, member: &Member, sessions: &Sessions, own: &str) -> Option<Bytes> {
        let body = async |tx: Tx| {
            let owner = tx.get_raw(&SLOT.into()).await?.map(|value| value.bytes);
            let owner = owner.unwrap_or_default();
            let id = std::str::from_utf8(&owner).unwrap_or_default();
            if sessions.read(&tx, own).await?.is_none() {
                return Ok::<_, TransactError<Infallible>>(None);
            }
            if id == own {
                // Already claimed, by a commit whose response was lost.
                return Ok(Some(Bytes::new()));
            }
            if sessions.read(&tx, id).await?.is_some() {
                return Ok(None);
            }

            let value = Bytes::copy_from_slice(own.as_bytes());
            tx.write(Write::Put { key: SLOT.into(), value, expires_at: None });
            tx.write(note(b'c', own));
            Ok(Some(owner))
        };
        member.space.transact(member.within(1_000 * MILLI), body).await.ok()?.0
    }

    /// Works on the slot; returns whether this session still owned it.
    async fn work_on(&self, member: &Member, sessions: &Sessions, own: &str) -> bool {
        let body = async |tx: Tx| {
            let owner = tx.get_raw(&SLOT.into()).await?;
            let is_own = owner.is_some_and(|value| value.bytes == own.as_bytes());
            let holds = is_own && sessions.read(&tx, own).await?.is_some();
            if holds {
                tx.write(note(b'w', own));
            }
            Ok::<_, TransactError<Infallible>>(holds)
        };
        let worked = member.space.transact(member.within(1_000 * MILLI), body).await;
        worked.is_ok_and(|(holds, _)| holds)
    }

    fn taken_over(&self, member: &Member, from: &Bytes) {
        let former = locked(&self.kept).get(from).cloned();
        let Some((process, kept)) = former.filter(|(process, _)| process.runs()) else { return };
        member.seen("a slot taken from a member that runs");
        // If clocks are seconds apart, only the commits show which member is late.
        let one_clock = !member.environment.swarm.client.own_clocks;
        if one_clock && kept.is_alive() {
            let own = &member.name;
            let other = process.node().name();
            member.broken(format!("{own} has taken over from {other}, who was not told to stop"));
        }
    }
}

impl Invariant for Slots {
    const NAME: &'static str = "sessions_end";
    const SOMETIMES: &'static [&'static str] = &["a slot taken from a member that runs"];
    /// A member keeps the slot for a random time, rarely half a minute.
    const RECOVERY_TIMEOUT: Duration = Duration::from_secs(120);

    fn new(_swarm: &Swarm, random: &mut Stream) -> Self {
        Self {
            ttl: random.between(500 * MILLI, 4_000 * MILLI),
            kept: Mutex::default(),
            since_healing: Mutex::default(),
        }
    }

    async fn work(self: Arc<Self>, member: Member) {
        let sessions = Sessions::new(member.space.clone(), "sessions");
        let renewer = SessionRenewer::new(sessions.clone());
        loop {
            member.sleep_between(MILLI, 100 * MILLI).await;
            let opened = renewer.open(&member.name, self.ttl, member.within(1_000 * MILLI)).await;
            let Ok(kept) = opened.map(Arc::new) else { continue };
            let id = Bytes::copy_from_slice(kept.id().as_bytes());
            let known = (Arc::clone(&member.process), Arc::clone(&kept));
            locked(&self.kept).insert(id.clone(), known);
            while kept.is_alive() {
                if let Some(from) = self.claim(&member, &sessions, kept.id()).await {
                    member.note("has the slot");
                    self.taken_over(&member, &from);
                    while self.work_on(&member, &sessions, kept.id()).await && member.chance(900) {
                        *locked(&self.since_healing).entry(member.name.clone()).or_default() += 1;
                        member.sleep_between(MILLI, self.ttl / 4).await;
                    }
                    break;
                }
                member.sleep_between(MILLI, 100 * MILLI).await;
            }

            // Dropping the session usually closes it.
            let known = locked(&self.kept).remove(&id);
            drop(known);
        }
    }

    fn healed(&self) {
        locked(&self.since_healing).clear();
    }

    fn missing(&self) -> Option<String> {
        // The slot has no queue, so not every node need have had it.
        let worked = locked(&self.since_healing).len();
        (worked < 2).then(|| format!("{worked} nodes had the slot, and it must go round"))
    }

    async fn conclude(self: Arc<Self>, observer: Member) {
        let Ok(snapshot) = observer.space.snapshot(Level::Linearizable).await else { return };
        let mut range = KeyRange::prefix(NOTES);
        let mut owner = Bytes::new();
        while let Ok(page) = snapshot.scan(&range, 1_000, Direction::Forward).await {
            for entry in &page.entries {
                let session = entry.value.bytes.slice(1..);
                match entry.value.bytes[0] {
                    b'c' => owner = session,
                    _ if session != owner => {
                        let at = entry.value.revision;
                        observer.broken(format!(
                            "{session:?} has worked at {at} on what {owner:?} had"
                        ));
                    }
                    _ => {}
                }
            }
            match page.entries.last() {
                Some(last) if page.more => range = range.after(&last.key),
                _ => return,
            }
        }
    }
}
