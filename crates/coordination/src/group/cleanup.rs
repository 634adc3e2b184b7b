//! Creation and garbage collection of groups: the first member creates one, and one without members is removed.
//!
//! The rows of a group whose last member died are still there. So creating a group cleans up a few others,
//! in turn, and there are never many more than were created within a day. All groups of a store have a bounded number of slots
//! together; when none is left, more groups are cleaned up, and sooner.

use super::{
    GroupError, Groups, Joining, MEMBERS_MAX, STORE_SLOTS_MAX, ranges,
    tables::{GROUPS, MEMBERS, SLOTS, SlotRow},
};
use outrigger_kernel::{Deadline, Wall};
use outrigger_keyspace::{Direction, TransactError, Tx, Write};
use std::{sync::PoisonError, time::Duration};

/// How long after a new member slots are not moved: those who start together are waited for.
const SETTLE: Duration = Duration::from_millis(300);
/// The longest that a stream of new members can put that off.
const SETTLE_MAX: Duration = Duration::from_secs(1);
/// How long a group without members is kept: how many slots it has, that is.
pub(super) const REMEMBERED_FOR: Duration = Duration::from_secs(24 * 60 * 60);
/// How long cleaning up others may take.
const CLEANED_WITHIN: Duration = Duration::from_secs(1);

/// How others are cleaned up.
pub(super) struct Cleanup {
    /// How many of them.
    groups: usize,
    /// How long one without members is kept.
    remembered_for: Duration,
}

/// When a group is created.
pub(super) const ROUTINE: Cleanup = Cleanup { groups: 4, remembered_for: REMEMBERED_FOR };
/// When one could not be, since there are too many slots.
pub(super) const WHEN_FULL: Cleanup =
    Cleanup { groups: 64, remembered_for: Duration::from_secs(60) };

type Refused = TransactError<GroupError>;

impl Groups {
    /// Delays moves for a moment if there will be some; creates the group if there is none, and answers whether it did.
    pub(super) async fn delay_moves(
        &self,
        tx: &Tx,
        joining: &Joining,
        moves: bool,
        now: Wall,
    ) -> Result<bool, Refused> {
        let key = (self.store(), joining.group.clone());
        // Members that join at once all write this row, and none of them may wait for another. So the commit rests on it only
        // where the group may be created or removed meanwhile; one that has members is not removed for a minute.
        let standing = tx.peek(&GROUPS, &key).await?.filter(|row| row.abandoned_ms == 0);
        let known = match standing {
            Some(row) => Some(row),
            None => tx.get(&GROUPS, &key).await?.map(|(row, _)| row),
        };
        let creates = known.is_none();
        if creates {
            self.reserve_slots(joining.slots as usize).await?;
            for extent in ranges::equal(joining.slots) {
                let row = SlotRow { start: extent.start, ..SlotRow::default() };
                tx.put(&SLOTS, &(key.0.clone(), key.1.clone(), extent.slot), &row, None);
            }
        }
        let mut row = known.unwrap_or_default();
        if moves {
            if row.settled_ms <= now.0 {
                row.first_came_ms = now.0;
            }
            let latest = Wall(row.first_came_ms).plus(SETTLE_MAX);
            let settled = now.plus(SETTLE).min(latest);
            // Nothing is given for a while yet, so no member has to be told: of many that join at once, few write this row.
            let unsettled = row.settled_ms > now.plus(SETTLE / 2).0 && row.abandoned_ms == 0;
            if unsettled && settled.since(Wall(row.settled_ms)) < SETTLE / 4 {
                return Ok(creates);
            }
            row.settled_ms = settled.0;
        }
        row.abandoned_ms = 0;
        // Written even if it is the same: others plan anew.
        tx.put(&GROUPS, &key, &row, None);
        Ok(creates)
    }

    /// Refuses `slots` more than there may be in a store.
    pub(super) async fn reserve_slots(&self, slots: usize) -> Result<(), Refused> {
        let all = SLOTS.range(&(self.store(),));
        if self.capacity.reserve(&self.space, all, slots, STORE_SLOTS_MAX).await? {
            return Ok(());
        }
        Err(TransactError::Refused(GroupError::TooManySlots))
    }

    /// Cleans up the next few groups. What fails is left to the next call.
    pub(super) async fn clean_up_others(&self, cleanup: &Cleanup, deadline: Deadline) {
        let own = Deadline::after(&**self.space.world(), CLEANED_WITHIN);
        if let Err(error) = self.clean_up_some(cleanup, deadline.earliest(own)).await {
            tracing::debug!(%error, "abandoned groups are left where they are");
        }
    }

    async fn clean_up_some(&self, cleanup: &Cleanup, deadline: Deadline) -> Result<(), GroupError> {
        let cleaned_up = || self.cleaned_up.lock().unwrap_or_else(PoisonError::into_inner);
        let all = GROUPS.range(&(self.store(),));
        let last = cleaned_up().clone();
        let next = last.map_or_else(|| all.clone(), |last| all.after(&last));
        let body = async |tx: Tx| {
            let page = tx.scan(&next, cleanup.groups, Direction::Forward).await?;
            let names = page.entries.iter().map(|entry| GROUPS.decode_key(&entry.key));
            let names = names.collect::<Result<Vec<_>, _>>()?;
            // After the last one, it is the first one's turn.
            Ok((names, page.entries.last().filter(|_| page.more).map(|last| last.key.clone())))
        };
        let (names, last) = self.transact(deadline, body).await?.0;
        *cleaned_up() = last;
        for key in names {
            let body = async |tx: Tx| self.clean_up(&tx, &key, cleanup.remembered_for).await;
            self.transact(deadline, body).await?;
        }
        Ok(())
    }

    /// Notes that a group has no members, and removes it when that has been so for long.
    async fn clean_up(
        &self,
        tx: &Tx,
        key: &(String, String),
        remembered_for: Duration,
    ) -> Result<(), Refused> {
        let Some((mut row, _)) = tx.get(&GROUPS, key).await? else { return Ok(()) };
        let members = MEMBERS.range(key);
        for entry in tx.scan(&members, MEMBERS_MAX + 1, Direction::Forward).await?.entries {
            let member = MEMBERS.decode(entry.value.bytes)?;
            if self.session_ends(tx, &member.session).await?.is_some() {
                return Ok(());
            }
        }
        tx.making_room();
        let now = self.space.now();
        if row.abandoned_ms == 0 {
            row.abandoned_ms = now.0;
            tx.put(&GROUPS, key, &row, None);
        } else if now >= Wall(row.abandoned_ms).plus(remembered_for) {
            tx.delete(&GROUPS, key);
            tx.write(Write::DeleteRange { range: members });
            tx.write(Write::DeleteRange { range: SLOTS.range(key) });
        }
        Ok(())
    }
}
