//! [`LockMove`]: copies held locks to another part of the store, so that their holders notice nothing.

use super::tables::{HOLDERS, SESSION_LOCKS};
use crate::session::tables::SESSIONS;
use bytes::Bytes;
use outrigger_keyspace::{Corrupt, Entry, Record};
use std::collections::BTreeSet;

/// One copy of rows. It must get them in the order of their keys, in which sessions come after the locks that they hold.
#[derive(Debug, Default)]
pub struct LockMove {
    /// The keys of the sessions of the locks so far.
    sessions: BTreeSet<Bytes>,
}

impl LockMove {
    /// The store and the name of a lock, if `key` is that of a row that moves with it. Waiters stay behind, since their requests end.
    #[must_use]
    pub fn lock_of(key: &[u8]) -> Option<(String, String)> {
        if let Ok((store, resource, ..)) = HOLDERS.decode_key(key) {
            return Some((store, resource));
        }
        let (store, _, resource, _) = SESSION_LOCKS.decode_key(key).ok()?;
        Some((store, resource))
    }

    /// Whether `key` is that of a session without which a copied lock would be void.
    #[must_use]
    pub fn needs(&self, key: &[u8]) -> bool {
        self.sessions.contains(key)
    }

    /// The value for the copy of a holder or a session; `None` for other rows. A token that is only the row's revision is written out.
    ///
    /// # Errors
    /// If the row is damaged.
    pub fn copy(&mut self, entry: &Entry) -> Result<Option<Bytes>, Corrupt> {
        let token = |stored| if stored == 0 { entry.value.revision } else { stored };
        if let Ok((store, ..)) = HOLDERS.decode_key(&entry.key) {
            let mut holder = HOLDERS.decode(entry.value.bytes.clone())?;
            holder.token = token(holder.token);
            if !holder.session.is_empty() {
                self.sessions.insert(SESSIONS.key(&(store, holder.session.clone())));
            }
            return Ok(Some(holder.encode_record()));
        }

        if SESSIONS.decode_key(&entry.key).is_ok() {
            let mut session = SESSIONS.decode(entry.value.bytes.clone())?;
            session.token = token(session.token);
            return Ok(Some(session.encode_record()));
        }
        Ok(None)
    }
}
