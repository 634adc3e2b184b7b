//! One multiplexed connection for all commands of a component, made lazily and again when it is lost.
//!
//! | for | use |
//! |---|---|
//! | commands that change nothing | [`RedisClient::read`], [`RedisClient::read_all`]: sent again once if the connection is lost |
//! | other commands and scripts | [`RedisClient::write`], [`RedisClient::write_all`], [`RedisClient::run`] |
//! | commands that wait, such as `XREADGROUP ... BLOCK` | a connection of their own: [`RedisClient::dedicated`] |
//! | channels and key space notifications | [`RedisClient::pubsub`] |
//!
//! Commands are pipelined. The next command reconnects, and a failed connect is cached for a moment. With sentinels, a
//! connection also ends when they name another primary. That to a [cluster](super::cluster) is replaced in the background.

use super::{
    cluster::{KnownNodes, with_source},
    connection::Connection,
    fault::RedisFault,
    sentinel::Sentinels,
    target::{Address, Kind, RedisTarget, with_resp2},
};
use crate::ConnectorContext;
use arc_swap::ArcSwapOption;
use futures_util::future::try_join_all;
use outrigger_kernel::{BoxFuture, Deadline, Mono, within};
use outrigger_resources::{Issue, Settings};
use outrigger_work::LoopBackoff;
use redis::{
    AsyncConnectionConfig, Cmd, ErrorKind, FromRedisValue, Pipeline, PushInfo, PushKind,
    RedisError, RedisResult, Script, ScriptInvocation, Value,
    aio::PubSub,
    cluster_routing::{Route, RoutingInfo, SingleNodeRoutingInfo, SlotAddr},
    cmd,
};
use std::{
    fmt,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};
use tokio::sync::Mutex;

/// How long a failed connect is cached.
const FAILURE_TTL: Duration = Duration::from_millis(250);
/// Capacity of the connection's command queue.
const QUEUE: usize = 1_024;

/// A client for a component's Redis. Cheap to clone; clones share the connection.
#[derive(Clone)]
pub struct RedisClient(Arc<RedisClientInner>);

struct RedisClientInner {
    target: RedisTarget,
    context: ConnectorContext,
    /// Empty until the first command, and after the connection was found unusable.
    shared: ArcSwapOption<SharedConnection>,
    /// Single flight for connecting.
    connecting: Arc<Mutex<Option<CachedFailure>>>,
    next_connection_number: AtomicU64,
    sentinels: Option<Arc<Sentinels>>,
    cluster_nodes: KnownNodes,
    /// Whether the component is known to write.
    writes: AtomicBool,
}

/// A failed connect. Commands that queued behind it get its error, instead of each waiting for a timeout of its own.
struct CachedFailure {
    until: Mono,
    fault: RedisFault,
}

struct SharedConnection {
    /// Tells it from its successors, which a late error of this one must not discard.
    number: u64,
    connection: Connection,
    /// The primary that the sentinels named.
    primary: Option<Address>,
}

/// A new connection.
struct Connected {
    connection: Connection,
    /// The primary that the sentinels named for it.
    primary: Option<Address>,
}

/// One page of a `SCAN`.
pub(super) struct ScanPage {
    pub(super) cursor: String,
    /// Those that are not UTF-8 are left out, since no request can name them.
    pub(super) keys: Vec<String>,
    /// The id of the server's process, for which alone the cursor is valid; empty if it is not known.
    pub(super) run: String,
    /// Its `CLUSTER NODES`, in a cluster.
    pub(super) nodes: String,
    /// Whether another server has answered. The library turns to any when one is unavailable, and its map of slots may be old.
    pub(super) is_of_another: bool,
}

/// The reply to a `SCAN`: the next cursor, and the keys.
type ScanReply = (String, Vec<Vec<u8>>);

