//! Pool of read connections, each with a read-only transaction that snapshots share.
//!
//! Callers may keep any number of snapshots for any time, and connections are few. So one new transaction serves all snapshots
//! that wait for a connection, and while they wait, idle transactions are parked outside the pool or, past a bound, ended.
//!
//! A commit wakes many readers at once, and no older transaction has its changes. Their lookups share the transaction that the first of them begins.

use crate::{
    Connect, Shared,
    connection::{self, RETRY_DELAY},
    error::ReadFailure,
    lookups::Lookups,
    schema::{self, Parameter, unsigned},
    session::Session,
};
use bytes::Bytes;
use outrigger_kernel::{Deadline, Mono, World, within};
use parking_lot::Mutex;
use std::{
    pin::pin,
    sync::{
        Arc, OnceLock, Weak,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, watch};
use tokio_postgres::{Error, Row, types::Type};

/// With the committer's connection, these fit into PgBouncer's default pool of 20.
const CONNECTIONS: usize = 16;
/// Additional connections, for idle transactions that would keep other snapshots waiting.
const PARKED: usize = 32;
/// How long other snapshots may join a transaction. Limited, since the server retains deleted rows for it.
const SHARED_FOR: Duration = Duration::from_secs(1);
/// How long a transaction may be idle while others wait for its connection and no more can be parked.
const IDLE_MAX: Duration = Duration::from_secs(1);
/// How long a lookup waits for a transaction that another is beginning, whose connection may be dead.
const OPENING_WAIT: Duration = Duration::from_millis(50);
/// The most keys of a lookup.
const LOOKUP_KEYS_MAX: usize = 32;

/// The timeout keeps a forgotten snapshot, or one of a paused process, from holding up the server's vacuum.
/// The plan of a prepared statement is kept while its table grows, so it must use the index also while the table is small.
const BEGIN: &str = "BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY; \
    SET LOCAL idle_in_transaction_session_timeout = '60s'; SET LOCAL enable_seqscan = off";
/// The table of long keys has no index. The penalty for scanning it would spoil the plan, and set off the JIT compiler.
const ALLOW_TABLE_SCANS: &str = "SET LOCAL enable_seqscan = on";

/// What a snapshot asks for.
#[derive(Clone, Copy)]
pub(crate) enum Query<'a> {
    /// The entries at these keys.
    Keys(&'a [Bytes]),
    /// A statement and its parameters. The function is told whether there are long keys.
    Sql(&'a (dyn Fn(bool) -> String + Sync), &'a [Parameter<'a>]),
}

impl<'a> Query<'a> {
    /// The keys, if this is a *lookup*: a query so small that others can wait for it.
    fn as_lookup(self) -> Option<&'a [Bytes]> {
        match self {
            Self::Keys(keys) if keys.len() <= LOOKUP_KEYS_MAX => Some(keys),
            Self::Keys(_) | Self::Sql(..) => None,
        }
    }

    async fn send(self, client: &Session, has_long: bool) -> Result<Vec<Row>, Error> {
        match self {
            Self::Sql(sql, values) => client.query_typed(&sql(has_long), values).await,
            Self::Keys(keys) => {
                let keys = Vec::from_iter(keys.iter().map(|key| &key[..]));
                if has_long {
                    client.query_typed(schema::FIND, &[(&keys, Type::BYTEA_ARRAY)]).await
                } else {
                    client.run(&schema::FIND_INDEXED, &[&keys]).await
                }
            }
        }
    }
}

pub(crate) struct Pool {
    connect: Connect,
    /// The epoch in which this process holds the database. A higher one there means that it has been replaced.
    epoch: i64,
    /// The connections that are in no transaction.
    idle: Mutex<Vec<Session>>,
    /// The open transactions, oldest first.
    transactions: watch::Sender<Vec<Weak<Pinned>>>,
    /// The last transaction that a lookup has begun, until its first response has come.
    opening: Mutex<Weak<Opening>>,
    /// The highest revision that was read. A reader can see a commit before the committer learns that it is done.
    revision_seen: AtomicU64,
    /// Notified when the server has been replaced.
    pub(crate) abandoned: Notify,
    /// Each transaction holds one of these, or one of `parking` once it is parked.
    permits: Arc<Semaphore>,
    parking: Arc<Semaphore>,
    shared: Arc<Shared>,
}

/// A transaction that is being begun.
struct Opening {
    /// The revision that it will see at least.
    floor: u64,
    /// It keeps the transaction open for those that wait, also if its first reader is done at once.
    opened: watch::Receiver<Option<Arc<Pinned>>>,
}

impl Pool {
    pub(crate) fn new(connect: Connect, epoch: i64, shared: Arc<Shared>) -> Arc<Self> {
        Arc::new(Self {
            connect,
            epoch,
            idle: Mutex::default(),
            transactions: watch::Sender::default(),
            opening: Mutex::default(),
            revision_seen: AtomicU64::new(0),
            abandoned: Notify::new(),
            permits: Arc::new(Semaphore::new(CONNECTIONS)),
            parking: Arc::new(Semaphore::new(PARKED)),
            shared,
        })
    }

    pub(crate) fn world(&self) -> &dyn World {
        &*self.shared.world
    }

    fn has_long_keys(&self) -> bool {
        self.shared.has_long.load(Ordering::Acquire)
    }

    /// The revision that a snapshot taken now has to see.
    pub(crate) fn floor(&self) -> u64 {
        self.revision_seen.load(Ordering::Acquire).max(*self.shared.visible.borrow())
    }

    /// Reads in a transaction that sees at least the revision `floor`.
    pub(crate) async fn read(
        self: &Arc<Self>,
        floor: u64,
        query: Query<'_>,
    ) -> Result<(Arc<Pinned>, Vec<Row>), ReadFailure> {
        let mut joined = self.newest_that_serves(floor);
        if joined.is_none() && query.as_lookup().is_some() {
            joined = self.join_opening(floor).await;
        }

        let mut transactions = self.transactions.subscribe();
        let pinned = {
            // One future for all rounds, so that this read keeps its place in the queue.
            let mut permit = pin!(Arc::clone(&self.permits).acquire_owned());
            loop {
                if let Some(pinned) = joined.take().or_else(|| self.newest_that_serves(floor)) {
                    break pinned;
                }
                tokio::select! {
                    biased;
                    _ = transactions.changed() => {}
                    Ok(permit) = &mut permit => return self.begin(permit, floor, query).await,
                    () = self.world().sleep(RETRY_DELAY) => self.reclaim_idle(),
                }
            }
        };
        let rows = pinned.rows(query).await?;
        Ok((pinned, rows))
    }

    fn newest_that_serves(&self, floor: u64) -> Option<Arc<Pinned>> {
        let newest = self.transactions.borrow().last()?.upgrade()?;
        newest.serves(floor, self.world().mono()).then_some(newest)
    }

    /// Waits for the transaction that another lookup is beginning, if that will see the revision `floor`.
    async fn join_opening(&self, floor: u64) -> Option<Arc<Pinned>> {
        let opening = self.opening.lock().upgrade();
        let mut opened = opening.filter(|opening| opening.floor >= floor)?.opened.clone();
        let deadline = Deadline::after(self.world(), OPENING_WAIT);
        // It changes once, or its sender is dropped after a failure.
        within(self.world(), deadline, opened.changed()).await.ok()?.ok()?;
        let pinned = opened.borrow().clone()?;
        pinned.serves(floor, self.world().mono()).then_some(pinned)
    }

    async fn query(&self, client: &Session, query: Query<'_>) -> Result<Vec<Row>, Error> {
        loop {
            let has_long = self.has_long_keys();
            let rows = if has_long {
                let (allowed, rows) = futures_util::join!(
                    client.batch_execute(ALLOW_TABLE_SCANS),
                    query.send(client, has_long),
                );
                allowed.and(rows)?
            } else {
                query.send(client, has_long).await?
            };
            // The first long key may have been committed just before the transaction began.
            if has_long == self.has_long_keys() {
                return Ok(rows);
            }
        }
    }

    /// Gives up the connections to a server that has been replaced, and has the reads that wait there begin anew.
    pub(crate) fn abandon_connections(&self) {
        self.idle.lock().clear();
        self.abandoned.notify_waiters();
    }

    /// Takes a connection out of the pool, for the committer. Waits in line with the readers.
    pub(crate) async fn give_up_connection(&self) -> Option<Session> {
        let _turn = self.permits.acquire().await;
        self.idle.lock().pop()
    }

    /// Opens a connection. After a refusal the caller keeps its permit for a while, so that waiting readers do not flood the server.
    async fn connect(&self) -> Result<Session, ReadFailure> {
        let opened = connection::open(&self.connect, self.world()).await;
        if opened.as_ref().is_err_and(|error| error.as_db_error().is_some()) {
            self.world().sleep(10 * RETRY_DELAY).await;
        }
        Ok(Session::prepare(opened?).await?)
    }

    /// Begins a transaction and reads from it, in one round trip.
    async fn begin(
        self: &Arc<Self>,
        permit: OwnedSemaphorePermit,
        floor: u64,
        query: Query<'_>,
    ) -> Result<(Arc<Pinned>, Vec<Row>), ReadFailure> {
        let idle = self.idle.lock().pop().filter(|client| !client.is_closed());
        let client = match idle {
            Some(client) => client,
            None => self.connect().await?,
        };

        let (announce, opened) = watch::channel(None);
        let opening = Arc::new(Opening { floor: self.floor(), opened });
        if query.as_lookup().is_some() {
            *self.opening.lock() = Arc::downgrade(&opening);
        }

        let begun = self.world().mono();
        let (started, head, rows) = futures_util::join!(
            client.batch_execute(BEGIN),
            client.run(&schema::READ_REVISION, &[]),
            self.query(&client, query),
        );
        let head = started.and(head)?.pop().ok_or(ReadFailure::Behind)?;
        let rows = rows?;

        let revision = unsigned(head.get(0));
        let epoch: i64 = head.get(1);
        if epoch > self.epoch {
            return Err(ReadFailure::Replaced);
        }
        if revision < floor {
            // Until the committer has noticed the loss and skipped ahead.
            return Err(ReadFailure::Behind);
        }
        self.revision_seen.fetch_max(revision, Ordering::AcqRel);

        let pool = Arc::clone(self);
        let last_used = Mutex::new(self.world().mono());
        let held = Some(HeldConnection { client, permit });
        let lease = Mutex::new(Some(Arc::new(Lease { pool, last_used, held })));
        let pinned = Arc::new(Pinned { revision, begun, lease, lookups: OnceLock::new() });
        self.transactions.send_modify(|open| {
            open.retain(|other| other.upgrade().is_some_and(|other| other.lease.lock().is_some()));
            open.push(Arc::downgrade(&pinned));
        });
        announce.send_replace(Some(Arc::clone(&pinned)));
        Ok((pinned, rows))
    }

    /// Frees permits for reads that wait: parks idle transactions, or ends them if there is no room for that.
    fn reclaim_idle(&self) {
        let now = self.world().mono();
        for pinned in self.transactions.borrow().iter().filter_map(Weak::upgrade) {
            let mut lease = pinned.lease.lock();
            // A query under way has a reference of its own.
            let Some(Lease { last_used, held: Some(HeldConnection { permit, .. }), .. }) =
                lease.as_mut().and_then(Arc::get_mut)
            else {
                continue;
            };
            if Arc::ptr_eq(permit.semaphore(), &self.parking) {
                continue;
            }

            if let Ok(parked) = Arc::clone(&self.parking).try_acquire_owned() {
                // This drops the permit of the pool, which goes to the next read in the queue.
                *permit = parked;
            } else if now.since(*last_used.lock()) >= IDLE_MAX {
                *lease = None;
            }
        }
    }
}

/// A read-only transaction.
pub(crate) struct Pinned {
    pub(crate) revision: u64,
    begun: Mono,
    /// `None` once the transaction has ended.
    lease: Mutex<Option<Arc<Lease>>>,
    /// Started by the first lookup after the read that began the transaction.
    lookups: OnceLock<Lookups>,
}

impl Pinned {
    fn serves(&self, floor: u64, now: Mono) -> bool {
        self.revision >= floor && now.since(self.begun) < SHARED_FOR && self.lease.lock().is_some()
    }

    fn lease(&self) -> Result<Arc<Lease>, ReadFailure> {
        self.lease.lock().clone().ok_or(ReadFailure::Ended)
    }

    pub(crate) async fn rows(self: &Arc<Self>, query: Query<'_>) -> Result<Vec<Row>, ReadFailure> {
        let Some(keys) = query.as_lookup() else { return self.send(query).await };
        // While this is held, the transaction does not count as idle.
        let lease = self.lease()?;
        self.lookups.get_or_init(|| self.start_lookups(lease.pool.world())).find(keys).await
    }

    fn start_lookups(self: &Arc<Self>, world: &dyn World) -> Lookups {
        let transaction = Arc::downgrade(self);
        Lookups::start(world, move |keys| {
            let transaction = transaction.upgrade();
            async move { transaction.ok_or(ReadFailure::Ended)?.send(Query::Keys(&keys)).await }
        })
    }

    async fn send(&self, query: Query<'_>) -> Result<Vec<Row>, ReadFailure> {
        let lease = self.lease()?;
        let HeldConnection { client, .. } = lease.held.as_ref().ok_or(ReadFailure::Ended)?;
        let rows = lease.pool.query(client, query).await;
        *lease.last_used.lock() = lease.pool.world().mono();

        // After an error, PostgreSQL refuses all further statements of a transaction.
        if rows.is_err() {
            *self.lease.lock() = None;
        }
        Ok(rows?)
    }
}

/// A connection in a transaction. On drop it returns to the pool, unless it was parked.
struct Lease {
    pool: Arc<Pool>,
    last_used: Mutex<Mono>,
    /// Taken only on drop.
    held: Option<HeldConnection>,
}

struct HeldConnection {
    client: Session,
    /// The semaphore that it is of tells whether the connection is parked.
    permit: OwnedSemaphorePermit,
}

impl Drop for Lease {
    fn drop(&mut self) {
        let Some(HeldConnection { client, permit }) = self.held.take() else { return };
        let pool = Arc::clone(&self.pool);
        let end = async move {
            if client.batch_execute("COMMIT").await.is_ok()
                && Arc::ptr_eq(permit.semaphore(), &pool.permits)
            {
                pool.idle.lock().push(client);
            }
            // Last, so that the read that gets the permit finds the connection.
            drop(permit);
        };
        drop(self.pool.world().spawn("end of a view", Box::pin(end)));
    }
}
