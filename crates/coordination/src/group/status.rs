//! Status queries of a group: slot owners, the slot of a key, and whether an epoch is still valid.

use super::{
    COMMIT_TIMEOUT, GroupError, Groups, Owned, check_name, ranges, state::GroupState, tables::SLOTS,
};
use crate::names::names;
use outrigger_kernel::{BoxFuture, Deadline, Wall, within};
use outrigger_keyspace::{TransactError, Tx};

/// The status of a slot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SlotStatus {
    /// The slot; if it has no owner, the epoch is that of its last owner.
    pub slot: Owned,
    /// The member that owns it.
    pub member: Option<String>,
}

/// The status of a member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberStatus {
    /// Its name.
    pub name: String,
    /// Its weight.
    pub capacity: u32,
    /// How many slots it owns.
    pub slots: usize,
    /// When it joined.
    pub since: Wall,
    /// When its membership expires unless it is renewed.
    pub expires_at: Wall,
}

/// The status of a group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GroupStatus {
    /// Grows with every change of ownership.
    pub revision: u64,
    /// Ordered by name.
    pub members: Vec<MemberStatus>,
    /// Ordered by range.
    pub slots: Vec<SlotStatus>,
}

impl GroupStatus {
    /// The slot that `key` belongs to.
    #[must_use]
    pub fn slot_of(&self, key: &str) -> Option<&SlotStatus> {
        let hash = ranges::hash(key.as_bytes());
        self.slots.iter().find(|status| {
            let (first, last) = status.slot.hashes;
            (first..=last).contains(&hash)
        })
    }

    fn of(state: &GroupState) -> Self {
        let owned = |member| state.slots.iter().filter(|slot| slot.owner == Some(member)).count();
        let members = state.members.iter().enumerate().map(|(at, member)| MemberStatus {
            name: member.name.clone(),
            capacity: member.row.capacity,
            slots: owned(at),
            since: Wall(member.row.since_ms),
            expires_at: member.ends_at,
        });

        let slots = state.slots.iter().enumerate().map(|(at, slot)| SlotStatus {
            slot: Owned::of(&state.slots, at),
            member: slot.owner.map(|owner| state.members[owner].name.clone()),
        });
        let revisions = state.slots.iter().map(|slot| slot.revision);
        Self {
            revision: revisions.max().unwrap_or_default(),
            members: members.collect(),
            slots: slots.collect(),
        }
    }
}

impl Groups {
    /// The first `max` groups with this prefix.
    ///
    /// # Errors
    /// When the store cannot be read.
    pub async fn names(&self, prefix: &str, max: usize) -> Result<Vec<String>, GroupError> {
        let range_of = |name: &str| SLOTS.range(&(self.store(), name.to_owned()));
        let name_of = |key: &[u8]| SLOTS.decode_key(key).map(|(_, group, _)| group);
        let range = SLOTS.range(&(self.store(),));
        Ok(names(&self.space, range, prefix, max, range_of, name_of).await?)
    }

    /// The current status of the group.
    ///
    /// # Errors
    /// [`GroupError::NotFound`] if the group does not exist; an invalid name; store errors.
    pub fn status<'a>(
        &'a self,
        group: &'a str,
        deadline: Deadline,
    ) -> BoxFuture<'a, Result<GroupStatus, GroupError>> {
        Box::pin(async move {
            check_name(group)?;
            let state = self.state(group, deadline).await?;
            if state.slots.is_empty() {
                return Err(GroupError::NotFound(group.to_owned()));
            }
            Ok(GroupStatus::of(&state))
        })
    }

    /// Long-polls the status: returns when its [`GroupStatus::revision`] differs from `seen`, or at `until`. For
    /// observers that are not members.
    ///
    /// # Errors
    /// As [`Groups::status`].
    pub fn observe<'a>(
        &'a self,
        group: &'a str,
        seen: u64,
        until: Deadline,
    ) -> BoxFuture<'a, Result<GroupStatus, GroupError>> {
        Box::pin(async move {
            let world = &**self.space.world();
            let mut changes = self.space.watch(SLOTS.range(&(self.store(), group.to_owned())));
            loop {
                let status = self.status(group, Deadline::after(world, COMMIT_TIMEOUT)).await?;
                if status.revision != seen || within(world, until, changes.changed()).await.is_err()
                {
                    return Ok(status);
                }
            }
        })
    }

    /// Whether a live member owns `slot` in `epoch`. Call it in the transaction that depends on the result.
    pub(crate) async fn is_owned<E>(
        &self,
        tx: &Tx,
        group: &str,
        slot: u32,
        epoch: u64,
        until_taken: bool,
    ) -> Result<bool, TransactError<E>> {
        let key = (self.store(), group.to_owned(), slot);
        let Some((row, value)) = tx.get(&SLOTS, &key).await? else { return Ok(false) };
        let current = if row.epoch == 0 { value.revision } else { row.epoch };
        if current != epoch || row.session.is_empty() {
            return Ok(false);
        }
        if until_taken {
            return Ok(self.sessions.peek(tx, &row.session).await?);
        }
        Ok(self.session_ends(tx, &row.session).await?.is_some())
    }
}
