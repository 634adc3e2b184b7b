//! # The PostgreSQL engine: the key space in a database that is operated separately
//!
//! ```text
//!   commits --> Committer: sequencer --> one SQL transaction for all that wait --> visible, watches woken, answered
//!   reads   --> Pool: read-only transactions, shared between snapshots --> one query for all keys that wait
//! ```
//!
//! One runtime at a time *holds* the database: it decides on all commits, in memory, so that revisions are in the order of the
//! commits. Every SQL transaction checks that it still does.
//!
//! Invariants:
//!
//! - a row of the table `outrigger_head` says who holds the database, by a number that grows with each holder. A transaction of
//!   an earlier holder changes nothing, however late it comes;
//! - an acknowledged commit is as durable as the server promises. After a lost connection, the revision in the database
//!   shows whether the last transaction was committed;
//! - a holder is replaced when it has left, or has not renewed its claim for five seconds of the database's clock.
//!   Heartbeats between runtimes have no say in that, since holder and standby may share nothing but the database.
//!
//! What it is not: a way to use one database from several runtimes at once. Those of one machine share the holder's engine
//! (`engine-remote`), and those of other hosts reach that machine.
#![forbid(unsafe_code)]

mod batch;
mod clock;
mod committer;
mod connection;
mod error;
mod failover;
mod history;
mod holder;
mod import;
mod latest;
mod lookups;
mod origin;
mod pacing;
mod peek;
mod pool;
mod readers;
mod replication;
mod schema;
mod session;
mod standbys;

pub use error::OpenError;
pub use holder::has_store;
pub use import::{ImportError, ImportMark, import};
pub use peek::{PeekError, peek};
pub use replication::{Replication, Standby};
pub use standbys::{STANDBY_INTERVAL, announce_standby, has_standby, read_as_standby};

use clock::Clock;
use committer::{Committer, Request};
use error::NoResponse;
use history::History;
use outrigger_kernel::{BoxFuture, Deadline, Wall, World, within};
use outrigger_keyspace::{
    CommitError, Commits, Committed, KeyRange, KeySpace, Level, ReadError, Snapshot, Status,
    Transaction, Watch, clock::TrackedClock, sequencer, watch::Registry,
};
use parking_lot::{Mutex, MutexGuard};
use pool::Pool;
use readers::View;
use std::{
    fmt,
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};
use tokio::sync::{mpsc, oneshot, watch};
use tokio_postgres::{Client, Error};

/// Opens a connection: the client, and the task that drives it.
pub type Connect = Arc<
    dyn Fn() -> BoxFuture<'static, Result<(Client, BoxFuture<'static, ()>), Error>> + Send + Sync,
>;

/// Capacity of the commit queue; further callers wait.
const QUEUE: usize = 1_024;
/// Timeout for a server that is connected but does not respond, for example while it waits for its standby.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);

/// The key space in a PostgreSQL database. See the crate documentation.
pub struct Postgres {
    requests: mpsc::Sender<Request>,
    pool: Arc<Pool>,
    shared: Arc<Shared>,
}

/// State that the committer shares with the rest of the engine.
pub(crate) struct Shared {
    pub(crate) world: Arc<dyn World>,
    pub(crate) clock: Clock,
    history: Mutex<History>,
    pub(crate) registry: Registry,
    /// The last revision that readers see.
    pub(crate) visible: watch::Sender<u64>,
    /// When the next key expires, in milliseconds since 1970.
    pub(crate) next_due: AtomicU64,
    /// Whether there are keys too long for the index.
    pub(crate) has_long: AtomicBool,
    /// See [`Postgres::pace_writes`].
    pub(crate) paces_writes: AtomicBool,
    /// Why the engine has failed permanently.
    pub(crate) failed: watch::Sender<Option<String>>,
}

impl Shared {
    pub(crate) fn history(&self) -> MutexGuard<'_, History> {
        self.history.lock()
    }
}

impl Postgres {
    /// Claims the database behind `connect`, and creates its tables if they are missing. `name` identifies this holder
    /// to other runtimes. The store's time is that of `world`.
    ///
    /// # Errors
    /// [`OpenError::InUse`] while another runtime holds it.
    pub async fn open(
        connect: Connect,
        name: &str,
        world: Arc<dyn World>,
    ) -> Result<Arc<Self>, OpenError> {
        Self::open_with(connect, name, world, None).await
    }

    /// The same with the time of the database server.
    ///
    /// # Errors
    /// As [`Postgres::open`].
    pub async fn open_with_server_time(
        connect: Connect,
        name: &str,
        world: Arc<dyn World>,
    ) -> Result<Arc<Self>, OpenError> {
        Self::open_with(connect, name, world, Some(TrackedClock::default())).await
    }

