//! Opening, renewing, reading and closing sessions.

use super::{
    RENEWED_PER_COMMIT, SESSION_NAME_BYTES_MAX, SESSION_TTL_MAX, SESSION_TTL_MIN, SESSIONS_MAX,
    SessionError, Sessions,
    lease::{Alive, Lease},
    tables::{SESSIONS, SessionRow},
};
use futures_util::future::{abortable, join, pending};
use outrigger_kernel::{BoxFuture, Deadline, Wall, whole_millis, within};
use outrigger_keyspace::{ReadError, Space, StoreFault, TransactError, Tx, Value, Watch};
use std::time::Duration;

/// How long a transaction is retried after conflicts, unless the caller's deadline is earlier.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(5);
/// Digits of an id.
const ID_BYTES: usize = 32;

/// A session just opened.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Session {
    /// Its id, which no other session has: 32 hexadecimal digits that cannot be guessed.
    pub id: String,
    /// The revision of the commit that opened it: greater than that of every earlier session.
    pub token: u64,
    /// When it expires unless it is renewed, by the store's clock.
    pub expires_at: Wall,
}

/// The status of a session.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SessionStatus {
    /// The name that its owner gave it.
    pub name: String,
    /// How long it lives after each renewal.
    pub ttl: Duration,
    /// When it was opened, by the store's clock.
    pub since: Wall,
    /// Its token and expiry.
    pub alive: Alive,
}

type Refused = TransactError<SessionError>;

