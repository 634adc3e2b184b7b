//! Deadlock detection: finds an owner that would wait for a lock whose holder waits, directly or through others, for one
//! of its own.

use super::{
    LockError, Locks, Mode,
    state::{HolderEntry, LockState, Refused},
    tables::OWNER_WAITS,
};
use outrigger_keyspace::{Direction, Tx};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// Most locks that are looked through. A longer cycle ends by lifetimes.
const LOCKS_MAX: usize = 64;
/// Most owners that are asked what they wait for.
const OWNERS_MAX: usize = 256;
/// Most locks of which it is seen that an owner waits for them.
const WANTED_MAX: usize = 256;

impl LockState<'_> {
    /// The cycle from `owner` back to it, if the holders of this lock wait (directly or through others) for what `owner` holds.
    /// One such holder is enough, since all must release it; but of a semaphore's holders, one that does not is.
    ///
    /// An owner that waits for a lock of its own is no cycle: it may be many at once.
    pub(super) async fn deadlock(
        &self,
        owner: &str,
        mode: Mode,
    ) -> Result<Option<Vec<String>>, Refused> {
        let holders = owners_of(&self.holders);
        if !matches!(mode, Mode::Permit { .. }) {
            return self.way_back(owner, holders).await;
        }
        let mut found = None;
        for holder in holders {
            match self.way_back(owner, vec![holder]).await? {
                Some(steps) => found = found.or(Some(steps)),
                None => return Ok(None),
            }
        }
        Ok(found)
    }

    /// The way by which one of `holders` waits for a lock that `owner` holds: lock by lock, up to a bound.
    async fn way_back(
        &self,
        owner: &str,
        holders: Vec<String>,
    ) -> Result<Option<Vec<String>>, Refused> {
        // By which owner a lock is waited for, and through which lock an owner was found.
        let mut waited_for_by: BTreeMap<String, String> = BTreeMap::new();
        let mut found_at: BTreeMap<String, String> = BTreeMap::new();
        let mut next = VecDeque::from([(self.resource.to_owned(), holders)]);
        while let Some((resource, owners)) = next.pop_front() {
            for other in owners {
                let is_new = other != owner && !found_at.contains_key(&other);
                if !is_new || found_at.len() >= OWNERS_MAX {
                    continue;
                }
                found_at.insert(other.clone(), resource.clone());
                for wanted in self.locks.wanted_by(self.tx, &other).await? {
                    // Two that share this lock may each want more of it.
                    let is_this = wanted == self.resource;
                    let is_known = waited_for_by.contains_key(&wanted);
                    if !is_this && (is_known || waited_for_by.len() >= LOCKS_MAX) {
                        continue;
                    }
                    let owners = if is_this {
                        owners_of(&self.holders)
                    } else {
                        owners_of(
                            &Box::pin(LockState::read(self.locks, self.tx, &wanted)).await?.holders,
                        )
                    };
                    if owners.iter().any(|holder| holder == owner) {
                        let mut steps = self.steps(&other, &wanted, &found_at, &waited_for_by);
                        steps.push(format!("{owner} holds {wanted}"));
                        return Ok(Some(steps));
                    }
                    if !is_this {
                        waited_for_by.insert(wanted.clone(), other.clone());
                        next.push_back((wanted, owners));
                    }
                }
            }
        }
        Ok(None)
    }

    /// A cycle in words, from this lock to `last`, which waits for `wanted`.
    fn steps(
        &self,
        last: &str,
        wanted: &str,
        found_at: &BTreeMap<String, String>,
        waited_for_by: &BTreeMap<String, String>,
    ) -> Vec<String> {
        let mut steps = Vec::new();
        let (mut who, mut wants) = (last, wanted);
        while let Some(holds) = found_at.get(who) {
            steps.push(format!("{who} holds {holds} and waits for {wants}"));
            let Some(before) = waited_for_by.get(holds) else { break };
            (who, wants) = (before, holds);
        }
        steps.reverse();
        steps
    }
}

fn owners_of(holders: &[HolderEntry]) -> Vec<String> {
    holders.iter().map(|holder| holder.row.owner.clone()).collect()
}

impl Locks {
    /// The resources that `owner` waits for; no more than the first 256.
    async fn wanted_by(&self, tx: &Tx, owner: &str) -> Result<BTreeSet<String>, Refused> {
        let now = self.space.now();
        let range = OWNER_WAITS.range(&(self.store(), owner.to_owned()));
        let page = tx.scan(&range, WANTED_MAX, Direction::Forward).await?;
        let mut wanted = BTreeSet::new();
        for entry in page.entries {
            if entry.value.expires_at.is_none_or(|at| at <= now) {
                continue;
            }
            let session = OWNER_WAITS.decode(entry.value.bytes)?.session;
            if session.is_empty() || self.sessions.read::<LockError>(tx, &session).await?.is_some()
            {
                wanted.insert(OWNER_WAITS.decode_key(&entry.key)?.2);
            }
        }
        Ok(wanted)
    }
}
