//! Deadlock detection: finds an owner that would wait for a lock whose holder waits, directly or through others, for one
//! of its own.

use super::{
    LockError, Locks, Mode,
    state::{HolderEntry, LockState, Refused},
    tables::OWNER_WAITS,
};
use outrigger_keyspace::{Direction, Tx};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// Most locks that are searched. A longer cycle is not detected, and ends when a lifetime does.
const LOCKS_MAX: usize = 64;
/// Most owners that are searched.
const OWNERS_MAX: usize = 256;
/// Most awaited locks that are read for one owner.
const AWAITED_MAX: usize = 256;

impl LockState<'_> {
    /// The cycle from `owner` back to it, if the holders of this lock wait (directly or through others) for a lock that
    /// `owner` holds. One such holder is a deadlock, since all must release; for a semaphore, all holders must be such.
    ///
    /// An owner that waits for a lock that it holds itself is not a cycle: it may stand for several concurrent tasks.
    pub(super) async fn deadlock(
        &self,
        owner: &str,
        mode: Mode,
    ) -> Result<Option<Vec<String>>, Refused> {
        let holders = owners_of(&self.holders);
        if !matches!(mode, Mode::Permit { .. }) {
            return self.find_cycle(owner, holders).await;
        }
        let mut cycle = None;
        for holder in holders {
            match self.find_cycle(owner, vec![holder]).await? {
                Some(steps) => cycle = cycle.or(Some(steps)),
                None => return Ok(None),
            }
        }
        Ok(cycle)
    }

    /// The path by which one of `holders` waits for a lock that `owner` holds: a bounded breadth-first search.
    async fn find_cycle(
        &self,
        owner: &str,
        holders: Vec<String>,
    ) -> Result<Option<Vec<String>>, Refused> {
        // Parent links of the search: the owner that waits for each lock, and the lock at which each owner was found.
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
                for wanted in self.locks.awaited_by(self.tx, &other).await? {
                    // Two shared holders of this lock may both wait to upgrade.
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

    /// Describes a cycle, from this lock to `last`, which waits for `wanted`.
    fn steps(
        &self,
        last: &str,
        wanted: &str,
        found_at: &BTreeMap<String, String>,
        waited_for_by: &BTreeMap<String, String>,
    ) -> Vec<String> {
        let mut steps = Vec::new();
        let mut who = last;
        let mut wants = wanted;
        while let Some(holds) = found_at.get(who) {
            steps.push(format!("{who} holds {holds} and waits for {wants}"));
            let Some(before) = waited_for_by.get(holds) else { break };
            who = before;
            wants = holds;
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
    async fn awaited_by(&self, tx: &Tx, owner: &str) -> Result<BTreeSet<String>, Refused> {
        let now = self.space.now();
        let range = OWNER_WAITS.range(&(self.store(), owner.to_owned()));
        let page = tx.scan(&range, AWAITED_MAX, Direction::Forward).await?;
        let mut wanted = BTreeSet::new();
        for entry in page.entries {
            if entry.value.expires_at.is_none_or(|at| at <= now) {
                continue;
            }
            let session = OWNER_WAITS.decode(entry.value.bytes)?.session;
            if session.is_empty() || self.sessions.read::<LockError>(tx, &session).await?.is_some()
            {
                let (_, _, resource, _) = OWNER_WAITS.decode_key(&entry.key)?;
                wanted.insert(resource);
            }
        }
        Ok(wanted)
    }
}