    async fn open_with(
        connect: Connect,
        name: &str,
        world: Arc<dyn World>,
        server: Option<TrackedClock>,
    ) -> Result<Arc<Self>, OpenError> {
        let held = holder::hold(&connect, name, &world).await?;
        let clock = Clock::new(server, held.last.time);
        clock.refresh(&held.client, &*world).await?;

        let shared = Arc::new(Shared {
            clock,
            history: Mutex::default(),
            registry: Registry::default(),
            visible: watch::Sender::new(held.last.revision),
            next_due: AtomicU64::new(0),
            has_long: AtomicBool::new(held.has_long),
            paces_writes: AtomicBool::new(false),
            failed: watch::Sender::new(None),
            world: Arc::clone(&world),
        });

        let (requests, receiver) = mpsc::channel(QUEUE);
        let pool = Pool::new(Arc::clone(&connect), held.epoch, Arc::clone(&shared));
        let committer = Committer::new(connect, Arc::clone(&pool), name, held, Arc::clone(&shared));
        drop(world.spawn("PostgreSQL committer", Box::pin(committer.run(receiver))));
        Ok(Arc::new(Self { requests, pool, shared }))
    }

    /// Lets commits wait for up to 10 ms while the server is busy, so that it gets fewer and larger transactions.
    pub fn pace_writes(&self) {
        self.shared.paces_writes.store(true, Ordering::Relaxed);
    }

    /// Waits until the engine has failed permanently, and returns the reason: another runtime holds the database.
    pub async fn failure(&self) -> String {
        let mut failed = self.shared.failed.subscribe();
        let failed = failed.wait_for(Option::is_some).await;
        failed.ok().and_then(|why| why.clone()).unwrap_or_default()
    }

    /// Finishes the queued commits, and releases the claim to the database. It does not wait for a server that is unavailable.
    pub async fn close(&self) {
        // A claim that is not released by then is lost already, or has expired.
        drop(self.call(Request::Close, self.after(schema::CLAIM_TTL)).await);
    }

    /// Expires the keys that are due by now.
    async fn advance(&self, deadline: Deadline) -> Result<(), ReadError> {
        if self.shared.next_due.load(Ordering::Acquire) > self.now().0 {
            return Ok(());
        }
        self.call(Request::Advance, deadline)
            .await
            .map_err(|why| ReadError::Unavailable(why.to_string()))
    }

    /// Sends a request to the committer, and waits for its response.
    async fn call<T>(
        &self,
        request: impl FnOnce(oneshot::Sender<T>) -> Request,
        deadline: Deadline,
    ) -> Result<T, NoResponse> {
        let (reply, response) = oneshot::channel();
        let exchange = async {
            drop(self.requests.send(request(reply)).await);
            response.await.map_err(|_| self.stopped())
        };
        let response = within(&*self.shared.world, deadline, exchange).await;
        response.unwrap_or(Err(NoResponse::TimedOut))
    }

    fn after(&self, timeout: Duration) -> Deadline {
        Deadline::after(&*self.shared.world, timeout)
    }

    fn stopped(&self) -> NoResponse {
        let why = self.shared.failed.borrow().clone();
        why.map_or(NoResponse::Closed, NoResponse::Failed)
    }
}

impl KeySpace for Postgres {
    fn snapshot(&self, level: Level) -> BoxFuture<'_, Result<Arc<dyn Snapshot>, ReadError>> {
        Box::pin(async move {
            // One timeout covers the expiry and the first read.
            let deadline = self.after(connection::RETRY_TIMEOUT);
            match level {
                Level::Linearizable => self.advance(deadline).await?,
                Level::Local => {}
                Level::AtLeast(revision) => {
                    let mut visible = self.shared.visible.subscribe();
                    let waited = visible.wait_for(|visible| *visible >= revision).await;
                    waited.map_err(|_| ReadError::Unavailable(self.stopped().to_string()))?;
                }
            }

            let read_timeout =
                deadline.remaining(self.shared.world.mono()).max(Duration::from_secs(1));
            Ok(Arc::new(View::new(Arc::clone(&self.pool), read_timeout)) as Arc<dyn Snapshot>)
        })
    }

    fn commit(&self, transaction: Transaction) -> BoxFuture<'_, Result<Committed, CommitError>> {
        Box::pin(async move {
            sequencer::size(&transaction)?;
            if self.requests.is_closed() {
                return Err(CommitError::Unavailable(self.stopped().to_string()));
            }
            let request = |reply| Request::Commit(Box::new(transaction), reply);
            let response = self.call(request, self.after(RESPONSE_TIMEOUT)).await;
            response.map_err(|why| CommitError::Unknown(why.to_string()))?
        })
    }

    fn watch(&self, range: KeyRange) -> Watch {
        self.shared.registry.watch(range)
    }

    fn now(&self) -> Wall {
        self.shared.clock.now(&*self.shared.world)
    }

    fn commits_after(&self, revision: u64) -> Option<Commits> {
        let last = *self.shared.visible.borrow();
        self.shared.history().after(revision, last)
    }

    fn status(&self) -> Status {
        Status {
            engine: "postgres",
            revision: *self.shared.visible.borrow(),
            durable: true,
            disk_bytes: 0,
            failed: self.shared.failed.borrow().clone(),
        }
    }

    fn checkpoint<'a>(&'a self, _target: &'a Path) -> BoxFuture<'a, Result<u64, ReadError>> {
        let refusal = "the data is in PostgreSQL, which is backed up from a snapshot";
        Box::pin(async move { Err(ReadError::Unavailable(refusal.to_owned())) })
    }
}

impl fmt::Debug for Postgres {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Postgres(at {})", *self.shared.visible.borrow())
    }
}
