//! A lazy connection pool, and statements on it.
//!
//! | for | use |
//! |---|---|
//! | statements that change nothing | [`PostgresClient::read`]: on one connection that they share, and sent again once if it is lost |
//! | one other statement | [`PostgresClient::write`] |
//! | several that belong together | [`PostgresClient::lease`] and [`Lease::transaction`] |
//! | a transaction that waits for other work | [`Lease::begin`] and [`Lease::commit`] |
//! | notifications | [`PostgresClient::listen`] |
//!
//! There is no background task: the next statement reconnects, and a failed connect is cached for a moment.

use super::{
    cancel,
    connections::Connections,
    fault::{PostgresFault, read_only},
    hosts::InTurn,
    lease::Lease,
    statement::{Sql, Values, is_outdated, rows},
    target::PostgresTarget,
};
use crate::ConnectorContext;
use deadpool_postgres::{
    ConfigConnectImpl, ManagerConfig, Object, Pool, PoolError, RecyclingMethod, Runtime,
    TimeoutType,
};
use outrigger_kernel::{Deadline, TaskHandle, within};
use outrigger_resources::{Issue, Settings};
use std::{
    fmt,
    future::poll_fn,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};
use tokio::sync::mpsc;
use tokio_postgres::{AsyncMessage, Client, Config, Error, Row, Socket, tls::MakeTlsConnect};
use tokio_postgres_rustls::MakeRustlsConnect;

/// How long a failed connect is cached.
const FAILURE_TTL: Duration = Duration::from_millis(250);
/// Capacity of the notification queue.
const NOTIFICATIONS: usize = 1_024;

/// True on a standby, and where transactions are read-only by default.
const IS_READ_ONLY: &str = "SELECT current_setting('transaction_read_only') = 'on'";

type Connection =
    tokio_postgres::Connection<Socket, <MakeRustlsConnect as MakeTlsConnect<Socket>>::Stream>;

/// A client for a component's server. Cheap to clone; clones share the connections.
#[derive(Clone)]
pub struct PostgresClient(Arc<Connections>);

impl PostgresClient {
    /// Reads the settings that all PostgreSQL components have in common, without connecting.
    ///
    /// # Errors
    /// If a setting is missing or invalid.
    pub fn open(settings: &Settings<'_>, context: &ConnectorContext) -> Result<Self, Issue> {
        let target = PostgresTarget::read(settings, context.origin())?;
        let tls = MakeRustlsConnect::new(target.tls.clone());
        let config = ManagerConfig { recycling_method: RecyclingMethod::Fast };
        let connect =
            InTurn(target.hosts.clone(), ConfigConnectImpl { tls }, Arc::clone(&context.world));
        let manager =
            deadpool_postgres::Manager::from_connect(target.config.clone(), connect, config);
        let pool = Pool::builder(manager)
            .max_size(target.connections)
            .runtime(Runtime::Tokio1)
            .wait_timeout(Some(target.request_timeout))
            .create_timeout(Some(target.hosts.total_timeout()))
            .build()
            .map_err(|error| settings.unusable("connectionString", &error.to_string()))?;
        Ok(Self(Arc::new(Connections::new(target, context.clone(), pool))))
    }

    /// Marks a component that is of no use with a read-only server, so that its ping fails there.
    pub(super) fn for_writes(self) -> Self {
        self.0.writes.store(true, Ordering::Relaxed);
        self
    }

    /// Offers a ping on the connection that reads share.
    pub(super) fn with_reading_ping(self) -> Self {
        self.0.context.offer_ping(&self, |client| async move { client.reading_ping().await });
        self
    }

    /// Pings the server on the connection that reads share.
    pub(super) async fn reading_ping(&self) -> Result<(), PostgresFault> {
        let rows = self.read(&Sql::new(IS_READ_ONLY, []), &[]).await;
        let is_true = |row: &Row| row.try_get(0).unwrap_or_default();
        self.judge(rows.map(|rows| rows.iter().any(is_true)))
    }

    /// Offers a ping that keeps no connection from the app's statements.
    pub(super) fn with_leasing_ping(self) -> Self {
        self.0.context.offer_ping(&self, |client| async move { client.judge(client.ping().await) });
        self
    }

