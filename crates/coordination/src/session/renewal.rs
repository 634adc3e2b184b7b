//! Background renewal of the sessions of one process, and detection of those that must be considered lost.
//!
//! One task renews all of them, with one commit for all that are nearly due; `lease.rs` says how long each may be
//! relied on. A lost session stays lost, even if a late heartbeat still gets through: its owner has been told.

use super::{Session, SessionError, SessionStatus, Sessions, lease::Lease};
use outrigger_kernel::{Deadline, Mono, TaskHandle, World, within};
use outrigger_keyspace::Watch;
use parking_lot::Mutex;
use std::{
    fmt,
    sync::{Arc, Weak},
    time::Duration,
};

/// The pause before a failed renewal is retried.
const RETRY_AFTER: Duration = Duration::from_millis(50);
/// Timeout of closing a session that was dropped; after it, the session is left to expire.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);

/// Renews the sessions of one process: one task, and one relaxed commit for all that are due. Cheap to clone; clones
/// renew the same sessions.
#[derive(Clone)]
pub struct SessionRenewer(Arc<Shared>);

/// A session that is renewed until it is closed or dropped. Dropping closes it in the background.
pub struct RenewedSession {
    renewer: Arc<Shared>,
    session: Arc<Session>,
    closed: bool,
}

struct Shared {
    sessions: Sessions,
    state: Mutex<RenewalState>,
}

#[derive(Default)]
struct RenewalState {
    open_sessions: Vec<Arc<Session>>,
    /// The renewal task, and when it wakes next; the minimum time while it is renewing.
    task: Option<(TaskHandle, Mono)>,
}

impl SessionRenewer {
    /// A renewer for sessions of `sessions`. Costs nothing while it has none.
    #[must_use]
    pub fn new(sessions: Sessions) -> Self {
        Self(Arc::new(Shared { sessions, state: Mutex::default() }))
    }

    /// The store of its sessions.
    #[must_use]
    pub fn sessions(&self) -> &Sessions {
        &self.0.sessions
    }

    /// Opens a session and keeps renewing it.
    ///
    /// # Errors
    /// As for [`Sessions::open`].
    pub async fn open(
        &self,
        name: &str,
        ttl: Duration,
        deadline: Deadline,
    ) -> Result<RenewedSession, SessionError> {
        let session = Arc::new(self.0.sessions.open(name, ttl, deadline).await?);
        self.0.state.lock().open_sessions.push(Arc::clone(&session));
        self.0.schedule(self.0.lease(&session).map_or(Mono::default(), |lease| lease.due()));
        Ok(RenewedSession { renewer: Arc::clone(&self.0), session, closed: false })
    }
}

impl Shared {
    fn world(&self) -> &Arc<dyn World> {
        self.sessions.space().world()
    }

    /// The lease of a session; `None` if it ended long ago.
    fn lease(&self, session: &Session) -> Option<Lease> {
        self.sessions.leases.with(&session.id, |lease| *lease)
    }

    /// Makes sure that the renewal task wakes at `due` at the latest.
    fn schedule(self: &Arc<Self>, due: Mono) {
        let mut state = self.state.lock();
        match state.task.take() {
            Some((task, next)) if next <= due => state.task = Some((task, next)),
            late => {
                if let Some((task, _)) = late {
                    task.abort();
                }
                let world = Arc::clone(self.world());
                let suspicions = self.sessions.suspicions();
                let renewing = renew_when_due(Arc::downgrade(self), world, suspicions, due);
                let task = self.world().spawn("session renewer", Box::pin(renewing));
                state.task = Some((task, due));
            }
        }
    }