impl Sessions {
    /// Opens a session that expires `ttl` after its last renewal. `name` is for display, and need not be unique.
    ///
    /// # Errors
    /// When the name or the lifetime is invalid, there are too many sessions, or the store fails.
    pub fn open<'a>(
        &'a self,
        name: &'a str,
        ttl: Duration,
        deadline: Deadline,
    ) -> BoxFuture<'a, Result<Session, SessionError>> {
        Box::pin(async move {
            if !(1..=SESSION_NAME_BYTES_MAX).contains(&name.len()) {
                return Err(SessionError::Name(name.len()));
            }
            if !(SESSION_TTL_MIN..=SESSION_TTL_MAX).contains(&ttl) {
                return Err(SessionError::Ttl(ttl));
            }

            let range = SESSIONS.range(&(self.store(),));
            if !self.capacity.reserve(&self.space, range, 1, SESSIONS_MAX).await? {
                return Err(SessionError::TooMany);
            }
            let world = self.space.world();
            let id = format!("{:016x}{:016x}", world.random(), world.random());
            self.store_as(id, name, ttl, deadline).await
        })
    }

    /// Opens a session of this process again after it has expired, with the same id and a new token. That suits a
    /// session that only shows that its process is there. No lock may have been held under it: it would be held again.
    ///
    /// # Errors
    /// When the store fails.
    pub async fn reopen(
        &self,
        id: &str,
        name: &str,
        ttl: Duration,
        deadline: Deadline,
    ) -> Result<Session, SessionError> {
        self.store_as(id.to_owned(), name, ttl, deadline).await
    }

    async fn store_as(
        &self,
        id: String,
        name: &str,
        ttl: Duration,
        deadline: Deadline,
    ) -> Result<Session, SessionError> {
        let key = (self.store(), id.clone());
        let body = async |tx: Tx| {
            let now = self.space.now();
            let ttl_ms = whole_millis(ttl);
            let row = SessionRow { name: name.to_owned(), ttl_ms, token: 0, since_ms: now.0 };
            let expires_at = now.plus(ttl);
            tx.put(&SESSIONS, &key, &row, Some(expires_at));
            Ok(expires_at)
        };

        let sent_at = self.space.world().mono();
        let (expires_at, token) = transact(&self.space, deadline, body).await?;
        self.leases.write(&id, ttl, sent_at, self.for_lease(Alive { token, expires_at }));
        Ok(Session { id, token, expires_at })
    }

    /// Extends the session to its whole lifetime from now, and returns the new expiry. If it is called in time, it
    /// returns, with success or not, while the owner still has time to stop.
    ///
    /// # Errors
    /// [`SessionError::Gone`] if it has ended; else as for [`Sessions::renew_many`].
    pub async fn renew(&self, id: &str, deadline: Deadline) -> Result<Alive, SessionError> {
        let renewed = self.while_relied_on(id, self.renew_many(&[id], deadline)).await;
        let renewed = renewed.unwrap_or(Err(StoreFault::Elapsed.into()))?;
        renewed.into_iter().next().flatten().ok_or(SessionError::Gone)
    }

    /// Renews many sessions, 1,000 per commit. Returns a result for each, in order; `None` for a session that has
    /// ended.
    ///
    /// # Errors
    /// When the store could not be read or written. Some may have been renewed then.
    pub fn renew_many<'a>(
        &'a self,
        ids: &'a [&'a str],
        deadline: Deadline,
    ) -> BoxFuture<'a, Result<Vec<Option<Alive>>, SessionError>> {
        Box::pin(async move {
            let mut renewed: Vec<Option<Alive>> = Vec::with_capacity(ids.len());
            for chunk in ids.chunks(RENEWED_PER_COMMIT) {
                let body = async |tx: Tx| {
                    // Allowed even in a full store: the write is small, and everything that depends on the sessions would
                    // be lost.
                    tx.making_room();
                    let mut renewals = Vec::with_capacity(chunk.len());
                    for id in chunk {
                        renewals.push(self.renew_one(&tx, id).await?);
                    }
                    Ok(renewals)
                };

                let sent_at = self.space.world().mono();
                let (renewals, _revision) = transact(&self.relaxed, deadline, body).await?;
                for (id, alive) in chunk.iter().zip(renewals) {
                    match alive {
                        Some((ttl, alive)) => {
                            self.leases.write(id, ttl, sent_at, self.for_lease(alive))
                        }
                        None => drop(self.leases.with(id, |lease| lease.renewed(sent_at, None))),
                    }
                    renewed.push(alive.map(|(_, alive)| alive));
                }
            }
            Ok(renewed)
        })
    }

    /// Renews a session in `tx`. Returns its lifetime, token and expiry.
    async fn renew_one(&self, tx: &Tx, id: &str) -> Result<Option<(Duration, Alive)>, Refused> {
        let Some((mut row, Alive { token, .. })) = self.row(tx, id).await? else { return Ok(None) };
        let ttl = Duration::from_millis(row.ttl_ms);
        let expires_at = self.space.now().plus(ttl);
        row.token = token;
        tx.put(&SESSIONS, &(self.store(), id.to_owned()), &row, Some(expires_at));
        Ok(Some((ttl, Alive { token, expires_at })))
    }

    /// Ends the session, and with it all that depends on it. Returns whether it was still alive.
    ///
    /// # Errors
    /// When the store could not be read or written.
    pub fn close<'a>(
        &'a self,
        id: &'a str,
        deadline: Deadline,
    ) -> BoxFuture<'a, Result<bool, SessionError>> {
        Box::pin(async move {
            let body = async |tx: Tx| {
                tx.making_room();
                let was_alive = self.row(&tx, id).await?.is_some();
                if was_alive {
                    tx.delete(&SESSIONS, &(self.store(), id.to_owned()));
                }
                Ok(was_alive)
            };
            let (was_alive, _revision) = transact(&self.space, deadline, body).await?;
            Ok(was_alive)
        })
    }

    /// The status of the session; `None` if it has ended.
    ///
    /// # Errors
    /// When the store cannot be read.
    pub fn status<'a>(
        &'a self,
        id: &'a str,
        deadline: Deadline,
    ) -> BoxFuture<'a, Result<Option<SessionStatus>, SessionError>> {
        Box::pin(async move {
            let body = async |tx: Tx| self.row(&tx, id).await;
            let (row, _) = transact(&self.space, deadline, body).await?;
            Ok(row.map(|(row, alive)| SessionStatus {
                ttl: Duration::from_millis(row.ttl_ms),
                since: Wall(row.since_ms),
                name: row.name,
                alive,
            }))
        })
    }

    /// Reads whether the session is alive, within a transaction on the same key space, which then commits only if the
    /// session is still alive. (A renewal in between makes the transaction run again.)
    ///
    /// # Errors
    /// When the store cannot be read.
    pub async fn read<E>(&self, tx: &Tx, id: &str) -> Result<Option<Alive>, TransactError<E>> {
        Ok(self.row(tx, id).await?.map(|(_, alive)| alive))
    }

    /// When each of `ids` expires unless it is renewed; `None` if it has ended. It is one read, on which the commit depends.
    pub(crate) async fn ends_of(
        &self,
        tx: &Tx,
        ids: &[&str],
    ) -> Result<Vec<Option<Wall>>, ReadError> {
        let mut key = (self.store(), String::new());
        let keys = Vec::from_iter(ids.iter().map(|id| {
            (*id).clone_into(&mut key.1);
            SESSIONS.key(&key)
        }));
        let now = self.space.now();
        let values = tx.snapshot().get_many(&keys).await?;
        keys.into_iter().for_each(|key| tx.depend_on(key));
        Ok(values.into_iter().map(|value| end_of(&value?, now)).collect())
    }

    /// Whether the session is alive at the start of a transaction. Unlike [`Sessions::read`], neither a renewal nor its end
    /// is a conflict, so the transaction may take longer than the time between two renewals.
    ///
    /// # Errors
    /// When the store cannot be read.
    pub async fn peek(&self, tx: &Tx, id: &str) -> Result<bool, ReadError> {
        let stored = tx.peek_raw(&SESSIONS.key(&(self.store(), id.to_owned()))).await?;
        Ok(stored.is_some_and(|value| end_of(&value, self.space.now()).is_some()))
    }

    /// A watch that fires at every change of the session: its renewals and its end. An expiry fires only with the next
    /// commit of any process, so callers that wait for it need a timer too.
    #[must_use]
    pub fn watch(&self, id: &str) -> Watch {
        self.space.watch(SESSIONS.range(&(self.store(), id.to_owned())))
    }

    async fn row<E>(
        &self,
        tx: &Tx,
        id: &str,
    ) -> Result<Option<(SessionRow, Alive)>, TransactError<E>> {
        if id.len() != ID_BYTES {
            return Ok(None);
        }
        let now = self.space.now();
        let stored = tx.get(&SESSIONS, &(self.store(), id.to_owned())).await?;
        Ok(stored.and_then(|(row, value)| {
            let token = if row.token == 0 { value.revision } else { row.token };
            let expires_at = end_of(&value, now)?;
            Some((row, Alive { token, expires_at }))
        }))
    }

    fn store(&self) -> String {
        (*self.store).to_owned()
    }

    /// Runs `work`, and renews `session` meanwhile if the store is so slow that more than half of its lifetime passes.
    pub(crate) async fn renewed_during<T>(
        &self,
        session: &str,
        work: impl Future<Output = T>,
        deadline: Deadline,
    ) -> T {
        let late = |lease: &mut Lease| lease.past_half();
        let (mut has_ended, end) = abortable(pending::<()>());
        let work = async {
            let output = work.await;
            end.abort();
            output
        };

        // A renewal that has begun is completed: the next call could not make up for it in time.
        let renewing = async {
            while let Some(due) = self.leases.with(session, late)
                && within(&**self.space.world(), due, &mut has_ended).await.is_err()
                && self.renew(session, deadline).await.is_ok()
            {}
        };
        let (output, ()) = join(work, renewing).await;
        output
    }
}

/// When a stored session expires; `None` if it has. Expired rows may be visible until the next commit.
fn end_of(stored: &Value, now: Wall) -> Option<Wall> {
    stored.expires_at.filter(|at| *at > now)
}

/// Runs one transaction on sessions. Returns its result and revision.
async fn transact<T, F, Fut>(
    space: &Space,
    deadline: Deadline,
    body: F,
) -> Result<(T, u64), SessionError>
where
    F: FnMut(Tx) -> Fut,
    Fut: Future<Output = Result<T, Refused>>,
{
    let timeout = Deadline::after(&**space.world(), COMMIT_TIMEOUT);
    let done = space.transact(deadline.earliest(timeout), body).await;
    let (result, committed) = done.map_err(TransactError::into_error)?;
    Ok((result, committed.revision))
}
