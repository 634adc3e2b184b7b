//! The connection pool of one address: connections in use, idle ones, and when a new one is made.

use super::{
    ProxyRoute,
    address_order::LAST_FOR,
    admission::{Admission, Permit},
    connector::{Address, Connected, Connector, Protocol},
    host::Host,
    http1::Http1Connection,
    http2::{Http2Connection, Lifetime, Windows},
    keep_alive::KeepAlive,
    tls::Security,
};
use crate::{CallError, Phase, Timeouts};
use http::HeaderValue;
use outrigger_kernel::{BoxFuture, Deadline, Mono, World, within};
use outrigger_resilience::LoopBackoff;
use parking_lot::Mutex;
use std::{
    collections::VecDeque,
    fmt, io,
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering},
    },
    time::Duration,
};

/// The settings of a connection pool.
#[derive(Clone, Debug)]
pub(crate) struct PoolSettings {
    pub(crate) connect_timeout: Duration,
    pub(crate) idle_for: Duration,
    /// The maximum number of HTTP/1.1 exchanges in flight, and so of connections; `None` if the calls are limited
    /// elsewhere. It also caps the number of HTTP/2 connections.
    pub(crate) http1_max: Option<u32>,
    /// The number of streams on an HTTP/2 connection at which another connection is opened.
    pub(crate) streams_max: usize,
    /// The maximum age of a connection, with 20% jitter; `None` for no limit. New connections reach servers that were
    /// added later, and follow DNS changes.
    pub(crate) age_max: Option<Duration>,
    /// The maximum number of exchanges on a connection, with 20% jitter.
    pub(crate) exchanges_max: Option<u64>,
    /// The rate limit on new connections, with a burst of the same size.
    pub(crate) connects_per_second: Option<u32>,
    /// How a vanished peer of an HTTP/2 connection is detected.
    pub(crate) keep_alive: Option<KeepAlive>,
}

impl PoolSettings {
    /// The defaults for connections to apps and to other runtimes.
    pub(crate) const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
    pub(crate) const IDLE_FOR: Duration = Duration::from_secs(30);

    /// For a local app: the kernel reports when it is gone, and its channel limits the calls.
    pub(crate) fn near(connect_timeout: Duration, idle_for: Duration) -> Self {
        Self {
            connect_timeout,
            idle_for,
            http1_max: None,
            streams_max: usize::MAX,
            age_max: None,
            exchanges_max: None,
            connects_per_second: None,
            keep_alive: None,
        }
    }

    /// For runtimes of other hosts.
    pub(crate) fn peer(connect_timeout: Duration, idle_for: Duration) -> Self {
        Self {
            age_max: Some(Duration::from_secs(30 * 60)),
            connects_per_second: Some(100),
            keep_alive: Some(KeepAlive::PEER),
            ..Self::near(connect_timeout, idle_for)
        }
    }

    /// For external services.
    pub(crate) fn external(connect_timeout: Duration, idle_for: Duration) -> Self {
        Self {
            http1_max: Some(1_024),
            streams_max: 1_000,
            age_max: Some(Duration::from_secs(10 * 60)),
            connects_per_second: Some(500),
            keep_alive: Some(KeepAlive::OUTSIDE),
            ..Self::near(connect_timeout, idle_for)
        }
    }
}

/// How many unused HTTP/1.1 connections are kept.
const IDLE_HTTP1_MAX: usize = 256;
/// Common servers close a connection after two or five idle seconds. A request that crosses that has an unknown outcome.
const RECENT_IDLE_MAX: Duration = Duration::from_secs(1);
/// The maximum number of HTTP/2 connections; further streams queue on the existing ones.
const HTTP2_MAX: usize = 16;
/// A connection unused for longer than this is checked before it is used. On a busy one that would cost a system
/// call per request for nothing.
const CHECK_AFTER: Duration = Duration::from_millis(2);

/// How long other instances are preferred after a failed connection attempt: initially, and at most.
const BACKOFF_MIN: Duration = Duration::from_secs(1);
const BACKOFF_MAX: Duration = Duration::from_secs(15);

/// How many calls may wait for an HTTP/1.1 connection when their number is limited.
const WAITING_MAX: u32 = 4_096;