impl ScanPage {
    fn new(reply: ScanReply, info: Option<redis::InfoDict>, nodes: String) -> Self {
        let (cursor, keys) = reply;
        Self {
            cursor,
            keys: keys.into_iter().filter_map(|key| String::from_utf8(key).ok()).collect(),
            run: info.and_then(|info| info.get("run_id")).unwrap_or_default(),
            nodes,
            is_of_another: false,
        }
    }
}

impl RedisClient {
    /// Reads the settings that all Redis components have in common, without connecting.
    ///
    /// # Errors
    /// If a setting is missing or invalid.
    pub fn open(settings: &Settings<'_>, context: &ConnectorContext) -> Result<Self, Issue> {
        let target = RedisTarget::read(settings, context.origin())?;
        let sentinels = match &target.kind {
            Kind::Sentinel { master } => Some(Sentinels::new(&target, master, &context.world)),
            Kind::Single | Kind::Cluster => None,
        };
        let client = Self::new(target, context, sentinels.map(Arc::new));
        context.offer_ping(&client, Self::ping);
        Ok(client)
    }

    fn new(
        target: RedisTarget,
        context: &ConnectorContext,
        sentinels: Option<Arc<Sentinels>>,
    ) -> Self {
        Self(Arc::new(RedisClientInner {
            target,
            context: context.clone(),
            shared: ArcSwapOption::empty(),
            connecting: Arc::default(),
            next_connection_number: AtomicU64::default(),
            sentinels,
            cluster_nodes: KnownNodes::default(),
            writes: AtomicBool::default(),
        }))
    }

    /// A client for the same servers with a connection of its own.
    pub(super) fn twin(&self) -> Self {
        Self::new(self.0.target.clone(), &self.0.context, self.0.sentinels.clone())
    }

    /// Marks a component that is of no use with a read-only server, so that its ping fails there.
    pub(crate) fn for_writes(self) -> Self {
        self.0.writes.store(true, Ordering::Relaxed);
        self
    }

    async fn ping(self) -> Result<(), RedisFault> {
        match self.write::<()>(&redis::cmd("PING")).await {
            // A user who may not ping has been answered all the same.
            Err(fault) if fault.code() != Some("NOPERM") => {
                return Err(fault.for_read());
            }
            _ => {}
        }

        if self.0.writes.load(Ordering::Relaxed) && !self.is_cluster() && is_read_only(&self).await
        {
            // After a failover the server's name may stand for another.
            self.0.shared.store(None);
            let error = redis::make_extension_error("READONLY".to_owned(), None);
            return Err(self.explain(&error));
        }
        Ok(())
    }