    /// Whether the server is read-only.
    async fn ping(&self) -> Result<bool, PostgresFault> {
        let pool = &self.0.pool;
        let status = pool.status();
        if pool.is_closed() {
            Ok(false)
        } else if status.available == 0 && status.size >= status.max_size {
            // Long statements may hold every connection of a healthy server.
            self.connect().await.map(|_| false).map_err(|error| self.explain(&error))
        } else {
            self.lease(self.due()).await?.holds(IS_READ_ONLY).await
        }
    }

    /// A connection outside the pool.
    async fn connect(&self) -> Result<(Client, Connection), Error> {
        let Connections { target, context, .. } = &*self.0;
        let tls = MakeRustlsConnect::new(target.tls.clone());
        let connect = async |config: Config| config.connect(tls.clone()).await;
        target.hosts.connect(&*context.world, connect).await
    }

    /// Runs `statements` one by one on a connection of their own. They are in no transaction, and have no deadline.
    pub(super) async fn run_alone(&self, statements: &[String]) -> Result<(), PostgresFault> {
        let (client, connection) = self.connect().await.map_err(|error| self.explain(&error))?;
        let running = async {
            // Behind a pooler, the setting would reach other clients.
            if self.names_statements() {
                client.batch_execute("SET statement_timeout = 0").await?;
            }
            for statement in statements {
                client.batch_execute(statement).await?;
            }
            Ok::<_, Error>(())
        };
        tokio::select! {
            biased;
            result = running => result.map_err(|error| self.explain(&error)),
            _ = connection => Err(self.lost()),
        }
    }

    /// The result of a ping that has asked whether the server is read-only.
    fn judge(&self, is_read_only: Result<bool, PostgresFault>) -> Result<(), PostgresFault> {
        if is_read_only? && self.0.writes.load(Ordering::Relaxed) {
            self.0.found_read_only();
            return Err(PostgresFault::timeout(&self.0.target, &read_only(), false));
        }
        Ok(())
    }

    pub(super) fn target(&self) -> &PostgresTarget {
        &self.0.target
    }

    /// Whether a connection keeps prepared statements between transactions.
    pub(super) fn prepares(&self) -> bool {
        self.0.target.prepares
    }

    /// Whether statements are prepared under names. This is known once there is a connection.
    pub(super) fn names_statements(&self) -> bool {
        self.0.names_statements()
    }

    /// The server's address, for messages.
    #[must_use]
    pub fn place(&self) -> &str {
        &self.0.target.place
    }

    /// The component's context.
    pub(super) fn context(&self) -> &ConnectorContext {
        &self.0.context
    }

    /// Runs a read-only statement and returns its rows.
    pub(super) async fn read(
        &self,
        sql: &Sql,
        values: Values<'_>,
    ) -> Result<Vec<Row>, PostgresFault> {
        match self.read_once(sql, values).await {
            Err(fault) if fault.is_uncertain() || is_outdated(fault.code()) => {
                self.read_once(sql, values).await.map_err(PostgresFault::for_read)
            }
            result => result,
        }
    }

    async fn read_once(&self, sql: &Sql, values: Values<'_>) -> Result<Vec<Row>, PostgresFault> {
        let Connections { target, context, .. } = &*self.0;
        let due = self.due();
        let object = self.reader(due).await?;
        let reading = rows(self.names_statements(), &object, &object.statement_cache, sql, values);
        let Ok(result) = within(&*context.world, due, reading).await else {
            // The next read uses another connection.
            *self.0.reader() = None;
            if let Some(object) = Arc::into_inner(object) {
                cancel::abandon(&self.0, object, None);
            }
            return Err(PostgresFault::timeout(target, "did not answer in time", false));
        };
        result.map_err(|error| PostgresFault::of(target, &error))
    }

    /// The connection that reads share. In a pool of one it is returned after each read.
    async fn reader(&self, due: Deadline) -> Result<Arc<Object>, PostgresFault> {
        let shared = self.0.reader().clone().filter(|object| !object.is_closed());
        if let Some(object) = shared {
            return Ok(object);
        }
        let object = self.lease(due).await?.into_object().ok_or_else(|| self.lost())?;
        let object = Arc::new(object);
        if self.0.target.connections > 1 {
            *self.0.reader() = Some(Arc::clone(&object));
        }
        Ok(object)
    }

    /// Executes a statement and returns the number of changed rows.
    pub(super) async fn write(
        &self,
        sql: &Sql,
        values: Values<'_>,
        due: Deadline,
    ) -> Result<u64, PostgresFault> {
        self.lease(due).await?.write(sql, values).await
    }

