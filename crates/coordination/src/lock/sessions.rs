//! Locks under a session: held as long as the session lives, and released when it ends.
//!
//! All locks of a session are free from the commit that closes it, or from its expiry: every transaction that reads a
//! lock reads the session as well. This file does the rest: it removes the rows and grants the locks to their waiters.
//! Closing does that at once. After an expiry, the queue task of a lock does it for that lock, and the rows of locks
//! without a queue are removed when later sessions are opened.

use super::{LockError, LockRequest, Locks, state::LockState, tables::SESSION_LOCKS};
use crate::{Session, SessionError};
use outrigger_kernel::{BoxFuture, Deadline};
use outrigger_keyspace::{Direction, KeyRange, Level, Tx};
use std::{collections::BTreeSet, time::Duration};

/// Most rows of one session that are read at once.
const ROWS_PER_STEP: usize = 1_000;
/// How many other sessions, picked at random, are checked each time a session is opened. So about one in this many
/// sessions that have rows is dead.
const SAMPLED_SESSIONS: usize = 8;
/// Timeout of removing the locks of ended sessions.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(1);

impl Locks {
    /// Opens a session under which locks can be held. Also removes the locks of a few sessions that have ended.
    ///
    /// # Errors
    /// As for [`crate::Sessions::open`].
    pub fn open_session<'a>(
        &'a self,
        name: &'a str,
        ttl: Duration,
        deadline: Deadline,
    ) -> BoxFuture<'a, Result<Session, SessionError>> {
        Box::pin(async move {
            let session = self.sessions.open(name, ttl, deadline).await?;
            if let Err(error) = self.remove_ended_sessions().await {
                tracing::debug!(%error, "locks of ended sessions could not be removed; the next session to open retries");
            }
            Ok(session)
        })
    }

    /// Ends a session, and releases all locks held under it. Returns whether it was still alive.
    ///
    /// # Errors
    /// When the store could not be read or written.
    pub fn close_session<'a>(
        &'a self,
        id: &'a str,
        deadline: Deadline,
    ) -> BoxFuture<'a, Result<bool, SessionError>> {
        Box::pin(async move {
            let was_alive = self.sessions.close(id, deadline).await?;
            if let Err(error) = self.release_session_locks(id, deadline).await {
                // The locks are free anyway, and are granted when the session would have expired.
                tracing::debug!(%error, "locks of a closed session could not be removed yet");
            }
            Ok(was_alive)
        })
    }

    /// When the session of `request` expires, if it has one, as a deadline on the monotonic clock.
    pub(super) async fn session_ends(
        &self,
        request: &LockRequest,
    ) -> Result<Option<Deadline>, LockError> {
        let Some(id) = &request.session else { return Ok(None) };
        let world = &**self.space.world();
        let deadline = Deadline::after(world, super::COMMIT_TIMEOUT);
        let body = async |tx: Tx| self.sessions.read(&tx, id).await;
        let alive = self.transact(deadline, body).await?.ok_or(LockError::SessionGone)?;
        let left = alive.expires_at.since(self.space.now()).max(Duration::from_millis(1));
        Ok(Some(Deadline::after(world, left)))
    }

    /// Removes the locks of a session that has ended.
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
                let (_, _, resource, _) = SESSION_LOCKS.decode_key(&entry.key)?;
                resources.insert(resource);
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
                removed += self.transact(deadline, body).await?;
            }

            // Other processes may do the same. If nothing was removed, another read would return the same rows.
            if !page.more || removed == 0 {
                return Ok(());
            }
        }
    }

    /// Samples a few sessions that have locks, and removes the locks of those that have ended.
    async fn remove_ended_sessions(&self) -> Result<(), LockError> {
        let world = self.space.world();
        let deadline = Deadline::after(&**world, CLEANUP_TIMEOUT);
        let snapshot = self.space.snapshot(Level::Local).await?;
        let store_range = SESSION_LOCKS.range(&(self.store(),));
        let random_start =
            SESSION_LOCKS.start_with(&(self.store(), format!("{:016x}", world.random())));
        let mut range = KeyRange { start: random_start, end: store_range.end };
        for _ in 0..SAMPLED_SESSIONS {
            let page = snapshot.scan(&range, 1, Direction::Forward).await?;
            let Some(first) = page.entries.first() else { return Ok(()) };
            let (store, session, ..) = SESSION_LOCKS.decode_key(&first.key)?;
            let body = async |tx: Tx| self.sessions.read(&tx, &session).await;
            if self.transact(deadline, body).await?.is_none() {
                self.release_session_locks(&session, deadline).await?;
            }
            let Some(next) = SESSION_LOCKS.range(&(store, session)).end else { return Ok(()) };
            range.start = next;
        }
        Ok(())
    }
}
