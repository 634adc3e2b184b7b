//! Locks under a session: held as long as it lives, and released when it ends.
//!
//! A session that ends frees all its locks by that very commit, or at the moment until which it was not renewed: every
//! transaction that reads a lock reads the session as well. What is left is done here: the rows are removed and the locks granted.
//! Closing does that at once. When a session ends by itself, the queue of a lock sees to that lock, and what has no queue
//! is removed along with later sessions.

use super::{LockError, LockRequest, Locks, state::LockState, tables::SESSION_LOCKS};
use crate::{Session, SessionError};
use outrigger_kernel::Deadline;
use outrigger_keyspace::{Direction, KeyRange, Level, Tx};
use std::{collections::BTreeSet, time::Duration};

/// Most rows of one session that are read at once.
const ROWS_PER_STEP: usize = 1_000;
/// How many others, picked at random, are looked at for each session opened. So among those that have rows, one in as many is a
/// dead one, about.
const LOOKED_AT: usize = 8;
/// How long removing what others have left may take.
const CLEANED_WITHIN: Duration = Duration::from_secs(1);

impl Locks {
    /// Opens a session under which locks can be held. Removes locks of others that ended.
    ///
    /// # Errors
    /// As for [`crate::Sessions::open`].
    pub async fn open_session(
        &self,
        name: &str,
        ttl: Duration,
        deadline: Deadline,
    ) -> Result<Session, SessionError> {
        let session = self.sessions.open(name, ttl, deadline).await?;
        if let Err(error) = self.remove_ended_sessions().await {
            tracing::debug!(%error, "locks of sessions that ended are left for the next one to remove");
        }
        Ok(session)
    }

    /// Ends a session, and releases all locks held under it. Answers whether it lived until then.
    ///
    /// # Errors
    /// When the store could not be read or written.
    pub async fn close_session(&self, id: &str, deadline: Deadline) -> Result<bool, SessionError> {
        let lived = self.sessions.close(id, deadline).await?;
        if let Err(error) = self.release_session_locks(id, deadline).await {
            // They are free all the same, and are granted when the session's lifetime would have been over.
            tracing::debug!(%error, "locks of a session that was closed are left to be removed");
        }
        Ok(lived)
    }

    /// When the session of `request` ends, if it has one, on the clock that deadlines are measured by.
    pub(super) async fn session_ends(
        &self,
        request: &LockRequest,
    ) -> Result<Option<Deadline>, LockError> {
        let Some(id) = &request.session else { return Ok(None) };
        let world = &**self.space.world();
        let deadline = Deadline::after(world, super::COMMIT_WITHIN);
        let body = async |tx: Tx| self.sessions.read(&tx, id).await;
        let alive = self.transact(deadline, body).await?.0.ok_or(LockError::SessionGone)?;
        let left = alive.expires_at.since(self.space.now()).max(Duration::from_millis(1));
        Ok(Some(Deadline::after(world, left)))
    }

    /// Removes the locks of a session that is over.
    async fn release_session_locks(
        &self,
        session: &str,
        deadline: Deadline,
    ) -> Result<(), LockError> {
        loop {
            let range = SESSION_LOCKS.range(&(self.store(), session.to_owned()));
            let snapshot = self.space.snapshot(Level::Linearizable).await?;
            let page = snapshot.scan(&range, ROWS_PER_STEP, Direction::Forward).await?;
            let mut resources = BTreeSet::new();
            for entry in &page.entries {
                resources.insert(SESSION_LOCKS.decode_key(&entry.key)?.2);
            }
            let mut removed = 0;
            for resource in &resources {
                let body = async |tx: Tx| {
                    tx.making_room();
                    let mut state = LockState::read_with_next(self, &tx, resource).await?;
                    let removed = state.remove_ended();
                    state.grant_next().await?;
                    Ok(removed)
                };
                removed += self.transact(deadline, body).await?.0;
            }
            // Others may do the same. Where nothing was to be done, there is nothing to be read again.
            if !page.more || removed == 0 {
                return Ok(());
            }
        }
    }

    /// Looks at a few sessions that have locks, and removes those of the ones that are over.
    async fn remove_ended_sessions(&self) -> Result<(), LockError> {
        let world = self.space.world();
        let deadline = Deadline::after(&**world, CLEANED_WITHIN);
        let snapshot = self.space.snapshot(Level::Local).await?;
        let all = SESSION_LOCKS.range(&(self.store(),));
        let somewhere =
            SESSION_LOCKS.start_with(&(self.store(), format!("{:016x}", world.random())));
        let mut range = KeyRange { start: somewhere, end: all.end };
        for _ in 0..LOOKED_AT {
            let page = snapshot.scan(&range, 1, Direction::Forward).await?;
            let Some(first) = page.entries.first() else { return Ok(()) };
            let (store, session, ..) = SESSION_LOCKS.decode_key(&first.key)?;
            let body = async |tx: Tx| self.sessions.read(&tx, &session).await;
            if self.transact(deadline, body).await?.0.is_none() {
                self.release_session_locks(&session, deadline).await?;
            }
            let Some(next) = SESSION_LOCKS.range(&(store, session)).end else { return Ok(()) };
            range.start = next;
        }
        Ok(())
    }
}
