//! [`Joining`]: what a member says about itself each time that it joins.

use super::{
    CAPACITY_MAX, DRAIN_MAX, GroupError, MEMBER_BYTES_MAX, ROWS_MAX, Running, check_name,
    check_slots, tables::MemberRow,
};
use crate::{SESSION_TTL_MAX, SESSION_TTL_MIN};
use outrigger_kernel::{Wall, whole_millis};
use std::time::Duration;

/// The request that a member sends with each join.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Joining {
    /// The group.
    pub group: String,
    /// The member's name: unique in the group, and the same after a restart.
    pub member: String,
    /// The session of the last response; `None` the first time.
    pub session: Option<String>,
    /// How many slots the group has if this is its first member; without effect later.
    pub slots: u32,
    /// Its weight: slots are assigned in proportion to capacity.
    pub capacity: u32,
    /// How long the membership lasts after each call. The first call decides.
    pub lifetime: Duration,
    /// How long the member may take to give up a slot that is to move.
    pub drain: Duration,
    /// The slots that the member works on.
    pub running: Vec<Running>,
    /// The running slots that the member is already draining.
    pub draining: Vec<u32>,
}

impl Joining {
    /// A request of `member` to join `group` (of one slot, if it is new), with default settings.
    #[must_use]
    pub fn new(group: &str, member: &str) -> Self {
        Self {
            group: group.to_owned(),
            member: member.to_owned(),
            session: None,
            slots: 1,
            capacity: 1,
            // After this the member counts as dead, and its slots are reassigned a moment later.
            lifetime: Duration::from_secs(2),
            drain: Duration::from_secs(30),
            running: Vec::new(),
            draining: Vec::new(),
        }
    }

    pub(super) fn check(&self) -> Result<(), GroupError> {
        check_name(&self.group)?;
        check_slots(self.slots)?;
        if !(1..=MEMBER_BYTES_MAX).contains(&self.member.len()) {
            return Err(GroupError::Member(self.member.len()));
        }
        if !(1..=CAPACITY_MAX).contains(&self.capacity) {
            return Err(GroupError::Capacity(self.capacity));
        }
        if !(SESSION_TTL_MIN..=SESSION_TTL_MAX).contains(&self.lifetime) {
            return Err(GroupError::Lifetime(self.lifetime));
        }
        if self.drain > DRAIN_MAX {
            return Err(GroupError::Drain(self.drain));
        }

        let running = self.running.len().max(self.draining.len());
        if running > ROWS_MAX {
            return Err(GroupError::Running(running));
        }
        Ok(())
    }

    pub(super) fn row(&self, session: &str, since: Wall) -> MemberRow {
        MemberRow {
            session: session.to_owned(),
            capacity: self.capacity,
            drain_ms: whole_millis(self.drain),
            since_ms: since.0,
        }
    }
}
