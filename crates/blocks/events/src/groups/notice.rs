//! Notices: stored records that notify a dispatcher, in whichever process it runs, of changes that others made to its
//! group.
//!
//! A commit that adds to a group's failed messages, drops messages, or revokes its claim, also writes a notice. The dispatcher watches for
//! notices, acts, and deletes them with its next commit.

use super::claim::OwnClaim;
use crate::{
    error::StoreError,
    tables::{Attempts, Group, GroupKeys, limits::Drops, stamp_of, stamped},
};
use bytes::Bytes;
use outrigger_keyspace::{Direction, KeyRange, Level, Record, Space, Stamp, Write};

/// Notices that are read at once.
const PAGE: usize = 1_000;

/// The result of reading a group's notices.
#[derive(Debug)]
pub(crate) struct Notices {
    /// Whether the claim is gone.
    pub(crate) superseded: bool,
    /// Whether the group is paused, if it exists.
    pub(crate) paused: Option<bool>,
    /// What the topic has dropped, if it has ever had a limit that drops.
    pub(crate) drops: Option<Drops>,
    /// The key of each notice, and the failed message that it names.
    pub(crate) entries: Vec<(Bytes, Option<(Stamp, Attempts)>)>,
    /// Whether there are more.
    pub(crate) more: bool,
}

/// A notice that `stamp` was added to the group's failed messages.
pub(crate) fn of(group: &GroupKeys, stamp: Stamp) -> Write {
    Write::Put { key: stamped(&group.notices, stamp), value: Bytes::new(), expires_at: None }
}

/// A notice that makes the dispatcher check its claim and whether the group is paused.
pub(crate) fn wake_up(group: &GroupKeys) -> Write {
    of(group, Stamp::default())
}

/// Wakes up the dispatcher whose claim the same commit ends, and deletes the other notices, which the next one does not need. With
/// these writes a commit [frees space](outrigger_keyspace::Transaction::frees_space), so a backlog can be skipped on a full disk.
pub(crate) fn for_ended_claim(group: &GroupKeys) -> [Write; 2] {
    [Write::DeleteRange { range: KeyRange::prefix(group.notices.clone()) }, wake_up(group)]
}

/// Reads notices, as they are at `revision` or later. `drops` is the key of the topic's [`Drops`].
pub(crate) async fn read(
    space: Space,
    group: GroupKeys,
    drops: Bytes,
    claimed: OwnClaim,
    revision: u64,
) -> Result<Notices, StoreError> {
    let snapshot = space.snapshot(Level::AtLeast(revision.max(claimed.revision))).await?;
    let range = KeyRange::prefix(group.notices.clone());
    let page = snapshot.scan(&range, PAGE, Direction::Forward).await?;

    // Also without a notice: all wake-ups have one key, so deleting the first may have deleted the next.
    let claim = snapshot.get(&claimed.key).await?;
    let superseded = claim.is_none_or(|claim| claim.revision != claimed.revision);
    let registered = snapshot.get(&group.group).await?;
    let registered = registered.map(|value| Group::decode_record(value.bytes)).transpose()?;
    let paused = registered.map(|group| group.paused);
    let drops = snapshot.get(&drops).await?;
    let drops = drops.map(|value| Drops::decode_record(value.bytes)).transpose()?;

    let mut entries = Vec::with_capacity(page.entries.len());
    for entry in page.entries {
        let stamp = stamp_of(&entry.key)?;
        let attempts = snapshot.get(&stamped(&group.attempts, stamp)).await?;
        let attempts = attempts.map(|value| Attempts::decode_record(value.bytes)).transpose()?;
        entries.push((entry.key, attempts.map(|attempts| (stamp, attempts))));
    }
    Ok(Notices { superseded, paused, drops, entries, more: page.more })
}
