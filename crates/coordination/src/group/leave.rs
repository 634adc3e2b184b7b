//! Releasing slots, leaving a group, and resizing it.

use super::{
    GroupError, Groups, ROWS_MAX, check_name, check_slots,
    ranges::{self, Extent},
    state::{GroupState, is_overdue},
    tables::{GROUPS, MEMBERS, SLOTS, SlotRow},
};
use outrigger_kernel::{BoxFuture, Deadline};
use outrigger_keyspace::{Direction, Level, TransactError, Tx};

impl Groups {
    /// Releases those of `slots` that the member of `session` owns, without waiting for its next join. Returns how
    /// many.
    ///
    /// # Errors
    /// [`GroupError::SessionGone`] if the session has ended; store errors.
    pub async fn release(
        &self,
        group: &str,
        session: &str,
        slots: &[u32],
        deadline: Deadline,
    ) -> Result<usize, GroupError> {
        check_name(group)?;
        let body = async |tx: Tx| {
            tx.making_room();
            if self.session_ends(&tx, session).await?.is_none() {
                return Err(TransactError::Refused(GroupError::SessionGone));
            }
            self.free(&tx, group, session, slots).await
        };
        self.transact(deadline, body).await
    }

    /// Ends a membership and releases all its slots. Returns false if there is no such member.
    ///
    /// # Errors
    /// When the store cannot be read or written. The membership ends by itself then.
    pub fn leave<'a>(
        &'a self,
        group: &'a str,
        session: &'a str,
        deadline: Deadline,
    ) -> BoxFuture<'a, Result<bool, GroupError>> {
        Box::pin(async move {
            check_name(group)?;
            let Some(member) = self.sessions.status(session, deadline).await? else {
                return Ok(false);
            };
            let key = (self.store(), group.to_owned(), member.name);
            let is_member = async |tx: &Tx| {
                Ok(tx.get(&MEMBERS, &key).await?.is_some_and(|(row, _)| row.session == session))
            };
            if !self.transact(deadline, async |tx: Tx| is_member(&tx).await).await? {
                return Ok(false);
            }

            // Close the session first, so that the member can take no more slots. Its slots are free from here on; the
            // commit below wakes the other members.
            self.sessions.close(session, deadline).await?;

            let owned_slots = self.slots_of(group, session).await?;
            let body = async |tx: Tx| {
                tx.making_room();
                self.free(&tx, group, session, &owned_slots).await?;
                if is_member(&tx).await? {
                    tx.delete(&MEMBERS, &key);
                }
                if owned_slots.is_empty() {
                    self.touch(&tx, group).await?;
                }
                Ok(())
            };
            self.transact(deadline, body).await?;
            Ok(true)
        })
    }

    /// Changes the number of slots. Growing halves the widest ranges at once, and both halves keep the owner. Shrinking
    /// merges neighbours, as soon as one member has both.
    ///
    /// A slot whose range changes gets a new epoch, which fences off work that began under the old range.
    ///
    /// # Errors
    /// [`GroupError::NotFound`] if there is no such group; [`GroupError::TooManySlots`] if the store has too many
    /// slots; store errors.
    pub async fn resize(
        &self,
        group: &str,
        slots: u32,
        deadline: Deadline,
    ) -> Result<(), GroupError> {
        check_name(group)?;
        check_slots(slots)?;
        let body = async |tx: Tx| {
            let state = GroupState::read(self, &tx, group).await?;
            if state.slots.is_empty() {
                return Err(TransactError::Refused(GroupError::NotFound(group.to_owned())));
            }

            let before: Vec<Extent> = state.slots.iter().map(|slot| slot.extent).collect();
            let mut after = before.clone();
            ranges::resize(&mut after, slots);
            if after.len() > ROWS_MAX {
                return Err(TransactError::Refused(GroupError::Merging));
            }
            if after.len() > before.len() {
                self.reserve_slots(after.len() - before.len()).await?;
            }

            for (at, extent) in after.iter().enumerate() {
                let was = ranges::find(&before, extent.start);
                let same_range = before[was].start == extent.start
                    && ranges::last(&before, was) == ranges::last(&after, at);
                let old = &state.slots[was];
                if same_range && before[was].joins == extent.joins {
                    continue;
                }
                let epoch = if same_range { old.epoch } else { 0 };
                let start = extent.start;
                let joins = extent.joins;
                let row = SlotRow { start, joins, epoch, ..old.row.clone() };
                tx.put(&SLOTS, &(self.store(), group.to_owned(), extent.slot), &row, None);
            }
            self.touch(&tx, group).await
        };
        self.transact(deadline, body).await?;
        Ok(())
    }

    /// The slots whose rows name `session`.
    async fn slots_of(&self, group: &str, session: &str) -> Result<Vec<u32>, GroupError> {
        let snapshot = self.space.snapshot(Level::Linearizable).await?;
        let range = SLOTS.range(&(self.store(), group.to_owned()));
        let mut owned_slots = Vec::new();
        for entry in snapshot.scan(&range, ROWS_MAX, Direction::Forward).await?.entries {
            if SLOTS.decode(entry.value.bytes)?.session == session {
                let (_, _, slot) = SLOTS.decode_key(&entry.key)?;
                owned_slots.push(slot);
            }
        }
        Ok(owned_slots)
    }

    /// Releases those of `slots` that `session` owns. Returns how many.
    async fn free(
        &self,
        tx: &Tx,
        group: &str,
        session: &str,
        slots: &[u32],
    ) -> Result<usize, TransactError<GroupError>> {
        let now = self.space.now();
        let mut freed = 0;
        for slot in slots {
            let key = (self.store(), group.to_owned(), *slot);
            let Some((row, _)) = tx.get(&SLOTS, &key).await? else { continue };
            if row.session == session && !is_overdue(&row, now) {
                let free = SlotRow { session: String::new(), drain_until_ms: 0, ..row };
                tx.put(&SLOTS, &key, &free, None);
                freed += 1;
            }
        }
        Ok(freed)
    }

    /// Rewrites the group's row, so that all members replan.
    async fn touch(&self, tx: &Tx, group: &str) -> Result<(), TransactError<GroupError>> {
        let key = (self.store(), group.to_owned());
        if let Some((row, _)) = tx.get(&GROUPS, &key).await? {
            tx.put(&GROUPS, &key, &row, None);
        }
        Ok(())
    }
}
