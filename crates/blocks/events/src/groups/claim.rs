//! The claim of a group: the record that says which dispatcher may commit for it.
//!
//! Its revision is a condition of every commit of that dispatcher (a fencing token). A second dispatcher of the same group, in this
//! process or another, writes its own claim, and from then on the commits of the first are refused: it may deliver a message twice,
//! but never overwrites the progress of the second.

use crate::{
    error::StoreError,
    tables::{Claim, GroupKeys},
};
use bytes::Bytes;
use outrigger_kernel::{Deadline, within};
use outrigger_keyspace::{
    KeyRange, Level, Record, Snapshot, Space, Write, limits::REVISIONS_SKIPPED,
};
use std::time::Duration;

/// How long a dispatcher has to answer: enough to move to another host of the store.
const ANSWER_WITHIN: Duration = Duration::from_millis(2_500);

/// The right to commit for a group.
#[derive(Clone, Debug)]
pub(crate) struct OwnClaim {
    pub(crate) key: Bytes,
    /// The revision of our claim.
    pub(crate) revision: u64,
}

impl OwnClaim {
    /// Whether the store at `revision` may have lost commits since the claim, and with them what its dispatcher remembers.
    pub(crate) fn is_void_at(&self, revision: u64) -> bool {
        revision.saturating_sub(self.revision) >= REVISIONS_SKIPPED
    }
}

/// The claim of another process, as it was read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ForeignClaim {
    pub(crate) owner: String,
    pub(crate) epoch: u64,
}

impl ForeignClaim {
    /// `claim`, if it has an owner other than the process `this_process`.
    pub(crate) fn by_another(claim: Option<&Claim>, this_process: &str) -> Option<Self> {
        let claim = claim.filter(|claim| !claim.owner.is_empty() && claim.owner != this_process)?;
        Some(Self { owner: claim.owner.clone(), epoch: claim.epoch })
    }
}

/// The claim of a group. There is none after the group's deletion or replay.
pub(crate) async fn read_claim(
    space: &Space,
    group: &GroupKeys,
) -> Result<Option<Claim>, StoreError> {
    let claim = space.snapshot(Level::Linearizable).await?.get(&group.claim).await?;
    Ok(claim.map(|value| Claim::decode_record(value.bytes)).transpose()?)
}

/// The latest claim of a group, which tells whose group it is.
pub(crate) async fn last_claim(
    snapshot: &dyn Snapshot,
    keys: &GroupKeys,
) -> Result<Option<Claim>, StoreError> {
    let claims = snapshot.get_many(&[keys.claim.clone(), keys.ended_claim.clone()]).await?;
    Ok(claims
        .into_iter()
        .flatten()
        .next()
        .map(|value| Claim::decode_record(value.bytes))
        .transpose()?)
}

/// Challenges the dispatcher of `group`, and returns whether there is one that answers.
pub(crate) async fn is_answered(space: &Space, group: &GroupKeys) -> Result<bool, StoreError> {
    let key = group.notices.clone();
    let world = &**space.world();
    let mut changes = space.watch(KeyRange::prefix(group.cursor.clone()));
    let put = Write::Put { key: key.clone(), value: Bytes::new(), expires_at: None };
    let asked = space.write_making_room(vec![put, Write::Delete { key }]).await?.revision;
    let until = Deadline::after(world, ANSWER_WITHIN);
    loop {
        let is_last = within(world, until, changes.changed()).await.is_err();
        let cursor = space.snapshot(Level::Linearizable).await?.get(&group.cursor).await?;
        let is_answered = cursor.is_some_and(|cursor| cursor.revision > asked);
        if is_answered || is_last {
            return Ok(is_answered);
        }
    }
}
