//! Creation and garbage collection of groups: the first member creates a group, and a group without members is removed.
//!
//! The rows of a group whose last member died stay behind. So creating a group cleans up a few others, round-robin, and
//! there are never many more than were created within a day. All groups of a store have a bounded number of slots
//! together; when none is left, more groups are cleaned up, and sooner.

use super::{
    GroupError, Groups, MEMBERS_MAX, STORE_SLOTS_MAX,
    joining::Joining,
    ranges,
    tables::{GROUPS, MEMBERS, SLOTS, SlotRow},
};
use outrigger_kernel::{Deadline, Wall};
use outrigger_keyspace::{Direction, TransactError, Tx, Write};
use std::time::Duration;

/// How long slots are not moved after a member joins, to wait for members that start together.
const SETTLE: Duration = Duration::from_millis(300);
/// The longest that a stream of new members can postpone the moves.
const SETTLE_MAX: Duration = Duration::from_secs(1);
/// How long a group without members, and so its number of slots, is kept.
pub(super) const RETENTION: Duration = Duration::from_secs(24 * 60 * 60);
/// Timeout of a cleanup.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(1);

/// The parameters of a cleanup.
pub(super) struct Cleanup {
    /// How many groups are checked.
    groups: usize,
    /// How long a group without members is kept.
    retention: Duration,
}

/// The cleanup after a group was created.
pub(super) const ROUTINE: Cleanup = Cleanup { groups: 4, retention: RETENTION };
/// The cleanup after a group could not be created because the store has too many slots.
pub(super) const WHEN_FULL: Cleanup = Cleanup { groups: 64, retention: Duration::from_secs(60) };

type Refused = TransactError<GroupError>;

impl Groups {
    /// Creates the group if it does not exist, and postpones rebalancing if the join `moves` slots. Returns whether it
    /// created the group.
    pub(super) async fn delay_moves(
        &self,
        tx: &Tx,
        joining: &Joining,
        moves: bool,
        now: Wall,
    ) -> Result<bool, Refused> {
        let key = (self.store(), joining.group.clone());
        // Members that join concurrently all write this row, and must not conflict. So the commit depends on the row
        // only if the group may be created or removed meanwhile; a group that has members is not removed for a minute.
        let active = tx.peek(&GROUPS, &key).await?.filter(|row| row.abandoned_ms == 0);
        let stored = match active {
            Some(row) => Some(row),
            None => tx.get(&GROUPS, &key).await?.map(|(row, _)| row),
        };
        let creates = stored.is_none();
        if creates {
            self.reserve_slots(joining.slots as usize).await?;
            for extent in ranges::equal(joining.slots) {
                let row = SlotRow { start: extent.start, ..SlotRow::default() };
                tx.put(&SLOTS, &(self.store(), joining.group.clone(), extent.slot), &row, None);
            }
        }

        let mut row = stored.unwrap_or_default();
        // A test runtime does not wait for further members, since every test would have to wait with it.
        if moves && self.space.world().sandbox().is_none() {
            if row.settled_ms <= now.0 {
                row.burst_start_ms = now.0;
            }
            let latest = Wall(row.burst_start_ms).plus(SETTLE_MAX);
            let settled = now.plus(SETTLE).min(latest);
            // Nothing is assigned for a while yet, so no member has to be woken: of many concurrent joins, few write
            // this row.
            let unsettled = row.settled_ms > now.plus(SETTLE / 2).0 && row.abandoned_ms == 0;
            if unsettled && settled.since(Wall(row.settled_ms)) < SETTLE / 4 {
                return Ok(creates);
            }
            row.settled_ms = settled.0;
        }
        row.abandoned_ms = 0;

        // Written even if it is unchanged, so that the other members replan.
        tx.put(&GROUPS, &key, &row, None);
        Ok(creates)
    }

    /// Fails if `slots` more slots would exceed the store's limit.
    pub(super) async fn reserve_slots(&self, slots: usize) -> Result<(), Refused> {
        let range = SLOTS.range(&(self.store(),));
        if self.capacity.reserve(&self.space, range, slots, STORE_SLOTS_MAX).await? {
            return Ok(());
        }
        Err(TransactError::Refused(GroupError::TooManySlots))
    }

    /// Cleans up the next few groups. Failures are left to the next call.
    pub(super) async fn clean_up_others(&self, cleanup: &Cleanup, deadline: Deadline) {
        let timeout = Deadline::after(&**self.space.world(), CLEANUP_TIMEOUT);
        if let Err(error) = self.clean_up_some(cleanup, deadline.earliest(timeout)).await {
            tracing::debug!(%error, "abandoned groups could not be cleaned up");
        }
    }

    async fn clean_up_some(&self, cleanup: &Cleanup, deadline: Deadline) -> Result<(), GroupError> {
        let mut next = GROUPS.range(&(self.store(),));
        if let Some(last) = &*self.cleaned_up.lock() {
            next = next.after(last);
        }

        let body = async |tx: Tx| {
            let page = tx.scan(&next, cleanup.groups, Direction::Forward).await?;
            let names = page.entries.iter().map(|entry| GROUPS.decode_key(&entry.key));
            let names = names.collect::<Result<Vec<_>, _>>()?;
            // After the last group, start again with the first.
            let last = match page.entries.last() {
                Some(last) if page.more => Some(last.key.clone()),
                _ => None,
            };
            Ok((names, last))
        };

        let (names, last) = self.transact(deadline, body).await?;
        *self.cleaned_up.lock() = last;
        for key in names {
            let body = async |tx: Tx| self.clean_up(&tx, &key, cleanup.retention).await;
            self.transact(deadline, body).await?;
        }
        Ok(())
    }

    /// Marks a group without members as abandoned, and removes it once it has been so for `retention`.
    async fn clean_up(
        &self,
        tx: &Tx,
        key: &(String, String),
        retention: Duration,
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
        } else if now >= Wall(row.abandoned_ms).plus(retention) {
            tx.delete(&GROUPS, key);
            tx.write(Write::DeleteRange { range: members });
            tx.write(Write::DeleteRange { range: SLOTS.range(key) });
        }
        Ok(())
    }
}
