//! One multiplexed connection for all commands of a component, made lazily and again when it is lost.
//!
//! | for | use |
//! |---|---|
//! | commands that change nothing | [`Client::read`], [`Client::read_all`]: sent again once if the connection is lost |
//! | other commands and scripts | [`Client::write`], [`Client::write_all`], [`Client::run`] |
//! | commands that wait, such as `XREADGROUP ... BLOCK` | a connection of their own: [`Client::dedicated`] |
//! | channels and key space notifications | [`Client::pubsub`] |
//!
//! Commands are pipelined. There is no background task: the next command reconnects, and a failed connect is cached for a
//! moment.

use super::{
    fault::Fault,
    target::{Kind, Target, older},
};
use crate::ConnectorContext;
use arc_swap::ArcSwapOption;
use outrigger_kernel::{Deadline, Mono, within};
use outrigger_resources::{Issue, Settings};
use redis::{
    AsyncConnectionConfig, Cmd, ErrorKind, FromRedisValue, Pipeline, PushInfo, PushKind,
    RedisError, RedisFuture, RedisResult, ScriptInvocation, Value,
    aio::{ConnectionLike, MultiplexedConnection, PubSub},
    cluster_async::ClusterConnection,
    cluster_routing::{Route, RoutingInfo, SingleNodeRoutingInfo, SlotAddr},
};
use std::{
    fmt,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};
use tokio::sync::Mutex;

/// How long a failed connect is cached.
const FAILURE_TTL: Duration = Duration::from_millis(250);
/// Commands that wait to be written to the connection.
const QUEUE: usize = 1_024;

/// A Redis as a component names it. Cheap to clone; clones share the connection.
#[derive(Clone)]
pub struct Client(Arc<Inner>);

struct Inner {
    target: Target,
    means: ConnectorContext,
    shared: ArcSwapOption<Shared>,
    /// Single flight for connecting, with the cached failure and its expiry.
    connecting: Mutex<Option<(Mono, Fault)>>,
    connections: AtomicU64,
}

struct Shared {
    number: u64,
    connection: Connection,
}

/// A connection to a server, or to all of a cluster.
#[derive(Clone)]
pub enum Connection {
    /// To one server.
    Node(MultiplexedConnection),
    /// To all servers of a cluster: commands find their way by their first key.
    Cluster(ClusterConnection),
}

impl Client {
    /// Reads what all components of this system have in common. Connects to nothing.
    ///
    /// # Errors
    /// What is wrong with the settings.
    pub fn open(settings: &Settings<'_>, means: &ConnectorContext) -> Result<Self, Issue> {
        Ok(Self(Arc::new(Inner {
            target: Target::read(settings, means.origin())?,
            means: means.clone(),
            shared: ArcSwapOption::empty(),
            connecting: Mutex::default(),
            connections: AtomicU64::default(),
        })))
    }

    /// Whether keys live on several servers, so that not all of them can change together.
    #[must_use]
    pub fn is_cluster(&self) -> bool {
        self.0.target.kind == Kind::Cluster
    }

    /// The number of its database.
    #[must_use]
    pub fn database(&self) -> i64 {
        self.0.target.database
    }

    /// The answer to a command that changes nothing.
    ///
    /// # Errors
    /// What went wrong.
    pub async fn read<T: FromRedisValue>(&self, command: &Cmd) -> Result<T, Fault> {
        match self.write(command).await {
            Err(fault) if fault.is_uncertain() => {
                self.write(command).await.map_err(Fault::of_reading)
            }
            answer => answer,
        }
    }

    /// The answers to commands that change nothing. In a cluster, all of their keys are in one slot.
    ///
    /// # Errors
    /// What went wrong.
    pub async fn read_all<T: FromRedisValue>(&self, commands: &Pipeline) -> Result<T, Fault> {
        match self.write_all(commands).await {
            Err(fault) if fault.is_uncertain() => {
                self.write_all(commands).await.map_err(Fault::of_reading)
            }
            answer => answer,
        }
    }

    /// The answer to a command that changes nothing; in a cluster, of the primary that has `slot`.
    ///
    /// # Errors
    /// What went wrong.
    pub async fn read_at<T: FromRedisValue>(&self, slot: u16, command: &Cmd) -> Result<T, Fault> {
        let shared = self.shared().await?;
        let Connection::Cluster(cluster) = &shared.connection else {
            return self.read(command).await;
        };
        let primary = SingleNodeRoutingInfo::SpecificNode(Route::new(slot, SlotAddr::Master));
        let routing = RoutingInfo::SingleNode(primary);
        let answer = cluster.clone().route_command(command.clone(), routing).await;
        let answer = answer.and_then(|answer| Ok(T::from_redis_value(answer)?));
        answer.map_err(|error| self.failed(&shared, &error).of_reading())
    }