/// The connections to one address.
pub(crate) struct Pool {
    connector: Connector,
    name: Arc<str>,
    authority: HeaderValue,
    protocol: Protocol,
    settings: PoolSettings,
    permits: Option<Admission>,
    /// The rate limiter's time for the next connection; a time in the past is credit. The waiting call holds the lock.
    next_connect: tokio::sync::Mutex<Mono>,
    /// Unused connections, the one used last at the end.
    idle_http1: Mutex<VecDeque<Box<Http1Connection>>>,
    http2: Mutex<Vec<Http2Connection>>,
    /// Held while an HTTP/2 connection is made, so that a burst of calls makes one and not one each.
    connecting: tokio::sync::Mutex<()>,
    is_http1: AtomicBool,
    /// Until when the address counts as unreachable, and the number of consecutive failed connection attempts.
    unavailable_until: AtomicU64,
    failures: AtomicU32,
    sweeping: AtomicBool,
    world: Arc<dyn World>,
}

/// A connection for one exchange.
pub(super) enum Connection {
    Http1 { connection: Box<Http1Connection>, is_reused: bool },
    Http2(Http2Connection),
}

/// Which pooled connections an exchange may take.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Reuse {
    Any,
    /// None that the server may be about to close.
    Recent,
    /// None: it gets a new one.
    Never,
}

impl Pool {
    pub(crate) fn new(
        address: Address,
        protocol: Protocol,
        security: Security,
        settings: PoolSettings,
        world: Arc<dyn World>,
    ) -> Arc<Self> {
        let connector = Connector::new(address, protocol, security, settings.connect_timeout);
        Arc::new(Self {
            name: connector.name().into(),
            authority: connector.authority(),
            connector,
            protocol,
            permits: settings.http1_max.map(|limit| Admission::new(limit, WAITING_MAX)),
            next_connect: tokio::sync::Mutex::new(Mono(0)),
            settings,
            idle_http1: Mutex::default(),
            http2: Mutex::default(),
            connecting: tokio::sync::Mutex::default(),
            is_http1: AtomicBool::new(protocol == Protocol::Http1),
            unavailable_until: AtomicU64::new(0),
            failures: AtomicU32::new(0),
            sweeping: AtomicBool::new(false),
            world,
        })
    }

    /// The address as errors and logs show it.
    pub(crate) fn name(&self) -> &str {
        &self.name
    }

    pub(super) fn shared_name(&self) -> &Arc<str> {
        &self.name
    }

    pub(super) fn authority(&self) -> &HeaderValue {
        &self.authority
    }

    pub(super) fn forwarding_proxy(&self) -> Option<&ProxyRoute> {
        self.connector.forwarding_proxy()
    }

    pub(super) fn is_secure(&self) -> bool {
        self.connector.secure()
    }

    pub(super) fn world(&self) -> &Arc<dyn World> {
        &self.world
    }

    /// The external host, and its home address once that is known.
    pub(crate) fn home(&self) -> Option<(&Arc<Host>, Option<SocketAddr>)> {
        self.connector.home()
    }

