//! Groups: members that share slots, each of which has one owner and an epoch.
//!
//! ```text
//!   member a --join--> session, row --read--> view --plan--> take free slots, give up those planned for others
//!   member b --join-->     ...                                 |
//!                                                              v
//!   anything that commits under a slot's epoch ---------> Fence: happens only while the slot has that owner
//! ```
//!
//! | file | what |
//! |---|---|
//! | `join.rs`, `joining.rs` | [`Groups::join`]: joining, renewing the membership, waiting for changes |
//! | `cleanup.rs` | creation of groups, and removal of abandoned ones |
//! | `reconcile.rs` | which slots a member takes, drains or releases: pure |
//! | `assignment.rs`, `score.rs` | which member should own which slot: pure, the same for all members |
//! | `ranges.rs` | the hash ranges of slots; split and merge: pure |
//! | `state.rs`, `view.rs` | a snapshot of a group; one read shared by the members of a process |
//! | `lookout.rs` | how a member learns of changes, and when it need not read |
//! | `leave.rs` | [`Groups::release`], [`Groups::leave`], [`Groups::resize`] |
//! | `status.rs` | [`Groups::status`], [`Groups::observe`], and the check of a fence |
//! | `tables.rs` | keys and stored records |
//!
//! **Ownership cannot split.** A slot's row names one session and one epoch, the revision of the commit that assigned
//! it. A commit that carries the epoch as a condition ([`crate::Fence`]) reads that row, so it fails once another
//! member has the slot, whatever its sender believes or its clock says.
//!
//! **No coordinator.** Every member computes the same assignment from the same rows and carries out its own part: it
//! takes free slots that are planned for it, and gives up those that are not. While no slot changes owner, only the
//! sessions are written.
//!
//! An election is a group with one slot.

mod assignment;
mod cleanup;
mod error;
mod join;
mod joining;
mod leave;
mod lookout;
mod ranges;
mod reconcile;
mod rewind;
mod score;
mod state;
mod status;
mod tables;
#[cfg(test)]
mod tests;
mod view;

pub use error::GroupError;
pub use join::Membership;
pub use joining::Joining;
pub use rewind::repair_group_times;
pub use status::{GroupStatus, MemberStatus, SlotStatus};

use crate::{Sessions, capacity::Capacity};
use bytes::Bytes;
use outrigger_kernel::{Deadline, Wall};
use outrigger_keyspace::{Space, TransactError, Tx};
use parking_lot::Mutex;
use std::{fmt, sync::Arc, time::Duration};

/// The longest name of a group, in bytes.
pub const NAME_BYTES_MAX: usize = 1_024;
/// The longest name of a member, in bytes.
pub const MEMBER_BYTES_MAX: usize = 512;
/// Most slots of a group.
pub const SLOTS_MAX: u32 = 1_024;
/// Most slots of all groups of a store together. Approximate: processes that count concurrently may exceed it a little.
pub const STORE_SLOTS_MAX: usize = 100_000;
/// Most members of a group. Approximate: concurrent joins may exceed it a little.
pub const MEMBERS_MAX: usize = 512;
/// The largest capacity of a member.
pub const CAPACITY_MAX: u32 = 10_000;
/// The longest that a member may take to give up a slot.
pub const DRAIN_MAX: Duration = Duration::from_secs(60 * 60);

/// Most slot rows of a group, including slots that are being merged.
const ROWS_MAX: usize = 2 * SLOTS_MAX as usize;
/// How long a transaction is retried after conflicts, unless the caller's deadline is earlier.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(5);

/// A slot that a member works on, as the member reports it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Running {
    /// The slot.
    pub slot: u32,
    /// The epoch in which it was assigned.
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
    /// Its epoch: greater than that of every earlier owner.
    pub epoch: u64,
    /// The first and the last hash of its keys.
    pub hashes: (u32, u32),
    /// The deadline for giving it up, if it is draining.
    pub drains_until: Option<Wall>,
}

impl Owned {
    fn of(slots: &[state::Slot], at: usize) -> Self {
        let slot = &slots[at];
        let last = slots.get(at + 1).map_or(u32::MAX, |next| next.extent.start - 1);
        let Running { slot: number, epoch } = Running::of(slot);
        let drains_until = slot.drains_until();
        Self { slot: number, epoch, hashes: (slot.extent.start, last), drains_until }
    }
}

/// How the slots that a member owns differ from those it works on.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Assignment {
    /// The member's session, to be sent with the next call.
    pub session: String,
    /// How many slots the group has.
    pub slots: u32,
    /// The slots to start working on.
    pub start: Vec<Owned>,
    /// The slots to finish and release.
    pub drain: Vec<Owned>,
    /// The slots that the member no longer owns (in that epoch), and must stop at once.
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
    /// The groups of the store `store` in `space`. Processes that use the same space and name share them.
    #[must_use]
    pub fn new(space: Space, store: &str) -> Self {
        Self::of(Sessions::new(space, store))
    }

    /// The groups of the store that has `sessions`.
    pub(crate) fn of(sessions: Sessions) -> Self {
        let space = sessions.space().clone();
        let store = sessions.name();
        let (cleaned_up, capacity, last_reads) = Default::default();
        Self { space, store, sessions, cleaned_up, capacity, last_reads }
    }

    pub(crate) fn space(&self) -> &Space {
        &self.space
    }

    /// Runs one transaction on groups.
    async fn transact<T, F, Fut>(&self, deadline: Deadline, body: F) -> Result<T, GroupError>
    where
        F: FnMut(Tx) -> Fut,
        Fut: Future<Output = Result<T, TransactError<GroupError>>>,
    {
        let timeout = Deadline::after(&**self.space.world(), COMMIT_TIMEOUT);
        let done = self.space.transact(deadline.earliest(timeout), body).await;
        let (result, _committed) = done.map_err(TransactError::into_error)?;
        Ok(result)
    }

    /// When the session expires unless it is renewed; `None` if it has ended. The commit of `tx` depends on the result.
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
    let valid = (1..=NAME_BYTES_MAX).contains(&group.len());
    if valid { Ok(()) } else { Err(GroupError::Name(group.len())) }
}

fn check_slots(slots: u32) -> Result<(), GroupError> {
    if (1..=SLOTS_MAX).contains(&slots) { Ok(()) } else { Err(GroupError::Slots(slots)) }
}
