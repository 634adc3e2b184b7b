//! Groups: members that share slots, each of which has one owner and an epoch.
//!
//! ```text
//!   member a --join--> session, row --look--> view --plan--> take what is free, give up what is another's
//!   member b --join-->     ...                                 |
//!                                                              v
//!   anything that commits under a slot's epoch ---------> Fence: happens only while the slot has that owner
//! ```
//!
//! | file | what |
//! |---|---|
//! | `join.rs` | [`Groups::join`]: becoming and staying a member, waiting for news |
//! | `cleanup.rs` | what becomes of a group with its first member, and after its last one |
//! | `reconcile.rs` | what a member does when it looks at its group: pure |
//! | `assignment.rs`, `score.rs` | which member should own which slot: pure, the same for all |
//! | `ranges.rs` | which keys are a slot's; split and merge: pure |
//! | `state.rs`, `view.rs` | a group as it stands at one revision; one read of it for all who look at once |
//! | `leave.rs` | [`Groups::release`], [`Groups::leave`], [`Groups::resize`] |
//! | `status.rs` | [`Groups::status`], [`Groups::observe`], and what fences ask |
//! | `tables.rs` | keys and stored records |
//!
//! **Ownership cannot split.** A slot's row names one session and one epoch, the revision of the commit that gave it. A commit
//! that carries the epoch as a condition ([`crate::Fence`]) reads that row, so it cannot happen once another member has the slot,
//! whatever its sender believes, and whatever its clock says.
//!
//! **No coordinator.** Every member computes the same assignment from the same rows and carries out its own part: it takes free
//! slots that are planned for it, and gives up those that are not. Nothing is written while nothing changes hands, but for the
//! sessions.
//!
//! An election is a group with one slot.

mod assignment;
mod cleanup;
mod error;
mod join;
mod leave;
mod ranges;
mod reconcile;
mod score;
mod state;
mod status;
mod tables;
#[cfg(test)]
mod tests;
mod view;

pub use error::GroupError;
pub use join::Joining;
pub use status::{GroupStatus, MemberStatus, SlotStatus};

use crate::{Sessions, capacity::Capacity};
use bytes::Bytes;
use outrigger_kernel::{Deadline, Wall};
use outrigger_keyspace::{Space, TransactError, Tx};
use std::{
    fmt,
    sync::{Arc, Mutex},
    time::Duration,
};

/// The longest name of a group.
pub const NAME_BYTES_MAX: usize = 1_024;
/// The longest name of a member.
pub const MEMBER_BYTES_MAX: usize = 512;
/// Most slots of a group.
pub const SLOTS_MAX: u32 = 1_024;
/// Most slots of all groups of a store together, about: several who count at once may go over it a little.
pub const STORE_SLOTS_MAX: usize = 100_000;
/// Most members of a group, about: several that join at once may go over it a little.
pub const MEMBERS_MAX: usize = 512;
/// The most that a member can weigh.
pub const CAPACITY_MAX: u32 = 10_000;
/// The longest that a member may take to give up a slot.
pub const DRAIN_MAX: Duration = Duration::from_secs(60 * 60);

/// Most slots with those that are being merged.
const ROWS_MAX: usize = 2 * SLOTS_MAX as usize;
/// How long conflicting writers may keep a change from happening, where the caller has more time.
const COMMIT_WITHIN: Duration = Duration::from_secs(5);

/// A slot that a member works on, as it knows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Running {
    /// The slot.
    pub slot: u32,
    /// The epoch it was given in.
    pub epoch: u64,
}

impl Running {
    fn of(slot: &state::Slot) -> Self {
        Self { slot: slot.extent.slot, epoch: slot.epoch }
    }
}

/// A slot that a member owns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Owned {
    /// The slot.
    pub slot: u32,
    /// Its epoch: greater than that of every owner before.
    pub epoch: u64,
    /// The first and the last hash of its keys.
    pub hashes: (u32, u32),
    /// Until when it must be given up, if it must.
    pub drains_until: Option<Wall>,
}

impl Owned {
    fn of(slots: &[state::Slot], at: usize) -> Self {
        let slot = &slots[at];
        let last = slots.get(at + 1).map_or(u32::MAX, |next| next.extent.start - 1);
        let (Running { slot: number, epoch }, drains_until) =
            (Running::of(slot), slot.drains_until());
        Self { slot: number, epoch, hashes: (slot.extent.start, last), drains_until }
    }
}

/// How what a member owns differs from what it works on.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Assignment {
    /// By what the membership goes on. To be given with the next call.
    pub session: String,
    /// How many slots the group has.
    pub slots: u32,
    /// What it is to begin with.
    pub start: Vec<Owned>,
    /// What it is to finish and release.
    pub drain: Vec<Owned>,
    /// What is not its own any more (in that epoch), so that it must stop at once.
    pub stop: Vec<Running>,
}

/// The groups of one store. Cheap to clone.
#[derive(Clone)]
pub struct Groups {
    space: Space,
    store: Arc<str>,
    sessions: Sessions,
    /// The key of the group that was cleaned up last.
    cleaned_up: Arc<Mutex<Option<Bytes>>>,
    capacity: Arc<Capacity>,
    last_reads: Arc<view::LastReads>,
}

impl Groups {
    /// The groups called `store` in `space`. Processes that use the same space and name share them.
    #[must_use]
    pub fn new(space: Space, store: &str) -> Self {
        Self::of(Sessions::new(space, store))
    }

    /// The groups whose members have sessions of `sessions`.
    pub(crate) fn of(sessions: Sessions) -> Self {
        let (space, store) = (sessions.space().clone(), sessions.name());
        let (cleaned_up, capacity, last_reads) = Default::default();
        Self { space, store, sessions, cleaned_up, capacity, last_reads }
    }

    pub(crate) fn space(&self) -> &Space {
        &self.space
    }

    /// Runs one transaction on groups.
    async fn transact<T, F, Fut>(&self, deadline: Deadline, body: F) -> Result<(T, u64), GroupError>
    where
        F: FnMut(Tx) -> Fut,
        Fut: Future<Output = Result<T, TransactError<GroupError>>>,
    {
        let own = Deadline::after(&**self.space.world(), COMMIT_WITHIN);
        let done = self.space.transact(deadline.earliest(own), body).await;
        let (answer, committed) = done.map_err(TransactError::into_error)?;
        Ok((answer, committed.revision))
    }

    /// When the session ends unless it is renewed; `None` when it is over. What is committed by `tx` rests on that.
    async fn session_ends<E>(
        &self,
        tx: &Tx,
        session: &str,
    ) -> Result<Option<Wall>, TransactError<E>> {
        Ok(self.sessions.read(tx, session).await?.map(|alive| alive.expires_at))
    }

    fn store(&self) -> String {
        (*self.store).to_owned()
    }
}

impl fmt::Debug for Groups {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Groups({})", self.store)
    }
}

fn check_name(group: &str) -> Result<(), GroupError> {
    let known = (1..=NAME_BYTES_MAX).contains(&group.len());
    if known { Ok(()) } else { Err(GroupError::Name(group.len())) }
}

fn check_slots(slots: u32) -> Result<(), GroupError> {
    if (1..=SLOTS_MAX).contains(&slots) { Ok(()) } else { Err(GroupError::Slots(slots)) }
}