    /// Ends when the sentinels name another primary, and never without sentinels. Unshared connections are to be closed then.
    pub(super) fn switched(&self) -> BoxFuture<'static, ()> {
        match &self.0.sentinels {
            Some(sentinels) => sentinels.switched(),
            None => Box::pin(std::future::pending()),
        }
    }

    /// The route of `key`: its slot in a cluster, and otherwise the same for all keys.
    pub(super) fn route(&self, key: &str) -> Route {
        Route::with_key(if self.is_cluster() { key } else { "" }, SlotAddr::Master)
    }

    /// Whether keys live on several servers, so that not all of them can change together.
    #[must_use]
    pub fn is_cluster(&self) -> bool {
        self.0.target.kind == Kind::Cluster
    }

    /// The server's address.
    pub(super) fn place(&self) -> String {
        self.0.target.place()
    }

    /// The database number.
    #[must_use]
    pub fn database(&self) -> i64 {
        self.0.target.database
    }

    /// Runs a read-only command, and retries once if the connection is lost.
    ///
    /// # Errors
    /// If the connection fails or the server returns an error.
    pub async fn read<T: FromRedisValue>(&self, command: &Cmd) -> Result<T, RedisFault> {
        match self.write(command).await {
            Err(fault) if fault.is_uncertain() => {
                self.write(command).await.map_err(RedisFault::for_read)
            }
            reply => reply,
        }
    }

    /// Runs a read-only pipeline, and retries once if the connection is lost.
    ///
    /// # Errors
    /// If the connection fails or the server returns an error.
    pub async fn read_all<T: FromRedisValue>(&self, commands: &Pipeline) -> Result<T, RedisFault> {
        if self.is_cluster() {
            // While a slot migrates, its new owner serves only one command for each redirection.
            let replies =
                try_join_all(commands.cmd_iter().map(|command| self.read(command))).await?;
            let replies = T::from_redis_value(Value::Array(replies));
            return replies.map_err(|error| self.explain(&error.into()).for_read());
        }
        match self.write_all(commands).await {
            Err(fault) if fault.is_uncertain() => {
                self.write_all(commands).await.map_err(RedisFault::for_read)
            }
            reply => reply,
        }
    }

    /// Runs a `SCAN`, in a cluster on the primary whose first slot is `slot`.
    pub(super) async fn scan(&self, slot: u16, command: &Cmd) -> Result<ScanPage, RedisFault> {
        let shared = self.shared().await?;
        let mut pipeline = Pipeline::new();
        pipeline.add_command(command.clone()).cmd("INFO").arg("server");

        let Connection::Cluster(cluster) = &shared.connection else {
            return match self.read_all(&pipeline).await {
                Ok((page, info)) => {
                    self.check_has_all_keys(&info).await?;
                    Ok(ScanPage::new(page, Some(info), String::new()))
                }
                // The user may not be allowed to run `INFO`.
                Err(fault) if fault.code().is_some() => {
                    Ok(ScanPage::new(self.read(command).await?, None, String::new()))
                }
                Err(fault) => Err(fault),
            };
        };

        // In one pipeline, so that the server that has scanned also says who it is.
        pipeline.cmd("CLUSTER").arg("NODES");
        let route = SingleNodeRoutingInfo::SpecificNode(Route::new(slot, SlotAddr::Master));
        let replies = cluster.clone().route_pipeline(pipeline, 0, 3, route).await;
        let replies = replies.and_then(|mut replies| {
            // The user may not be allowed to run `INFO`.
            if let Some(info @ Value::ServerError(_)) = replies.get_mut(1) {
                *info = Value::Nil;
            }
            Ok(redis::from_redis_value(Value::Array(replies).extract_error()?)?)
        });

        let (page, info, nodes): (_, _, String) =
            replies.map_err(|error| self.failed(&shared, &error))?;
        let is_primary = super::topology::primaries(&nodes)
            .any(|node| node.is_myself && node.first_slot == slot);
        if !is_primary {
            // A new connection reads the map again.
            self.0.shared.store(None);
        }
        Ok(ScanPage { is_of_another: !is_primary, ..ScanPage::new(page, info, nodes) })
    }

    /// Fails if a server with this `INFO` is one of several primaries, since it lists only its own keys.
    async fn check_has_all_keys(&self, info: &redis::InfoDict) -> Result<(), RedisFault> {
        let mode = info.get::<String>("redis_mode").or_else(|| info.get("server_mode"));
        if mode.as_deref() == Some("cluster")
            && let Ok(nodes) = self.read::<String>(redis::cmd("CLUSTER").arg("NODES")).await
            && super::topology::primaries(&nodes).any(|node| !node.is_myself)
        {
            return Err(self.explain(&redis::make_extension_error("MOVED".to_owned(), None)));
        }
        Ok(())
    }

    /// Runs a command, without a retry; in a cluster, on the server of `route`.
    pub(super) async fn write_at<T: FromRedisValue>(
        &self,
        route: Route,
        command: &Cmd,
    ) -> Result<T, RedisFault> {
        let shared = self.shared().await?;
        let Connection::Cluster(cluster) = &shared.connection else {
            return self.write(command).await;
        };
        let routing = RoutingInfo::SingleNode(SingleNodeRoutingInfo::SpecificNode(route));
        let reply = cluster.clone().route_command(command.clone(), routing).await;
        let reply = reply.and_then(|reply| Ok(T::from_redis_value(reply.extract_error()?)?));
        reply.map_err(|error| self.failed(&shared, &error))
    }

    /// Runs a command, without a retry.
    ///
    /// # Errors
    /// If the connection fails or the server returns an error.
    pub async fn write<T: FromRedisValue>(&self, command: &Cmd) -> Result<T, RedisFault> {
        let shared = self.shared().await?;
        let reply = command.query_async(&mut shared.connection.clone()).await;
        reply.map_err(|error| self.failed(&shared, &error))
    }

    /// Runs a pipeline, without a retry. In a cluster, all keys must be in one slot.
    ///
    /// # Errors
    /// If the connection fails or the server returns an error.
    pub async fn write_all<T: FromRedisValue>(&self, commands: &Pipeline) -> Result<T, RedisFault> {
        let shared = self.shared().await?;
        let reply = commands.query_async(&mut shared.connection.clone()).await;
        reply.map_err(|error| self.failed(&shared, &error))
    }

    /// Runs `script`, an invocation of `source`. In a cluster, all keys must be in one slot.
    ///
    /// # Errors
    /// If the connection fails or the server returns an error.
    pub async fn run<T: FromRedisValue>(
        &self,
        source: &Script,
        script: &ScriptInvocation<'_>,
    ) -> Result<T, RedisFault> {
        let shared = self.shared().await?;
        let mut reply = script.invoke_async(&mut shared.connection.clone()).await;
        // The driver loads scripts into the nodes that have slots, but a new node gets commands while its first slot migrates.
        if reply.as_ref().is_err_and(|error| error.code() == Some("NOSCRIPT")) {
            reply = with_source(source, script).query_async(&mut shared.connection.clone()).await;
        }
        reply.map_err(|error| self.failed(&shared, &error))
    }

    /// Opens an unshared connection for commands that block for up to `block`. When it fails, drop it and open another;
    /// [`RedisClient::explain`] describes the error.
    ///
    /// # Errors
    /// If connecting fails.
    pub async fn dedicated(&self, block: Duration) -> Result<Connection, RedisFault> {
        let limit = self.0.target.response_timeout.map(|limit| limit + block);
        Ok(self.connect_until(self.due(), || self.0.connect(limit, None)).await?.connection)
    }

    /// Opens a subscriber connection, which does not reconnect. In a cluster it goes to one server, which receives
    /// messages published anywhere but sends keyspace notifications for its own keys only.
    ///
    /// # Errors
    /// If connecting fails.
    pub async fn pubsub(&self) -> Result<PubSub, RedisFault> {
        let connecting = || async {
            let client = self.0.target.client(self.0.server().await?.as_ref())?;
            with_resp2(&client)?.get_async_pubsub().await
        };
        self.connect_until(self.due(), connecting).await
    }

    /// Converts an error of a [`dedicated`](Self::dedicated) connection into a message with cause and remedy.
    #[must_use]
    pub fn explain(&self, error: &RedisError) -> RedisFault {
        RedisFault::of(&self.0.target, error)
    }

    /// The error for a lost unshared connection.
    #[must_use]
    pub fn lost(&self) -> RedisFault {
        self.explain(&std::io::Error::from(std::io::ErrorKind::ConnectionReset).into()).for_read()
    }

    async fn shared(&self) -> Result<Arc<SharedConnection>, RedisFault> {
        match self.0.current() {
            Some(shared) => Ok(shared),
            // Boxed: connecting is rare, and its future is large.
            None => Box::pin(self.connect()).await,
        }
    }

    async fn connect(&self) -> Result<Arc<SharedConnection>, RedisFault> {
        let inner = &self.0;
        let mut last_failure = inner.connecting.lock().await;
        // Another command may have connected while this one waited for the lock.
        if let Some(shared) = inner.current() {
            return Ok(shared);
        }

        let world = &*inner.context.world;
        if let Some(CachedFailure { until, fault }) = &*last_failure
            && world.mono() < *until
        {
            return Err(fault.clone());
        }
        *last_failure = None;

        let number = inner.next_connection_number.fetch_add(1, Ordering::Relaxed);
        match self.connect_with_retries(number).await {
            Ok(Connected { connection, primary }) => {
                let shared = Arc::new(SharedConnection { number, connection, primary });
                inner.shared.store(Some(Arc::clone(&shared)));
                Ok(shared)
            }
            Err(fault) => {
                let until = world.mono().plus(FAILURE_TTL);
                *last_failure = Some(CachedFailure { until, fault: fault.clone() });
                Err(fault)
            }
        }
    }

    /// Connects, and retries transient failures.
    async fn connect_with_retries(&self, number: u64) -> Result<Connected, RedisFault> {
        let RedisClientInner { target, context, .. } = &*self.0;
        let mut backoff = LoopBackoff::new(target.retry_delay_min, target.retry_delay_max);
        let due = self.due();
        loop {
            let connecting = || self.0.connect(target.response_timeout, Some((self, number)));
            let outcome = self.connect_until(due, connecting).await;
            if outcome.is_err() {
                self.0.turn_to_next_sentinel();
            }

            let is_transient = outcome.as_ref().is_err_and(RedisFault::is_transient);
            let delay = backoff.fail();
            if !is_transient
                || backoff.failures() > target.retries
                || due.remaining(context.world.mono()) < delay
            {
                return outcome;
            }
            context.world.sleep(delay).await;
        }
    }

    /// The connect deadline.
    fn due(&self) -> Deadline {
        Deadline::after(&*self.0.context.world, self.0.target.connect_timeout)
    }

    /// Connects until `due`, and begins anew whenever the sentinels name another primary.
    async fn connect_until<T, F: Future<Output = RedisResult<T>>>(
        &self,
        mut due: Deadline,
        connecting: impl Fn() -> F,
    ) -> Result<T, RedisFault> {
        let RedisClientInner { target, context, .. } = &*self.0;
        let outcome = loop {
            tokio::select! {
                biased;
                () = self.switched() => due = self.due(),
                outcome = within(&*context.world, due, connecting()) => break outcome,
            }
        };

        let outcome = outcome
            .unwrap_or_else(|_| Err(std::io::Error::from(std::io::ErrorKind::TimedOut).into()));
        outcome.map_err(|error| RedisFault::connecting(target, &error))
    }

    /// Converts `error`, and discards the shared connection if it is no longer usable.
    fn failed(&self, shared: &SharedConnection, error: &RedisError) -> RedisFault {
        let is_lost = matches!(error.kind(), ErrorKind::Io | ErrorKind::Parse);
        let is_turned_away = matches!(error.code(), Some("READONLY" | "NOAUTH"));
        if error.code() == Some("READONLY") {
            self.0.writes.store(true, Ordering::Relaxed);
            self.0.turn_to_next_sentinel();
        }

        if !self.is_cluster() && (is_lost || is_turned_away) {
            self.0.forget(shared.number);
        } else if is_lost || error.kind() == ErrorKind::ClusterConnectionNotFound {
            self.replace(shared.number);
        }
        RedisFault::of(&self.0.target, error)
    }

    /// Replaces the connection `number` to a cluster, which serves the other shards meanwhile.
    fn replace(&self, number: u64) {
        let Ok(single_flight) = Arc::clone(&self.0.connecting).try_lock_owned() else { return };
        if self.0.current().is_none_or(|current| current.number != number) {
            return;
        }

        let client = self.clone();
        let replacing = async move {
            let inner = &*client.0;
            let connecting = || inner.connect(inner.target.response_timeout, None);
            if let Ok(Connected { connection, primary }) =
                client.connect_until(client.due(), connecting).await
            {
                let number = inner.next_connection_number.fetch_add(1, Ordering::Relaxed);
                inner.shared.store(Some(Arc::new(SharedConnection {
                    number,
                    connection,
                    primary,
                })));
            }

            // The lock is kept a little longer, so that a stream of errors does not become a stream of connects.
            inner.context.world.sleep(FAILURE_TTL).await;
            drop(single_flight);
        };
        drop(self.0.context.world.spawn("Redis Cluster", Box::pin(replacing)));
    }
}

