//! Leases in a store that has been restored from a backup.
//!
//! Each lock, session and slot in the backup may have passed to somebody else since, and the store cannot know. If its token were
//! valid again, a holder that had lost it could overwrite what the later holder wrote. So all are revoked.
//!
//! A revoked lock is not free, though. Its holder may never have lost it, and counts on being alone until it expires. So the lock
//! stays taken for that long, under a token that nobody was given and a name that cannot renew it.

use super::tables::{ARRIVALS, HOLDERS, HOLDS, HolderRow, OWNER_WAITS, SESSION_LOCKS};
use crate::session::tables::SESSIONS;
use outrigger_keyspace::{
    Direction, Entry, KeyPart, KeyReader, Level, Record, Snapshot, Space, StoreFault, Write,
};

/// What a revocation appends to the name of a lock's owner.
const REVOKED: &str = " (revoked by a restore)";
/// How many rows one commit changes.
const PAGE: usize = 256;

impl HolderRow {
    /// Whether `owner` held this lock until a restore.
    pub(super) fn is_revoked_from(&self, owner: &str) -> bool {
        self.owner.strip_suffix(REVOKED) == Some(owner)
    }
}

/// Revokes all locks and ends all sessions, and with them the ownership of all slots. Nobody else may use `space` meanwhile.
///
/// # Errors
/// When the store fails.
pub async fn revoke_leases(space: &Space) -> Result<(), StoreFault> {
    let mut rest = HOLDERS.range(&());
    loop {
        let snapshot = space.snapshot(Level::Linearizable).await?;
        let page = snapshot.scan(&rest, PAGE, Direction::Forward).await?;
        let Some(last) = page.entries.last() else { break };
        rest = rest.after(&last.key);
        let mut writes = Vec::new();
        for entry in page.entries {
            writes.push(revocation(&*snapshot, entry).await?);
        }
        space.write(writes).await?;
    }

    // The requests that waited for a lock or at a barrier have ended with the old store.
    let ended = [
        SESSIONS.range(&()),
        SESSION_LOCKS.range(&()),
        OWNER_WAITS.range(&()),
        ARRIVALS.range(&()),
    ];
    space.write(Vec::from(ended.map(|range| Write::DeleteRange { range }))).await?;
    Ok(())
}

/// What becomes of a holder or a waiter.
async fn revocation(snapshot: &dyn Snapshot, entry: Entry) -> Result<Write, StoreFault> {
    let Entry { key, value } = entry;
    let mut parts = KeyReader::new(&key);
    let _table = u16::read(&mut parts)?;
    let store = String::read(&mut parts)?;
    let _resource = String::read(&mut parts)?;
    if u8::read(&mut parts)? != HOLDS {
        return Ok(Write::Delete { key });
    }

    let mut row = HOLDERS.decode(value.bytes)?;
    let session = std::mem::take(&mut row.session);
    let expires_at = if session.is_empty() {
        value.expires_at
    } else {
        snapshot.get(&SESSIONS.key(&(store, session))).await?.and_then(|value| value.expires_at)
    };
    if expires_at.is_none() {
        // Its session had ended before the backup.
        return Ok(Write::Delete { key });
    }

    if !row.owner.ends_with(REVOKED) {
        row.owner.push_str(REVOKED);
    }

    // This makes the revision of the commit its token.
    row.token = 0;
    row.depth = 1;
    Ok(Write::Put { key, value: row.encode_record(), expires_at })
}
