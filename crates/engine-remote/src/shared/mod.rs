//! The key space of a folder, whichever process holds it.

mod changes;
mod failover;
mod holder;

pub use changes::{Change, Changes};
pub use holder::Opened;

use crate::{
    Refused, ShareError,
    client::{Engine, Follower, RemoteSnapshot},
};
use failover::{Failover, IfInUse};
use outrigger_kernel::{BoxFuture, Wall, World};
use outrigger_keyspace::{
    CommitError, Commits, Committed, KeyRange, KeySpace, Level, ReadError, Snapshot, Status,
    Transaction, Watch, clock::TOLERANCE,
};
use std::{fmt, path::Path, sync::Arc, time::Duration};
use tokio::net::UnixStream;

/// Opens the engine of the folder, unless another process has it open. Blocking; called again whenever the holder is gone.
type Opener = dyn Fn() -> Result<Opened, Refused> + Send + Sync;

/// Connects to the holder, wherever that is; called again whenever it is gone.
type Dial = dyn Fn() -> BoxFuture<'static, Result<UnixStream, ShareError>> + Send + Sync;

/// A key space that all processes with the same folder share. Either this process holds the folder, runs the engine and
/// serves the others; or it follows, sends its requests to the holder, and takes over when the holder is gone.
pub struct Shared {
    follower: Arc<Follower>,
    failover: Failover,
    /// Whether the folder is on another host.
    is_elsewhere: bool,
}

impl Shared {
    /// Joins the processes that share `folder`; as its holder, if there is none. `opener` opens the engine, whose lock on
    /// the folder is what decides which process holds it.
    ///
    /// # Errors
    /// If the engine cannot be opened, or the holder cannot be reached.
    pub async fn open(
        folder: &Path,
        world: Arc<dyn World>,
        opener: impl Fn() -> Result<Opened, Refused> + Send + Sync + 'static,
    ) -> Result<Arc<Self>, ShareError> {
        let (follower, failover) =
            Failover::start(folder, world, Some(Arc::new(opener)), IfInUse::Fail).await?;
        Ok(Arc::new(Self { follower, failover, is_elsewhere: false }))
    }

    /// Like [`Shared::open`], but while the engine is in use and its holder does not answer, this process is a standby: it
    /// keeps trying in the background, and calls wait as they do between two holders.
    ///
    /// # Errors
    /// If the engine cannot be opened for another reason.
    pub async fn open_or_stand_by(
        folder: &Path,
        world: Arc<dyn World>,
        opener: impl Fn() -> Result<Opened, Refused> + Send + Sync + 'static,
    ) -> Result<Arc<Self>, ShareError> {
        let (follower, failover) =
            Failover::start(folder, world, Some(Arc::new(opener)), IfInUse::StandBy).await?;
        Ok(Arc::new(Self { follower, failover, is_elsewhere: false }))
    }

    /// Like [`Shared::open`], for a process that never holds the folder.
    ///
    /// # Errors
    /// If no process serves the folder, or the holder is incompatible or refuses the connection.
    pub async fn follow(folder: &Path, world: Arc<dyn World>) -> Result<Arc<Self>, ShareError> {
        let (follower, failover) = Failover::start(folder, world, None, IfInUse::Fail).await?;
        Ok(Arc::new(Self { follower, failover, is_elsewhere: false }))
    }

    /// Like [`Shared::follow`], for the folder of another host: a proxy connects the socket in `folder` to its holder.
    /// While that holder does not respond, also at first, calls wait as they do between two holders; they fail at once
    /// if `why` says [`Refused::Denied`].
    ///
    /// # Errors
    /// If the holder is incompatible or refuses the connection.
    pub async fn elsewhere(
        folder: &Path,
        world: Arc<dyn World>,
        why: impl Fn() -> Refused + Send + Sync + 'static,
    ) -> Result<Arc<Self>, ShareError> {
        let (follower, failover) =
            Failover::start(folder, world, Some(Arc::new(move || Err(why()))), IfInUse::StandBy)
                .await?;
        Ok(Arc::new(Self { follower, failover, is_elsewhere: true }))
    }

    /// Follows a holder that has no folder: `dial` gives a stream to its [`Server`](crate::Server). Calls wait while `dial` fails, or
    /// fail at once if it says [`ShareError::Denied`]. It is called again at once, so it should wait before it fails.
    pub fn dialling(
        world: &Arc<dyn World>,
        dial: impl Fn() -> BoxFuture<'static, Result<UnixStream, ShareError>> + Send + Sync + 'static,
    ) -> Arc<Self> {
        let (follower, failover) = Failover::dialling(Box::new(dial), world);
        Arc::new(Self { follower, failover, is_elsewhere: true })
    }