    /// Converts a driver error into a message with cause and remedy.
    pub(super) fn explain(&self, error: &Error) -> PostgresFault {
        PostgresFault::of(&self.0.target, error)
    }

    /// The error for a lost notification connection.
    pub(super) fn lost(&self) -> PostgresFault {
        PostgresFault::timeout(&self.0.target, "closed the connection", false)
    }

    /// The response timeout.
    pub(super) fn timeout(&self) -> Duration {
        self.0.target.request_timeout
    }

    /// The default deadline of a statement.
    pub(super) fn due(&self) -> Deadline {
        self.0.due()
    }

    /// Checks out a connection for one task. Statements that do not finish by `due` fail.
    pub(super) async fn lease(&self, due: Deadline) -> Result<Lease, PostgresFault> {
        let Connections { target, context, pool, failure, .. } = &*self.0;
        let failure = || failure.lock();
        if let Some((until, fault)) = &*failure()
            && context.world.mono() < *until
        {
            return Err(fault.clone());
        }

        let timeout = || PostgresFault::timeout(target, "did not answer in time", false);
        let getting = async {
            self.0.abandoned.ended().await;
            pool.get().await
        };
        let got = within(&*context.world, due, getting).await.map_err(|_| timeout())?;
        let fault = match got {
            Ok(object) => {
                return Ok(Lease::new(Arc::clone(&self.0), object, due.earliest(self.due())));
            }
            Err(PoolError::Backend(error)) => PostgresFault::of(target, &error).for_read(),
            Err(PoolError::Closed) => {
                return Err(PostgresFault::timeout(
                    target,
                    "was closed by the operation close",
                    false,
                ));
            }
            Err(PoolError::Timeout(TimeoutType::Wait)) => {
                let why = "is busy: all connections were in use for too long; raise maxConns";
                return Err(PostgresFault::timeout(target, why, false));
            }
            Err(_) => timeout(),
        };

        // If other connections are open, only this one failed, not the server.
        if pool.status().size == 0 {
            *failure() = Some((context.world.mono().plus(FAILURE_TTL), fault.clone()));
        }
        Err(fault)
    }

    /// Closes connections that have exceeded the idle timeout.
    pub(super) fn close_idle(&self) {
        let idle = self.0.target.idle;
        *self.0.reader() = None;
        self.0.pool.retain(|_, metrics| metrics.last_used() < idle);
    }

    /// Closes all connections; statements fail from then on.
    pub(super) fn close(&self) {
        self.0.pool.close();
    }

    /// Listens to `channel` on a dedicated connection. The stream ends when that connection is lost.
    pub(super) async fn listen(&self, channel: &str) -> Result<Notifications, PostgresFault> {
        let Connections { target, context, .. } = &*self.0;
        let (sender, payloads) = mpsc::channel(NOTIFICATIONS);
        let opening = async {
            let (client, mut connection) = self.connect().await?;
            let receiving = async move {
                while let Some(Ok(message)) = poll_fn(|cx| connection.poll_message(cx)).await {
                    if let AsyncMessage::Notification(notification) = message
                        && sender.send(notification.payload().to_owned()).await.is_err()
                    {
                        return;
                    }
                }
            };

            let task = context.world.spawn("PostgreSQL notifications", Box::pin(receiving));
            let notifications = Notifications { payloads, _client: client, task: Some(task) };
            notifications._client.batch_execute(&format!("LISTEN {channel}")).await?;
            Ok(notifications)
        };

        let due = Deadline::after(&*context.world, target.hosts.total_timeout());
        let opened = within(&*context.world, due, opening).await;
        let opened =
            opened.map_err(|_| PostgresFault::timeout(target, "did not answer in time", false))?;
        opened.map_err(|error: Error| PostgresFault::of(target, &error).for_read())
    }
}

/// The notifications of a channel since `LISTEN`.
pub(super) struct Notifications {
    payloads: mpsc::Receiver<String>,
    _client: tokio_postgres::Client,
    task: Option<TaskHandle>,
}

impl Notifications {
    /// The next payload; `None` when the connection is lost.
    pub(super) async fn next(&mut self) -> Option<String> {
        self.payloads.recv().await
    }
}

impl Drop for Notifications {
    fn drop(&mut self) {
        if let Some(task) = self.task.take() {
            task.abort();
        }
    }
}

impl fmt::Debug for PostgresClient {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "PostgreSQL at {}", self.place())
    }
}
