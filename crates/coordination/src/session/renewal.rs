//! Background renewal of the sessions of one process, and detection of those that must be considered lost.
//!
//! One task renews all of them, as many as are nearly due by one commit; how long each may be relied on is in `lease.rs`. What was
//! lost once stays so, even if a late heartbeat should still get through: its owner has been told.

use super::{Session, SessionError, SessionStatus, Sessions, lease::Lease};
use outrigger_kernel::{Deadline, Mono, TaskHandle, World, within};
use outrigger_keyspace::Watch;
use std::{
    fmt,
    sync::{Arc, Mutex, MutexGuard, PoisonError, Weak},
    time::Duration,
};

/// How long renewal pauses when the store did not take the heartbeats.
const RETRY_AFTER: Duration = Duration::from_millis(50);
/// How long closing a session may take whose owner went away without a word. It ends by itself.
const CLOSED_WITHIN: Duration = Duration::from_secs(5);

/// Renews the sessions of one process: one task, and one relaxed commit for all that are due. Cheap to clone; clones keep the
/// same sessions.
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
    work: Mutex<Work>,
}

#[derive(Default)]
struct Work {
    kept: Vec<Arc<Session>>,
    /// The task that renews them, and when it looks next; the earliest time while it is renewing.
    task: Option<(TaskHandle, Mono)>,
}

impl SessionRenewer {
    /// Renews sessions of `sessions`. Costs nothing while it has none.
    #[must_use]
    pub fn new(sessions: Sessions) -> Self {
        Self(Arc::new(Shared { sessions, work: Mutex::default() }))
    }

    /// The sessions it keeps some of.
    #[must_use]
    pub fn sessions(&self) -> &Sessions {
        &self.0.sessions
    }

    /// Opens a session and keeps it.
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
        self.0.work().kept.push(Arc::clone(&session));
        self.0.schedule(self.0.lease(&session).map_or(Mono::default(), |lease| lease.due()));
        Ok(RenewedSession { renewer: Arc::clone(&self.0), session, closed: false })
    }
}

impl Shared {
    fn world(&self) -> &Arc<dyn World> {
        self.sessions.space().world()
    }

    fn work(&self) -> MutexGuard<'_, Work> {
        self.work.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// How far a session can be relied on; `None` when it was over long ago.
    fn lease(&self, session: &Session) -> Option<Lease> {
        self.sessions.leases.with(&session.id, |lease| *lease)
    }

    /// Has the task look at the sessions at `due`.
    fn schedule(self: &Arc<Self>, due: Mono) {
        let mut work = self.work();
        match work.task.take() {
            Some((task, next)) if next <= due => work.task = Some((task, next)),
            late => {
                if let Some((task, _)) = late {
                    task.abort();
                }
                let (world, suspicions) = (Arc::clone(self.world()), self.sessions.suspicions());
                let renewing = renew_when_due(Arc::downgrade(self), world, suspicions, due);
                let task = self.world().spawn("session renewer", Box::pin(renewing));
                work.task = Some((task, due));
            }
        }
    }