    /// Makes a new connection for all further calls, because the proxy now leads to another host. Snapshots cannot move, so
    /// the old connection stays open until the proxy closes it. Returns when nothing uses it any more, or after `grace`.
    pub async fn reconnect(&self, grace: Duration) {
        self.follower.reconnect(grace).await;
    }

    /// Why no holder is known; `None` while there is one, or once this process has given up.
    #[must_use]
    pub fn missing(&self) -> Option<String> {
        match &*self.follower.engine().borrow() {
            Engine::Missing(why) => Some(why.as_deref().unwrap_or_default().to_owned()),
            Engine::Denied(why) => Some(why.as_ref().to_owned()),
            Engine::At(_) | Engine::Closed(_) => None,
        }
    }

    /// Whether this process holds the folder.
    #[must_use]
    pub fn holds(&self) -> bool {
        self.follower.own().is_some()
    }

    /// The id of the process that holds the folder; `None` while there is none, or if the system does not report it.
    #[must_use]
    pub fn holder(&self) -> Option<u32> {
        self.follower.holder()
    }

    /// Why this process's engine has failed permanently or could not be opened on takeover, or the holder's has lost durable
    /// commits. Cheap to call.
    #[must_use]
    pub fn failed(&self) -> Option<String> {
        self.follower.failure().borrow().clone()
    }

    #[cfg(test)]
    pub(crate) fn durable_revision(&self) -> u64 {
        self.follower.state.durable_revision()
    }

    /// Waits until [`Shared::failed`] returns a reason.
    pub async fn failure(&self) -> String {
        let mut failure = self.follower.failure();
        let failed = failure.wait_for(Option::is_some).await;
        failed.ok().and_then(|why| why.clone()).unwrap_or_default()
    }

    /// Leaves: a holder completes the requests in progress for at most `grace`, closes the engine and lets the others
    /// take over.
    /// Closing twice is harmless.
    pub async fn close(&self, grace: Duration) {
        self.failover.close(grace).await;
    }
}

impl KeySpace for Shared {
    fn snapshot(&self, level: Level) -> BoxFuture<'_, Result<Arc<dyn Snapshot>, ReadError>> {
        match self.follower.own() {
            Some(engine) => engine.snapshot(level),
            None => Box::pin(RemoteSnapshot::take(&self.follower, level)),
        }
    }

    fn commit(&self, transaction: Transaction) -> BoxFuture<'_, Result<Committed, CommitError>> {
        match self.follower.own() {
            Some(engine) => engine.commit(transaction),
            None => Box::pin(self.follower.commit(transaction)),
        }
    }

    fn watch(&self, range: KeyRange) -> Watch {
        match self.follower.own() {
            Some(engine) => engine.watch(range),
            None => self.follower.watch(range),
        }
    }

    fn now(&self) -> Wall {
        if let Some(engine) = self.follower.own() {
            return engine.now();
        }
        let world = &self.follower.world;
        let local = world.wall();
        match self.follower.state.clock.now(world.uptime()) {
            // A reported time is a little late, and a holder on this machine usually goes by the same clock.
            Some(reported) if !self.is_elsewhere && local.distance(reported) <= TOLERANCE => {
                local.max(reported)
            }
            reported => reported.unwrap_or(local),
        }
    }

    fn knows_time(&self) -> bool {
        self.follower
            .own()
            .map_or_else(|| self.follower.state.clock.is_known(), |engine| engine.knows_time())
    }

    fn commits_after(&self, revision: u64) -> Option<Commits> {
        self.follower.own()?.commits_after(revision)
    }

    fn status(&self) -> Status {
        if let Some(engine) = self.follower.own() {
            return engine.status();
        }
        let status = self.follower.state.status();
        Status {
            engine: "remote",
            revision: self.follower.state.revision(),
            durable: status.durable,
            disk_bytes: status.disk_bytes,
            failed: self.failed().or(status.failed),
        }
    }

    fn checkpoint<'a>(&'a self, target: &'a Path) -> BoxFuture<'a, Result<u64, ReadError>> {
        match self.follower.own() {
            Some(engine) => engine.checkpoint(target),
            None => Box::pin(self.follower.copy(target)),
        }
    }
}

impl fmt::Debug for Shared {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let role = if self.holds() { "holds" } else { "follows" };
        write!(f, "Shared({role}, at {})", self.follower.state.revision())
    }
}