    /// Carries out a command.
    ///
    /// # Errors
    /// What went wrong.
    pub async fn write<T: FromRedisValue>(&self, command: &Cmd) -> Result<T, Fault> {
        let shared = self.shared().await?;
        let answer = command.query_async(&mut shared.connection.clone()).await;
        answer.map_err(|error| self.failed(&shared, &error))
    }

    /// Carries out several commands. In a cluster, all of their keys are in one slot.
    ///
    /// # Errors
    /// What went wrong.
    pub async fn write_all<T: FromRedisValue>(&self, commands: &Pipeline) -> Result<T, Fault> {
        let shared = self.shared().await?;
        let answer = commands.query_async(&mut shared.connection.clone()).await;
        answer.map_err(|error| self.failed(&shared, &error))
    }

    /// Runs a script. In a cluster, all of its keys are in one slot.
    ///
    /// # Errors
    /// What went wrong.
    pub async fn run<T: FromRedisValue>(&self, script: &ScriptInvocation<'_>) -> Result<T, Fault> {
        let shared = self.shared().await?;
        let answer = script.invoke_async(&mut shared.connection.clone()).await;
        answer.map_err(|error| self.failed(&shared, &error))
    }

    /// A connection of the caller's own, for commands that wait for up to `block` before they answer. When it fails, drop it and ask
    /// for another; [`Client::explain`] says why in words.
    ///
    /// # Errors
    /// Why there is none.
    pub async fn dedicated(&self, block: Duration) -> Result<Connection, Fault> {
        let limit = self.0.target.answer_within.map(|limit| limit + block);
        self.in_time(self.due(), self.0.connect(limit, None)).await
    }

    /// A connection that receives what is published. It ends when the connection is lost; then ask for another. In a cluster it
    /// is to one of its servers, which hears what is published anywhere but tells of changes to its own keys only.
    ///
    /// # Errors
    /// Why there is none.
    pub async fn pubsub(&self) -> Result<PubSub, Fault> {
        let connecting = async {
            let client = match &self.0.target.kind {
                Kind::Sentinel { master } => self.0.target.primary(master).await?,
                Kind::Single | Kind::Cluster => self.0.target.client()?,
            };
            older(&client)?.get_async_pubsub().await
        };
        self.in_time(self.due(), connecting).await
    }

    /// An error of a [`dedicated`](Self::dedicated) connection in words.
    #[must_use]
    pub fn explain(&self, error: &RedisError) -> Fault {
        Fault::of(&self.0.target, error)
    }

    /// That a connection of the caller's own has ended.
    #[must_use]
    pub fn lost(&self) -> Fault {
        self.explain(&std::io::Error::from(std::io::ErrorKind::ConnectionReset).into()).of_reading()
    }

    async fn shared(&self) -> Result<Arc<Shared>, Fault> {
        match self.0.shared.load_full() {
            Some(shared) => Ok(shared),
            // Boxed: connecting is rare, and needs much room.
            None => Box::pin(self.connect()).await,
        }
    }

    async fn connect(&self) -> Result<Arc<Shared>, Fault> {
        let inner = &self.0;
        let mut found = inner.connecting.lock().await;
        if let Some(shared) = inner.shared.load_full() {
            return Ok(shared);
        }
        let world = &*inner.means.world;
        if let Some((until, fault)) = &*found
            && world.mono() < *until
        {
            return Err(fault.clone());
        }
        *found = None;
        let number = inner.connections.fetch_add(1, Ordering::Relaxed);
        match self.connect_with_retries(number).await {
            Ok(connection) => {
                let shared = Arc::new(Shared { number, connection });
                inner.shared.store(Some(Arc::clone(&shared)));
                Ok(shared)
            }
            Err(fault) => {
                *found = Some((world.mono().plus(FAILURE_TTL), fault.clone()));
                Err(fault)
            }
        }
    }