impl RedisClientInner {
    /// The shared connection, unless its server has ceased to be the primary.
    fn current(&self) -> Option<Arc<SharedConnection>> {
        let shared = self.shared.load_full()?;
        match &self.sentinels {
            Some(sentinels) if !sentinels.names(shared.primary.as_ref()) => None,
            _ => Some(shared),
        }
    }

    fn turn_to_next_sentinel(&self) {
        if let Some(sentinels) = &self.sentinels {
            sentinels.turn_to_next();
        }
    }

    /// The primary that the sentinels name, or a node of the cluster that answers.
    async fn server(&self) -> RedisResult<Option<Address>> {
        match &self.sentinels {
            Some(sentinels) => Box::pin(sentinels.primary()).await.map(Some),
            None if self.target.kind == Kind::Cluster => {
                Box::pin(self.cluster_nodes.first(&self.target)).await.map(Some)
            }
            None => Ok(None),
        }
    }

    /// Connects. With `shared`, that client's connection is discarded as soon as the server closes it.
    async fn connect(
        &self,
        response_timeout: Option<Duration>,
        shared: Option<(&RedisClient, u64)>,
    ) -> RedisResult<Connected> {
        let primary = self.server().await?;
        if let (Kind::Cluster, Some(seed)) = (&self.target.kind, &primary) {
            let cluster = self.target.cluster(seed, response_timeout)?;
            let connection = Connection::Cluster(cluster.get_async_generic_connection().await?);
            return Ok(Connected { connection, primary: None });
        }

        let client = self.target.client(primary.as_ref())?;
        let config = AsyncConnectionConfig::new()
            .set_connection_timeout(None)
            .set_response_timeout(response_timeout)
            .set_pipeline_buffer_size(QUEUE);
        let push_config = match shared {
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

        let connected =
            match client.get_multiplexed_async_connection_with_config(&push_config).await {
                // Servers before Redis 6 reject RESP3 with differing errors.
                Err(error)
                    if error.kind() == ErrorKind::RESP3NotSupported
                        || error.to_string().contains("unknown command") =>
                {
                    with_resp2(&client)?.get_multiplexed_async_connection_with_config(&config).await
                }
                outcome => outcome,
            };

        let mut connection = connected?;
        // A server accepts connections while it is still loading its data.
        match redis::cmd("PING").exec_async(&mut connection).await {
            Err(error) if error.code() == Some("LOADING") => Err(error),
            _ => Ok(Connected { connection: Connection::Node(connection), primary }),
        }
    }

    /// Discards the shared connection, unless another has already replaced the one of this `number`.
    fn forget(&self, number: u64) {
        let current = self.shared.load();
        if current.as_ref().is_some_and(|current| current.number == number) {
            self.shared.store(None);
        }
    }
}

impl fmt::Debug for RedisClient {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Redis {:?}", self.0.target)
    }
}

/// Whether the server is a read-only replica; `false` if it does not say.
async fn is_read_only(client: &RedisClient) -> bool {
    // Every user may say `HELLO`.
    let entries = match client.write(&cmd("HELLO")).await {
        Ok(Value::Map(entries)) => entries,
        _ => return false,
    };
    let text = |text: &str| Value::BulkString(text.into());
    if !entries.contains(&(text("role"), text("replica"))) {
        return false;
    }
    let info: Result<String, _> = client.write(cmd("INFO").arg("replication")).await;
    !info.is_ok_and(|info| info.contains("slave_read_only:0"))
}