    /// Renews what is due, and what nearly is along with it. Answers when to look again; `None` when there is nothing left to
    /// keep.
    async fn renew_due(&self) -> Option<Mono> {
        let asked_at = self.world().mono();
        let due: Vec<(Arc<Session>, Lease)> = {
            let mut work = self.work();
            if let Some((_, next)) = &mut work.task {
                *next = Mono::default();
            }
            let known =
                work.kept.iter().filter_map(|one| Some((Arc::clone(one), self.lease(one)?)));
            known.filter(|(_, lease)| lease.is_nearly_due(asked_at)).collect()
        };
        let mut answered = true;
        if let Some(shortest) = due.iter().map(|(_, lease)| lease.ttl()).min() {
            let ids: Vec<&str> = due.iter().map(|(session, _)| &*session.id).collect();
            // Short enough for another try or two before the first one is lost.
            let deadline = Deadline(asked_at.plus(shortest / 5));
            let renewing = self.sessions.renew_many(&ids, deadline);
            match within(&**self.world(), deadline, renewing).await {
                Ok(Ok(_)) => {}
                Ok(Err(error)) => {
                    answered = false;
                    tracing::warn!(%error, sessions = ids.len(), "sessions could not be renewed");
                }
                Err(_) => {
                    answered = false;
                    tracing::warn!(sessions = ids.len(), "sessions were not renewed in time");
                }
            }
        }
        let mut work = self.work();
        let known = work.kept.iter().filter_map(|session| self.lease(session));
        let next = known.filter(|lease| !lease.is_lost()).map(|lease| lease.due()).min();
        let rested = self.world().mono().plus(if answered { Duration::ZERO } else { RETRY_AFTER });
        let next = next.map(|next| next.max(rested));
        match (next, &mut work.task) {
            (Some(next), Some((_, planned))) => *planned = next,
            _ => work.task = None,
        }
        next
    }
}

/// Renews from `next` on, or as soon as this process suspects itself, until there are no sessions left or they are dropped
/// for.
async fn renew_when_due(
    shared: Weak<Shared>,
    world: Arc<dyn World>,
    mut suspicions: Watch,
    mut next: Mono,
) {
    loop {
        let _doubted = within(&*world, Deadline(next), suspicions.changed()).await;
        let Some(shared) = shared.upgrade() else { return };
        match shared.renew_due().await {
            Some(then) => next = then,
            None => return,
        }
    }
}

impl RenewedSession {
    /// Its id, to be written into what depends on it.
    #[must_use]
    pub fn id(&self) -> &str {
        &self.session.id
    }

    /// Its token: greater than that of every session opened before.
    #[must_use]
    pub fn token(&self) -> u64 {
        self.session.token
    }

    /// Whether its owner may still act on it. Asks no store and waits for nothing, so it can be asked before every step; `false`
    /// for good once it was, or could have been, too late.
    #[must_use]
    pub fn is_alive(&self) -> bool {
        let sessions = &self.renewer.sessions;
        let (mono, store) = (self.renewer.world().mono(), sessions.space().now());
        sessions.leases.with(self.id(), |lease| lease.holds(mono, store)).unwrap_or(false)
    }

    /// Waits until the session must be taken for lost: it was closed by others, its heartbeats do not get through, or this
    /// process was asleep for too long. That is before it ends for others, unless they ended it.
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
            // Woken by every renewal, too, which moves the time until when it may be relied on.
            let _changed = within(&**self.renewer.world(), until, Watch::any(&mut changes)).await;
        }
    }

    /// Ends it, and all that depends on it. Answers whether it lived until then.
    ///
    /// # Errors
    /// When the store could not be read or written. It ends by itself then, since it is not renewed any more.
    pub async fn close(mut self, deadline: Deadline) -> Result<bool, SessionError> {
        self.leave();
        let closed = self.renewer.sessions.close(self.id(), deadline).await;
        self.closed = closed.is_ok();
        closed
    }

    fn leave(&self) {
        self.renewer.work().kept.retain(|session| !Arc::ptr_eq(session, &self.session));
    }
}

impl Drop for RenewedSession {
    fn drop(&mut self) {
        if self.closed {
            return;
        }
        self.leave();
        let (sessions, id) = (self.renewer.sessions.clone(), self.id().to_owned());
        let world = Arc::clone(self.renewer.world());
        let closing = async move {
            let deadline = Deadline::after(&**sessions.space().world(), CLOSED_WITHIN);
            if let Err(error) = sessions.close(&id, deadline).await {
                tracing::debug!(%error, "a session is left to end by itself");
            }
        };
        drop(world.spawn("session closed", Box::pin(closing)));
    }
}

impl fmt::Debug for SessionRenewer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "SessionRenewer({} of {:?})", self.0.work().kept.len(), self.0.sessions)
    }
}

impl fmt::Debug for RenewedSession {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "RenewedSession({})", self.id())
    }
}
