//! Claims: who runs a piece of work now, and when another process may take it over.
//!
//! Slots move whenever a process joins, and a handler may run for days. So an owner does not wait for its handlers before it hands
//! a slot over. It stores a *claim* with the work: the name of a [session](Slots::open_session), in a commit that carries the slot's
//! fence. A later owner leaves claimed work alone until that session [has ended](Slots::session_ended). Without a failure, work
//! therefore starts once.
//!
//! Jobs, activities and the turns of actors are claimed this way. Each keeps the name in its own record, so that one commit changes
//! the work and its claim.

use crate::{RETRY_DELAY, Slots, until_done};
use outrigger_coordination::{Joining, SessionError, Sessions};
use outrigger_kernel::{Deadline, within};
use std::time::Duration;

impl Slots {
    /// Opens a session for claims. It is apart from the membership, so that claims last after their process has left.
    pub async fn open_session(&self) -> String {
        let Joining { group, member, lifetime, .. } = &self.joining;
        let open = || self.sessions.open(member, *lifetime, self.deadline());
        until_done(&**self.space.world(), group, open).await.id
    }

    /// Renews `session` until `work` has ended, and then closes it. If it expires meanwhile, it is opened again, so that
    /// the claims that nobody has taken away yet stay valid.
    pub async fn keep_session(&self, session: &str, work: impl Future<Output = ()>) {
        let world = &**self.space.world();
        let Joining { member, lifetime: lease, .. } = &self.joining;
        let renew = async || {
            let deadline = Deadline::after(world, *lease / 3);
            match self.sessions.renew(session, deadline).await {
                Err(SessionError::Gone) => {
                    self.sessions.reopen(session, member, *lease, self.deadline()).await.is_ok()
                }
                renewed => renewed.is_ok(),
            }
        };

        let renewing = async {
            let mut pause = *lease / 3;
            loop {
                world.sleep(pause).await;
                pause = if renew().await { *lease / 3 } else { RETRY_DELAY.min(*lease / 10) };
            }
        };

        tokio::select! {
            biased;
            () = work => {}
            () = renewing => {}
        }
        // If this fails, the session expires.
        drop(self.sessions.close(session, self.deadline()).await);
    }

    /// The sessions of the group's store, to check a claim within a transaction.
    #[must_use]
    pub fn sessions(&self) -> &Sessions {
        &self.sessions
    }

    /// Waits until the session of a claim has ended, so that its work must be started again.
    ///
    /// All sessions expire while the store is unavailable. So one that has expired counts as ended only if its process has not
    /// opened it again a lease after the store has told so.
    pub async fn session_ended(&self, session: &str) {
        let world = &**self.space.world();
        let mut changes = self.sessions.watch(session);
        let status = || self.sessions.status(session, self.deadline());
        let lease = self.joining.lifetime;
        let mut expires_at = None;
        let mut was_missing = false;
        loop {
            if let Some(status) = until_done(world, &self.joining.group, status).await {
                expires_at = Some(status.alive.expires_at);
                was_missing = false;
                let left = status.alive.expires_at.since(self.space.now());
                let until = Deadline::after(world, left.max(Duration::from_millis(50)));
                let _changed = within(world, until, changes.changed()).await;
                continue;
            }

            // The margin is for a renewal that the store has lost in a crash.
            let is_closed = expires_at.is_some_and(|at| self.space.now().plus(lease / 2) < at);
            if is_closed || std::mem::replace(&mut was_missing, true) {
                return;
            }
            world.sleep(lease).await;
        }
    }
}