    /// Connects, and retries transient failures.
    async fn connect_with_retries(&self, number: u64) -> Result<Connection, Fault> {
        let Inner { target, means, .. } = &*self.0;
        let mut pause = target.pauses.0;
        let (mut tries, due) = (0, self.due());
        loop {
            let connecting = self.0.connect(target.answer_within, Some((self, number)));
            let outcome = self.in_time(due, connecting).await;
            let is_transient = outcome.as_ref().is_err_and(Fault::is_transient);
            if !is_transient || tries == target.retries || due.remaining(means.world.mono()) < pause
            {
                return outcome;
            }
            tries += 1;
            means.world.sleep(pause).await;
            pause = (pause * 2).min(target.pauses.1);
        }
    }

    /// By when a connection has to be there.
    fn due(&self) -> Deadline {
        Deadline::after(&*self.0.means.world, self.0.target.connect_within)
    }

    async fn in_time<T>(
        &self,
        due: Deadline,
        connecting: impl Future<Output = RedisResult<T>>,
    ) -> Result<T, Fault> {
        let Inner { target, means, .. } = &*self.0;
        let outcome = within(&*means.world, due, connecting).await;
        let outcome = outcome
            .unwrap_or_else(|_| Err(std::io::Error::from(std::io::ErrorKind::TimedOut).into()));
        outcome.map_err(|error| Fault::connecting(target, &error))
    }

    /// What went wrong, and whether that connection is of no use any more.
    fn failed(&self, shared: &Shared, error: &RedisError) -> Fault {
        let lost = matches!(error.kind(), ErrorKind::Io | ErrorKind::Parse);
        let moved = matches!(error.code(), Some("READONLY" | "NOAUTH"));
        if !self.is_cluster() && (lost || moved) {
            self.0.forget(shared.number);
        }
        Fault::of(&self.0.target, error)
    }
}

impl Inner {
    /// Connects. With a client, its shared connection is forgotten as soon as the server closes it.
    async fn connect(
        &self,
        answer_within: Option<Duration>,
        shared: Option<(&Client, u64)>,
    ) -> RedisResult<Connection> {
        let client = match &self.target.kind {
            Kind::Cluster => {
                let cluster = self.target.cluster(answer_within)?;
                return cluster.get_async_connection().await.map(Connection::Cluster);
            }
            Kind::Sentinel { master } => self.target.primary(master).await?,
            Kind::Single => self.target.client()?,
        };
        let config = AsyncConnectionConfig::new()
            .set_connection_timeout(None)
            .set_response_timeout(answer_within)
            .set_pipeline_buffer_size(QUEUE);
        let told = match shared {
            None => config.clone(),
            Some((client, number)) => {
                let inner = Arc::downgrade(&client.0);
                config.clone().set_push_sender(move |push: PushInfo| {
                    if push.kind == PushKind::Disconnection
                        && let Some(inner) = inner.upgrade()
                    {
                        inner.forget(number);
                    }
                    Ok::<(), ()>(())
                })
            }
        };
        let connected = match client.get_multiplexed_async_connection_with_config(&told).await {
            // Servers before Redis 6 word it in their own ways.
            Err(error)
                if error.kind() == ErrorKind::RESP3NotSupported
                    || error.to_string().contains("unknown command") =>
            {
                older(&client)?.get_multiplexed_async_connection_with_config(&config).await
            }
            outcome => outcome,
        };
        let mut connection = connected?;
        // A server that still loads its data takes connections already.
        match redis::cmd("PING").exec_async(&mut connection).await {
            Err(error) if error.code() == Some("LOADING") => Err(error),
            _ => Ok(Connection::Node(connection)),
        }
    }

    fn forget(&self, number: u64) {
        let current = self.shared.load();
        if current.as_ref().is_some_and(|current| current.number == number) {
            self.shared.store(None);
        }
    }
}

impl fmt::Debug for Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Redis {:?}", self.0.target)
    }
}

impl fmt::Debug for Connection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Connection")
    }
}

impl ConnectionLike for Connection {
    fn req_packed_command<'a>(&'a mut self, command: &'a Cmd) -> RedisFuture<'a, Value> {
        match self {
            Self::Node(connection) => connection.req_packed_command(command),
            Self::Cluster(connection) => connection.req_packed_command(command),
        }
    }

    fn req_packed_commands<'a>(
        &'a mut self,
        commands: &'a Pipeline,
        offset: usize,
        count: usize,
    ) -> RedisFuture<'a, Vec<Value>> {
        match self {
            Self::Node(connection) => connection.req_packed_commands(commands, offset, count),
            Self::Cluster(connection) => connection.req_packed_commands(commands, offset, count),
        }
    }

    fn get_db(&self) -> i64 {
        match self {
            Self::Node(connection) => connection.get_db(),
            Self::Cluster(connection) => connection.get_db(),
        }
    }
}