    /// Renews the sessions that are due or nearly due. Returns when to wake next; `None` if no session is left to
    /// renew.
    async fn renew_due(&self) -> Option<Mono> {
        let sent_at = self.world().mono();
        let due: Vec<(Arc<Session>, Lease)> = {
            let mut state = self.state.lock();
            if let Some((_, next)) = &mut state.task {
                *next = Mono::default();
            }
            let leases = state
                .open_sessions
                .iter()
                .filter_map(|session| Some((Arc::clone(session), self.lease(session)?)));
            leases.filter(|(_, lease)| lease.is_nearly_due(sent_at)).collect()
        };

        let mut succeeded = true;
        if let Some(shortest) = due.iter().map(|(_, lease)| lease.ttl()).min() {
            let ids: Vec<&str> = due.iter().map(|(session, _)| &*session.id).collect();
            // Short enough for another attempt or two before the first session is lost.
            let deadline = Deadline(sent_at.plus(shortest / 5));
            let renewing = self.sessions.renew_many(&ids, deadline);
            match within(&**self.world(), deadline, renewing).await {
                Ok(Ok(_)) => {}
                Ok(Err(error)) => {
                    succeeded = false;
                    tracing::warn!(%error, sessions = ids.len(), "sessions could not be renewed");
                }
                Err(_) => {
                    succeeded = false;
                    tracing::warn!(sessions = ids.len(), "sessions were not renewed in time");
                }
            }
        }

        let mut state = self.state.lock();
        let leases = state.open_sessions.iter().filter_map(|session| self.lease(session));
        let next = leases.filter(|lease| !lease.is_lost()).map(|lease| lease.due()).min();
        let earliest =
            self.world().mono().plus(if succeeded { Duration::ZERO } else { RETRY_AFTER });
        let next = next.map(|next| next.max(earliest));
        match (next, &mut state.task) {
            (Some(next), Some((_, planned))) => *planned = next,
            _ => state.task = None,
        }
        next
    }
}

/// Renews at `next`, or as soon as this process suspects itself, until no session is left or the renewer is dropped.
async fn renew_when_due(
    shared: Weak<Shared>,
    world: Arc<dyn World>,
    mut suspicions: Watch,
    mut next: Mono,
) {
    loop {
        let _suspected = within(&*world, Deadline(next), suspicions.changed()).await;
        let Some(shared) = shared.upgrade() else { return };
        match shared.renew_due().await {
            Some(then) => next = then,
            None => return,
        }
    }
}

impl RenewedSession {
    /// Its id, to be written into the records that depend on it.
    #[must_use]
    pub fn id(&self) -> &str {
        &self.session.id
    }

    /// Its token: greater than that of every session opened before.
    #[must_use]
    pub fn token(&self) -> u64 {
        self.session.token
    }

    /// Whether its owner may still act on it. Reads no store and never waits, so it can be called before every step.
    /// Once false, it stays false.
    #[must_use]
    pub fn is_alive(&self) -> bool {
        let sessions = &self.renewer.sessions;
        let mono = self.renewer.world().mono();
        let store = sessions.lease_time();
        sessions.leases.with(self.id(), |lease| lease.holds(mono, store)).unwrap_or(false)
    }

    /// Waits until the session must be considered lost: it was closed by others, its renewals fail, or this process was
    /// paused for too long. That is before it ends for others, unless they closed it.
    pub async fn lost(&self) {
        let sessions = &self.renewer.sessions;
        let mut changes = [sessions.watch(self.id()), sessions.suspicions()];
        while self.is_alive()
            && let Some(lease) = self.renewer.lease(&self.session)
        {
            let until = Deadline(lease.until());
            let status: Result<Option<SessionStatus>, _> = sessions.status(self.id(), until).await;
            if matches!(status, Ok(None)) {
                sessions.leases.with(self.id(), |lease| lease.renewed(Mono::default(), None));
                return;
            }
            // Every renewal wakes this too, as it extends the lease.
            let _changed = within(&**self.renewer.world(), until, Watch::any(&mut changes)).await;
        }
    }

    /// Ends the session, and all that depends on it. Returns whether it was still alive.
    ///
    /// # Errors
    /// When the store could not be read or written. The session then expires, since it is no longer renewed.
    pub async fn close(mut self, deadline: Deadline) -> Result<bool, SessionError> {
        self.stop_renewing();
        let closed = self.renewer.sessions.close(self.id(), deadline).await;
        self.closed = closed.is_ok();
        closed
    }

    fn stop_renewing(&self) {
        self.renewer
            .state
            .lock()
            .open_sessions
            .retain(|session| !Arc::ptr_eq(session, &self.session));
    }
}

impl Drop for RenewedSession {
    fn drop(&mut self) {
        if self.closed {
            return;
        }
        self.stop_renewing();

        let sessions = self.renewer.sessions.clone();
        let id = self.id().to_owned();
        let world = Arc::clone(self.renewer.world());
        let closing = async move {
            let deadline = Deadline::after(&**sessions.space().world(), CLOSE_TIMEOUT);
            if let Err(error) = sessions.close(&id, deadline).await {
                tracing::debug!(%error, "a session could not be closed, and is left to expire");
            }
        };
        drop(world.spawn("session closed", Box::pin(closing)));
    }
}

impl fmt::Debug for SessionRenewer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "SessionRenewer({} of {:?})",
            self.0.state.lock().open_sessions.len(),
            self.0.sessions
        )
    }
}

impl fmt::Debug for RenewedSession {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "RenewedSession({})", self.id())
    }
}