    /// Checks whether something listens at the address.
    pub(crate) fn probe(&self) -> BoxFuture<'_, io::Result<()>> {
        Box::pin(async move { self.connector.probe(&self.world).await })
    }

    /// A connection for one exchange: a pooled one that `reuse` allows, or else a new one.
    pub(super) async fn connection(
        self: &Arc<Self>,
        reuse: Reuse,
        timeouts: &Timeouts,
    ) -> Result<Connection, CallError> {
        let fresh = reuse == Reuse::Never;
        if !fresh && let Some(connection) = self.usable_http2() {
            return Ok(Connection::Http2(connection));
        }
        let permit = self.permit(timeouts).await?;
        if !fresh && let Some(mut connection) = self.idle(reuse) {
            connection.permit = permit;
            return Ok(Connection::Http1 { connection, is_reused: true });
        }

        // Boxed: a TLS handshake is large and rare, and would otherwise enlarge every call's future.
        Box::pin(self.new_connection(fresh, timeouts, permit)).await
    }

    async fn new_connection(
        self: &Arc<Self>,
        fresh: bool,
        timeouts: &Timeouts,
        permit: Option<Permit>,
    ) -> Result<Connection, CallError> {
        let connecting = Box::pin(self.connect(fresh));
        let connect_deadline = timeouts.connect.map(|most| Deadline::after(&*self.world, most));
        let connected = match timeouts.ends(&*self.world).into_iter().chain(connect_deadline).min()
        {
            None => connecting.await,
            Some(deadline) => {
                let connected = within(&*self.world, deadline, connecting).await;
                connected.unwrap_or_else(|_| Err(self.timeout_error(Phase::Connection)))
            }
        };

        match &connected {
            Ok(_) => self.failures.store(0, Ordering::Relaxed),
            Err(_) => self.record_connect_failure(),
        }

        let mut connected = connected?;
        if let Connection::Http1 { connection, .. } = &mut connected {
            connection.permit = permit;
        }
        Ok(connected)
    }

    /// Waits for a permit, if the number of connections is limited and the peer is known to speak HTTP/1.1.
    async fn permit(&self, timeouts: &Timeouts) -> Result<Option<Permit>, CallError> {
        match &self.permits {
            Some(permits) if self.is_http1.load(Ordering::Relaxed) => {
                permits.enter(&*self.world, timeouts, &self.name).await.map(Some)
            }
            _ => Ok(None),
        }
    }

    /// The lifetime of a new connection. One that did not go to the home address is replaced when that address is tried
    /// first again.
    fn lifetime(&self, is_other_address: bool) -> Lifetime {
        let now = self.world.mono();
        // 20% jitter, so that connections opened together do not close together.
        let share = (self.world.random() >> 32) as f64 / f64::from(u32::MAX);
        let factor = 0.8 + 0.4 * share;
        let mut age_max = self.settings.age_max;
        if is_other_address {
            age_max = Some(age_max.map_or(LAST_FOR, |age| age.min(LAST_FOR)));
        }

        let spent_at = age_max.map(|age| now.plus(age.mul_f64(factor)));
        let exchanges = self.settings.exchanges_max.map(|count| {
            #[expect(
                clippy::cast_possible_truncation,
                clippy::cast_sign_loss,
                clippy::cast_precision_loss,
                reason = "about so many"
            )]
            let about = (count as f64 * factor) as u64;
            about.max(1)
        });

        Lifetime {
            spent_at: spent_at.unwrap_or(Mono(u64::MAX)),
            exchanges: exchanges.unwrap_or(u64::MAX),
        }
    }

    /// Waits until the rate limit allows another connection. Waiters pass one by one, and a cancelled one uses no
    /// credit.
    async fn pace(&self) {
        let Some(rate) = self.settings.connects_per_second.filter(|rate| *rate > 0) else { return };
        let mut next = self.next_connect.lock().await;
        let now = self.world.mono();
        // A second's worth of credit at most.
        let floor = Mono(now.0.saturating_sub(1_000_000_000));
        let at = Mono(next.0.max(floor.0)).plus(Duration::from_secs(1) / rate);
        let wait = at.since(now);
        if !wait.is_zero() {
            self.world.sleep(wait).await;
        }
        *next = at;
    }

    fn record_connect_failure(&self) {
        let failures = self.failures.fetch_add(1, Ordering::Relaxed).saturating_add(1);
        let pause = LoopBackoff::new(BACKOFF_MIN, BACKOFF_MAX).after(failures);
        self.unavailable_until.store(self.world.mono().plus(pause).0, Ordering::Relaxed);
    }

    /// Whether a connection attempt failed recently.
    pub(crate) fn is_unavailable(&self) -> bool {
        self.failures.load(Ordering::Relaxed) > 0
            && self.world.mono().0 < self.unavailable_until.load(Ordering::Relaxed)
    }

    fn idle(&self, reuse: Reuse) -> Option<Box<Http1Connection>> {
        if self.protocol == Protocol::Http2 {
            return None;
        }
        loop {
            let connection = self.idle_http1.lock().pop_back()?;
            let now = self.world.mono();
            let unused = now.since(connection.used);
            if unused >= self.settings.idle_for
                || reuse == Reuse::Recent && unused >= RECENT_IDLE_MAX
            {
                // The most recently used connection is too old, so all are.
                self.idle_http1.lock().clear();
                return None;
            }

            if connection.is_spent(now) || unused >= connection.idle_max {
                continue;
            }
            if unused > CHECK_AFTER {
                connection.traffic().check_alive();
            }
            return Some(connection);
        }
    }

    /// The first connection with room, or, when there can be no more of them, the least busy one.
    fn usable_http2(&self) -> Option<Http2Connection> {
        if self.is_http1.load(Ordering::Relaxed) {
            return None;
        }

        let mut connections = self.http2.lock();
        let now = self.settings.age_max.map_or(Mono(0), |_| self.world.mono());
        // Streams on a removed connection continue.
        connections.retain(|connection| !connection.is_gone() && !connection.is_spent(now));
        let streams_max = self.settings.streams_max;
        let with_room = connections.iter().find(|connection| connection.has_room(streams_max));
        if with_room.is_none() && connections.len() >= self.http2_max() {
            return connections.iter().min_by_key(|connection| connection.streams()).cloned();
        }
        with_room.cloned()
    }

    fn is_full(&self) -> bool {
        self.http2.lock().len() >= self.http2_max()
    }

    fn http2_max(&self) -> usize {
        let configured = self.settings.http1_max.and_then(|most| usize::try_from(most).ok());
        configured.map_or(HTTP2_MAX, |most| most.min(HTTP2_MAX))
    }

    async fn connect(self: &Arc<Self>, fresh: bool) -> Result<Connection, CallError> {
        if self.is_http1.load(Ordering::Relaxed) {
            self.pace().await;
            return self.open(self.connector.connect(&self.world).await?).await;
        }
        let before = self.world.mono();
        // Without a limit, each call would wait for the timeouts of all before it.
        let turn = Deadline::after(&*self.world, self.settings.connect_timeout);
        let connecting = within(&*self.world, turn, self.connecting.lock()).await;
        let _connecting = connecting.map_err(|_| self.timeout_error(Phase::Connection))?;

        // Another call may have opened a connection while this one waited for the lock.
        let is_new_enough = |connection: &Http2Connection| !fresh || connection.opened() >= before;
        let pooled =
            self.usable_http2().filter(|connection| is_new_enough(connection) || self.is_full());
        match pooled {
            Some(connection) => Ok(Connection::Http2(connection)),
            None => {
                self.pace().await;
                self.open(self.connector.connect(&self.world).await?).await
            }
        }
    }

    async fn open(self: &Arc<Self>, connected: Connected) -> Result<Connection, CallError> {
        let broken = |source| CallError::Broken {
            target: self.name.to_string(),
            nothing_sent: true,
            source,
        };
        if connected.http2 {
            let lifetime = self.lifetime(connected.is_other_address);
            let keep_alive = self.settings.keep_alive;
            let is_free = |windows: &Windows| {
                self.http2
                    .lock()
                    .iter()
                    .all(|connection| connection.windows() != *windows || connection.is_gone())
            };

            let windows = Windows::WIDE.into_iter().find(is_free).unwrap_or(Windows::NARROW);
            let connection =
                Http2Connection::open(connected.io, lifetime, windows, keep_alive, &self.world)
                    .await;
            let connection = connection.map_err(|error| broken(error.into()))?;
            let mut connections = self.http2.lock();
            // The widest is tried first.
            let place = connections.partition_point(|other| other.windows() >= windows);
            connections.insert(place, connection.clone());
            drop(connections);
            self.sweep_later();
            return Ok(Connection::Http2(connection));
        }
        self.is_http1.store(true, Ordering::Relaxed);

        let lifetime = self.lifetime(connected.is_other_address);
        let connection = Http1Connection::new(connected.io, lifetime, self.world.mono());
        Ok(Connection::Http1 { connection, is_reused: false })
    }

    /// Returns a connection to the pool for the next exchange, if it can take one.
    pub(super) fn take_back(self: &Arc<Self>, connection: Box<Http1Connection>) {
        let Some(mut connection) = connection.recycle() else { return };
        connection.used = self.world.mono();
        connection.count();
        if connection.is_spent(connection.used) {
            return;
        }

        let permit = connection.permit.take();
        let mut connections = self.idle_http1.lock();
        if connections.len() < IDLE_HTTP1_MAX {
            connections.push_back(connection);
        }
        drop(connections);
        // Release the permit last, so that the call that gets it finds the connection.
        drop(permit);
        self.sweep_later();
    }

    /// Starts the task that closes idle connections, unless it is running.
    fn sweep_later(self: &Arc<Self>) {
        // Reading first leaves the flag in the caches of all cores.
        if self.sweeping.load(Ordering::Acquire) || self.sweeping.swap(true, Ordering::AcqRel) {
            return;
        }

        let weak_pool = Arc::downgrade(self);
        let world = Arc::clone(&self.world);
        let pause = self.settings.idle_for;
        let sweep = async move {
            loop {
                world.sleep(pause).await;
                let Some(pool) = weak_pool.upgrade() else { return };
                if pool.sweep() {
                    return;
                }
            }
        };
        drop(self.world.spawn("calls: unused connections", Box::pin(sweep)));
    }

    /// Closes connections that have been idle for too long. Returns whether the task can end.
    fn sweep(&self) -> bool {
        let now = self.world.mono();
        let stale = |used: Mono| now.since(used) >= self.settings.idle_for;
        let mut http1 = self.idle_http1.lock();
        let mut http2 = self.http2.lock();
        http1.retain(|connection| !stale(connection.used));
        http2.retain(|connection| {
            !connection.is_gone() && (connection.streams() > 0 || !stale(connection.used()))
        });

        let empty = http1.is_empty() && http2.is_empty();
        if empty {
            self.sweeping.store(false, Ordering::Release);
        }
        empty
    }

    pub(super) fn timeout_error(&self, waiting_for: Phase) -> CallError {
        CallError::Timeout { target: self.name.to_string(), waiting_for }
    }
}

impl fmt::Debug for Pool {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Pool({})", self.name)
    }
}
